"""The fixtures, in a test suite of a user."""

import subprocess
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest
from kvtest.commands import run_pytest
from kvtest.processes import ClusterProcesses

SUITE = """
import sys, pytest
pids = []

def test_the_plugin_imports_nothing():
    assert not {"grpc", "kvclient", "kvnode", "kvtools.local"} & set(sys.modules)

def test_leaves_keys_and_a_lock(kvcluster, kvcluster_client):
    pids.append(kvcluster[0].pid)
    assert kvcluster_client.put(b"\\0", "v") == 2
    assert kvcluster_client.lock("lock").acquire()

@pytest.mark.parametrize("turn", range(2))
def test_gets_the_same_member_empty(kvcluster, kvcluster_client, turn):
    assert [kvcluster[0].pid] == pids
    assert kvcluster_client.get_prefix("") == []
    assert "leases" not in kvcluster[0].post("/v3/lease/leases", {})
    with pytest.raises(Exception, match="compacted"):
        kvcluster_client.get(b"\\0", revision=2)

def test_leaves_a_role(kvcluster):
    kvcluster[0].post("/v3/auth/role/add", {"name": "left"})

def test_finds_no_role_and_leaves_a_frozen_member(kvcluster):
    assert "roles" not in kvcluster[0].post("/v3/auth/role/list", {})
    kvcluster[0].pause()

def test_a_killed_member_keeps_its_writes(kvcluster):
    kvcluster.client().put("k", "v")
    kvcluster[0].restart()
    assert kvcluster.client().get("k").text == "v"

@pytest.mark.parametrize("turn", range(2))
def test_wider_scopes_keep_their_keys(kvcluster_module, kvcluster_session, kvcluster, turn):
    for cluster in kvcluster_module, kvcluster_session:
        assert cluster.client().put("k", "v") == 2 + turn

def test_beside_vcr_and_a_frozen_time(kvcluster):
    import freezegun, vcr
    with vcr.use_cassette("none.yaml", record_mode="none"), freezegun.freeze_time("2001-01-01") as clock:
        kv = kvcluster.client()
        with kv.lock("lock", raise_if_lost=True):
            clock.move_to("2101-01-01")
            assert not kv.lock("lock").acquire(timeout=0.05)
        hasty = kvcluster.client(timeout_s=0.2)
        kvcluster.leader().pause()
        with pytest.raises(Exception, match="no answer|no connection"):
            hasty.get("k")
"""


PROGRAM = """
from kvclient.sync import Client
kv = Client.from_env(prefix=True, timeout_s=120)
view = kv.view("")
"""
IMPORTS_LATE = """
import os, pytest

@pytest.mark.parametrize("turn", range(2))
def test_a_client_from_import_outlasts_a_killed_member(kvcluster_env, kvcluster_client, turn):
    from program import kv, view
    assert kv.get("k") is None
    kv.put("k", str(turn))
    view.wait(lambda state: state.text("k", "") == str(turn))
    assert kvcluster_client.get("k").text == str(turn)
    kvcluster_env[0].kill()

def test_other_tests_keep_the_environment(kvcluster_module):
    assert os.environ["KVCLUSTER_PREFIX"] == "/shell/"
"""
IMPORTS_EARLY = """
from program import kv

def test_a_write(kvcluster_env):
    kv.put("k", "v")
    assert kvcluster_env.client().get("k")
"""
CHOOSES = """
from kvclient.sync import Client

def test_the_cluster_is_that_of_the_test(kvcluster_env, kvcluster_trio):
    assert kvcluster_env is kvcluster_trio
    with Client.from_env(timeout_s=120) as kv:
        kv.put("k", "v")
    assert kvcluster_trio.client().get("k")

def test_the_next_test_may_have_another(kvcluster_env):
    assert len(kvcluster_env) == 1
"""


def run_suite(folder: Path, text: str, *options: str) -> subprocess.CompletedProcess[str]:
    (folder / "program.py").write_text(PROGRAM)
    (folder / "test_suite.py").write_text(text)
    return run_pytest(folder, *options)


@pytest.fixture
def own_cluster(single: ClusterProcesses, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """A developer's cluster, which the shell names, and to which no test may write."""
    monkeypatch.setenv("KVCTL_ENDPOINTS", single.endpoints[0])
    monkeypatch.setenv("KVCLUSTER_PREFIX", "/shell/")
    revision = single[0].status().header.revision
    yield
    assert single[0].status().header.revision == revision


@pytest.mark.costly
@pytest.mark.usefixtures("own_cluster")
def test_the_environment_names_only_the_tests_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "ca.crt").write_text("of another cluster")
    monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(tmp_path))
    monkeypatch.setenv("ETCDCTL_USER", "without-a-password")
    monkeypatch.setenv("KVCTL_CACERT", "/missing")
    done = run_suite(tmp_path, CHOOSES + IMPORTS_LATE)
    assert (done.returncode, "5 passed" in done.stdout) == (0, True), done.stdout


@pytest.mark.costly
@pytest.mark.usefixtures("own_cluster")
def test_an_early_import_is_refused_and_the_advice_works(tmp_path: Path) -> None:
    done = run_suite(tmp_path, IMPORTS_EARLY)
    assert (done.returncode, "`usefixtures = kvcluster_env`" in done.stdout) == (1, True), done.stdout
    (tmp_path / "conftest.py").write_text("import program")
    done = run_suite(tmp_path, IMPORTS_EARLY, "-o", "usefixtures=kvcluster_env")
    assert (done.returncode, "1 passed" in done.stdout) == (0, True), done.stdout


@pytest.mark.costly
def test_each_test_gets_an_empty_cluster_whatever_the_last_one_left(tmp_path: Path) -> None:
    done = run_suite(tmp_path, SUITE)
    assert (done.returncode, "10 passed" in done.stdout) == (0, True), done.stdout


def test_the_packages_may_be_imported_before_pytest_starts() -> None:
    # Without the mark, pytest warns about each package of a plugin's distribution.  Strict suites then fail.
    for package in ("kvclient", "kvnode", "kvoperator", "kvtools"):
        assert "PYTEST_DONT_REWRITE" in import_module(package).__doc__
