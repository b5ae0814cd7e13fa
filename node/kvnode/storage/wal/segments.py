"""The files of the Raft log.

Segments are files named ``<number>.wal``.  Their size is fixed, and their space reserved, when they are
created.  So a write needs no new space and does not change the file's size, which keeps its sync short.  For
the same reason, short records are usually followed by padding, which later ones overwrite.  A record::

    header   mark, flags, number of operations, bytes of keys, bytes of values, CRC of what follows the
             header, CRC of the header, mark
    sizes    of each operation's value, or "deleted"
    lengths  of each operation's key
    keys     one after the other
    values   likewise
    mark     one byte

The header's CRC also covers the segment's number and the record's offset.  CRCs are CRC-32C.  A value is read
with its whole record, so that the CRC can be checked.
"""

import os
import re
import struct
from typing import Final

import google_crc32c

from kvnode.storage.durable import sync_directory
from kvnode.storage.errors import StorageCorruptError, error_for
from kvnode.storage.wal.sync_marker import HEAD_BYTES
from kvnode.system import allocate

__all__ = [
    "CONTINUED",
    "EMPTY_RECORD_BYTES",
    "END_MARK",
    "HEADER_BYTES",
    "MARK",
    "RANGE_DELETED",
    "SEGMENT_HEAD_BYTES",
    "SIZES_BYTES",
    "SYNCED",
    "TEMPORARY_SUFFIX",
    "Record",
    "Segment",
    "create_segment",
    "encode_header",
    "header_at",
    "numbers_in",
    "open_segment",
    "operations_at",
    "path_of",
    "read_bytes",
]

_NAME: Final = re.compile(r"([0-9]{16})\.wal")
TEMPORARY_SUFFIX: Final = ".tmp"
_FORMAT: Final = b"kvwal"
_MAGIC: Final = _FORMAT + b"002"
#: Magic, number, end of the previous segment, size; their CRC follows.
_SEGMENT_HEAD: Final = struct.Struct(">8sQQQ")
_CRC: Final = struct.Struct(">I")
SEGMENT_HEAD_BYTES: Final = _SEGMENT_HEAD.size + _CRC.size

#: The first byte of every record.  Recovery searches for it to find the records after an invalid one.
MARK: Final = 0xA7
_END: Final = 0x5A
END_MARK: Final = bytes([_END])
#: Record flag: the record was written with a sync.
SYNCED: Final = 1
#: Record flag: this is the last record of its segment, and the next segment exists.
CONTINUED: Final = 2
#: The record header; the module docstring lists its fields.
_HEADER: Final = struct.Struct(">BBIIIIIB")
HEADER_BYTES: Final = _HEADER.size
#: The input of the header's CRC: the segment's number, the record's offset, and the header's fields.
_CHECKED: Final = struct.Struct(">QQBIIII")
#: Bytes for the sizes of one operation's key and value.
SIZES_BYTES: Final = 6
#: Stored in place of a value's size if the operation deletes a range.
RANGE_DELETED: Final = 0xFFFFFFFF
#: A record without operations: header and mark.
EMPTY_RECORD_BYTES: Final = HEADER_BYTES + 1

_pack_header = _HEADER.pack
_pack_checked = _CHECKED.pack


class Segment:
    """An open segment file."""

    __slots__ = (
        "descriptor",
        "end",
        "head_crc",
        "number",
        "path",
        "previous_end",
        "size",
        "synced_end",
        "valid_bytes",
        "written_end",
    )

    def __init__(self, path: str, number: int, previous_end: int, size: int, descriptor: int) -> None:
        self.path = path
        self.number = number
        #: Where the records of the previous segment end.
        self.previous_end = previous_end
        self.size = size
        self.descriptor = descriptor
        #: Where the records of this segment end so far.
        self.end = SEGMENT_HEAD_BYTES
        #: The values for the sync marker: the offset at which the synced records end, and the CRC of the
        #: segment's first bytes.
        self.synced_end = self.head_crc = 0
        #: End offset of this process's writes, including the padding.
        self.written_end = 0
        #: Bytes of the keys whose newest value is in this segment, and of these values.
        self.valid_bytes = 0

    def mark_synced(self) -> None:
        if self.synced_end < HEAD_BYTES:
            self.head_crc = google_crc32c.value(os.pread(self.descriptor, min(self.end, HEAD_BYTES), 0))
        self.synced_end = self.end


class Record:
    """The location of a record."""

    __slots__ = ("crc", "offset", "segment", "size")

    def __init__(self, segment: Segment, offset: int, size: int, crc: int) -> None:
        self.segment = segment
        #: Offset and size of the data that the CRC covers.
        self.offset = offset
        self.size = size
        self.crc = crc


def path_of(directory: str, number: int) -> str:
    return os.path.join(directory, f"{number:016}.wal")


def numbers_in(directory: str) -> list[int]:
    """Return the numbers of a directory's segments in order."""
    numbers = []
    for name in os.listdir(directory):
        match = _NAME.fullmatch(name)
        if match is not None:
            numbers.append(int(match.group(1)))
    return sorted(numbers)


def create_segment(directory: str, number: int, previous_end: int, size: int) -> Segment:
    """Create an empty segment whose file and reserved space survive a power failure."""
    path = path_of(directory, number)
    temporary = path + TEMPORARY_SUFFIX
    descriptor = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        allocate(descriptor, size)
        head = _SEGMENT_HEAD.pack(_MAGIC, number, previous_end, size)
        os.pwrite(descriptor, head + _CRC.pack(google_crc32c.value(head)), 0)
        os.fsync(descriptor)
        os.rename(temporary, path)
        sync_directory(directory)
        segment = Segment(path, number, previous_end, size, descriptor)
        segment.mark_synced()
    except BaseException:
        os.close(descriptor)
        raise
    return segment


def open_segment(path: str, number: int, descriptor: int) -> Segment:
    """Return the segment of an open file; closes the file if it can't be used."""
    try:
        head = os.pread(descriptor, SEGMENT_HEAD_BYTES, 0)
        magic = head[: len(_MAGIC)]
        if magic != _MAGIC and magic.startswith(_FORMAT):
            raise StorageCorruptError(path, f"has an unknown format: {magic!r}")
        if len(head) == SEGMENT_HEAD_BYTES and google_crc32c.value(head[:-4]) == _CRC.unpack(head[-4:])[0]:
            _, stored_number, previous_end, size = _SEGMENT_HEAD.unpack(head[:-4])
            found = os.fstat(descriptor).st_size
            if stored_number == number and size == found:
                return Segment(path, number, previous_end, size, descriptor)
            detail = f"is segment {stored_number} of {size} bytes, but has {found}"
        else:
            detail = "the segment's head fails its checksum"
        raise StorageCorruptError(path, detail)
    except BaseException:
        os.close(descriptor)
        raise


def read_bytes(segment: Segment, offset: int, size: int) -> bytes:
    """Return ``size`` bytes, or fewer if the file ends earlier."""
    try:
        data = os.pread(segment.descriptor, size, offset)
        while len(data) < size:
            more = os.pread(segment.descriptor, size - len(data), offset + len(data))
            if not more:
                break
            data += more
        return data
    except OSError as error:
        raise error_for(segment.path, error) from error


def encode_header(
    number: int, at: int, flags: int, count: int, key_bytes: int, value_bytes: int, crc: int
) -> bytes:
    header_crc = google_crc32c.value(_pack_checked(number, at, flags, count, key_bytes, value_bytes, crc))
    return _pack_header(MARK, flags, count, key_bytes, value_bytes, crc, header_crc, _END)


def header_at(segment: Segment, data: bytes, at: int) -> tuple[int, int, int, int, int] | None:
    """Return flags, operations, bytes of keys and of values, and CRC; None if there is no valid header."""
    if at + HEADER_BYTES > len(data):
        return None
    mark, flags, count, key_bytes, value_bytes, crc, header_crc, end = _HEADER.unpack_from(data, at)
    expected_crc = google_crc32c.value(
        _pack_checked(segment.number, at, flags, count, key_bytes, value_bytes, crc)
    )
    if mark != MARK or end != _END or header_crc != expected_crc:
        return None
    return flags, count, key_bytes, value_bytes, crc


def operations_at(data: bytes, offset: int, count: int) -> tuple[list[bytes], list[int]]:
    """Return the keys and sizes of a record whose CRC is right."""
    sizes = list(struct.unpack_from(f">{count}I", data, offset))
    lengths = struct.unpack_from(f">{count}H", data, offset + 4 * count)
    at = offset + SIZES_BYTES * count
    keys = []
    for length in lengths:
        keys.append(data[at : at + length])
        at += length
    return keys, sizes
