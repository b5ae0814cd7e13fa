"""A lack of descriptors is never taken for damage, and never shortens an answer."""

import os
import resource
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest
from kvnode.cli.failures import explain
from kvnode.raft.storage import genesis
from kvnode.raft.types import Entry, EntryKind, HardState, MemberId
from kvnode.server.errors import ExitCode
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.directory.identity import Identity
from kvnode.storage.engines import DiskEngines
from kvnode.storage.errors import StorageCorruptError, StorageError
from kvnode.storage.leveldb.engine import STATE_OPTIONS, LevelDbEngine

OPTIONS = replace(STATE_OPTIONS, write_buffer_bytes=64 << 10, max_file_bytes=1 << 20)
RECORDS = {b"k%05d" % number: b"v" * 1000 for number in range(3000)}
IDENTITY, START = Identity(cluster_id=1, member_id=2), genesis([MemberId(2)])


@contextmanager
def only_descriptors(count: int) -> Iterator[Callable[[], None]]:
    """Leave the process so many free descriptors. Yield a function that ends the shortage early."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    highest = max(map(int, os.listdir("/proc/self/fd")))
    with ExitStack() as shortage:
        resource.setrlimit(resource.RLIMIT_NOFILE, (highest + 1 + count, limits[1]))
        shortage.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        taken = []
        with suppress(OSError):
            while True:
                taken.append(os.open(os.devnull, os.O_RDONLY))
        for number, descriptor in enumerate(taken):
            os.close(descriptor) if number < count else shortage.callback(os.close, descriptor)
        yield shortage.close


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[LevelDbEngine]:
    """A database with several tables. Only the last is open, because a start looks for the seal there."""
    with closing(LevelDbEngine(tmp_path / "db", OPTIONS, create=True)) as made:
        for pair in RECORDS.items():
            made.load([pair])
        made.compact_range()
    with closing(LevelDbEngine(tmp_path / "db", OPTIONS, create=False)) as opened:
        yield opened


def test_a_read_without_descriptors_is_no_damage(engine: LevelDbEngine) -> None:
    damage: list[StorageCorruptError] = []
    engine.set_damage_handler(damage.append)
    reads = (
        lambda: engine.get(b"k00001"),
        lambda: [*engine.iterate()],
        lambda: [*engine.iterate(reverse=True)],
    )
    for read in reads:
        with only_descriptors(0), pytest.raises(StorageError, match="Too many open files") as caught:
            read()
        assert explain(caught.value).exit_code == ExitCode.OTHER
    assert not damage
    assert dict(engine.iterate()) == RECORDS


@pytest.fixture
def no_open_table(monkeypatch: pytest.MonkeyPatch) -> None:
    """A scan that reaches an open table reports the earlier error. Otherwise it seems to be at its end."""
    monkeypatch.setattr("kvnode.storage.leveldb.engine.discard_unsealed", lambda _: None)


@pytest.mark.sources
def test_a_shortage_that_passes_does_not_shorten_a_scan(no_open_table: None, engine: LevelDbEngine) -> None:
    with only_descriptors(0) as end_shortage:
        plain = engine._raw_iterator

        def after_the_shortage(**options: bool) -> object:
            end_shortage()
            return plain(**options)

        engine._raw_iterator = after_the_shortage
        assert dict(engine.iterate()) == RECORDS


@pytest.mark.parametrize("size", [0, 100])
def test_a_table_that_was_cut_short_is_still_damage(engine: LevelDbEngine, size: int) -> None:
    os.truncate(min(Path(engine.path).glob("*.ldb")), size)
    with pytest.raises(StorageCorruptError):
        dict(engine.iterate())


def test_a_start_without_enough_descriptors_is_no_damage(tmp_path: Path) -> None:
    with DataDirectory(tmp_path, DiskEngines()) as directory:
        opened = directory.create(IDENTITY, START, lambda state: None)
        opened.log.save(HardState(1, MemberId(2), 1), [Entry(1, 2, EntryKind.NORMAL, b"x")])
        opened.close()
    failures = []
    for count in range(12):
        try:
            with only_descriptors(count), DataDirectory(tmp_path, DiskEngines()) as directory:
                directory.open().close()
        except (StorageError, OSError) as error:
            failures.append(explain(error))
    assert 3 < len(failures) < 12
    assert {failure.exit_code for failure in failures} == {ExitCode.OTHER}, failures
    assert all("Too many open files" in failure.sentence for failure in failures), failures
