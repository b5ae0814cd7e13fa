"""The layout of a bbolt file.  Numbers are little-endian.

The file is an array of pages.  Each begins with a header, and may continue in the pages after it.  Pages 0
and 1 are meta pages; the valid one with the higher transaction number names the root of a B+tree.  The values
of that tree are buckets.  Each is a separate B+tree, or a single leaf that is stored inline.

Branches and leaves have a table of elements after the header, and then the keys and values without gaps.  An
element's position counts from the element itself.
"""

import struct
from typing import Final, NamedTuple

__all__ = [
    "BRANCH",
    "BRANCH_ELEMENT",
    "BUCKET",
    "HEADER",
    "IS_BUCKET",
    "LEAF",
    "LEAF_ELEMENT",
    "START_BYTES",
    "Child",
    "Meta",
    "has_magic",
    "newest_meta",
]

#: Page number, kind, number of elements, number of overflow pages.
HEADER: Final = struct.Struct("<QHHI")
BRANCH: Final = 0x01
LEAF: Final = 0x02
_META: Final = 0x04
#: Position, length of the key, page of the child.
BRANCH_ELEMENT: Final = struct.Struct("<IIQ")
#: Flags, position, length of the key, length of the value.
LEAF_ELEMENT: Final = struct.Struct("<IIII")
IS_BUCKET: Final = 0x01
#: Root page, or 0 if a leaf follows inline; a counter that etcd doesn't use.
BUCKET: Final = struct.Struct("<QQ")

#: Magic, format, page size, flags, the root bucket, page of the free list, number of pages, transaction.
_FIELDS: Final = struct.Struct("<4sIIIQQQQQ")
_MAGIC: Final = b"\xed\xda\x0c\xed"
_FORMAT: Final = 2
_NO_FREE_LIST: Final = (1 << 64) - 1
_PAGE_SIZES: Final = tuple(512 << shift for shift in range(9))
#: Both meta pages are within this many bytes.
START_BYTES: Final = _PAGE_SIZES[-1] + 512

#: The first key and the page of a node.
Child = tuple[bytes, int]


class Meta(NamedTuple):
    """What a meta page says."""

    transaction: int
    page_bytes: int
    root: int
    #: The pages in use have lower numbers.  The file may be longer.
    page_count: int

    @property
    def size_bytes(self) -> int:
        return self.page_count * self.page_bytes

    def encode(self, page: int) -> bytes:
        """Return meta page 0 or 1.  It names no free list, so bbolt rebuilds that when it opens the file."""
        numbers = (self.root, 0, _NO_FREE_LIST, self.page_count, self.transaction)
        fields = _FIELDS.pack(_MAGIC, _FORMAT, self.page_bytes, 0, *numbers)
        return (HEADER.pack(page, _META, 0, 0) + fields + _checksum(fields)).ljust(self.page_bytes, b"\0")


def has_magic(start: bytes) -> bool:
    """Return whether a file that begins with these bytes is meant to be a bbolt database."""
    return any(start.startswith(_MAGIC, at + HEADER.size) for at in (0, *_PAGE_SIZES))


def newest_meta(start: bytes) -> Meta | None:
    """Return the valid meta page with the latest transaction, or None if both are damaged."""
    if first := _meta_at(start, 0):
        return max(first, _meta_at(start, first.page_bytes) or first)
    return next(filter(None, (_meta_at(start, at) for at in _PAGE_SIZES)), None)


def _meta_at(start: bytes, at: int) -> Meta | None:
    end = at + HEADER.size + _FIELDS.size
    fields = start[at + HEADER.size : end]
    if start[end : end + 8] != _checksum(fields):
        return None
    magic, version, page_bytes, _, root, _, _, page_count, transaction = _FIELDS.unpack(fields)
    if (magic, version) != (_MAGIC, _FORMAT) or page_bytes not in _PAGE_SIZES or at not in (0, page_bytes):
        return None
    return Meta(transaction, page_bytes, root, page_count)


def _checksum(data: bytes) -> bytes:
    """Return the 64-bit FNV-1a hash."""
    value = 0xCBF29CE484222325
    for byte in data:
        value = (value ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return value.to_bytes(8, "little")
