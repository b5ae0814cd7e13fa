"""Reads a LevelDB database, or a snapshot of it.

plyvel's ``Iterator`` checks LevelDB's status only after it has checked whether the position is valid.  So a
damaged last block would end an iteration early without an error.  Backwards, it also skips a key that equals
``start`` if there is no other.  ``RawIterator`` checks the status after every step, but takes almost twice
the time.  So forward iterations use it only for one step after their end, and backward iterations use it
throughout.

Large values are in separate files (``values.files``).  Their records in LevelDB hold a *reference* to the
value, which the reads in this module resolve.
"""

import threading
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Final, NoReturn

from kvnode.storage.errors import (
    StorageClosedError,
    StorageCorruptError,
)
from kvnode.storage.keyspace import split_revision_key
from kvnode.storage.leveldb.binding import plyvel
from kvnode.storage.leveldb.errors import raise_for_read
from kvnode.storage.values.files import ValueFiles
from kvnode.storage.values.reader import ValueReader
from kvnode.storage.values.references import (
    Record,
    SplitRecord,
    file_number,
    is_reference,
    joined,
    whole_size,
    without_value,
)
from kvnode.storage.values.types import PREFETCH_RECORDS, Prefetch, ValuePin

__all__ = ["CallGuard", "LevelDbSnapshot", "LevelDbView"]

#: An iterator reads this many records, or about this many bytes, at a time.  The first chunk is smaller,
#: because many readers want only a few records.
_CHUNK_RECORDS: Final = 256
_FIRST_CHUNK_RECORDS: Final = 4
_CHUNK_BYTES: Final = 256 << 10
#: A scan skips at most this many records to reach the next wanted one.  That costs as much as one ``get``.
_SKIPPED_RECORDS: Final = 6
#: Starting a scan pays off only if it finds at least this many wanted records.
_RUN_RECORDS: Final = 4
#: The values of later revisions follow in the same file, so a scan prefetches this much more.
_SCAN_AHEAD_BYTES: Final = 1 << 20
#: Files with values that stay open for single reads.
_OPEN_VALUE_FILES: Final = 64


class CallGuard:
    """Counts the calls that are inside LevelDB, so that closing can wait for them.

    The engine's own ``get`` is not counted, because it must be fast.  So nobody may call it while another
    thread closes the engine.  A snapshot's ``get`` is counted, because a long response may still be reading
    an engine that has been replaced.
    """

    __slots__ = ("_calls", "_idle", "_lock", "_path", "is_closed", "on_damage")

    def __init__(self, path: str) -> None:
        self._path = path
        #: Gets errors about damaged data, in the thread that has read them.
        self.on_damage: Callable[[StorageCorruptError], None] | None = None
        self._lock = threading.Lock()
        self._idle = threading.Condition(self._lock)
        self._calls = 0
        self.is_closed = False

    def __enter__(self) -> None:
        with self._lock:
            if self.is_closed:
                raise StorageClosedError(self._path, "closed")
            self._calls += 1

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._calls -= 1
            if self.is_closed and not self._calls:
                self._idle.notify_all()

    def end(self) -> None:
        """Refuse further calls, and return when the last one has ended."""
        with self._lock:
            self.is_closed = True
            while self._calls:
                self._idle.wait()


class LevelDbView:
    """The reads of the engine and its snapshots.

    Args:
        path: The database's directory, for error messages.
        source: A plyvel DB or Snapshot; both have ``get`` and ``raw_iterator``.
        guard: Shared by the engine and its snapshots.
        values: Shared in the same way.
        pin: Keeps the values of a snapshot from being freed; None for the engine itself.
    """

    __slots__ = ("_get", "_guard", "_iterator", "_pin", "_raw_iterator", "_reader", "_values", "path")

    def __init__(
        self, path: str, source: Any, guard: CallGuard, values: ValueFiles, pin: ValuePin | None = None
    ) -> None:
        self.path = path
        self._guard = guard
        self._values = values
        self._pin = pin
        #: For ``get``.
        self._reader = ValueReader(values, _OPEN_VALUE_FILES)
        self._get = source.get
        self._iterator = source.iterator
        self._raw_iterator = source.raw_iterator

    def get(self, key: bytes, /) -> bytes | None:
        """See ``ReadView``; only the thread that closes the engine may call this."""
        record = self._stored(key)
        if record is not None and is_reference(key, record):
            return self._with_value(self._reader, record)
        return record

    def get_cached(self, key: bytes, /) -> bytes | None:
        """See ``RevisionsView`` and ``get``."""
        record = self._stored(key)
        if record is not None and is_reference(key, record):
            return self._with_value(self._reader, record, False)
        return record

    def has_moved(self, reference: bytes) -> bool:
        return file_number(reference) in self._values.moved

    def get_many(
        self, keys: list[bytes], room_bytes: int, blocking_reads: int, known: list[bytes] | None = None
    ) -> list[Record]:
        """See ``RevisionsView``."""
        with self._guard:
            return self._get_many(keys, known or [b""] * len(keys), room_bytes, blocking_reads)

    def _get_many(
        self, keys: list[bytes], known: list[bytes], room_bytes: int, blocking_reads: int
    ) -> list[Record]:
        if self._values.moved:
            for at in range(len(keys)):
                if is_reference(keys[at], known[at]) and self.has_moved(known[at]):
                    known[at] = b""
        self._add_neighbours(keys, known, room_bytes)
        records: list[Record] = []
        large: list[SplitRecord] = []
        for at in range(len(keys)):
            key = keys[at]
            stored = known[at] or self._stored(key) or b""
            if is_reference(key, stored):
                split = SplitRecord(stored)
                large.append(split)
                records.append(split)
                room_bytes -= len(split)
            else:
                records.append(stored)
                room_bytes -= len(stored)
            if room_bytes < 0:
                break
        self._reader.add_cached_values(large)
        for at, record in enumerate(records):
            if (
                isinstance(record, SplitRecord)
                and record.value is None
                and not self._add_value(self._reader, record, at < blocking_reads)
            ):
                return records[:at]
        return records

    def plan_prefetch(self, keys: Iterable[bytes]) -> Prefetch:
        with self._guard:
            stored = [(key, self._stored(key) or b"") for key in islice(keys, PREFETCH_RECORDS)]
        return self._values.plan_prefetch([record for key, record in stored if is_reference(key, record)])

    def sizes(self, keys: list[bytes], known: list[bytes] | None = None) -> list[int]:
        """See ``RevisionsView``."""
        records = known or [b""] * len(keys)
        sizes: list[int] = []
        with self._guard:
            self._add_neighbours(keys, records, _CHUNK_BYTES)
            for at in range(len(keys)):
                key = keys[at]
                record = records[at] or self._stored(key) or b""
                sizes.append(whole_size(record) if is_reference(key, record) else len(record))
        return sizes

    def _add_neighbours(self, keys: list[bytes], records: list[bytes], room_bytes: int) -> None:
        """Fill in the empty records of revisions that lie close together, up to about ``room_bytes``.

        A ``get`` searches a table and verifies a whole block for each record.  A scan does that once for all
        records in the block, and takes a sixth of the time.
        """
        order = [at for at in range(len(keys)) if not records[at]]
        order.sort(key=keys.__getitem__)
        scan: Any = None
        at = 0
        try:
            while at + _RUN_RECORDS <= len(order) and room_bytes >= 0:
                first = at
                target_key = keys[order[at]]
                run_end_key = keys[order[at + _RUN_RECORDS - 1]]
                distance = split_revision_key(run_end_key)[0] - split_revision_key(target_key)[0]
                if distance <= _RUN_RECORDS * _SKIPPED_RECORDS:
                    if scan is None:
                        scan = self._iterator(verify_checksums=True, fill_cache=False)
                    scan.seek(target_key)
                    skipped = 0
                    for pair in scan:
                        key: bytes = pair[0]
                        record: bytes = pair[1]
                        room_bytes -= len(record)
                        skipped += 1
                        if key == target_key:
                            records[order[at]] = record
                            at += 1
                            if at == len(order):
                                break
                            target_key, skipped = keys[order[at]], 0
                        if skipped > _SKIPPED_RECORDS or room_bytes < 0:
                            break
                if at < first + _RUN_RECORDS:
                    at += 4 * _RUN_RECORDS  # The keys here are too scattered for a scan, so skip ahead.
        except (plyvel.Error, RuntimeError) as error:
            raise_for_read(self.path, error, self._guard.on_damage)
        finally:
            if scan is not None:
                scan.close()

    def _stored(self, key: bytes) -> bytes | None:
        """Return a record as it is stored, perhaps with a reference in place of its value."""
        try:
            record: bytes | None = self._get(key, verify_checksums=True)
        except (plyvel.Error, RuntimeError) as error:
            raise_for_read(self.path, error, self._guard.on_damage)
        return record

    def _with_value(self, reader: ValueReader, reference: bytes, may_wait: bool = True) -> bytes:
        record = SplitRecord(reference)
        return joined(record) if self._add_value(reader, record, may_wait) else b""

    def _add_value(self, reader: ValueReader, record: SplitRecord, may_wait: bool) -> bool:
        try:
            return reader.add_value(record, may_wait)
        except StorageCorruptError as damage:
            if self._guard.is_closed:  # then its files may be deleted
                raise StorageClosedError(self.path, "closed") from damage
            if self._guard.on_damage is not None:
                self._guard.on_damage(damage)
            raise

    def iterate(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        include_value: bool = True,
    ) -> Iterator[tuple[bytes, bytes]]:
        reader = self._pinning_reader(evicts_after_read=start is None and stop is None)
        try:
            for key, record in self._scan(start, stop, reverse, include_value):
                yield key, self._with_value(reader, record) if is_reference(key, record) else record
        finally:
            reader.close()

    def scan(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes] | Prefetch]:
        """See ``Engine``."""
        reader = self._pinning_reader()
        try:
            for key, record in self._scan(start, stop):
                if not is_reference(key, record):
                    yield key, record
                elif whole := self._with_value(reader, record, False):
                    yield key, whole
                else:
                    yield self._values.plan_prefetch([record], _SCAN_AHEAD_BYTES)
                    yield key, self._with_value(reader, record)
        finally:
            reader.close()

    def _pinning_reader(self, evicts_after_read: bool = False) -> ValueReader:
        """Return a reader for one scan.  No value that the scan may reach is freed until it is closed."""
        return ValueReader(self._values, 1, evicts_after_read, self._pin or self._values.pin())

    def _scan(
        self, start: bytes | None, stop: bytes | None, reverse: bool = False, include_value: bool = True
    ) -> Iterator[tuple[bytes, bytes]]:
        """``iterate`` with references instead of large values."""
        if reverse:
            yield from self._scan_backward(start, stop, include_value)
            return
        guard = self._guard
        scan = last = None
        limit = _FIRST_CHUNK_RECORDS
        try:
            while True:
                with guard:
                    if scan is None:
                        # A scan must not push frequently used blocks out of the cache.
                        scan = self._iterator(
                            start=start,
                            stop=stop,
                            include_value=include_value,
                            verify_checksums=True,
                            fill_cache=False,
                        )
                    records, is_done = _read_forward(scan, include_value, limit)
                    if records:
                        last = records[-1][0]
                    if is_done and self._has_more(start, last, stop):
                        # A record was written meanwhile, or a transient error ended the scan.
                        if last is None:
                            scan.close()
                            scan, is_done = None, False
                        else:
                            scan.seek(last)  # If it was an error, plyvel raises it now.
                yield from records
                if is_done:
                    return
                limit = min(limit * 4, _CHUNK_RECORDS)
        except (plyvel.Error, RuntimeError) as error:
            raise_for_read(self.path, error, guard.on_damage)
        finally:
            if scan is not None:
                scan.close()

    def _has_more(self, start: bytes | None, last: bytes | None, stop: bytes | None) -> bool:
        """Return whether a range has a record after ``last``.  Raise if what follows can't be read."""
        raw = self._raw_iterator(verify_checksums=True, fill_cache=False)
        try:
            raw.seek(last or start or b"")
            if raw.valid() and raw.key() == last:
                raw.next()
            return bool(raw.valid() and (stop is None or raw.key() < stop))
        finally:
            raw.close()

    def _scan_backward(
        self, start: bytes | None, stop: bytes | None, include_value: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        guard = self._guard
        raw = None
        limit = _FIRST_CHUNK_RECORDS
        try:
            while True:
                with guard:
                    if raw is None:
                        raw = self._raw_iterator(verify_checksums=True, fill_cache=False)
                        _seek_last_before(raw, stop)
                    records, is_done = _read_backward(raw, start, include_value, limit)
                yield from records
                if is_done:
                    return
                limit = min(limit * 4, _CHUNK_RECORDS)
        except (plyvel.Error, RuntimeError) as error:
            raise_for_read(self.path, error, guard.on_damage)
        finally:
            if raw is not None:
                raw.close()


class LevelDbSnapshot(LevelDbView):
    """The data at one moment."""

    __slots__ = ("_snapshot",)

    def __init__(self, path: str, snapshot: Any, guard: CallGuard, values: ValueFiles, pin: ValuePin) -> None:
        super().__init__(path, snapshot, guard, values, pin)
        self._snapshot = snapshot

    def get(self, key: bytes, /) -> bytes | None:
        with self._guard:
            return super().get(key)

    def get_cached(self, key: bytes, /) -> bytes | None:
        with self._guard:
            return super().get_cached(key)

    def get_many(
        self, keys: list[bytes], room_bytes: int, blocking_reads: int, known: list[bytes] | None = None
    ) -> list[Record]:
        if self._snapshot is None:  # a known reference would open its file again
            _refuse(self.path)
        return super().get_many(keys, room_bytes, blocking_reads, known)

    def stored_from(self, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records from a key on, with references in place of large values."""
        return self._scan(start, None)

    def iterate_with_placeholders(self) -> Iterator[tuple[bytes, bytes]]:
        for pair in self._scan(None, None):
            yield (pair[0], bytes(without_value(pair[1])[1])) if is_reference(*pair) else pair

    def close(self) -> None:
        snapshot, self._snapshot = self._snapshot, None
        if snapshot is None:
            return
        self._pin = None
        self._reader.close()
        # Drop every reference to plyvel's snapshot, and create no reference cycle.  Otherwise the garbage
        # collector would clear the snapshot's fields before it is freed, which crashes the process.
        self._get = self._iterator = self._raw_iterator = partial(_refuse, self.path)
        try:
            with self._guard:
                snapshot.close()
        except StorageClosedError:
            pass  # closed together with the engine


def _refuse(path: str, *_: object, **__: object) -> NoReturn:
    raise StorageClosedError(path, "the snapshot is closed")


def _seek_last_before(raw: Any, stop: bytes | None) -> None:
    """Go to the last record before ``stop``."""
    if stop is None:
        raw.seek_to_last()
    else:
        raw.seek(stop)  # the first key >= stop, or after the last key
        if raw.valid():
            raw.prev()
        else:
            raw.seek_to_last()


def _read_forward(scan: Any, include_value: bool, limit: int) -> tuple[list[tuple[bytes, bytes]], bool]:
    """Read up to ``limit`` records forward; return them, and whether those were the last."""
    if not include_value:
        keys = [(key, b"") for key in islice(scan, limit)]
        return keys, len(keys) < limit
    records: list[tuple[bytes, bytes]] = []
    room = _CHUNK_BYTES
    for record in islice(scan, limit):
        records.append(record)
        room -= len(record[1])
        if room <= 0:
            return records, False
    return records, len(records) < limit


def _read_backward(
    raw: Any, start: bytes | None, include_value: bool, limit: int
) -> tuple[list[tuple[bytes, bytes]], bool]:
    """Read up to ``limit`` records backward; return them, and whether those were the last."""
    records: list[tuple[bytes, bytes]] = []
    room = _CHUNK_BYTES
    while raw.valid():
        current_key = raw.key()
        if start is not None and current_key < start:
            return records, True
        if len(records) == limit or room <= 0:
            return records, False
        data = raw.value() if include_value else b""
        room -= len(data)
        records.append((current_key, data))
        raw.prev()
    return records, True
