"""What a member reads from disk: its log, its state, snapshots and configuration."""

import functools
import random
import shutil
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path

import yaml
from kvnode.apply.applier import Applier
from kvnode.backup.restore import restore
from kvnode.cli.assemble import assemble
from kvnode.cli.config_file import ConfigFileError, read_config_file
from kvnode.cli.flags import FlagError, read_command_line
from kvnode.mvcc.hashing import RevisionHash
from kvnode.mvcc.revision import MAX_RAISED_REVISION
from kvnode.raft.storage import genesis
from kvnode.raft.types import MemberId
from kvnode.storage.engine import LogEngine
from kvnode.storage.errors import SnapshotError, StorageCorruptError, StorageError
from kvnode.storage.log_store import LogStore, StoredLog
from kvnode.storage.snapshots import SnapshotHeader, SnapshotReader, SnapshotSummary, SnapshotWriter
from kvnode.storage.wal.engine import WalEngine
from kvtest.fuzz import formats
from kvtest.fuzz.streams import same_in_any_pieces
from kvtest.members.memory_engine import MemoryEngine
from kvtest.members.state_machine import CLUSTER_ID, StateMachine

__all__ = [
    "check_config",
    "check_log_damage",
    "check_log_file",
    "check_log_records",
    "check_snapshot",
    "check_snapshot_damage",
    "check_state_records",
    "engine_with",
    "snapshot_of",
]

Contents = dict[bytes, bytes]

SEGMENT_BYTES = 4096
_SHARED_MEMORY = Path("/dev/shm")


@functools.cache
def _scratch() -> Path:
    """A folder for all inputs, in memory if possible."""
    parent = _SHARED_MEMORY if _SHARED_MEMORY.is_dir() else None
    holder = tempfile.TemporaryDirectory(prefix="kvfuzz-", dir=parent)
    _holders.append(holder)
    return Path(holder.name)


_holders: list[tempfile.TemporaryDirectory[str]] = []


def edited(data: bytes, edits: bytes) -> bytes:
    """Return ``data`` with some bytes overwritten. An edit has a position, a length and a new byte."""
    changed = bytearray(data)
    for edit in formats.EDITS.split(edits):
        if len(edit) == 4:
            at = int.from_bytes(edit[:2], "big") % len(data)
            changed[at : at + edit[2]] = edit[3:] * len(changed[at : at + edit[2]])
    return bytes(changed)


# The write-ahead log.


def _log_contents(path: Path) -> Contents | None:
    """Return the contents of a log, or None if it is refused."""
    try:
        engine = WalEngine(path, create=False, segment_bytes=SEGMENT_BYTES)
    except StorageCorruptError:
        return None
    try:
        return dict(engine.iterate())
    finally:
        engine.close()


def _write_log(path: Path, operations: Iterable[tuple[bytes, bytes]], *, sync: bool = True) -> None:
    engine = WalEngine(path, create=not path.exists(), segment_bytes=SEGMENT_BYTES)
    batch = engine.batch()
    for key, value in operations:
        batch.put(key, value)
    engine.write(batch, sync=sync)
    engine.close()


def check_log_file(data: bytes) -> None:
    """Random records after a segment's header. The log must refuse them, or read them and accept writes."""
    path = _scratch() / "log"
    shutil.rmtree(path, ignore_errors=True)
    WalEngine(path, create=True, segment_bytes=SEGMENT_BYTES).close()
    [file] = path.glob("*.wal")
    head = file.read_bytes()[: formats.LOG_START]
    file.write_bytes((head + data).ljust(SEGMENT_BYTES, b"\0")[:SEGMENT_BYTES])
    found = _log_contents(path)
    if found is not None and b"" not in found:  # members never write an empty key
        _write_log(path, [(b"new", b"value")])
        assert _log_contents(path) == {**found, b"new": b"value"}


@functools.cache
def _history() -> tuple[dict[str, bytes], list[Contents]]:
    """The files of a log whose writes were all synced, and the log's contents after each write."""
    path = _scratch() / "history"
    chance = random.Random(3)
    engine = WalEngine(path, create=True, segment_bytes=SEGMENT_BYTES)
    states: list[Contents] = [{}]
    for index in range(24):
        batch = engine.batch()
        state = dict(states[-1])
        for key in (b"h", b"e%04d" % index):
            # Without zero bytes: zeros would look like parts that were never written.
            state[key] = bytes(chance.choices(range(1, 256), k=chance.choice((24, 200, 700))))
            batch.put(key, state[key])
        engine.write(batch, sync=True)
        states.append(state)
    engine.close()
    return {file.name: file.read_bytes() for file in sorted(path.iterdir())}, states


def check_log_damage(data: bytes) -> None:
    """Damage to a log. It must be refused or cost the log's last writes, but never change the data."""
    files, states = _history()
    path = _scratch() / "damaged"
    shutil.rmtree(path, ignore_errors=True)
    path.mkdir()
    whole = b"".join(files.values())
    damaged = edited(whole, data)
    at = 0
    for name, content in files.items():
        (path / name).write_bytes(damaged[at : at + len(content)])
        at += len(content)
    found = _log_contents(path)
    # Zeros may come from an interrupted write, so the log may end before them. It must notice other damage.
    may_be_earlier = 0 in data[3::4]
    assert found is None or found in (states if may_be_earlier else states[-1:]), "damaged data is returned"
    if found is not None:
        _write_log(path, [(b"new", b"value")])
        assert _log_contents(path) == {**found, b"new": b"value"}


# The databases.


def engine_with(contents: Mapping[bytes, bytes]) -> MemoryEngine:
    """Return a database in memory."""
    engine = MemoryEngine()
    batch = engine.batch()
    for key, value in contents.items():
        batch.put(key, value)
    engine.write(batch)
    return engine


def check_log_records(data: bytes) -> None:
    """Random records in the log's database. They must be refused, or form a log without gaps."""
    contents = formats.records(data)
    try:
        list(StoredLog(engine_with(contents)).entries())
        log = LogStore.open(engine_with(contents))
    except StorageCorruptError:
        return
    entries = log.entries(log.first_index(), log.last_index() + 1, 1 << 30)
    assert [entry.index for entry in entries] == list(range(log.first_index(), log.last_index() + 1))
    assert [log.term(entry.index) for entry in entries] == [entry.term for entry in entries]


def check_state_records(data: bytes) -> None:
    """Random records in the state's database. They must be refused, or form a readable state."""
    _check_state(engine_with(formats.records(data)))


def _check_state(engine: MemoryEngine) -> None:
    try:
        applier = Applier(engine, is_local=lambda _: False, member_id=1)
        RevisionHash(applier.store, 0).finish()
    except StorageCorruptError:
        return


# Snapshots.


def snapshot_of(machine: StateMachine, *, chunk_bytes: int = 1024) -> bytes:
    """Return a snapshot of ``machine``."""
    applier = machine.applier
    header = SnapshotHeader(
        cluster_id=CLUSTER_ID,
        member_id=machine.member_id,
        metadata=genesis([MemberId(machine.member_id)]),
        revision=machine.revision,
        compact_revision=applier.store.compact_revision,
    )
    return b"".join(SnapshotWriter(machine.engine, header, chunk_bytes=chunk_bytes))


def _read_snapshot(pieces: Iterable[bytes]) -> tuple[Contents, SnapshotSummary] | None:
    """Return the contents of a snapshot, or None if it is refused."""
    reader = SnapshotReader()
    contents: Contents = {}
    try:
        for piece in pieces:
            contents.update(reader.feed(piece))
        return contents, reader.finish()
    except SnapshotError:
        return None


def check_snapshot(data: bytes) -> None:
    """A snapshot from another member, and the same bytes as a file to restore from."""
    read = same_in_any_pieces(_read_snapshot, data)
    file, target = _scratch() / "snapshot", _scratch() / "restored"
    file.write_bytes(data)
    shutil.rmtree(target, ignore_errors=True)
    try:
        restore(
            file,
            target,
            engines=_Engines(),
            name="a",
            initial_cluster={"a": ["http://a:2380"]},
            initial_cluster_token="fuzz",
            bump_revision=1000,
        )
    except StorageError:
        assert not target.exists()
    except ValueError:
        assert read is not None
        assert read[1].header.revision + 1000 > MAX_RAISED_REVISION
        assert not target.exists()
    else:
        assert read is not None, "restore accepts a file that members refuse as a stream"
    if read is not None:
        contents, summary = read
        again = _read_snapshot(SnapshotWriter(engine_with(contents), summary.header))
        assert again is not None
        assert (again[0], again[1].header) == (contents, summary.header)
        _check_state(engine_with(contents))


class _Engines:
    """Databases in memory. Implements ``kvnode.storage.directory.data_dir.EngineFactory``."""

    def log(self, path: Path, *, create: bool) -> MemoryEngine:
        path.mkdir()
        return MemoryEngine()

    def log_view(self, path: Path) -> MemoryEngine:
        raise NotImplementedError  # only kvctl reads the log of a running member

    def state(self, path: Path, *, create: bool, log: LogEngine | None = None) -> MemoryEngine:
        return MemoryEngine()


@functools.cache
def _whole_snapshot() -> tuple[bytes, Contents]:
    machine = StateMachine()
    for number in range(20):
        machine.put(b"key%d" % number, b"value" * number)
    return snapshot_of(machine), dict(machine.engine.iterate())


def check_snapshot_damage(data: bytes) -> None:
    """Damage to a snapshot. It must always be found."""
    whole, contents = _whole_snapshot()
    found = _read_snapshot([edited(whole, data)])
    assert found is None or found[0] == contents


# The configuration.


def check_config(data: bytes) -> None:
    """A configuration file. It must be refused, or mean the same after it is written and read again."""
    file = _scratch() / "config.yml"
    file.write_bytes(data)
    try:
        assemble(read_command_line((f"--config-file={file}",), {}))
    except FlagError:
        pass
    try:
        settings, _ = read_config_file(str(file))
    except ConfigFileError:
        return
    file.write_text(yaml.safe_dump(settings, allow_unicode=True), encoding="utf-8")
    assert read_config_file(str(file))[0] == settings
