"""`kvctl export` and `kvctl import`, with a member and with etcd."""

import io
import json
import os
import sys
from collections.abc import Iterator
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path

import pytest
import yaml
from kvclient.sync import Client
from kvtest.commands import call_kvctl, run_client
from kvtest.processes import ClusterProcesses
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S
from kvtools.ctl import importing
from kvtools.ctl.app import run

PATIENT = "--command-timeout=60s", "--dial-timeout=60s"


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    command = program("etcd") or pytest.skip("no etcd: `tests/tools/kube/kube build` makes one")
    with ClusterProcesses(tmp_path_factory.mktemp("etcd"), command=[command]) as cluster:
        yield cluster


@pytest.fixture(params=["single", pytest.param("etcd", marks=pytest.mark.outside)])
def endpoints(request: pytest.FixtureRequest) -> list[str]:
    return request.getfixturevalue(request.param).endpoints


@pytest.fixture
def kvctl(endpoints: list[str]):
    return partial(call_kvctl, endpoints, *PATIENT)


@pytest.fixture
def kv(endpoints: list[str]) -> Iterator[Client]:
    with Client(endpoints, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as client:
        yield client


def contents(kv: Client, prefix: str) -> dict[str, bytes]:
    return {record.key.removeprefix(prefix): record.value for record in kv.get_prefix(prefix)}


@pytest.mark.parametrize("name", ["keys.json", "keys.yml"])
def test_an_import_shows_asks_and_prunes_only_if_told(
    kv, kvctl, space: str, tmp_path: Path, name: str
) -> None:
    file, old = str(tmp_path / name), {"a": b"\xff\0", "b": b"010", "c": b""}
    revision = max(kv.put(space + key, value) for key, value in old.items())
    kv.delete(space + "a")
    for key in space + "b", space + "d", space[:-1]:
        kv.put(key, "new")
    done = kvctl("export", space, file, f"--rev={revision}")
    assert done.error_text == f"Exported 3 keys at revision {revision}.\n"
    prune = "import", file, "--prune", "--prefix", space
    assert kvctl(*prune, "--dry-run", "--values").text.replace(space, "").splitlines() == [
        r"missing     a \xff\x00",
        "overwrite   b new -> 010",
        "remove      d new",
        "This was a dry run: 1 added, 1 overwritten, 1 removed, 1 unchanged.",
    ]
    assert (kvctl(*prune).code, kvctl("import", file, "--prune", "--prefix=", "-y").code) == (1, 128)
    assert contents(kv, space) == {"b": b"new", "c": b"", "d": b"new"}
    assert kvctl("import", file, stdin=b"y\n").code == 0
    assert contents(kv, space) == old | {"d": b"new"}
    assert kvctl(*prune, "-y").code == 0
    assert (contents(kv, space), kv.get(space[:-1]).text) == (old, "new")
    assert f"remove      {space[:-1]}\n".encode() in kvctl("import", file, "--prune-all", "--dry-run").stdout
    assert kvctl(*prune).text == "Nothing to import: 3 unchanged.\n"


@pytest.mark.parametrize(
    "last", ["bad/99: again", "other: v", "bad/z: a: b", "bad/z: " + "v" * 1_600_000], ids=len
)
def test_a_bad_last_line_changes_nothing(kv, kvctl, last: str) -> None:
    text = "".join(f"bad/{number}: v\n" for number in range(300)) + last
    done = kvctl("import", "-", "-y", "--prefix=bad/", stdin=text.encode())
    assert (done.code, contents(kv, "bad/")) == (3, {})
    assert "standard input, line 301: " in done.error_text


def test_a_nested_file_goes_under_a_prefix_and_prunes_only_that(kv, kvctl, space: str) -> None:
    for key in "app/old", "apple":
        kv.put(space + key, "v")
    assert kvctl("import", "-", "-y", "--prune", f"--under={space}app", stdin=b"db:\n  port: 1").code == 0
    assert contents(kv, space) == {"app/db/port": b"1", "apple": b"v"}


def test_an_export_without_keys_keeps_the_former_file(kvctl, space: str, tmp_path: Path) -> None:
    file = tmp_path / "keys.yaml"
    file.write_text("a: b")
    for saves in True, False:
        done = kvctl("export", space, str(file))
        assert (done.code, "keys.yaml.bak" in done.error_text) == (0, saves)
        assert "Warning: no key to export" in done.error_text
        assert (file.read_text(), Path(f"{file}.bak").read_text()) == ("{}\n", "a: b")


def test_a_change_during_the_question_stays(kv, kvctl, space: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(importing, "confirm", lambda *_: kv.put(space + "7", "theirs"))
    done = kvctl("import", "-", "-y", stdin=json.dumps({f"{space}{n}": n for n in range(300)}).encode())
    assert (done.code, done.text.splitlines()[-1]) == (1, "Partly imported: 299 added, 1 changed meanwhile.")
    assert contents(kv, space) == {str(n): b"%d" % n for n in range(300)} | {"7": b"theirs"}


def test_leases_are_kept_or_reported(kv, kvctl, space: str) -> None:
    kvctl("put", space, "old", "--ttl=1h")
    assert kvctl("import", "-", "-y", stdin=f"{space}: new".encode()).code == 0
    assert "Left out 1 with a lease" in kvctl("export", space).error_text
    assert kvctl("export", space).text == kvctl("export", space, "--skip-leased").text == "{}\n"
    assert json.loads(kvctl("export", space, "--include-leased").text) == {space: "new"}
    assert kvctl("import", "-", "-y", "--prune", "--prefix", space, stdin=b"{}").text.startswith("Nothing")
    saved = kvctl("get", space, "-w", "json").stdout
    kvctl("lease", "revoke", f"{json.loads(saved)['kvs'][0]['lease']:x}")
    assert kvctl("import", "-", "-y", stdin=saved).code == 3
    assert kvctl("import", "-", "-y", "--ignore-metadata", stdin=saved).code == 0
    assert contents(kv, space) == {"": b"new"}


def test_a_failed_export_keeps_the_old_file(kvctl, tmp_path: Path) -> None:
    (file := tmp_path / "keys.yaml").write_text("a: b\n")
    assert kvctl("export", "a", str(file), "--rev=999999999").code == 1
    assert [path.read_text() for path in tmp_path.iterdir()] == ["a: b\n"]


@pytest.mark.outside
def test_the_output_of_etcdctl_is_read(kv, kvctl, endpoints: list[str], space: str) -> None:
    etcdctl = program("etcdctl") or pytest.skip("no etcdctl")
    kv.put(space + "a", b"\xff")
    kv.put(space + "b", "")
    saved = run_client([etcdctl, *PATIENT], endpoints, "get", space, "--prefix", "-w", "json").stdout
    assert kvctl("import", "-", "-y", stdin=saved).text == "Nothing to import: 2 unchanged.\n"


def test_a_terminal_gets_progress_and_a_pipe_the_keys(single, space, tmp_path, monkeypatch, capsys) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    (file := tmp_path / "keys").write_text(f"{space}: v")
    options = f"--endpoints={single.endpoints[0]}", *PATIENT
    with monkeypatch.context() as patch:
        patch.setenv("TERM", "xterm")
        patch.setattr(sys, "stderr", terminal := Terminal())
        assert (run([*options, "import", str(file), "-y"]), run([*options, "export", space])) == (0, 0)
    assert capsys.readouterr().out.endswith(f'Imported: 1 added.\n{{\n  "{space}": "v"\n}}\n')
    assert all(phase in terminal.getvalue() for phase in ("comparing", "writing", "exporting"))


def test_an_import_waits_for_a_rate_and_reports_a_full_quota(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path) as cluster:
        kvctl = partial(call_kvctl, cluster.endpoints, *PATIENT)
        assert kvctl("quota", "set", "q/", "--max-keys=7", "--max-bytes-per-second=500000").code == 0
        done = kvctl(
            "import", "-", "-y", stdin=json.dumps({f"q/{n}": "v" * 150_000 for n in range(8)}).encode()
        )
    assert (done.code, done.text.splitlines()[-1]) == (1, "Partly imported: 7 added, 1 refused.")


def test_an_export_that_the_shell_redirects_is_synced(single, space, tmp_path, monkeypatch) -> None:
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_size))
    with (tmp_path / "keys.json").open("w") as file, redirect_stdout(file):
        run(["--endpoints", single.endpoints[0], *PATIENT, "export", space])
    assert synced == [(tmp_path / "keys.json").stat().st_size]


@pytest.mark.parametrize("name", ["keys.json", "keys.yaml"])
def test_a_file_comes_back_and_no_prefix_doubles(kv, kvctl, tmp_path: Path, name: str) -> None:
    file, under = tmp_path / name, ("--under", name, "--prune", "--yes")
    content = {name: {"hosts": list("abcdefghijkl"), "port": 80, "tls": True, "zip": "010", "more": {}}}
    file.write_text(json.dumps(content))
    assert kvctl("import", str(file), *under).code == kvctl("export", name, str(file), "--nested").code == 0
    assert yaml.safe_load(file.read_text()) == content
    assert kvctl("import", str(file), "--under", f"copy/{name}", "--yes").code == 0
    kvctl("export", name, str(file))
    assert "has whole keys" in kvctl("import", str(file), *under).error_text
    assert contents(kv, name) == contents(kv, f"copy/{name}")
    assert kvctl("import", str(file), *under, f"--prefix={name}/{name}/").code == 0


@pytest.mark.parametrize("name", ["keys.json", "keys.yaml"])
@pytest.mark.parametrize(("encoding", "newline", "size"), [("utf-8", "\n", 4), ("utf-16", "\r\n", 600_000)])
def test_an_export_does_not_double_its_prefix_in_an_empty_cluster(
    kv, kvctl, tmp_path, name, encoding, newline, size
):
    kv.put("moved/color", "b" * size)
    kvctl("export", "moved/", file := str(tmp_path / name))
    Path(file).write_text(Path(file).read_text(), encoding, newline=newline)
    kv.delete("moved/color")
    error = kvctl("import", file, "--under", "moved/", "--yes").error_text
    assert "has whole keys" in error
    assert "Nothing was written" in error
    assert not contents(kv, "moved")


@pytest.mark.parametrize("name", ["own.json", "own.yaml"])
def test_a_file_of_ones_own_may_repeat_the_prefix(kv, kvctl, tmp_path: Path, name: str) -> None:
    (file := tmp_path / name).write_text('{"twice/color": "blue"}')
    kv.put("twice/other", "")
    for _ in "first", "again":
        done = kvctl("import", str(file), "--under", "twice/", "--yes")
        assert (done.code, "Warning: " in done.error_text) == (0, True)
    assert kv.get("twice/twice/color").text == "blue"


def test_indented_json_may_repeat_the_prefix_if_it_is_no_export_or_has_done_so_before(kv, kvctl, tmp_path):
    for keys in ["again/b", "again/a"], ["again/a", "again/b"]:
        (file := tmp_path / "own.json").write_text(json.dumps(dict.fromkeys(keys, keys[0]), indent=2))
        assert kvctl("import", str(file), "--under", "again/", "--yes").code == 0
        assert kv.get("again/again/a").text == keys[0]


@pytest.mark.parametrize(
    ("prefix", "keys"), [("shop", ["shop", "shop/a", "shopping/c"]), ("app:", ["app:a"])]
)
def test_a_prefix_without_a_slash_does_not_double(kv, kvctl, tmp_path, prefix, keys):
    for key in keys:
        kv.put(key, "x")
    kvctl("export", prefix, file := str(tmp_path / "keys.json"))
    done = kvctl("import", file, "--under", prefix, "--prune", "--yes")
    assert (done.code, len(contents(kv, prefix))) == (3, len(keys))
    advised = done.error_text.partition("If you mean it, add ")[2].partition(". ")[0].split()
    assert kvctl("import", file, "--under", prefix, *advised, "--yes").code == 0
