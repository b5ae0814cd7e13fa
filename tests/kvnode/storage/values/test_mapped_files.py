"""Lists copy scattered values out of mapped files, whatever happens to these files meanwhile."""

import ctypes
import errno
import math
import os
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from kvnode.base.steps import finish
from kvnode.mvcc.records import encode_record
from kvnode.storage.engine import RevisionsView
from kvnode.storage.errors import StorageClosedError, StorageCorruptError
from kvnode.storage.keyspace import revision_key
from kvnode.storage.leveldb.engine import LevelDbEngine
from kvnode.storage.values import files as values
from kvnode.storage.values import mapped_files
from kvnode.storage.values.references import joined
from kvnode.storage.wal.engine import WalEngine
from kvtest.mappings import mapped_values, require_cached_reads

RECORDS = {
    revision_key(main, 0): encode_record(b"k", 2, main, 1, random.Random(main).randbytes(5000), main % 3)
    for main in range(2, 102)
}
#: No two of these are neighbours in a file.
SCATTERED = random.Random(1).sample(list(RECORDS)[::2], 50)
FILES = 3


@pytest.fixture
def engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LevelDbEngine]:
    """A database whose files are all mapped."""
    require_cached_reads(tmp_path)
    monkeypatch.setattr(values, "LOADED_FILE_BYTES", 200_000)
    monkeypatch.setattr(mapped_files, "SINGLE_READS", 1)
    monkeypatch.setattr(mapped_files, "TRUSTED_S", math.inf)
    with (
        closing(WalEngine(tmp_path / "log", create=True)) as log,
        closing(LevelDbEngine(tmp_path / "state", create=True, log=log)) as opened,
    ):
        opened.load(list(RECORDS.items()))
        check_lists(opened)
        assert len(mapped_values(tmp_path)) == FILES
        yield opened


def check_lists(view: RevisionsView, keys: list[bytes] = SCATTERED, lists: int = FILES + 1) -> None:
    """The first list opens the files, and each later one maps a file."""
    for _ in range(lists):
        assert list(map(joined, view.get_many(keys, 2**40, len(keys)))) == [RECORDS[key] for key in keys]


def first_file(engine: LevelDbEngine) -> Path:
    return min(Path(engine.path, values.VALUES).iterdir())


def reads_of_a_list(engine: LevelDbEngine, keys: list[bytes] = SCATTERED) -> int:
    with pytest.MonkeyPatch.context() as patch:
        for name in "pread", "preadv":
            patch.setattr(os, name, Mock(wraps=getattr(os, name)))
        check_lists(engine, keys, 1)
        return os.pread.call_count + os.preadv.call_count


@pytest.mark.outside
def test_mapped_values_need_no_reads_of_their_own(engine: LevelDbEngine) -> None:
    assert reads_of_a_list(engine) == 0
    assert reads_of_a_list(engine, SCATTERED * 21) == 50 * 21 - mapped_files.MAX_EXTENTS


@pytest.mark.outside
def test_an_old_check_of_the_cache_is_not_trusted(
    engine: LevelDbEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mapped_files, "TRUSTED_S", 0)
    assert reads_of_a_list(engine) == len(SCATTERED)


@pytest.mark.outside
def test_a_value_with_an_uncached_page_is_not_gathered(engine: LevelDbEngine) -> None:
    # The kernel may ignore the advice to drop a page, or read it ahead again.
    for mapping in engine._values.mapped._mappings.values():
        mapping.pages = bytes(page % 2 for page in range(len(mapping.pages)))
    assert reads_of_a_list(engine) == len(SCATTERED)


def test_pages_that_were_never_read_count_as_uncached(tmp_path: Path) -> None:
    with (tmp_path / "sparse").open("w+b", buffering=0) as file, closing(mapped_files.MappedFiles()) as files:
        file.write(b"cached")
        file.truncate(16 << 20)
        files.count_single_reads([7] * mapped_files.SINGLE_READS, {7: file.fileno()})
        pages = files._mappings[7].pages
    assert (pages[0] & 1, pages[-1] & 1) == (1, 0)


@pytest.mark.outside
def test_a_file_may_grow_after_it_was_mapped(engine: LevelDbEngine) -> None:
    key, record = revision_key(200, 0), encode_record(b"k", 2, 200, 1, b"new" * 3000, 0)
    engine.load([(key, record)])
    assert list(map(joined, engine.get_many([key], 0, 1))) == [record]


@pytest.mark.parametrize("damage", ["overwritten", "truncated"])
@pytest.mark.outside
def test_damage_in_a_mapped_file_is_an_error_and_no_signal(engine: LevelDbEngine, damage: str) -> None:
    reported: list[StorageCorruptError] = []
    engine.set_damage_handler(reported.append)
    with first_file(engine).open("r+b") as file:
        if damage == "truncated":
            file.truncate(10_000)
        else:
            file.write(b"damage")
    with pytest.raises(StorageCorruptError, match="fails its checksum") as raised:
        check_lists(engine, lists=1)
    assert reported == [raised.value]
    assert first_file(engine).name in str(raised.value)


@pytest.mark.outside
def test_lists_work_where_the_system_call_is_forbidden(
    engine: LevelDbEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: int) -> int:
        ctypes.set_errno(errno.EPERM)
        return -1

    monkeypatch.setattr(mapped_files, "_copy", copy := Mock(wraps=refuse))
    check_lists(engine)
    assert (copy.call_count, mapped_values(engine.path)) == (1, [])


@pytest.mark.outside
def test_space_is_freed_after_the_last_list_that_needs_it(engine: LevelDbEngine) -> None:
    kept, emptied = sorted(SCATTERED)[25:], first_file(engine)
    with closing(engine.snapshot()) as older:
        batch = engine.batch()
        for key in RECORDS.keys() - kept:
            stub, size = engine.stub(key)
            batch.delete_record(key, 2, len(stub), size)
        engine.write(batch)
        finish(engine.free_space())
        check_lists(older)
    finish(engine.free_space())
    assert not emptied.exists()
    assert len(mapped_values(engine.path)) == FILES - 1
    check_lists(engine, kept)


@pytest.mark.outside
def test_a_replaced_engine_unmaps_its_files_under_an_open_list(engine: LevelDbEngine) -> None:
    with closing(engine.snapshot()) as view:
        batch = view.get_many(SCATTERED, 0, 1)
        engine.close()
        assert not mapped_values(engine.path)
        assert list(map(joined, batch)) == [RECORDS[SCATTERED[0]]]
        with pytest.raises(StorageClosedError):
            check_lists(view)


@pytest.mark.outside
def test_only_idle_files_are_unmapped(engine: LevelDbEngine, monkeypatch: pytest.MonkeyPatch) -> None:
    for idle_s, left in (math.inf, FILES), (0, 0):
        monkeypatch.setattr(mapped_files, "IDLE_S", idle_s)
        finish(engine.unmap_idle())
        assert len(mapped_values(engine.path)) == left


@pytest.mark.outside
def test_the_size_of_all_mappings_is_limited(engine: LevelDbEngine, monkeypatch: pytest.MonkeyPatch) -> None:
    engine._values.mapped.close()
    monkeypatch.setattr(mapped_files, "MAPPED_BYTES", 250_000)
    check_lists(engine)
    assert len(mapped_values(engine.path)) == 1
