"""The write-ahead log keeps synced writes, and distinguishes damage from interrupted writes."""

import os
import random
import signal
import subprocess
import sys
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kvnode.storage.errors import (
    StorageClosedError,
    StorageCorruptError,
    StorageError,
)
from kvnode.storage.wal import engine as wal
from kvnode.storage.wal.engine import WalEngine
from kvnode.storage.wal.segments import EMPTY_RECORD_BYTES, SEGMENT_HEAD_BYTES, SIZES_BYTES
from kvtest import full_disk
from kvtest.effort import effort
from kvtest.members.memory_engine import MemoryEngine
from kvtest.waiting import DEADLINE_S

SEGMENT_BYTES = 4096
SECTOR_BYTES = 512

Operations = list[tuple[bytes, bytes | None]]
Contents = dict[bytes, bytes]


def new_wal(path: Path, *, segment_bytes: int = SEGMENT_BYTES, **limits: int) -> WalEngine:
    return WalEngine(path, create=True, segment_bytes=segment_bytes, **limits)


def write(engine: WalEngine, operations: Operations, *, sync: bool = True) -> None:
    batch = engine.batch()
    for key, value in operations:
        if value is None:
            batch.delete_range(key, key + b"\0")
        else:
            batch.put(key, value)
    engine.write(batch, sync=sync)


def contents(path: Path) -> Contents:
    engine = WalEngine(path, create=False, segment_bytes=SEGMENT_BYTES)
    try:
        return dict(engine.iterate())
    finally:
        engine.close()


def applied(before: Contents, operations: Operations) -> Contents:
    after = dict(before)
    for key, value in operations:
        if value is None:
            after.pop(key, None)
        else:
            after[key] = value
    return after


def segments_of(path: Path) -> list[Path]:
    return sorted(path.glob("*.wal"))


def log_like(chance: random.Random, first: int, last: int) -> Operations:
    """What the raft log writes: a record that changes each time, new entries, and deletes of old ones."""
    operations: Operations = [(b"h", chance.randbytes(24))]
    for index in range(first, last + 1):
        operations.append((b"e%08d" % index, chance.randbytes(chance.choice((0, 30, 200, 700)))))
        operations.append((b"e%08d" % (index - 30), None))
    return operations


KEYS = st.binary(min_size=1, max_size=3)
OPERATIONS = st.lists(st.tuples(KEYS, st.binary(max_size=300) | st.tuples(KEYS)), max_size=8)


@settings(max_examples=effort(150), deadline=None, print_blob=True)
@given(
    batches=st.lists(st.tuples(OPERATIONS, st.booleans()), max_size=12),
    start=st.none() | KEYS,
    stop=st.none() | KEYS,
    reverse=st.booleans(),
)
def test_the_log_on_disk_behaves_like_the_one_in_memory(
    tmp_path_factory: pytest.TempPathFactory,
    batches: list[tuple[list[tuple[bytes, bytes | tuple[bytes]]], bool]],
    start: bytes | None,
    stop: bytes | None,
    reverse: bool,
) -> None:
    path = tmp_path_factory.mktemp("like") / "log"
    on_disk, in_memory = new_wal(path), MemoryEngine()
    engines: tuple[WalEngine | MemoryEngine, ...] = (on_disk, in_memory)
    for operations, sync in batches:
        for engine in engines:
            batch = engine.batch()
            for key, value in operations:
                if isinstance(value, bytes):
                    batch.put(key, value[:5], value[5:])
                else:
                    batch.delete_range(key, *value)
            engine.write(batch, sync=sync)
    on_disk.close()
    on_disk = WalEngine(path, create=False, segment_bytes=SEGMENT_BYTES)
    expected = list(in_memory.iterate(start, stop, reverse=reverse))
    assert list(on_disk.iterate(start, stop, reverse=reverse)) == expected
    assert list(on_disk.iterate(start, stop, reverse=reverse, include_value=False)) == [
        (key, b"") for key, _ in expected
    ]
    for key in (b"a", *(key for key, _ in in_memory.iterate())):
        assert on_disk.get(key) == in_memory.get(key)
    on_disk.close()


def test_an_iterator_does_not_see_later_writes(tmp_path: Path) -> None:
    engine = new_wal(tmp_path / "log")
    write(engine, [(b"a", b"1"), (b"c", b"1"), (b"d", b"1")])
    pairs = engine.iterate()
    assert next(pairs) == (b"a", b"1")
    write(engine, [(b"b", b"2"), (b"c", b"2"), (b"d", None)])
    assert list(pairs) == [(b"c", b"1"), (b"d", b"1")]
    engine.close()


def test_a_closed_log_refuses_everything(tmp_path: Path) -> None:
    engine = new_wal(tmp_path / "log")
    write(engine, [(b"a", b"1"), (b"b", b"2")])
    pairs = engine.iterate()
    next(pairs)
    engine.close()
    assert list(pairs) == [(b"b", b"2")]  # what was begun before may end
    for use in (
        lambda: engine.get(b"a"),
        lambda: next(engine.iterate()),
        lambda: write(engine, []),
        lambda: write(engine, [], sync=False),
    ):
        with pytest.raises(StorageClosedError):
            use()


def test_a_batch_of_another_engine_is_refused(tmp_path: Path) -> None:
    engine = new_wal(tmp_path / "log")
    with pytest.raises(TypeError, match="another engine"):
        engine.write(MemoryEngine().batch())
    engine.close()


def test_segments_without_live_records_are_deleted(tmp_path: Path) -> None:
    engine = new_wal(tmp_path / "log")
    chance = random.Random(1)
    model: Contents = {}
    write(engine, [(b"rare", b"written once")])
    model[b"rare"] = b"written once"
    for index in range(1, 600):
        operations = log_like(chance, index, index)
        write(engine, operations, sync=index % 3 == 0)
        model = applied(model, operations)
        assert sum(file.stat().st_size for file in segments_of(tmp_path / "log")) < 40 * SEGMENT_BYTES
    assert dict(engine.iterate()) == model
    engine.close()
    assert int(segments_of(tmp_path / "log")[0].stem) > 20
    assert contents(tmp_path / "log") == model


def test_the_valid_rest_of_a_record_is_moved_with_a_single_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A follower that was behind has thousands of small entries in one record."""
    engine = new_wal(tmp_path / "log", segment_bytes=16 * SEGMENT_BYTES)
    model = {b"%03d" % number: b"v" * 100 for number in range(400)}
    write(engine, list(model.items()))
    write(engine, [(b"next segment", b"v" * 15 * SEGMENT_BYTES)])
    reads: list[int] = []
    pread = os.pread

    def counted(descriptor: int, size: int, offset: int) -> bytes:
        reads.append(size)
        return pread(descriptor, size, offset)

    monkeypatch.setattr(os, "pread", counted)
    write(engine, [(key, None) for key in sorted(model)[10:]])
    assert segments_of(tmp_path / "log")[0].stem.endswith("2")
    assert sum(size > SECTOR_BYTES for size in reads) == 1
    assert [engine.get(key) for key in sorted(model)[:11]] == [b"v" * 100] * 10 + [None]
    engine.close()


def test_moving_old_values_does_not_look_at_all_others(tmp_path: Path) -> None:
    class Counted(dict[bytes, Any]):
        seen = 0

        def items(self) -> Any:
            for pair in super().items():
                self.seen += 1
                yield pair

    engine = new_wal(tmp_path / "log", segment_bytes=16 * SEGMENT_BYTES)
    write(engine, [(b"old", b"v")])
    for number in range(3):
        write(engine, [(b"%d %03d" % (number, key), b"v" * 100) for key in range(400)])
        if number == 0:
            write(engine, [(b"0 %03d" % key, None) for key in range(400)])
            places = engine._positions = Counted(engine._positions)
    assert segments_of(tmp_path / "log")[0].stem.endswith("2")
    assert places.seen == 1
    assert engine.get(b"old") == b"v"
    engine.close()


def test_a_batch_larger_than_a_segment_gets_one_of_its_own(tmp_path: Path) -> None:
    engine = new_wal(tmp_path / "log")
    value = random.Random(2).randbytes(10 * SEGMENT_BYTES)
    write(engine, [(b"small", b"v"), (b"large", value)])
    write(engine, [(b"after", b"v")])
    engine.close()
    assert contents(tmp_path / "log") == {b"small": b"v", b"large": value, b"after": b"v"}


@pytest.mark.sources
@pytest.mark.parametrize("spare_bytes", [0, EMPTY_RECORD_BYTES - 1])
def test_a_segment_without_room_for_its_closing_record_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, spare_bytes: int
) -> None:
    """Closing it would make the file longer than its head says, and the next start would fail."""
    record_bytes = SEGMENT_BYTES - SEGMENT_HEAD_BYTES - spare_bytes
    value = bytes(record_bytes - EMPTY_RECORD_BYTES - SIZES_BYTES - 1)
    engine = new_wal(tmp_path / "log")
    monkeypatch.setattr(WalEngine, "_next_segment", lambda self, _: self._segments[-1])
    write(engine, [(b"k", value)])
    engine.close()
    with pytest.raises(StorageCorruptError, match="larger than the segment"):
        contents(tmp_path / "log")


def test_segments_are_smaller_on_a_small_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    for disk_mib, segment_mib in ((64, 1), (512, 4), (100_000, 16)):
        room = os.statvfs_result((4096, 4096, disk_mib << 8, 0, 0, 0, 0, 0, 0, 255))
        monkeypatch.setattr(os, "statvfs", lambda _, room=room: room)
        assert wal.segment_size_bytes(".") == segment_mib << 20


def test_a_log_is_not_created_over_another(tmp_path: Path) -> None:
    new_wal(tmp_path / "log").close()
    with pytest.raises(StorageError, match="there is already a log"):
        new_wal(tmp_path / "log")


@pytest.mark.parametrize("directory", [False, True], ids=["no-directory", "empty-directory"])
def test_a_missing_log_is_damage_and_not_a_new_log(tmp_path: Path, directory: bool) -> None:
    if directory:
        (tmp_path / "log").mkdir()
    with pytest.raises(StorageCorruptError, match="missing"):
        contents(tmp_path / "log")


# Power failures.

REAL_OS = SimpleNamespace(**vars(os))


@dataclass
class PowerLine:
    """Replaces the functions of ``os`` that the log writes with, and simulates power failures.

    Until a sync, the disk may have written any of the sectors, each as a whole. File names appear and
    disappear in order, as on file systems with a journal.
    """

    #: All operations: name, file, and the position and data of a write.
    happened: list[tuple[str, str, int, bytes]] = field(default_factory=list)
    _paths: dict[int, str] = field(default_factory=dict)

    def open(self, path: str, flags: int, *mode: int, **options: Any) -> int:
        descriptor = REAL_OS.open(path, flags, *mode, **options)
        self._paths[descriptor] = str(path)
        return descriptor

    def pwrite(self, descriptor: int, data: bytes, at: int) -> int:
        path = self._paths[descriptor]
        if path.endswith(".wal"):
            self.happened.append(("write", path, at, bytes(data)))
        return REAL_OS.pwrite(descriptor, data, at)

    def pwritev(self, descriptor: int, data: list[bytes], at: int, flags: int) -> int:
        written = self.pwrite(descriptor, b"".join(data), at)
        assert flags == os.RWF_DSYNC
        self.fdatasync(descriptor)
        return written

    def fdatasync(self, descriptor: int) -> None:
        if self._paths[descriptor].endswith(".wal"):
            self.happened.append(("sync", self._paths[descriptor], 0, b""))

    def rename(self, old: str, new: str) -> None:
        REAL_OS.rename(old, new)
        for descriptor, path in self._paths.items():
            if path == old:
                self._paths[descriptor] = new
        self.happened.append(("create", new, 0, Path(new).read_bytes()))

    def unlink(self, path: str, **options: Any) -> None:
        REAL_OS.unlink(path, **options)
        self.happened.append(("unlink", path, 0, b""))

    def lose_power(self, after: int, path: Path, chance: random.Random) -> None:
        """Write to ``path`` what may be left if the power fails after this many operations."""
        versions: dict[str, list[bytearray]] = {}
        unlinked: list[str] = []
        for what, file, at, data in self.happened[:after]:
            if what == "create":
                versions[file] = [bytearray(data)]
                unlinked = []
            elif what == "write":
                newest = bytearray(versions[file][-1])
                newest[at : at + len(data)] = data
                versions[file].append(newest)
            elif what == "sync":
                versions[file] = versions[file][-1:]
                unlinked = []
            else:
                unlinked.append(file)
        path.mkdir()
        gone = unlinked[: chance.randint(0, len(unlinked))]
        gone += [
            file for what, file, _, _ in self.happened[:after] if what == "unlink" and file not in unlinked
        ]
        for file, found in versions.items():
            if file not in gone:
                sectors = range(0, len(found[0]), SECTOR_BYTES)
                left = b"".join(chance.choice(found)[at : at + SECTOR_BYTES] for at in sectors)
                (path / Path(file).name).write_bytes(left)


@pytest.fixture
def power(monkeypatch: pytest.MonkeyPatch) -> PowerLine:
    line = PowerLine()
    for name in ("open", "pwrite", "pwritev", "fdatasync", "rename", "unlink"):
        monkeypatch.setattr(os, name, getattr(line, name))
    return line


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.costly
def test_a_power_failure_at_any_moment_leaves_a_state_between_the_last_sync_and_the_last_write(
    tmp_path: Path, power: PowerLine, seed: int
) -> None:
    chance = random.Random(seed)
    limits = {}
    if seed % 2:
        # Write records in parts, as is done for large values.
        limits["long_bytes"] = 100
    if seed % 3:
        # Write zeros ahead several times in each segment.
        limits["padding_bytes"] = 700
    engine = new_wal(tmp_path / "log", **limits)
    states: list[Contents] = [{}]
    #: For each state: how much had happened when its write began, and when its sync had returned.
    begun, synced = [0], [len(power.happened)]
    index = 1
    for _ in range(60):
        count = chance.choice((0, 1, 1, 3))
        operations = log_like(chance, index, index + count - 1)
        index += count
        begun.append(len(power.happened))
        is_synced = chance.random() < 0.6
        write(engine, operations, sync=is_synced)
        synced.append(len(power.happened) if is_synced else sys.maxsize)
        states.append(applied(states[-1], operations))
    engine.close()
    assert len({file for _, file, _, _ in power.happened}) > 4
    for round_number, moment in enumerate(chance.sample(range(synced[0], len(power.happened) + 1), 60)):
        path = tmp_path / f"left{round_number}"
        power.lose_power(moment, path, chance)
        first = max(i for i, at in enumerate(synced) if at <= moment)
        last = max(i for i, at in enumerate(begun) if at < moment or not i)
        found = contents(path)
        assert found in states[first : last + 1], (seed, moment)
        # The rest of an interrupted write doesn't disturb later ones.
        again = WalEngine(path, create=False, segment_bytes=SEGMENT_BYTES)
        for number in range(3):
            write(again, [(b"after%d" % number, bytes(600))])
            found[b"after%d" % number] = bytes(600)
        again.close()
        assert contents(path) == found


# Damage.


@pytest.fixture(scope="module")
def synced_history(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Contents]:
    """A closed log with several segments and only synced writes, and its contents."""
    path = tmp_path_factory.mktemp("history") / "log"
    chance = random.Random(3)
    engine = new_wal(path)
    model: Contents = {}
    for index in range(1, 40):
        operations = log_like(chance, index, index)
        write(engine, operations)
        model = applied(model, operations)
    engine.close()
    assert len(segments_of(path)) > 2
    return path, model


def copied(source: Path, target: Path) -> Path:
    target.mkdir()
    for file in segments_of(source):
        (target / file.name).write_bytes(file.read_bytes())
    return target


def test_a_lost_sector_is_damage_if_later_writes_were_synced(tmp_path: Path) -> None:
    path = tmp_path / "log"
    engine = new_wal(path, segment_bytes=1 << 16)
    for index in range(40):
        write(engine, [(b"e%d" % index, b"x" * 300)])
    engine.close()
    [file] = segments_of(path)
    data = file.read_bytes()
    for at in range(SECTOR_BYTES, len(data.rstrip(b"\0")) - 4 * SECTOR_BYTES, SECTOR_BYTES):
        file.write_bytes(data[:at] + bytes(SECTOR_BYTES) + data[at + SECTOR_BYTES :])
        with pytest.raises(StorageCorruptError):
            contents(path)


def test_a_missing_or_truncated_segment_is_found(
    synced_history: tuple[Path, Contents], tmp_path: Path
) -> None:
    source, model = synced_history
    *old, last = [file.name for file in segments_of(source)]
    for number, name in enumerate([*old[1:], last]):
        path = copied(source, tmp_path / f"gone{number}")
        (path / name).unlink()
        with pytest.raises(StorageCorruptError, match="is missing"):
            contents(path)
    for number, name in enumerate([*old, last]):
        path = copied(source, tmp_path / f"short{number}")
        os.truncate(path / name, (path / name).stat().st_size - 1)
        with pytest.raises(StorageCorruptError, match="but has"):
            contents(path)
    assert contents(copied(source, tmp_path / "whole")) == model


def test_a_segment_with_the_wrong_number_is_found(
    synced_history: tuple[Path, Contents], tmp_path: Path
) -> None:
    path = copied(synced_history[0], tmp_path / "log")
    first, second, *_ = segments_of(path)
    second.write_bytes(first.read_bytes())
    with pytest.raises(StorageCorruptError, match="is segment"):
        contents(path)


def test_a_segment_of_garbage_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "log"
    path.mkdir()
    for data in (b"", b"x", os.urandom(5000), bytes(5000)):
        (path / f"{1:016}.wal").write_bytes(data)
        with pytest.raises(StorageCorruptError, match="the segment's head"):
            contents(path)


def test_a_log_with_an_unknown_format_is_refused(tmp_path: Path) -> None:
    new_wal(tmp_path / "log").close()
    (file,) = segments_of(tmp_path / "log")
    file.write_bytes(b"kvwal001" + file.read_bytes()[8:])
    with pytest.raises(StorageCorruptError, match="has an unknown format: b'kvwal001'"):
        contents(tmp_path / "log")


def test_a_batch_is_stored_whether_its_parts_are_joined_or_not(tmp_path: Path) -> None:
    engine = new_wal(tmp_path / "log")
    values = {b"k%04d" % number: os.urandom(40) * 20 for number in range(700)}
    few, many = engine.batch(), engine.batch()
    few.put(b"large", b"head", bytes(100_000))
    for key, value in values.items():
        many.put(key, value)
    for batch in (few, many):
        engine.write(batch, sync=True)
    engine.close()
    assert contents(tmp_path / "log") == {b"large": b"head" + bytes(100_000), **values}


def test_damage_to_an_open_log_is_found_and_reported(tmp_path: Path) -> None:
    engine = new_wal(tmp_path / "log")
    write(engine, [(b"a", b"A" * 300), (b"b", b"B" * 300)])
    reported: list[StorageCorruptError] = []
    engine.on_damage = reported.append
    (file,) = segments_of(tmp_path / "log")
    data = file.read_bytes()
    file.write_bytes(data.replace(b"A" * 300, b"A" * 299 + b"a"))
    for read in (lambda: engine.get(b"a"), lambda: list(engine.iterate())):
        with pytest.raises(StorageCorruptError, match="fails its checksum"):
            read()
    assert len(reported) == 2
    engine.close()


# Failures.


def test_after_a_failed_sync_nothing_more_is_written(
    tmp_path: Path, power: PowerLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = new_wal(tmp_path / "log")
    write(engine, [(b"a", b"1")], sync=False)
    attempts = []

    def fail(descriptor: int) -> None:
        attempts.append(descriptor)
        raise OSError(5, "Input/output error")

    for each in (power, os):
        monkeypatch.setattr(each, "fdatasync", fail)
    with pytest.raises(StorageError, match="Input/output error"):
        write(engine, [(b"b", b"2")])
    for sync in (True, False):
        with pytest.raises(StorageClosedError, match="refuses to write after: Input/output error"):
            write(engine, [(b"c", b"3")], sync=sync)
    assert len(attempts) == 1
    assert engine.get(b"b") is None
    engine.close()


def test_without_support_for_synced_writes_each_write_is_followed_by_a_sync(
    tmp_path: Path, power: PowerLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> int:
        raise OSError(95, "Operation not supported")

    monkeypatch.setattr(os, "pwritev", refuse)
    engine = new_wal(tmp_path / "log")
    for number in range(3):
        write(engine, [(b"%d" % number, b"v")])
        assert power.happened[-1][0] == "sync"
    engine.close()
    assert len(contents(tmp_path / "log")) == 3


# The 31st record lies around byte 275,000, and zeros follow it.
@pytest.mark.parametrize(("limit_bytes", "kept"), [(275_000, 30), (400_000, 31)], ids=["record", "zeros"])
def test_a_full_disk_has_its_own_error_and_ends_all_writing(
    tmp_path: Path, limit_bytes: int, kept: int
) -> None:
    path = tmp_path / "log"
    result = subprocess.run(
        [sys.executable, "-P", full_disk.__file__, "wal", str(path), str(limit_bytes)],
        capture_output=True,
        text=True,
        check=True,
        timeout=DEADLINE_S,
    )
    assert int(result.stdout) == 30
    assert sorted(contents(path)) == [b"%04d" % i for i in range(kept)]


@pytest.mark.parametrize(("size_bytes", "with_zeros"), [(10_000, 2), (40_000, 0)])
def test_zeros_are_written_ahead_of_short_records_only(
    tmp_path: Path, power: PowerLine, size_bytes: int, with_zeros: int
) -> None:
    engine = new_wal(tmp_path / "log", segment_bytes=2 << 20)
    for number in range(40):
        write(engine, [(b"%d" % number, b"v" * size_bytes)])
    engine.close()
    assert sum(data.endswith(b"\0") for what, _, _, data in power.happened if what == "write") == with_zeros
    assert len(contents(tmp_path / "log")) == 40


def test_no_zeros_are_written_while_the_state_keeps_much_of_the_log(tmp_path: Path, power: PowerLine) -> None:
    engine = new_wal(tmp_path / "log", segment_bytes=16 << 20)

    def has_zeros(size_bytes: int, *, is_kept: bool) -> bool:
        for number in range(200):
            write(engine, [(b"%d" % number, b"v" * size_bytes)])
            assert not is_kept or engine.locate(b"%d" % number)
        writes = [data for what, _, _, data in power.happened if what == "write"]
        return any(data.endswith(b"\0") for data in writes[-80:])

    assert has_zeros(5000, is_kept=True)
    assert not has_zeros(14_000, is_kept=True)
    assert has_zeros(14_000, is_kept=False)
    engine.close()


WRITER = """
import sys
from kvnode.raft.storage import genesis
from kvnode.raft.types import Entry, EntryKind, HardState
from kvnode.storage.log_store import LogStore
from kvnode.storage.wal.engine import WalEngine

engine = WalEngine(sys.argv[1], create=False, segment_bytes=8192)
log = LogStore.open(engine)
while True:
    index = log.last_index() + 1
    log.save(HardState(1, 1, index - 1), [Entry(1, index, EntryKind.NORMAL, b"%d" % index * 50)])
    if index > 60:
        log.create_snapshot(index - 1, log.snapshot().conf_state)
        log.compact(index - 50)
    print(index, flush=True)
"""


def test_a_killed_process_loses_no_acknowledged_save(tmp_path: Path) -> None:
    from kvnode.raft.storage import genesis
    from kvnode.raft.types import MemberId
    from kvnode.storage.log_store import LogStore

    path = tmp_path / "log"
    engine = new_wal(path)
    LogStore.create(engine, genesis([MemberId(1)]), state_generation="1")
    engine.close()
    acknowledged = 1
    for lines in (1, 90, 37, 150):
        with subprocess.Popen(
            [sys.executable, "-c", WRITER, str(path)], stdout=subprocess.PIPE, text=True
        ) as process:
            assert process.stdout is not None
            for _ in range(lines):
                acknowledged = int(process.stdout.readline())
            process.send_signal(signal.SIGKILL)
            acknowledged = int((process.stdout.read().split() or [str(acknowledged)])[-1])
        engine = WalEngine(path, create=False, segment_bytes=8192)
        log = LogStore.open(engine)
        # The process may have been killed before it could report its last save.
        assert log.last_index() in (acknowledged, acknowledged + 1)
        entries = log.entries(log.first_index(), log.last_index() + 1, 1 << 30)
        assert [entry.data for entry in entries] == [b"%d" % entry.index * 50 for entry in entries]
        engine.close()


# Concurrent use.


def test_readers_can_finish_in_a_deleted_segment(tmp_path: Path) -> None:
    engine = new_wal(tmp_path / "log")
    chance = random.Random(5)
    first = [(b"e%08d" % index, chance.randbytes(100)) for index in range(20)]
    write(engine, first)
    pairs = engine.iterate(b"e", b"f")
    assert next(pairs) == first[0]
    write(engine, [(key, None) for key, _ in first])
    for _ in range(100):
        write(engine, [(b"h", chance.randbytes(200))])
    assert segments_of(tmp_path / "log")[0].stem != f"{1:016}"
    open_before = len(os.listdir("/proc/self/fd"))
    assert list(pairs) == first[1:]
    assert len(os.listdir("/proc/self/fd")) < open_before
    engine.close()


def test_another_process_reads_a_consistent_state_of_a_log_in_use(tmp_path: Path) -> None:
    engine = new_wal(tmp_path / "log")
    stop = threading.Event()

    def write_on() -> None:
        number = 0
        while not stop.is_set():
            number += 1
            # Both keys always have the same value.
            write(engine, [(b"a", b"%d" % number * 40), (b"z", b"%d" % number * 40)], sync=number % 7 == 0)

    writer = threading.Thread(target=write_on)
    writer.start()
    try:
        seen: set[bytes | None] = set()
        deadline_s = time.monotonic() + 60
        while len(seen) < 20:
            assert time.monotonic() < deadline_s
            view = WalEngine(tmp_path / "log", create=False, is_read_only=True)
            found = dict(view.iterate())
            assert found.get(b"a") == found.get(b"z")
            seen.add(found.get(b"a"))
            with pytest.raises(StorageClosedError, match="for reading only"):
                write(view, [(b"a", b"")])
            view.close()
    finally:
        stop.set()
        writer.join()
        engine.close()


def test_closing_waits_for_the_write_that_is_under_way(
    tmp_path: Path, power: PowerLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = new_wal(tmp_path / "log")
    begun, go_on = threading.Event(), threading.Event()
    plain_write = power.pwrite

    def slow(descriptor: int, data: bytes, at: int) -> int:
        begun.set()
        assert go_on.wait(DEADLINE_S)
        return plain_write(descriptor, data, at)

    for each in (power, os):  # a Python without RWF_DSYNC calls pwrite itself
        monkeypatch.setattr(each, "pwrite", slow)
    writer = threading.Thread(target=write, args=(engine, [(b"a", b"1")]))
    writer.start()
    assert begun.wait(DEADLINE_S)
    closer = threading.Thread(target=engine.close)
    closer.start()
    while not engine._is_closed:
        assert closer.is_alive()
    with pytest.raises(StorageClosedError):
        engine.get(b"a")
    assert closer.is_alive()
    go_on.set()
    closer.join(DEADLINE_S)
    writer.join(DEADLINE_S)
    assert contents(tmp_path / "log") == {b"a": b"1"}


def test_no_file_stays_open(tmp_path: Path) -> None:
    def descriptors() -> int:
        return len(os.listdir("/proc/self/fd"))

    before = descriptors()
    engine = new_wal(tmp_path / "log")
    for index in range(1, 100):
        write(engine, log_like(random.Random(index), index, index))
    engine.close()
    engine.close()
    contents(tmp_path / "log")
    last = segments_of(tmp_path / "log")[-1]
    os.truncate(last, 100)
    with pytest.raises(StorageCorruptError):
        contents(tmp_path / "log")
    assert descriptors() == before
