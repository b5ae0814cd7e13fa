"""Reads large values from their files, one at a time or for a whole batch of a range request."""

import errno
import os
from io import FileIO
from operator import attrgetter
from typing import Any, Final

from kvnode.storage.errors import StorageCorruptError, error_for
from kvnode.storage.file_systems import BLOCK_BYTES
from kvnode.storage.values.files import ValueFiles
from kvnode.storage.values.mapped_files import MAX_EXTENTS, PAGE_SHIFT
from kvnode.storage.values.page_cache import drop_from_cache
from kvnode.storage.values.references import SplitRecord
from kvnode.storage.values.types import ValuePin

__all__ = ["ValueReader"]

#: One system call reads neighbouring values up to about this size, which fits into the processor's cache.
_RUN_BYTES: Final = 64 << 10
#: Reads of this size or more never cause a file to be mapped: mapping their pages costs as much as a system
#: call.
_LONG_READ_BYTES: Final = 16 << 10
#: Read only from the kernel's cache, where the system can.
_NO_WAIT: Final = int(getattr(os, "RWF_NOWAIT", 0))


class ValueReader:
    """Reads values in one thread, and keeps some files open.

    Args:
        files: The values.
        open_files: How many files to keep open.
        evicts_after_read: Drop a file from the page cache after a read, unless its first value was cached.
            Otherwise a copy of a large store would push out what clients need.
        pin: Is kept until the reader is closed or dropped.  A local variable can't do that in compiled code.
    """

    __slots__ = (
        "_can_avoid_waiting",
        "_evicts_after_read",
        "_files",
        "_max_open_files",
        "_open",
        "_pin",
        "_uncached",
    )

    def __init__(
        self, files: ValueFiles, open_files: int, evicts_after_read: bool = False, pin: ValuePin | None = None
    ) -> None:
        self._files = files
        self._pin = pin
        self._max_open_files = open_files
        self._can_avoid_waiting = _NO_WAIT != 0
        self._evicts_after_read = evicts_after_read
        #: The open files that are to be dropped from the cache.
        self._uncached: set[int] = set()
        #: File objects and not descriptors, because Python closes them even if nobody calls ``close``.
        self._open: dict[int, FileIO] = {}

    def add_value(self, record: SplitRecord, may_wait: bool) -> bool:
        """Read a record's value.  Return False if ``may_wait`` is false and the kernel has not cached it.

        Raises:
            StorageCorruptError: The value is missing or damaged.
        """
        number, offset, size = record.number, record.offset, record.value_bytes
        file = self._open.get(number)
        path = self._files.path_of(number)
        try:
            if file is None:
                if len(self._open) >= self._max_open_files:
                    self._close_file(next(iter(self._open)))
                file = self._open[number] = FileIO(path)
                if self._evicts_after_read and not self._read_cached(file.fileno(), size, offset):
                    self._uncached.add(number)
            value: Any = None
            if self._can_avoid_waiting and not may_wait:
                value = self._read_cached(file.fileno(), size, offset)
                if value is None and self._can_avoid_waiting:
                    return False
            if value is None:
                value = os.pread(file.fileno(), size, offset)
        except OSError as error:
            if error.errno == errno.ENOENT:
                raise StorageCorruptError(path, f"can't be read: {error.strerror}") from error
            raise error_for(path, error, "can't be read: ") from error
        if not record.accept(value):
            raise StorageCorruptError(path, f"at byte {offset}: the value fails its checksum")
        return True

    def add_cached_values(self, records: list[SplitRecord]) -> None:
        """Read many values with few system calls.  Only the event loop's thread may call this.

        Leave out the values that are damaged, not cached, or in a file that is not open yet.
        """
        if records and self._can_avoid_waiting:
            self._gather(records)
            unread = [record for record in records if record.value is None and record.number in self._open]
            unread.sort(key=attrgetter("number", "offset"))
            self._read_runs(unread)

    def _gather(self, records: list[SplitRecord]) -> None:
        """Read the values in mapped files, all with one system call."""
        files = self._files.mapped.cached_pages()
        found: list[SplitRecord] = []
        extents: list[int] = []
        size_bytes = 0
        for record in records:
            file = files.get(record.number)
            if file is not None and len(found) < MAX_EXTENTS and _is_cached(record, file[1]):
                found.append(record)
                extents.append(file[0] + record.offset)
                extents.append(record.value_bytes)
                size_bytes += record.value_bytes
        data = self._files.mapped.gather(extents, size_bytes) if size_bytes else None
        if data is not None:
            at = 0
            for record in found:
                record.accept(data[at : at + record.value_bytes])
                at += record.value_bytes

    def _read_runs(self, records: list[SplitRecord]) -> None:
        """Read values that are sorted by file and offset.  Neighbours share a system call."""
        single_read_files: list[int] = []
        descriptors: dict[int, int] = {}
        end = 0
        while end < len(records):
            first, end = end, _end_of_run(records, end)
            number = records[first].number
            start = records[first].offset
            last = records[end - 1]
            if number not in descriptors:
                descriptors[number] = self._open[number].fileno()
            buffer = bytearray(last.offset + last.value_bytes - start)
            if not self._fill(descriptors[number], buffer, start):
                continue
            if end - first == 1:
                last.accept(buffer)
                if last.value_bytes < _LONG_READ_BYTES:
                    single_read_files.append(number)
                continue
            data = memoryview(buffer)
            for record in records[first:end]:
                record.accept(data[record.offset - start : record.offset - start + record.value_bytes])
        if single_read_files:
            self._files.mapped.count_single_reads(single_read_files, descriptors)

    def _read_cached(self, descriptor: int, size: int, offset: int) -> Any:
        buffer = bytearray(size)
        return buffer if self._fill(descriptor, buffer, offset) else None

    def _fill(self, descriptor: int, buffer: Any, offset: int) -> bool:
        """Read from the kernel's cache.  Return whether that had enough for the whole buffer."""
        try:
            return os.preadv(descriptor, [buffer], offset, _NO_WAIT) == len(buffer)
        except OSError as error:
            # EAGAIN is a cache miss.  Any other error may mean that the file system doesn't support
            # RWF_NOWAIT, so stop using the flag.  If it is a real I/O error, the blocking read that follows
            # reports it.
            self._can_avoid_waiting = error.errno == errno.EAGAIN
            return False

    def close(self) -> None:
        """Release the pin, and close the files.  They are opened again when needed."""
        self._pin = None
        for number in list(self._open):
            self._close_file(number)

    def _close_file(self, number: int) -> None:
        with self._open.pop(number) as file:
            # Without RWF_NOWAIT, the reader can't tell whether the file was cached.
            if number in self._uncached and self._can_avoid_waiting:
                drop_from_cache(file.fileno())
        self._uncached.discard(number)


def _is_cached(record: SplitRecord, pages: bytes) -> bool:
    page = record.offset >> PAGE_SHIFT
    last = (record.offset + record.value_bytes - 1) >> PAGE_SHIFT
    if last >= len(pages):  # the file has grown since it was mapped
        return False
    while page <= last and pages[page] & 1:
        page += 1
    return page > last


def _end_of_run(records: list[SplitRecord], first: int) -> int:
    """Return the position after the last value that one read should get together with ``first``."""
    number, start = records[first].number, records[first].offset
    end = first + 1
    stop = start + records[first].value_bytes
    while end < len(records) and stop - start < _RUN_BYTES:
        record = records[end]
        if record.number != number or not stop <= record.offset <= stop + BLOCK_BYTES:
            break
        end = end + 1
        stop = record.offset + record.value_bytes
    return end
