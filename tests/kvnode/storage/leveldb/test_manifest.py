"""LevelDB's MANIFEST after a long run."""

import os
import tracemalloc
from contextlib import closing

import pytest
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.leveldb.engine import LevelDbEngine
from kvnode.storage.leveldb.files import Ending, RecordFile, file_with, manifest_of
from kvnode.storage.leveldb.recovery import FOLD_BYTES, recover
from kvnode.storage.leveldb.sync import MARKER_FILE, read_marker
from kvtest.aging.manifests import age_manifest

#: With these long keys, the folded edit spans several blocks.
RECORDS = [(b"a%d" % number * 10_000, b"%d" % number) for number in range(5)]


@pytest.fixture
def manifest(tmp_path):
    """The last record is only in LevelDB's log. The others are in tables, which were merged."""
    with closing(LevelDbEngine(tmp_path, create=True)) as engine:
        for record in RECORDS:
            engine.compact_range()
            engine.load([record])
    return age_manifest(tmp_path, FOLD_BYTES)


def records_in(path):
    with closing(LevelDbEngine(path, create=False)) as engine:
        return list(engine.iterate())


@pytest.mark.parametrize("has_marker", [True, False])
def test_leveldb_gets_a_short_manifest_with_the_same_data(manifest, has_marker):
    if not has_marker:  # as up to 0.4.0
        manifest.with_name(MARKER_FILE).unlink()
    recover(manifest.parent)
    assert len(list(RecordFile(manifest))) == 1
    assert manifest.stat().st_size < FOLD_BYTES / 5
    assert (read_marker(manifest) is not None) == has_marker
    assert records_in(manifest.parent) == RECORDS


@pytest.mark.costly
def test_a_start_needs_less_memory_than_the_file(manifest):
    age_manifest(manifest.parent, 3 * FOLD_BYTES)
    tracemalloc.start()
    try:
        recover(manifest.parent)
        assert tracemalloc.get_traced_memory()[1] < 2.5 * FOLD_BYTES
    finally:
        tracemalloc.stop()


def test_an_interrupted_rewrite_is_repeated(manifest, monkeypatch):
    def die(*_):
        raise SystemExit

    with monkeypatch.context() as patch, pytest.raises(SystemExit):  # noqa: PT012
        patch.setattr(os, "replace", die)
        recover(manifest.parent)
    assert records_in(manifest.parent) == RECORDS
    assert len(list(manifest.parent.glob("MANIFEST-*"))) == 1


def test_a_damaged_manifest_stays_as_it_is(manifest):
    damaged = bytearray(manifest.read_bytes())
    damaged[-3] ^= 1
    manifest.write_bytes(damaged)
    with pytest.raises(StorageCorruptError):
        recover(manifest.parent)
    assert manifest.read_bytes() == damaged


def test_the_manifest_takes_no_quota(tmp_path):
    with closing(LevelDbEngine(tmp_path, create=True)) as engine:
        before = engine.approximate_size_bytes()
        os.truncate(manifest_of(tmp_path), 100 * 2**20)
        assert engine.approximate_size_bytes() == before


@pytest.mark.parametrize("size", [1, 32760, 32761, 32762, 2 * 32761, 100_000])
def test_a_record_of_any_size_is_read_back(tmp_path, size):
    (tmp_path / "file").write_bytes(file_with(b"x" * size))
    records = RecordFile(tmp_path / "file")
    assert (list(records), records.ending) == ([b"x" * size], Ending.WHOLE)
