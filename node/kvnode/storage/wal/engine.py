"""An engine for the Raft log that consists only of a write-ahead log.

Raft entries are written once, read rarely and deleted soon.  LevelDB's tables would bring them no benefit,
and write them two or three more times.  Here, a batch is one record at the end of the newest segment, written
and synced by one system call.  The position of each key's value is kept in memory (some 200 bytes per key).

``wal.segments`` describes the files, and ``wal.recovery`` reads them at startup.

Segments are deleted oldest first, once they hold almost no live data.  The remaining live data is first
copied to the newest segment.  When a segment is full and its successor is on disk, a final record in it says
so.  Thus a missing segment is noticed, even if it is the last one.  The state may keep a hard link to a
segment, because large values stay in it (``values``).

No write is accepted after a failed one, because it is unknown how much of the failed write is on disk.

Threads: one thread may write while others read, as ``Engine`` says.
"""

import errno
import os
import struct
import threading
from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from pathlib import Path
from time import monotonic
from typing import Final

import google_crc32c

from kvnode.storage.durable import is_directory, sync_directory
from kvnode.storage.errors import (
    StorageClosedError,
    StorageCorruptError,
    StorageError,
    error_for,
)
from kvnode.storage.values.files import Location
from kvnode.storage.wal.recovery import load_segment, save_torn_tail
from kvnode.storage.wal.segments import (
    CONTINUED,
    EMPTY_RECORD_BYTES,
    END_MARK,
    HEADER_BYTES,
    RANGE_DELETED,
    SEGMENT_HEAD_BYTES,
    SIZES_BYTES,
    SYNCED,
    TEMPORARY_SUFFIX,
    Record,
    Segment,
    create_segment,
    encode_header,
    numbers_in,
    open_segment,
    path_of,
    read_bytes,
)
from kvnode.storage.wal.sync_marker import MarkerWriter, read_marker
from kvnode.system import sync_data

__all__ = ["WalBatch", "WalEngine", "segment_files", "segment_size_bytes"]

_MIB: Final = 1 << 20
_MAX_SEGMENT_BYTES: Final = 16 * _MIB
_MIN_SEGMENT_BYTES: Final = _MIB
#: On a small disk, a segment takes at most the disk's size divided by this.
_SEGMENT_DIVISOR: Final = 128
#: Delete the oldest segments when their live data totals at most the segment size divided by this.
_LIVE_DATA_DIVISOR: Final = 32
_LENGTH: Final = struct.Struct(">H")
#: If a batch's values total at least this many bytes, its parts are written without being joined first,
#: unless there are more than ``_MAX_PARTS``.
_LONG_BYTES: Final = 16 << 10
_MAX_PARTS: Final = 512
#: The first write to a preallocated block also changes the file's metadata.  On ext4, that doubles the time
#: of a short sync.  So a synced record that reaches unwritten space is followed by padding, which the next
#: records overwrite.  Records above this size get no padding, because writing everything twice would cost
#: more than it saves.
_MAX_PADDED_BYTES: Final = 32 << 10
_PADDING_BYTES: Final = 256 << 10
#: Large values are written only to this log, so padding would nearly double their disk writes.  While large
#: values arrive, padding is off if recent records average this size or more (``make bench NAME=kubernetes``).
_UNPADDED_AVERAGE_BYTES: Final = 8 << 10
_AVERAGED_RECORDS: Final = 64
#: Writes check at most this often that the log is still at its path.  Not ``Final``, for tests.
PATH_CHECK_INTERVAL_S = 0.05
#: Attempts to list and open the segments, because another process may delete some meanwhile.
_MAX_TRIES: Final = 20

#: Write and sync in one call, where the system has it.
_WRITE_SYNCED: Final = int(getattr(os, "RWF_DSYNC", 0))


def segment_size_bytes(directory: str | Path) -> int:
    """Return a suitable size for segments in ``directory``: smaller on a disk of less than 2 GiB."""
    room = os.statvfs(directory)
    part = room.f_blocks * room.f_frsize // _SEGMENT_DIVISOR
    return max(_MIN_SEGMENT_BYTES, min(part, _MAX_SEGMENT_BYTES))


def segment_files(directory: Path) -> list[Path]:
    """Return the segments of a log, oldest first; none if there is no such directory."""
    numbers = numbers_in(str(directory)) if is_directory(directory) else []
    return [Path(path_of(str(directory), number)) for number in numbers]


class WalBatch:
    """Puts and deletes in order."""

    __slots__ = (
        "_long_bytes",
        "body_bytes",
        "crc",
        "key_bytes",
        "keys",
        "parts",
        "sizes",
        "value_bytes",
        "values",
    )

    def __init__(self, long_bytes: int = _LONG_BYTES) -> None:
        self._long_bytes = long_bytes
        #: One for each operation; for a deleted range: length of its start, start, stop.
        self.keys: list[bytes] = []
        self.sizes: list[int] = []
        #: The values of the puts, one or two parts for each.
        self.values: list[bytes] = []
        self.key_bytes = 0
        self.value_bytes = 0
        #: The data that a record's CRC covers, in parts; their size, and the CRC.  Empty until ``encode``.
        self.parts: list[bytes] = []
        self.body_bytes = 0
        self.crc = 0

    def put(self, key: bytes, value: bytes, more: bytes = b"", /) -> None:
        size = len(value)
        self.values.append(value)
        if more:
            size += len(more)
            self.values.append(more)
        self.keys.append(key)
        self.sizes.append(size)
        self.value_bytes += size

    def delete_range(self, start: bytes, stop: bytes, /) -> None:
        self.keys.append(_LENGTH.pack(len(start)) + start + stop)
        self.sizes.append(RANGE_DELETED)

    def encode(self) -> None:
        keys, sizes = self.keys, self.sizes
        lengths = [len(key) for key in keys]
        self.key_bytes = sum(lengths)
        parts = [struct.pack(f">{len(keys)}I{len(keys)}H", *sizes, *lengths), *keys, *self.values, END_MARK]
        if self.value_bytes < self._long_bytes or len(parts) > _MAX_PARTS:
            body = b"".join(parts)
            self.parts = [body]
            self.body_bytes = len(body)
            self.crc = google_crc32c.value(body)
        else:
            crc = size = 0
            for part in parts:
                crc = google_crc32c.extend(crc, part)
                size += len(part)
            self.parts = parts
            self.body_bytes = size
            self.crc = crc


class _ValuePosition:
    """Where a value is in a record."""

    __slots__ = ("at", "record", "size")

    def __init__(self, record: Record, at: int, size: int) -> None:
        self.record = record
        self.at = at
        self.size = size


class WalEngine:
    """A log in its own directory.

    Args:
        path: The directory.
        create: True creates a new log, and the directory if necessary, and refuses an existing log; False
            opens an existing one.
        segment_bytes: Size of new segments.  0 means a size that suits the disk.
        is_read_only: Only read a log that another process may be writing to.
        long_bytes: If a batch's values total at least this many bytes, they are written without being joined.
        padding_bytes: Size of the padding after a short record that reaches unwritten space.

    Raises:
        StorageCorruptError: Files are missing or damaged.
        StorageFullError: No space for a segment.
    """

    __slots__ = (
        "_average_bytes",
        "_checked_s",
        "_count_at_last_locate",
        "_failure",
        "_has_unsynced",
        "_is_closed",
        "_is_read_only",
        "_is_writing",
        "_keys",
        "_lock",
        "_long_bytes",
        "_marker",
        "_positions",
        "_readers",
        "_record_count",
        "_retired",
        "_segment_bytes",
        "_segments",
        "_supports_dsync",
        "_written",
        "_zeros",
        "on_damage",
        "path",
    )

    def __init__(
        self,
        path: str | Path,
        *,
        create: bool,
        segment_bytes: int = 0,
        is_read_only: bool = False,
        long_bytes: int = _LONG_BYTES,
        padding_bytes: int = _PADDING_BYTES,
    ) -> None:
        self.path = str(path)
        self._long_bytes = long_bytes
        self._zeros = bytes(padding_bytes)
        #: The number of records written, and the moving average of their size.
        self._record_count = self._average_bytes = 0
        #: ``_record_count`` at the last call of ``locate``.
        self._count_at_last_locate = -_AVERAGED_RECORDS
        #: Gets errors about damaged data, in the thread that has read them.
        self.on_damage: Callable[[StorageCorruptError], None] | None = None
        self._positions: dict[bytes, _ValuePosition] = {}
        #: The same keys, sorted.
        self._keys: list[bytes] = []
        self._segments: list[Segment] = []
        #: Deleted segments that may still be read.
        self._retired: list[Segment] = []
        self._readers = 0
        #: Guards the keys, their positions, and the closing of segments.
        self._lock = threading.Lock()
        self._written = threading.Condition(self._lock)
        self._is_writing = False
        self._has_unsynced = False
        self._supports_dsync = _WRITE_SYNCED != 0
        self._failure: str | None = None
        self._checked_s = 0.0
        self._is_closed = False
        self._is_read_only = is_read_only
        self._marker: MarkerWriter | None = None
        try:
            if create:
                os.makedirs(self.path, mode=0o700, exist_ok=True)
                if numbers_in(self.path):
                    raise StorageError(self.path, "there is already a log")
            elif not is_directory(self.path):
                raise StorageCorruptError(self.path, "the log is missing")
            self._segment_bytes = segment_bytes or segment_size_bytes(self.path)
            if create:
                self._segments.append(create_segment(self.path, 1, 0, self._segment_bytes))
                self._marker = MarkerWriter(self.path)
                self._write_marker(True)
            else:
                self._open()
        except OSError as error:
            self.close()
            raise error_for(self.path, error) from error
        except BaseException:
            self.close()
            raise

    # Reading.

    def get(self, key: bytes, /) -> bytes | None:
        """See ``ReadView``."""
        with self._lock:
            self._check_open()
            position = self._positions.get(key)
            if position is None:
                return None
            self._readers += 1
        try:
            return self._value(position)
        finally:
            self._end_read()

    def locate(self, key: bytes) -> Location | None:
        """Return where the value of ``key`` is, or None.

        A call also signals that large values are arriving, which may turn padding off; see
        ``_UNPADDED_AVERAGE_BYTES``.
        """
        self._count_at_last_locate = self._record_count
        with self._lock:
            position = self._positions.get(key)
            if position is None:
                return None
            record = position.record
            segment = record.segment
            return Location(segment.path, segment.number, record.offset + position.at + position.size)

    def segment_path(self, number: int) -> str:
        """Return the path of a segment, whether or not it exists."""
        return path_of(self.path, number)

    def iterate(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        include_value: bool = True,
    ) -> Iterator[tuple[bytes, bytes]]:
        """See ``ReadView``."""
        with self._lock:
            self._check_open()
            keys = self._keys
            first = 0 if start is None else bisect_left(keys, start)
            last = len(keys) if stop is None else bisect_left(keys, stop)
            positions = self._positions
            found = [(key, positions[key]) for key in keys[first:last]]
            self._readers += 1
        try:
            if reverse:
                found.reverse()
            record: Record | None = None
            data = b""
            for key, position in found:
                if not include_value:
                    yield key, b""
                    continue
                if position.record is not record:
                    record = position.record
                    data = self._read(record)
                yield key, data[position.at : position.at + position.size]
        finally:
            self._end_read()

    # Writing.

    def batch(self) -> WalBatch:
        return WalBatch(self._long_bytes)

    def write(self, batch: object, *, sync: bool = False) -> None:
        if type(batch) is not WalBatch:
            raise TypeError(f"a batch of another engine: {type(batch).__name__}")
        with self._lock:
            self._check_writable()
            self._is_writing = True
        try:
            self._check_not_replaced()
            self._append(batch, SYNCED if sync else 0)
            self._retire_segments()
        except OSError as error:
            self._failure = f"{error.strerror}"
            raise error_for(self.path, error) from error
        finally:
            with self._lock:
                self._is_writing = False
                if self._is_closed:  # only ``close`` waits
                    self._written.notify_all()

    def write_sync_marker(self) -> None:
        """See ``LogEngine``."""
        self._write_marker(False)

    def close(self) -> None:
        """Close all files after the current write has ended.  Idempotent."""
        with self._lock:
            self._is_closed = True
            while self._is_writing:
                self._written.wait()
            if self._marker is not None:
                self._write_marker(self._failure is None)
                self._marker.close()
                self._marker = None
            if not self._readers:
                self._close_files()

    # Private.

    def _write_marker(self, sync: bool) -> None:
        marker, segments = self._marker, self._segments
        if marker is not None and segments:
            segment = segments[-1]
            marker.write(segment.number, segment.synced_end, segment.head_crc, sync)

    def _check_open(self) -> None:
        if self._is_closed:
            raise StorageClosedError(self.path, "closed")

    def _check_writable(self) -> None:
        self._check_open()
        if self._failure is not None:
            raise StorageClosedError(self.path, f"refuses to write after: {self._failure}")
        if self._is_read_only:
            raise StorageClosedError(self.path, "is open for reading only")

    def _check_not_replaced(self) -> None:
        """Fail if a script has replaced the directory.  Further writes would destroy its new data."""
        now_s = monotonic()
        segment = self._segments[-1]
        if now_s - self._checked_s < PATH_CHECK_INTERVAL_S:
            return
        try:
            is_replaced = not os.path.samestat(os.stat(segment.path), os.fstat(segment.descriptor))
        except FileNotFoundError:  # `kubeadm reset` deletes the files while the member is leaving.
            is_replaced = bool(segment_files(Path(self.path)))
        if is_replaced:
            raise StorageError(
                self.path, "was replaced while the member ran; start it again to use the new data"
            )
        self._checked_s = now_s

    def _end_read(self) -> None:
        with self._lock:
            self._readers -= 1
            if not self._readers:
                if self._is_closed:
                    self._close_files()
                elif self._retired:
                    self._close_retired()

    def _close_files(self) -> None:
        for segment in self._segments:
            os.close(segment.descriptor)
        self._segments = []
        self._close_retired()

    def _close_retired(self) -> None:
        for segment in self._retired:
            os.close(segment.descriptor)
        self._retired = []

    def _value(self, position: _ValuePosition) -> bytes:
        return self._read(position.record)[position.at : position.at + position.size]

    def _read(self, record: Record) -> bytes:
        """Return the data that the record's CRC covers."""
        data = read_bytes(record.segment, record.offset, record.size)
        if google_crc32c.value(data) == record.crc:
            return data
        if self._is_read_only and not os.path.exists(record.segment.path):
            # The member has deleted the segment, and freed the space of everything but the state's values.
            raise StorageError(record.segment.path, "was deleted while it was read; try again")
        error = StorageCorruptError(
            record.segment.path, f"the record at byte {record.offset} fails its checksum"
        )
        if self.on_damage is not None:
            self.on_damage(error)
        raise error

    def _append(self, batch: WalBatch, flags: int) -> None:
        if not batch.parts:
            batch.encode()
        body_bytes = batch.body_bytes
        count = len(batch.keys)
        key_bytes = batch.key_bytes
        size = HEADER_BYTES + body_bytes
        segment = self._segments[-1]
        if segment.end + size + EMPTY_RECORD_BYTES > segment.size:
            segment = self._next_segment(size)
        at = segment.end
        header = encode_header(segment.number, at, flags, count, key_bytes, batch.value_bytes, batch.crc)
        parts, end = [header, *batch.parts], at + size
        self._record_count += 1
        self._average_bytes += (min(size, _MAX_PADDED_BYTES) - self._average_bytes) // _AVERAGED_RECORDS
        if end > segment.written_end:
            has_large_values = self._record_count - self._count_at_last_locate < _AVERAGED_RECORDS
            skips_padding = has_large_values and self._average_bytes >= _UNPADDED_AVERAGE_BYTES
            if flags & SYNCED and size <= _MAX_PADDED_BYTES and not skips_padding:
                parts.append(self._zeros[: segment.size - end])
                end += len(parts[-1])
            segment.written_end = end
        self._write_at(segment, parts, end - at, at, flags)
        record = Record(segment, at + HEADER_BYTES, body_bytes, batch.crc)
        with self._lock:
            segment.end = at + size
            self._index_record(record, batch.keys, batch.sizes, SIZES_BYTES * count + key_bytes)
        if flags & SYNCED:
            segment.mark_synced()

    def _write_at(self, segment: Segment, parts: list[bytes], size: int, at: int, flags: int) -> None:
        syncs = flags & SYNCED != 0
        written = 0
        if syncs and self._has_unsynced:
            self._sync()  # Recovery takes this record as proof that all earlier ones are on disk.
        if syncs and self._supports_dsync:
            try:
                written = os.pwritev(segment.descriptor, parts, at, _WRITE_SYNCED)
                if written == size:
                    return
            except OSError as error:
                if error.errno != errno.EOPNOTSUPP:
                    raise
                self._supports_dsync = False
        unwritten = b"".join(parts)[written:]
        while unwritten:
            count = os.pwrite(segment.descriptor, unwritten, at + written)
            unwritten, written = unwritten[count:], written + count
        self._has_unsynced = True
        if syncs:
            self._sync()

    def _sync(self) -> None:
        sync_data(self._segments[-1].descriptor)
        self._has_unsynced = False

    def _next_segment(self, record_bytes: int) -> Segment:
        """Create a segment with room for a record, and write to it from now on."""
        segment = self._segments[-1]
        if self._has_unsynced:
            self._sync()
        room = SEGMENT_HEAD_BYTES + record_bytes + EMPTY_RECORD_BYTES
        size = max(self._segment_bytes, room)
        successor = create_segment(self.path, segment.number + 1, segment.end, size)
        crc = google_crc32c.value(END_MARK)
        header = encode_header(segment.number, segment.end, SYNCED | CONTINUED, 0, 0, 0, crc)
        self._write_at(segment, [header, END_MARK], EMPTY_RECORD_BYTES, segment.end, SYNCED)
        with self._lock:
            self._segments.append(successor)
        self._write_marker(True)
        return successor

    def _retire_segments(self) -> None:
        """Delete the oldest segments if little in them is live.  Copy that to the newest segment first."""
        segments = self._segments
        obsolete: list[Segment] = []
        valid_bytes = 0
        for segment in segments[:-1]:
            valid_bytes += segment.valid_bytes
            if valid_bytes > self._segment_bytes // _LIVE_DATA_DIVISOR:
                break
            obsolete.append(segment)
        if not obsolete:
            return
        bytes_to_copy = sum([segment.valid_bytes for segment in obsolete])
        if bytes_to_copy:
            live_batch = self.batch()
            record: Record | None = None
            data = b""
            for key, position in self._positions.items():
                if position.record.segment in obsolete:
                    if position.record is not record:  # a record can hold thousands of values
                        record = position.record
                        data = self._read(record)
                    live_batch.put(key, data[position.at : position.at + position.size])
                    bytes_to_copy -= position.size + len(key)
                    if not bytes_to_copy:
                        break  # usually soon, because old keys come first
            self._append(live_batch, SYNCED)
        elif self._has_unsynced:
            # The records that deleted or replaced those keys must be on disk first.
            self._sync()
        for segment in obsolete:
            if os.fstat(segment.descriptor).st_nlink > 1:
                # The state may refer to a copied entry's old location, and its hard link to this file may not
                # be on disk yet.
                os.fsync(segment.descriptor)
            os.unlink(segment.path)
        with self._lock:
            self._segments = segments[len(obsolete) :]
            self._retired += obsolete
            if not self._readers:
                self._close_retired()

    def _index_record(self, record: Record, keys: list[bytes], sizes: list[int], at: int) -> None:
        """Make written operations visible to readers; the first value begins at ``at`` in the record."""
        positions = self._positions
        sorted_keys = self._keys
        segment = record.segment
        added_bytes = 0
        for number in range(len(keys)):
            key, size = keys[number], sizes[number]
            if size == RANGE_DELETED:
                self._delete_range(key)
                continue
            old = positions.get(key)
            positions[key] = _ValuePosition(record, at, size)
            at += size
            added_bytes += size + len(key)
            if old is not None:
                old.record.segment.valid_bytes -= old.size + len(key)
            elif not sorted_keys or key > sorted_keys[-1]:
                sorted_keys.append(key)
            else:
                insort(sorted_keys, key)
        segment.valid_bytes += added_bytes

    def _delete_range(self, bounds: bytes) -> None:
        """Forget the keys in a deleted range."""
        middle = _LENGTH.size + int.from_bytes(bounds[: _LENGTH.size], "big")
        first = bisect_left(self._keys, bounds[_LENGTH.size : middle])
        last = bisect_left(self._keys, bounds[middle:], lo=first)
        for key in self._keys[first:last]:
            position = self._positions.pop(key)
            position.record.segment.valid_bytes -= position.size + len(key)
        del self._keys[first:last]

    # Opening.

    def _open(self) -> None:
        path = self.path
        marker = read_marker(path)  # first, because another process may be writing
        self._open_files()
        segments = self._segments
        if not segments:
            raise StorageCorruptError(path, "the log's files are missing")
        is_clean = True
        for segment, successor in zip(segments, [*segments[1:], None], strict=True):
            if successor is not None and successor.number != segment.number + 1:
                raise StorageCorruptError(path, f"segment {segment.number + 1} is missing")
            is_clean = load_segment(segment, successor, marker, self._is_read_only, self._index_record)
        if self._is_read_only:
            return
        # A process that was killed may have left its last writes only in the kernel's cache.
        self._sync()
        segments[-1].mark_synced()
        self._marker = MarkerWriter(path)
        self._write_marker(True)
        sync_directory(path)
        if not is_clean:
            save_torn_tail(segments[-1])
            self._next_segment(0)  # so that no broken bytes follow the next records

    def _open_files(self) -> None:
        mode = os.O_RDONLY if self._is_read_only else os.O_RDWR
        for tries_left in range(_MAX_TRIES - 1, -1, -1):
            try:
                for number in numbers_in(self.path):
                    file = path_of(self.path, number)
                    self._segments.append(open_segment(file, number, os.open(file, mode | os.O_CLOEXEC)))
                break
            except FileNotFoundError:
                if not self._is_read_only or not tries_left:
                    raise
                self._close_files()
        if not self._is_read_only:
            for name in os.listdir(self.path):
                if name.endswith(".wal" + TEMPORARY_SUFFIX):
                    os.unlink(os.path.join(self.path, name))
