"""The data directories and snapshots of every release open, and hold what the release itself answered.

``kvtest.released.data`` makes the archives. Never make those of an old release again to get a test to pass.
"""

from base64 import b64decode
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.directory.inspection import inspect
from kvnode.storage.engines import DiskEngines
from kvnode.storage.errors import DataDirectoryForeignError
from kvnode.storage.seal import read_seal
from kvtest.commands import call_kvctl
from kvtest.processes import MemberProcess
from kvtest.released.checkouts import RELEASE_0_10, RELEASES, RELEASES_0_1, released_kvnode
from kvtest.released.data import EXPORTS, NAME, connect, contents, extract
from kvtools.offline import restore_snapshot


@pytest.fixture
def member(tmp_path: Path) -> Iterator[MemberProcess]:
    made = MemberProcess(NAME, tmp_path)
    yield made
    made.kill()
    print(made.log_tail)


def restore(member: MemberProcess) -> None:
    member.wipe()
    restore_snapshot(
        member.data_dir.with_name("snapshot"),
        member.data_dir,
        name=NAME,
        initial_cluster=member.flags["initial-cluster"],
        initial_advertise_peer_urls=member.peer_url,
        initial_cluster_token="restored",
    )


def move_log(member: MemberProcess) -> Path:
    wal_dir = member.data_dir.with_name("wal")
    wal_dir.mkdir()
    (member.home / "log").rename(wal_dir / "log")
    member.flags["wal-dir"] = str(wal_dir)
    return wal_dir


@pytest.mark.parametrize("has_wal_dir", [False, True])
@pytest.mark.parametrize("release", RELEASES)
def test_a_data_directory_opens(
    member: MemberProcess, tmp_path: Path, release: str, has_wal_dir: bool
) -> None:
    expected = extract(release, tmp_path)
    with inspect(member.data_dir, DiskEngines()) as found, found.log() as log, found.state() as state:
        assert len(list(log.entries(read_seal(state).index + 1))) >= 3, "the state lacks the last writes"
    if has_wal_dir:
        move_log(member)
    member.restart()
    assert contents(member) == expected
    assert not [
        path for path in member.data_dir.rglob("*") if path.is_symlink() or path.name == "new-cluster"
    ]


@pytest.mark.parametrize("release", RELEASES)
def test_a_snapshot_is_restored(member: MemberProcess, tmp_path: Path, release: str) -> None:
    expected = extract(release, tmp_path)
    restore(member)
    member.restart()
    assert contents(member) == expected


@pytest.mark.parametrize("release", RELEASES[RELEASES.index(RELEASE_0_10) :])
def test_a_backup_archive_is_restored(member: MemberProcess, tmp_path: Path, release: str) -> None:
    expected = extract(release, tmp_path)
    (tmp_path / "snapshot").unlink()
    for command in (["verify"], ["restore", f"--snapshot-file={tmp_path / 'snapshot'}"]):
        done = call_kvctl([], "backup", *command, str(tmp_path / "archive"))
        assert done.code == 0, done
    restore(member)
    member.restart()
    assert contents(member) == expected


@pytest.mark.parametrize("release", RELEASES[RELEASES.index(RELEASE_0_10) :])
def test_exported_keys_are_imported(member: MemberProcess, tmp_path: Path, release: str) -> None:
    last = [found for name, found in extract(release, tmp_path).items() if name.startswith("revision")][-1]
    expected = {b64decode(pair["key"]): b64decode(pair.get("value", "")) for pair in last["kvs"]}
    member.wipe()
    member.restart()
    for name, (*options, prefix) in EXPORTS.items():
        under = [f"--under={prefix}"] if options else []
        done = call_kvctl([member.client_url], "import", "--yes", str(tmp_path / name), *under)
        assert done.code == 0, done
        with connect(member) as call:
            pairs = call("KV/DeleteRange", key=b"\0", range_end=b"\0", prev_kv=True).prev_kvs
        found = {
            pair.key: sha256(pair.value).digest() if len(pair.value) > 100 else pair.value for pair in pairs
        }
        assert found == {key: value for key, value in expected.items() if key.startswith(prefix.encode())}


@pytest.mark.parametrize("release", RELEASES_0_1)
def test_a_released_log_is_refused_beside_restored_data(
    member: MemberProcess, tmp_path: Path, release: str
) -> None:
    extract(release, tmp_path)
    wal_dir = move_log(member)
    restore(member)
    directory = DataDirectory(member.data_dir, DiskEngines(), wal_dir=wal_dir)
    with directory, pytest.raises(DataDirectoryForeignError, match="--wal-dir must be empty"):
        directory.open()


@pytest.mark.parametrize("release", RELEASES[-1:])
@pytest.mark.outside
def test_a_directory_goes_back_to_its_release_and_forward_again(
    member: MemberProcess, tmp_path: Path, release: str
) -> None:
    extract(release, tmp_path)
    move_log(member)
    new, old = member.command, released_kvnode(release, tmp_path)
    expected = None
    for command in (new, old, new):
        member.command = command
        member.restart(is_clean=True)
        assert expected in (None, contents(member))
        with connect(member) as call:
            call.log_in("root")
            call("KV/Put", key=b"app/written", value=b"x" * 10_000)
        expected = contents(member)


def test_a_member_of_the_operator_has_its_data_at_the_top(member):
    url = "http://m.demo-peers.default.svc:2380"  # A lone member never looks it up.
    member.flags |= {"peer-domain": "demo-peers.default.svc", "initial-advertise-peer-urls": url}
    member.flags["initial-cluster"] = f"{NAME}={url}"
    member.restart()
    assert (member.data_dir / "state-1/CURRENT").exists()
    assert not (member.data_dir / "member").exists()


@pytest.mark.outside
def test_a_directory_with_feature_level_3_opens(member: MemberProcess, tmp_path: Path) -> None:
    extract("dad3bbbc", tmp_path)
    new, old = member.command, released_kvnode("dad3bbbc", tmp_path)
    member.flags |= {"force-new-cluster": "true", "force-new-cluster-time": str(1 << 32)}
    found = []
    for command in (old, new):
        member.command = command
        member.restart()
        with connect(member) as call:
            call.log_in("root")
            if command == old:
                assert call("KV/Put", key=b"app/after", value=b"the skip").header.revision > 10**9
            pairs = call("KV/Range", key=b"\0", range_end=b"\0")
            found.append((pairs.header.revision, list(pairs.kvs), call("Maintenance/HashKV").hash))
        assert "kvnode_cluster_feature_level 3" in member.http_get("/metrics")[1]
    assert found[0] == found[1]
