"""A shell variable that isn't set destroys nothing."""

import io
import shlex

import pytest
from kvclient import TlsConfig
from kvclient.sync import Client
from kvtest.commands import call_kvctl
from kvtest.processes import ClusterProcesses
from kvtools.ctl import kv as commands
from kvtools.ctl.app import run


@pytest.fixture(scope="module")
def own(tmp_path_factory):
    """A cluster whose keys may all be deleted."""
    with ClusterProcesses(tmp_path_factory.mktemp("own")) as cluster:
        yield cluster


@pytest.fixture
def kv(own):
    with Client(own.endpoints) as client:
        client.put("key", "value")
        yield client


@pytest.mark.parametrize(
    ("line", "sentence"),
    [
        ("del key --endpoints ''", "--endpoints is empty"),
        ("--endpoints ' ,' del key", "--endpoints is empty"),
        ("--cacert= del key", "--cacert is empty"),
        ("del key --cert '' --key ''", "--cert is empty"),
        ("del key --user ''", "--user is empty"),
        ("del --prefix ''", "use --all"),
        ("del --from-key ''", "use --all"),
        ("del", "Missing argument 'KEY'"),
        ("del key --all", "--all can't be used with KEY"),
        ("rollback '' --revision 1 --yes", "use --all"),
        ("role grant-permission team readwrite '' --prefix", "use --all"),
        ("make-mirror --prefix '' 127.0.0.1:1", "--prefix is empty"),
        ("backup run ''", "URL is empty"),
        ("backup run folder --encryption-key ''", "--encryption-key is empty"),
        ("lock '' true", "NAME is empty"),
    ],
)
def test_an_empty_value_is_refused(own, kv, line, sentence, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    done = call_kvctl(own.endpoints, *shlex.split(line))
    assert (done.code, sentence in done.error_text) == (128, True), done.error_text
    assert kv.get("key")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["KVCTL_ENDPOINTS", "KVCTL_CACERT", "ETCDCTL_ENDPOINTS", "ETCDCTL_CERT"])
def test_an_empty_variable_is_refused(own, kv, name, monkeypatch):
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", own.endpoints[0])
    monkeypatch.setenv(name, "")
    assert f"{name} is empty" in call_kvctl([], "del", "key").error_text
    with pytest.raises(ValueError, match=f"{name} is empty"):
        Client.from_env()
    assert kv.get("key")


def test_a_put_needs_its_value(kv):
    with pytest.raises(TypeError, match="value"):
        kv.put("key")
    assert kv.get("key").value == b"value"


def test_the_client_takes_no_empty_file_name():
    with pytest.raises(ValueError, match="is empty"):
        TlsConfig(ca_file="")


@pytest.mark.parametrize(("line", "way_out"), [('del --prefix ""', "--all"), ("del a z", "--range")])
def test_a_transaction_refuses_what_the_command_refuses(own, kv, line, way_out):
    done = call_kvctl(own.endpoints, "txn", stdin=f"\n{line}\n\n\n".encode())
    assert (done.code != 0, way_out in done.error_text, bool(kv.get("key"))) == (True, True, True)


def test_all_is_the_spelling_for_every_key(own, kv):
    revision = kv.get("key").mod_revision
    assert call_kvctl(own.endpoints, "del", "--all").text == "1\n"
    assert call_kvctl(own.endpoints, "rollback", "--all", f"--revision={revision}", "--yes").code == 0
    assert kv.get("key")
    assert call_kvctl(own.endpoints, "txn", stdin=b"\ndel --all\n\n\n").code == 0
    assert not kv.get("key")
    for line in "add all", "grant-permission all read --all", "revoke-permission all '' --prefix":
        assert call_kvctl(own.endpoints, "role", *shlex.split(line)).code == 0


@pytest.mark.parametrize(
    ("line", "stdin", "is_deleted"),
    [
        ("del --prefix '' --user ''", "", True),
        ("txn", '\ndel --prefix ""\n\n\n', True),
        ("txn", "\ndel a z\n\n\n", True),
        ("del key --endpoints ''", "", False),
        ("del key --cacert ''", "", False),
    ],
)
def test_under_the_name_etcdctl_commands_keep_its_meaning(own, kv, line, stdin, is_deleted, monkeypatch):
    monkeypatch.setattr(commands, "_WARNING_S", 0)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin.encode())))
    code = run(["--endpoints", own.endpoints[0], *shlex.split(line)], "etcdctl")
    assert (code == 0, kv.get("key") is None) == (is_deleted, is_deleted)
