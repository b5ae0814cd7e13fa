"""Keeps the current record of each live key in spare memory, so that a list needs no look-ups in LevelDB.

Nothing is evicted for another record, so no list can flush it.  What doesn't fit is read from disk.

Records of neighbouring revisions share a *block*.  In a dictionary, a small record would take twice as much
memory.  And Python would keep that memory for other small objects, while the index and large answers need it
from the C library.
"""

import struct
from itertools import accumulate
from typing import Final

__all__ = ["CurrentRecords"]

#: A block has at most this many records.  Not ``Final``, so that tests can have small blocks.
BLOCK_RECORDS = 64
#: A block takes no further record above this size, because each change copies it.
_BLOCK_BYTES: Final = 12_000
#: Larger records aren't kept.  Only a long key makes a stored record this large.
_MAX_RECORD_BYTES: Final = 2048
#: The size of a packed revision, and all that a record takes besides its content.
_ID_BYTES: Final = 12
_ENTRY_BYTES: Final = _ID_BYTES + 3
#: The memory of an empty block, with its places in the lists.
_EMPTY_BYTES: Final = 320
_BYTES: Final = [bytes((number,)) for number in range(256)]


class _Block:
    """*Entries* in the order of their arrival.  An entry is a packed revision, followed by its record."""

    __slots__ = ("data", "dead_bytes", "ends", "highest", "tags")

    def __init__(self, entries: list[bytes], tags: bytes) -> None:
        self.data = b"".join(entries)
        #: For each entry, ``_tag_of`` its revision, or 0 once it is removed.
        self.tags = tags
        #: Where each entry ends in ``data``, in two bytes, after a leading zero.
        self.ends = struct.pack(f">{len(entries) + 1}H", 0, *accumulate(map(len, entries)))
        self.highest = _revision_at(max(entries), 0)
        self.dead_bytes = 0

    @property
    def memory_bytes(self) -> int:
        return _EMPTY_BYTES + len(self.data) + 3 * len(self.tags)

    def start(self, at: int) -> int:
        return self.ends[2 * at] << 8 | self.ends[2 * at + 1]

    def find(self, packed: int) -> int:
        """Return a record's position, or -1."""
        tag = _tag_of(packed)
        at = self.tags.find(tag)
        while at >= 0 and _revision_at(self.data, self.start(at)) != packed:
            at = self.tags.find(tag, at + 1)
        return at

    def record(self, at: int) -> bytes:
        return self.data[self.start(at) + _ID_BYTES : self.start(at + 1)]

    def append(self, packed: int, stored: bytes) -> None:
        self.data = b"".join([self.data, _id_of(packed), stored])
        self.tags += _tag_of(packed)
        self.ends += _BYTES[len(self.data) >> 8] + _BYTES[len(self.data) & 255]
        self.highest = max(self.highest, packed)

    def entries(self) -> list[bytes]:
        """Return those that weren't removed."""
        return [
            self.data[self.start(at) : self.start(at + 1)] for at in range(len(self.tags)) if self.tags[at]
        ]


class CurrentRecords:
    """Stored records by packed revision."""

    def __init__(self) -> None:
        #: In order of revision.  A block has no record before its entry in ``_firsts``, or from the next on.
        self._blocks: list[_Block] = []
        self._firsts: list[int] = []
        self.memory_bytes = self.limit_bytes = 0
        #: Whether a live key's record was never added, or has found no room.
        self.is_incomplete = False

    @property
    def is_worth_filling(self) -> bool:
        return self.is_incomplete and 4 * self.memory_bytes < 3 * self.limit_bytes

    def get(self, packed: int) -> bytes:
        """Return a record, or ``b""``."""
        index = self._index_of(packed)
        if index < 0:
            return b""
        block = self._blocks[index]
        at = block.find(packed)
        return block.record(at) if at >= 0 else b""

    def add(self, packed: int, stored: bytes) -> bool:
        """Keep a record that isn't here yet.  Return whether it was taken."""
        if len(stored) > _MAX_RECORD_BYTES:
            return False
        if self.memory_bytes + len(stored) + _ENTRY_BYTES + 2 * _EMPTY_BYTES > self.limit_bytes:
            self.is_incomplete = True
            return False
        index = self._index_of(packed)
        if index >= 0 and not _is_full(self._blocks[index]):
            self._blocks[index].append(packed, stored)
            self.memory_bytes += len(stored) + _ENTRY_BYTES
        elif index < 0 or packed > self._blocks[index].highest:
            self._insert(index + 1, [_id_of(packed) + stored])
        else:
            entries = sorted([*self._blocks[index].entries(), _id_of(packed) + stored])
            self._remove(index, index + 1)
            self._insert(index, entries[len(entries) // 2 :])
            self._insert(index, entries[: len(entries) // 2])
        return True

    def pop(self, packed: int) -> bytes:
        """Remove a record and return it, or ``b""``."""
        index = self._index_of(packed)
        at = self._blocks[index].find(packed) if index >= 0 else -1
        if at < 0:
            return b""
        block = self._blocks[index]
        stored = block.record(at)
        block.tags = b"".join([block.tags[:at], b"\0", block.tags[at + 1 :]])
        block.dead_bytes += _ID_BYTES + len(stored)
        if block.dead_bytes == len(block.data):
            self._remove(index, index + 1)
        elif 2 * block.dead_bytes > len(block.data):
            smaller = self._blocks[index] = _Block(block.entries(), block.tags.replace(b"\0", b""))
            self.memory_bytes += smaller.memory_bytes - block.memory_bytes
        return stored

    def resize(self, limit_bytes: int) -> None:
        """Set the limit, and drop the oldest records until the others fit."""
        self.limit_bytes = limit_bytes
        count, kept_bytes = 0, self.memory_bytes
        while kept_bytes > limit_bytes:
            kept_bytes -= self._blocks[count].memory_bytes
            count += 1
        if count:
            self._remove(0, count)
            self.is_incomplete = True

    def clear(self) -> None:
        """Drop all records, for a store that is being replaced.  Nothing asks to fill it again."""
        self._remove(0, len(self._blocks))
        self.is_incomplete = False

    def _index_of(self, packed: int) -> int:
        """Return the block whose range has a revision, or -1.  Compiled, this is faster than ``bisect``."""
        firsts = self._firsts
        last = len(firsts) - 1
        if last < 0 or packed < firsts[0]:
            return -1
        if packed >= firsts[last]:
            return last
        # Revisions are often spread evenly, so begin with a guess, and widen it until it holds the answer.
        low = (packed - firsts[0]) * last // (firsts[last] - firsts[0])
        high, step = low + 1, 1
        while firsts[low] > packed:
            low, high, step = max(low - step, 0), low, 4 * step
        while firsts[high] <= packed:
            low, high, step = high, min(high + step, last), 4 * step
        while low < high:
            middle = (low + high) >> 1
            if firsts[middle] <= packed:
                low = middle + 1
            else:
                high = middle
        return low - 1

    def _insert(self, index: int, entries: list[bytes]) -> None:
        """Add a block with these entries, which are sorted."""
        block = _Block(entries, b"".join([_tag_of(_revision_at(entry, 0)) for entry in entries]))
        self._blocks.insert(index, block)
        self._firsts.insert(index, _revision_at(entries[0], 0))
        self.memory_bytes += block.memory_bytes

    def _remove(self, start: int, stop: int) -> None:
        for block in self._blocks[start:stop]:
            self.memory_bytes -= block.memory_bytes
        del self._blocks[start:stop]
        del self._firsts[start:stop]


def _is_full(block: _Block) -> bool:
    return len(block.tags) >= BLOCK_RECORDS or len(block.data) > _BLOCK_BYTES


def _revision_at(data: bytes, start: int) -> int:
    if data[start] | data[start + 1] | data[start + 2] | data[start + 3]:
        return int.from_bytes(data[start : start + _ID_BYTES], "big")
    packed = 0  # Compiled, this loop is faster while the number fits into a register.
    for at in range(start + 4, start + _ID_BYTES):
        packed = packed << 8 | data[at]
    return packed


def _id_of(packed: int) -> bytes:
    return packed.to_bytes(_ID_BYTES, "big")


def _tag_of(packed: int) -> bytes:
    """One byte, never zero, that differs between neighbouring revisions."""
    return _BYTES[packed % 255 + 1]
