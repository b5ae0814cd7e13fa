"""The engine on disk: opens a LevelDB database, writes to it, and frees its space.

Where plyvel or LevelDB differ from the engine protocol, and what this module does about it:

- ``compact_range`` without bounds compacts the range from "" to "", which is empty.
- After a failed append, the end of the write-ahead log is unknown, yet LevelDB would append the next batch
  there.  So the engine refuses all writes after the first failed one.
- A synced write syncs only the current log file, and LevelDB can't tell corruption from a write torn by a
  power failure.  See ``leveldb.sync`` and ``leveldb.recovery``.
- Closing a database while another thread is inside it (plyvel releases the GIL there) frees memory in use.
  So ``close`` waits for such calls, and long ones are made in parts.
- LevelDB merges a table as soon as a few hundred ``get`` calls have missed in it.  A table with new
  records and deletions of old ones spans all records between them, which are then rewritten too.  So
  ``stubs_at`` seeks with an iterator, which LevelDB doesn't count.
- With ``create_if_missing``, LevelDB creates a new database over the files of one whose CURRENT is missing.
  So creating and opening are separate here.

Large values stay in the Raft log's files, and their records hold a *reference* (``values.files``).  A
*stub* is a record without its large value.  A *pin* keeps the values that a reader may need from being
freed.  A *seal* is the commit record of a write batch.
"""

import os
import shutil
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from time import perf_counter, sleep
from typing import Any, Final

from kvnode.base.steps import Steps
from kvnode.storage.engine import PREFETCH_RECORDS
from kvnode.storage.errors import (
    StorageClosedError,
    StorageCorruptError,
    StorageFullError,
    error_for,
)
from kvnode.storage.keyspace import split_revision_key
from kvnode.storage.leveldb.binding import plyvel
from kvnode.storage.leveldb.errors import raise_for_read, storage_error, text_of
from kvnode.storage.leveldb.files import logs_of
from kvnode.storage.leveldb.garbage import BUCKET_REVISIONS, Part, parts_to_rewrite
from kvnode.storage.leveldb.info_log import InfoLog
from kvnode.storage.leveldb.recovery import recover
from kvnode.storage.leveldb.sync import LogSyncer
from kvnode.storage.leveldb.views import CallGuard, LevelDbSnapshot, LevelDbView
from kvnode.storage.seal import discard_unsealed, read_seal
from kvnode.storage.values.files import SegmentedLog, ValueFile, ValueFiles, counted_bytes
from kvnode.storage.values.page_cache import warm
from kvnode.storage.values.references import is_reference, without_value
from kvnode.storage.values.space import (
    Extent,
    References,
    check_files,
    files_to_check,
    files_to_move,
)

__all__ = ["MERGE_BYTES", "STATE_OPTIONS", "LevelDbBatch", "LevelDbEngine", "LevelDbOptions"]

_MIB: Final = 1 << 20
#: Before and after every key: keys start with an ASCII letter.
_BEFORE_ALL_KEYS: Final = b"\0"
_AFTER_ALL_KEYS: Final = b"\xff" * 8
_MAX_COMPACT_PARTS: Final = 64
#: Besides the requested range, LevelDB may rewrite ten more tables.  The Raft log grows meanwhile, too.
_REWRITE_MARGIN_BYTES: Final = 160 * _MIB
#: One merge writes up to ten tables before it deletes the old ones.
MERGE_BYTES: Final = 80 * _MIB


@dataclass(frozen=True, slots=True, kw_only=True)
class LevelDbOptions:
    """Sizes of one database, in bytes unless the name says otherwise."""

    #: Size of a memtable.  Up to two are in memory, and one is replayed at start (some 100 MB/s).
    write_buffer_bytes: int
    #: Cache of uncompressed blocks.
    block_cache_bytes: int
    #: Size of a table file.  The default of 2 MiB would mean thousands of files at a few GiB.
    max_file_bytes: int
    #: Open table files; each keeps its index block in memory (some 60 KiB at 8 MiB a file).
    max_open_files: int
    #: 10 bits a key give 1 % false positives.  0 means no filter.
    bloom_bits_per_key: int
    #: A manual compaction covers about this many bytes at a time.
    compact_bytes: int = 64 * _MIB


#: The state: inserts in key order, point reads by exact revision, scans for watches.
STATE_OPTIONS: Final = LevelDbOptions(
    write_buffer_bytes=8 * _MIB,
    block_cache_bytes=32 * _MIB,
    max_file_bytes=8 * _MIB,
    max_open_files=500,
    bloom_bits_per_key=10,
)


#: A stub also lacks the tag and the length of the value, which take at least this much.
_FIELD_BYTES: Final = 3
#: When values move into LevelDB, a write ends at this many bytes, or after ``PREFETCH_RECORDS`` values.
_MOVED_BYTES: Final = 256 << 10

#: LevelDB delays writes once this many files wait for compaction (kL0_SlowdownWritesTrigger).
_SLOW_LEVEL0_FILES: Final = 8


class LevelDbBatch:
    """A plyvel batch that knows its number of operations, and leaves large values in the log."""

    __slots__ = (
        "_count",
        "_delete",
        "_put",
        "_values",
        "begin_entry",
        "deleted_from",
        "garbage_bytes",
        "raw",
    )

    def __init__(self, raw: Any, values: ValueFiles) -> None:
        self.raw = raw
        self._put = raw.put
        self._delete = raw.delete
        self._values = values
        self.begin_entry = values.begin_entry
        #: The files with values whose references this batch deletes.
        self.deleted_from: set[ValueFile] = set()
        #: The size of the records that this batch deletes, by bucket; see ``garbage``.
        self.garbage_bytes: dict[int, int] = {}
        self._count = 0

    def put(self, key: bytes, value: bytes, /) -> None:
        self._put(key, value)
        self._count += 1

    def expect_value(self, at: int, /) -> None:
        self._values.expected_at = at

    def put_value(self, key: bytes, record: bytes, value: bytes, at: int, /) -> bytes:
        stored = self._values.refer(key, record, value, at)
        self.put(key, stored)
        return stored

    def delete(self, key: bytes, /) -> None:
        self._delete(key)
        self._count += 1

    def delete_record(self, key: bytes, revision: int, stub_bytes: int, size: int, /) -> None:
        self.delete(key)
        bucket = revision // BUCKET_REVISIONS
        self.garbage_bytes[bucket] = self.garbage_bytes.get(bucket, 0) + len(key) + stub_bytes
        if stub_bytes < size:
            self.release_value(key, size - stub_bytes - _FIELD_BYTES)

    def release_value(self, key: bytes, size: int) -> None:
        """Count the value of ``key`` as dead in its file, because the record no longer refers to it."""
        file = self._values.file_of(key)
        if file is not None:
            self.deleted_from.add(file)
            file.used_bytes = max(file.used_bytes - counted_bytes(size), 0)
            file.released_bytes += counted_bytes(size)

    def __len__(self) -> int:
        return self._count


class LevelDbEngine(LevelDbView):
    """A LevelDB database in its own directory.

    Args:
        path: The directory.
        options: Sizes.
        create: True creates a new database and refuses an existing one; False opens an existing one.
        log: Already has every large value that is written here.  None if there is no such log.

    Raises:
        StorageCorruptError: The database fails LevelDB's checks, or is missing.
        StorageLockedError: Another process has it open.
        StorageFullError: No space to open it, because recovery writes a table.
    """

    __slots__ = (
        "_compact_bytes",
        "_db",
        "_failure",
        "_garbage_bytes",
        "_info_log",
        "_last_deletion",
        "_syncer",
        "_write_batch",
        "_write_buffer_bytes",
        "moved_revision",
        "on_write",
    )

    def __init__(
        self,
        path: str | Path,
        options: LevelDbOptions = STATE_OPTIONS,
        *,
        create: bool,
        log: SegmentedLog | None = None,
    ) -> None:
        self._db = _open(str(path), options, create=create)
        try:
            values = ValueFiles(Path(path), log)
            self._syncer = LogSyncer(Path(path))
            # The event loop may create a database, so leave a new one's first sync to the caller.
            if not create:
                self._syncer.sync()
            self._info_log = InfoLog(Path(path))
        except BaseException as error:
            self._db.close()
            if isinstance(error, OSError):
                raise error_for(str(path), error) from error
            raise
        super().__init__(str(path), self._db, CallGuard(str(path)), values)
        self._write_batch = self._db.write_batch
        self._write_buffer_bytes = options.write_buffer_bytes
        self._compact_bytes = options.compact_bytes
        self._failure: str | None = None
        #: Gets the duration of each write, in seconds.
        self.on_write: Callable[[float], None] | None = None
        #: The size of deleted records that LevelDB may still have, by bucket; see ``garbage``.
        self._garbage_bytes: Counter[int] = Counter()
        #: The last result of ``record_deletions``, or 0 if ``free_space`` has looked for garbage since.
        self._last_deletion = 0
        self.moved_revision = 0
        if not create:
            with suppress(StorageCorruptError):  # the next ``read_seal`` reports it
                discard_unsealed(self)
        if not create and log is not None:
            seal = read_seal(self)
            self._values.forget_after(seal.revision, seal.index)

    def set_damage_handler(self, on_damage: Callable[[StorageCorruptError], None]) -> None:
        """Pass errors about damaged data, found by this engine or its snapshots, to ``on_damage``."""
        self._guard.on_damage = on_damage

    def batch(self) -> LevelDbBatch:
        try:
            return LevelDbBatch(self._write_batch(), self._values)
        except RuntimeError as error:
            raise StorageClosedError(self.path, "closed") from error

    def write(self, batch: object, *, sync: bool = False) -> None:
        if self._failure is not None:
            raise StorageClosedError(self.path, f"refuses to write after: {self._failure}")
        if type(batch) is not LevelDbBatch:
            raise TypeError(f"a batch of another engine: {type(batch).__name__}")
        begun_s = perf_counter()
        with self._guard:
            try:
                batch.raw.write()
            except plyvel.Error as error:
                self._failure = text_of(error)
                raise storage_error(self.path, error) from error
        if batch.deleted_from or batch.garbage_bytes:
            self._garbage_bytes.update(batch.garbage_bytes)
            self._last_deletion = self._values.record_deletions(batch.deleted_from)
        if sync:
            self.sync()
        if self.on_write is not None:
            self.on_write(perf_counter() - begun_s)

    def load(self, records: list[tuple[bytes, bytes]]) -> None:
        batch = self.batch()
        try:
            for key, record in self._values.load(records):
                batch.put(key, record)
        except OSError as error:
            raise storage_error(self.path, error) from error
        self.write(batch)

    def sync(self) -> None:
        if self._failure is not None:
            raise StorageClosedError(self.path, f"refuses to write after: {self._failure}")
        with self._guard:
            try:
                self._values.sync()
                self._syncer.sync()
                self._info_log.trim()
            except OSError as error:
                # After a failed sync, the kernel may drop the dirty pages, so a second attempt would prove
                # nothing.
                self._failure = f"sync failed: {error}"
                raise storage_error(self.path, error) from error

    def snapshot(self) -> LevelDbSnapshot:
        pin = self._values.pin()  # Pin first, so that no value that the snapshot sees can be freed.
        try:
            return LevelDbSnapshot(self.path, self._db.snapshot(), self._guard, self._values, pin)
        except RuntimeError as error:
            raise StorageClosedError(self.path, "closed") from error

    def with_value(self, reference: bytes, may_wait: bool) -> bytes:
        return self._with_value(self._reader, reference, may_wait)

    def stubs(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes, int]]:
        for key, record in self._scan(start, stop):
            if is_reference(key, record):
                self._values.restore_link(key, record)
                yield key, *without_value(record)
            else:
                yield key, record, len(record)

    def stub(self, key: bytes) -> tuple[bytes, int]:
        return _stub_of(key, self._stored(key) or b"")

    def stubs_at(self, keys: list[bytes]) -> list[tuple[bytes, int]]:
        found: list[tuple[bytes, int]] = []
        with self._guard:
            raw = self._raw_iterator(verify_checksums=True, fill_cache=False)
            try:
                for key in keys:
                    raw.seek(key)  # slow for a missing key: it skips all deletion markers that follow
                    record: bytes = raw.value() if raw.valid() and raw.key() == key else b""
                    found.append(_stub_of(key, record))
            except plyvel.Error as error:
                raise_for_read(self.path, error, self._guard.on_damage)
            finally:
                raw.close()
        return found

    def warm_cache(self, room_bytes: int) -> Steps[None]:
        tables = sorted(map(str, Path(self.path).glob("*.ldb")), reverse=True)
        return warm(tables + [file.path for file in reversed(self._values.files)], room_bytes)

    def unmap_idle(self) -> Steps[None]:
        return self._values.mapped.unmap_idle()

    def free_space(self, *, values_only: bool = False, last_revision: int = 0) -> Steps[bool]:
        # The values come first: no batch may be open when that work begins.
        had_values = yield from self._free_deleted_values(values_only, last_revision or sys.maxsize)
        had_moves = yield from self._move_values(values_only, last_revision or sys.maxsize)
        had_values = had_values or had_moves
        if values_only:
            return had_values
        had_garbage = yield from self._free_garbage()
        return had_values or had_garbage

    def has_old_readers(self) -> bool:
        return self._values.has_pin_before(self._last_deletion)

    def _free_garbage(self) -> Steps[bool]:
        """Rewrite the parts of the database that have many deleted records."""
        deleted_at = self._last_deletion
        # LevelDB would keep the records for an older snapshot, and might never merge their table again.
        if not deleted_at or self._values.has_pin_before(deleted_at):
            return False
        parts: list[Part] = []
        yield partial(self._find_garbage, self._garbage_bytes.copy(), parts)
        for part in parts:
            if self._values.has_pin_before(self._last_deletion):
                return False
            freed: list[int] = []
            yield partial(self._rewrite, part, freed)
            for bucket in freed:
                self._garbage_bytes.pop(bucket, 0)
        if self._last_deletion == deleted_at:
            self._last_deletion = 0
        return bool(parts)

    def _find_garbage(self, garbage_bytes: Counter[int], parts: list[Part]) -> None:
        with self._guard:
            parts += parts_to_rewrite(garbage_bytes, self._db.approximate_size)

    def _rewrite(self, part: Part, freed: list[int]) -> None:
        """Rewrite a part if the disk has room for that, and add its buckets to ``freed``."""
        with self._guard:
            needed_bytes = self._db.approximate_size(part.start, part.stop) + _REWRITE_MARGIN_BYTES
        # If LevelDB ran out of space, it would refuse all further writes.
        if shutil.disk_usage(self.path).free > needed_bytes:
            self._compact(part.start, part.stop)
            freed += part.buckets

    def _free_deleted_values(self, is_thorough: bool, last_revision: int) -> Steps[bool]:
        """Free the space of deleted values in the value files.  Return whether any file was due."""
        files = files_to_check(self._values, is_thorough, last_revision)
        if not files:
            return False
        # A value that this snapshot doesn't refer to is deleted for all later readers, so it can be freed.
        view = self.snapshot()
        for file in files:
            file.is_busy = True
            file.size_bytes = 0
            file.released_bytes = 0
        try:
            # Otherwise a power failure could bring back a record whose value is gone.
            yield self.sync
            yield from check_files(self._values, files, References(view.stored_from))
        finally:
            view.close()
            for file in files:
                file.is_busy = False
            self._reader.close()  # a deleted file keeps its space for as long as it is open
        return True

    def _move_values(self, is_thorough: bool, last_revision: int) -> Steps[bool]:
        """Copy some files' values into LevelDB.  The next ``_free_deleted_values`` frees their space."""
        with self._guard:
            table_bytes = self._db.approximate_size(b"", _AFTER_ALL_KEYS)
        files = files_to_move(self._values, table_bytes, is_thorough, last_revision)
        if not files:
            return False
        view = self.snapshot()
        references = References(view.stored_from)
        for file in files:
            file.is_busy = True
        try:
            for file in files:
                found: list[Extent] = []
                yield partial(references.collect, file.number, *self._values.range_of(file), found)
                file.size_bytes = 0
                self._values.moved.add(file.number)
                yield from self._move(found)
        finally:
            view.close()
            for file in files:
                file.is_busy = False
        return True

    def _move(self, extents: list[Extent]) -> Steps[None]:
        at = 0
        while at < len(extents):
            chunk = extents[at : at + PREFETCH_RECORDS]
            yield self.plan_prefetch([extent[0] for extent in chunk])
            while self.is_behind():
                yield partial(sleep, 0.005)  # otherwise the write would wait in the event loop
            batch, room_bytes = self.batch(), _MOVED_BYTES
            for key, _, size in chunk:
                at += 1
                record = self.get(key)
                if record is not None:
                    self.moved_revision = max(self.moved_revision, split_revision_key(key)[0])
                    batch.release_value(key, size)
                    batch.put(key, record)
                    room_bytes -= size
                    if room_bytes <= 0:
                        break
            self.write(batch)

    def compact_range(self, start: bytes | None = None, stop: bytes | None = None) -> None:
        """See ``Engine``.  Compacts in parts, so that closing the engine does not wait long."""
        bounds = [
            _BEFORE_ALL_KEYS if start is None else start,
            *self._inner_bounds(start, stop),
            _AFTER_ALL_KEYS if stop is None else stop,
        ]
        # LevelDB drops deleted records only when it merges tables, and merges only tables that overlap.  So
        # first write all memtables to tables.  Then delete two keys that never exist, before and after all
        # others: the table with these deletions overlaps every other one.
        self._check_rewrite_room()
        self._compact(_BEFORE_ALL_KEYS, _BEFORE_ALL_KEYS)
        with self._guard:
            ends = self.batch()
            ends.delete(_BEFORE_ALL_KEYS)
            ends.delete(_AFTER_ALL_KEYS)
        self.write(ends)
        for part_start, part_stop in pairwise(bounds):
            self._check_rewrite_room()
            self._compact(part_start, part_stop)

    def _check_rewrite_room(self) -> None:
        """Raise if a merge may not fit: on a full disk, LevelDB refuses all writes, and the member ends."""
        needed_bytes = min(self.approximate_size_bytes() - self._values.used_bytes, MERGE_BYTES) + _MIB
        free_bytes = shutil.disk_usage(self.path).free
        if free_bytes < needed_bytes:
            raise StorageFullError(
                self.path,
                f"a defragmentation needs {-(-needed_bytes // _MIB)} MiB of free space, and the disk has "
                f"{free_bytes // _MIB}; free some space, or enlarge the volume",
            )

    def approximate_size_bytes(self) -> int:
        """Return the size of the values, the tables in use, and the logs that aren't tables yet.

        A table that LevelDB is still writing doesn't count, because a merge can double a small database for
        some seconds.  Nor does the manifest, which only a restart shortens.  This lists the directory, so
        don't call it for every request.
        """
        total = self._values.used_bytes
        with suppress(StorageClosedError), self._guard:
            total += self._db.approximate_size(b"", _AFTER_ALL_KEYS)
        for file in logs_of(Path(self.path)):
            with suppress(FileNotFoundError):  # LevelDB deletes obsolete files at any time
                total += file.stat().st_size
        return total

    def is_behind(self) -> bool:
        with self._guard:
            if int(self._db.get_property(b"leveldb.num-files-at-level0") or 0) >= _SLOW_LEVEL0_FILES:
                return True
        logs = logs_of(Path(self.path))
        if len(logs) < 2:
            return False
        # LevelDB writes a full memtable to a table file, and keeps its log until that is done.  If the
        # current memtable fills up meanwhile, the next write has to wait.
        try:
            filled_bytes = os.path.getsize(logs[-1])
        except FileNotFoundError:
            return False
        return filled_bytes >= self._write_buffer_bytes // 2

    def close(self) -> None:
        self._guard.end()
        self._db.close()
        self._reader.close()
        self._values.close()
        self._info_log.close()

    def _compact(self, start: bytes, stop: bytes) -> None:
        with self._guard:
            try:
                self._db.compact_range(start=start, stop=stop)
            except plyvel.Error as error:
                raise_for_read(self.path, error, self._guard.on_damage)

    def _inner_bounds(self, start: bytes | None, stop: bytes | None) -> list[bytes]:
        """Return keys that split the range into parts, evenly spaced within the last key's prefix.

        In a state database, that is the prefix of revisions, which are nearly all of its records.
        """
        parts = min(self.approximate_size_bytes() // self._compact_bytes, _MAX_COMPACT_PARTS)
        if parts < 2:
            return []
        last = next(self.iterate(start, stop, reverse=True, include_value=False), None)
        if last is None:
            return []
        from_key = last[0][:1] if start is None else max(start, last[0][:1])
        first = next(self.iterate(from_key, stop, include_value=False), last)
        low, high = (int.from_bytes(key[:16].ljust(16, b"\0"), "big") for key, _ in (first, last))
        step = (high - low) // parts
        return [(low + part * step).to_bytes(16, "big") for part in range(1, parts)] if step else []


def _open(path: str, options: LevelDbOptions, *, create: bool) -> Any:
    if not create:
        try:
            recover(Path(path))
        except OSError as failed:
            raise error_for(str(failed.filename or path), failed) from failed
    try:
        return plyvel.DB(
            path,
            create_if_missing=create,
            error_if_exists=create,
            paranoid_checks=True,
            write_buffer_size=options.write_buffer_bytes,
            lru_cache_size=options.block_cache_bytes,
            max_file_size=options.max_file_bytes,
            max_open_files=options.max_open_files,
            bloom_filter_bits=options.bloom_bits_per_key,
            # Compressing values of 20 kB would take almost half of the member's CPU time, for puts and lists.
            # Older databases have compressed blocks, which stay readable.
            compression=None,
        )
    except plyvel.Error as error:
        if "does not exist" in str(error):
            raise StorageCorruptError(path, f"the database is missing: {error}") from error
        raise storage_error(path, error) from error


def _stub_of(key: bytes, record: bytes) -> tuple[bytes, int]:
    return without_value(record) if is_reference(key, record) else (record, len(record))
