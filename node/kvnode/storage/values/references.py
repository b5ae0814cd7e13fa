"""The records of the state that have a reference in place of a large value; see ``files``."""

import struct
from typing import Any, Final, TypeAlias, final

import google_crc32c

__all__ = [
    "REFERENCE",
    "Record",
    "SplitRecord",
    "file_number",
    "is_put_key",
    "is_reference",
    "joined",
    "stub_size",
    "value_extent",
    "whole_size",
    "with_reference",
    "without_value",
]

#: The fields: a zero byte, which no other revision record begins with; the segment's number; the value's
#: offset in the segment, its size and its CRC-32C; the value's offset in the record.  The record follows,
#: without its value.
REFERENCE: Final = struct.Struct(">BQQIII")
_REFERENCE_BYTES: Final = REFERENCE.size
#: Where its fields begin.  Compiled, ``_uint32`` reads them in a fraction of the time of ``struct``.
_NUMBER_AT: Final = 1
_OFFSET_AT: Final = 9
_SIZE_AT: Final = 17
_CRC_AT: Final = 21
_POSITION_AT: Final = 25
_REVISION_KEY_BYTES: Final = 17

_crc32c: Final = google_crc32c.value
_pack: Final = REFERENCE.pack


@final
class SplitRecord:
    """A record in three parts: head, value and tail.  They are joined only once, in the final response."""

    __slots__ = ("_crc", "head", "number", "offset", "tail", "value", "value_bytes")

    def __init__(self, reference: bytes) -> None:
        at = _REFERENCE_BYTES + _uint32(reference, _POSITION_AT)
        self.head = reference[_REFERENCE_BYTES:at]
        self.tail = reference[at:]
        #: Where the value is.
        self.number = _uint64(reference, _NUMBER_AT)
        self.offset = _uint64(reference, _OFFSET_AT)
        self.value_bytes = _uint32(reference, _SIZE_AT)
        self._crc = _uint32(reference, _CRC_AT)
        #: Bytes, or a view of a whole batch's buffer.  None until it is read.
        self.value: Any = None

    def __len__(self) -> int:
        return len(self.head) + self.value_bytes + len(self.tail)

    def accept(self, value: Any) -> bool:
        """Take what was read as the value.  Return False instead if it fails its checksum."""
        crc: int = _crc32c(value)
        if crc != self._crc or len(value) != self.value_bytes:
            return False
        self.value = value
        return True


#: A whole record, as a range request reads it.
Record: TypeAlias = bytes | SplitRecord


def joined(record: Record) -> bytes:
    """Return a record in one piece."""
    return b"".join((record.head, record.value, record.tail)) if isinstance(record, SplitRecord) else record


def is_put_key(key: bytes) -> bool:
    """Return whether this key of the state database identifies a put record."""
    return len(key) == _REVISION_KEY_BYTES and key.startswith(b"r")


def is_reference(key: bytes, record: bytes) -> bool:
    """Return whether a record of the state has a reference in place of its value."""
    return len(record) > 0 and record[0] == 0 and is_put_key(key)


def value_extent(key: bytes, record: bytes) -> tuple[int, int, int]:
    """Return the file's number, the offset and the size of the value that a record refers to, or zeroes."""
    if not is_reference(key, record):
        return 0, 0, 0
    return _uint64(record, _NUMBER_AT), _uint64(record, _OFFSET_AT), _uint32(record, _SIZE_AT)


def file_number(reference: bytes) -> int:
    return _uint64(reference, _NUMBER_AT)


def whole_size(record: bytes) -> int:
    """Return the size that a record has with its value in place of the reference."""
    return len(record) - _REFERENCE_BYTES + _uint32(record, _SIZE_AT)


def stub_size(record: bytes) -> int:
    """Return the size of the record without its large value; see ``without_value``."""
    return len(record) - _REFERENCE_BYTES - _field_bytes(_uint32(record, _SIZE_AT))


def without_value(record: bytes) -> tuple[bytes, int]:
    """Return a record as if its value were empty, and the size that the record has with its value."""
    size = _uint32(record, _SIZE_AT)
    at = _REFERENCE_BYTES + _uint32(record, _POSITION_AT)
    field = at - _field_bytes(size)  # protobuf leaves out an empty field altogether
    return record[_REFERENCE_BYTES:field] + record[at:], len(record) - _REFERENCE_BYTES + size


def _field_bytes(value_bytes: int) -> int:
    """Return the byte length of a value's protobuf tag and length prefix, which has 7 bits in each byte."""
    return 1 + (value_bytes.bit_length() + 6) // 7


def _uint64(data: bytes, at: int) -> int:
    return _uint32(data, at) << 32 | _uint32(data, at + 4)


def _uint32(data: bytes, at: int) -> int:
    return ((data[at] * 256 + data[at + 1]) * 256 + data[at + 2]) * 256 + data[at + 3]


def with_reference(record: bytes, value: bytes, at: int, number: int, offset: int) -> bytes:
    """Return a record with a reference in place of the value at ``at``."""
    reference: bytes = _pack(0, number, offset, len(value), _crc32c(value), at)
    return b"%b%b%b" % (reference, record[:at], record[at + len(value) :])
