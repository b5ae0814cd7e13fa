"""A log is replayed only onto its own state, and a pair that doesn't fit is left as it is."""

import shutil
from pathlib import Path

import pytest
from kvnode.apply.genesis import write_genesis
from kvnode.apply.membership import MemberRecord
from kvnode.raft.storage import genesis
from kvnode.raft.types import Entry, EntryKind, HardState, MemberId
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.directory.identity import Identity
from kvnode.storage.directory.log_owner import owner_of_state
from kvnode.storage.engines import DiskEngines
from kvnode.storage.errors import (
    DataDirectoryDamagedError,
    DataDirectoryError,
    DataDirectoryForeignError,
    DataDirectoryLockedError,
    DataDirectoryLostError,
    StorageCorruptError,
)
from kvnode.storage.keyspace import LOG_OWNER
from kvnode.storage.seal import seal_record
from kvnode.storage.wal.engine import WalEngine


@pytest.fixture(autouse=True)
def _small_segments(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def log(_: DiskEngines, path: Path, *, create: bool) -> WalEngine:
        return WalEngine(path, create=create, segment_bytes=1 << 16)

    monkeypatch.setattr(DiskEngines, "log", log)
    monkeypatch.chdir(tmp_path)


def lock(data: str, wal: str | None) -> DataDirectory:
    return DataDirectory(data, DiskEngines(), wal_dir=Path(wal) if wal else None)


def make(data: str, wal: str | None, cluster: int = 0x10, member: int = 1) -> None:
    """Create a member of a cluster of two."""
    records = [MemberRecord(MemberId(cluster + n), f"m{n}", (f"http://m{n}:1",), (), False) for n in (1, 2)]
    identity, start = (
        Identity(cluster_id=cluster, member_id=cluster + member),
        genesis([r.id for r in records]),
    )
    with lock(data, wal) as directory:
        directory.create(identity, start, lambda engine: write_genesis(engine, cluster, records)).close()


def run(data: str, wal: str | None, *, term: int = 2, applies: bool = True) -> None:
    """Open the data, and write the entry after the last applied one."""
    with lock(data, wal) as directory:
        opened = directory.open()
        index = opened.log.hard_state.commit + 1
        entry = Entry(term, index, EntryKind.NORMAL, b"")
        opened.log.save(HardState(term, MemberId(0), index if applies else index - 1), [entry])
        if applies:
            batch = opened.state_engine.batch()
            batch.put(*seal_record(1, index, term, 1, 0))
            opened.state_engine.write(batch)
        opened.close()


def untie(data: str, wal: str | None) -> None:
    """Make a pair look as if 0.1.0 had written it."""
    Path(data, "state-1", "log-owner").unlink()
    log = WalEngine(Path(wal or data, "log"), create=False)
    batch = log.batch()
    batch.delete_range(LOG_OWNER, LOG_OWNER + b"\0")
    log.write(batch, sync=True)
    log.close()


@pytest.mark.parametrize(
    ("cluster", "member", "untied", "reason"),
    [
        pytest.param(0x20, 1, "", "belongs to member 21 of cluster 20", id="another-cluster"),
        pytest.param(0x10, 2, "", "belongs to member 12 of cluster 10", id="another-member"),
        pytest.param(0x10, 1, "", "not written together", id="founded-again"),
        pytest.param(0x10, 2, "b", "not written together", id="old-log"),
        pytest.param(0x10, 2, "a", "belongs to member 12", id="old-state"),
        pytest.param(0x20, 1, "ab", "a cluster with member 21", id="both-old"),
    ],
)
def test_another_log_is_refused(cluster: int, member: int, untied: str, reason: str) -> None:
    make("a", "a.wal")
    make("b", "b.wal", cluster, member)
    for name in "ab":
        run(name, f"{name}.wal")
    for name in untied:
        untie(name, f"{name}.wal")
    with pytest.raises(DataDirectoryForeignError, match=reason):
        run("a", "b.wal")
    for name in "ab":
        run(name, f"{name}.wal")
        assert owner_of_state(Path(name, "state-1")) is not None


def test_an_old_restore_with_the_same_ids_is_refused_beside_the_former_log() -> None:
    make("former", "wal")
    run("former", "wal")
    make("restored", None)
    untie("former", "wal")
    untie("restored", None)
    with pytest.raises(DataDirectoryForeignError, match="that data is new"):
        run("restored", "wal")


def test_the_state_of_another_member_is_refused() -> None:
    make("a", None)
    make("b", None, member=2)
    shutil.rmtree("a/state-1")
    shutil.copytree("b/state-1", "a/state-1")
    with pytest.raises(DataDirectoryForeignError, match="not written together with state-1"):
        run("a", None)


@pytest.mark.parametrize(
    ("has_entry", "reason"), [(False, "the state is at 2"), (True, "entry 2 has term 2")]
)
def test_an_older_copy_of_the_log_is_refused(has_entry: bool, reason: str) -> None:
    make("a", "wal")
    if has_entry:
        run("a", "wal", applies=False)
    shutil.copytree("wal", "copy")
    run("a", "wal", term=3)
    with pytest.raises(StorageCorruptError, match=reason):
        run("a", "copy")


def test_a_received_state_is_tied_too() -> None:
    make("a", None)
    with lock("a", None) as directory:
        opened = directory.open()
        generation, staged = directory.stage_state()
        directory.sync_state(generation, staged)
        staged.close()
        opened.close()
    assert owner_of_state(Path("a/state-2")) == owner_of_state(Path("a/state-1")) is not None


def test_a_damaged_tie_is_damage() -> None:
    make("a", None)
    file = Path("a/state-1/log-owner")
    text = file.read_bytes()
    for at in range(len(text)):
        file.write_bytes(text[:at] + bytes([text[at] ^ 1]) + text[at + 1 :])
        with pytest.raises(StorageCorruptError):
            owner_of_state(file.parent)


def test_only_an_unused_log_moves_to_the_wal_dir() -> None:
    make("restored", None)
    run("restored", "wal")
    run("restored", "wal")
    with pytest.raises(DataDirectoryLostError, match="--wal-dir"):
        run("restored", "another")
    make("used", None)
    run("used", None)
    with pytest.raises(DataDirectoryError, match="start without --wal-dir"):
        run("used", "empty")
    run("used", None)


def test_two_members_can_not_share_a_log() -> None:
    make("a", "wal")
    with lock("a", "wal"), pytest.raises(DataDirectoryLockedError):
        lock("b", "wal")
    run("a", "wal")
    with pytest.raises(DataDirectoryDamagedError, match="there is a log"):
        make("b", "wal", member=2)
    run("a", "wal")


def test_a_first_start_deletes_no_state_that_was_in_use() -> None:
    make("a", "wal")
    run("a", "wal")
    Path("a/identity.json").unlink()
    with pytest.raises(DataDirectoryDamagedError, match="there is data in a/state-1"):
        make("a", None)


def test_a_first_start_deletes_no_damaged_log() -> None:
    make("a", "wal")
    run("a", "wal")
    [segment] = Path("wal/log").glob("*.wal")
    segment.write_bytes(segment.read_bytes().replace(b"\x5a", b"\x5b"))
    with pytest.raises(StorageCorruptError):
        make("b", "wal")
    assert segment.exists()
