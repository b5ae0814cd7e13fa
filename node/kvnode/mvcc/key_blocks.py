"""Keys in order, packed into blocks to save memory.

In a dictionary and a sorted list, a key of 64 bytes and its revision would take 200 bytes.  Here they take
110.

A block is a ``bytes`` object with the *records* of some keys::

    number of records       1 byte
    offsets                 4 bytes for each record, in order of key: where it begins after the offsets
    records                 packed revision, create revision and version, length of the key, key

A record begins with two 64-bit numbers: the packed revision (main and sub-revision in one integer), and the
create revision combined with the version.  If they need more bits, the record is *wide*: the highest bit of
the length is set, and 32 more bits of each number follow the key.

A change replaces the whole block, so blocks can be saved and read while keys change.  A new record goes to
the end, because moving the others would take longer.
"""

import struct
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain
from typing import Final, TypeAlias

from kvnode.mvcc.errors import UnloadedError
from kvnode.mvcc.revision import MAIN_SHIFT, WIDE_REVISION

__all__ = ["KeyBlocks", "KeyMeta", "UnloadedBlocks", "items_of"]

#: Packed revision, create revision and version; zeroes for a key that isn't there.
KeyMeta: TypeAlias = tuple[int, int, int]

#: A block with more keys is split.  The limit is 64, because a hint has 6 bits for the position.  Larger
#: blocks make inserts slower, smaller ones need more memory.  Not ``Final``, so that tests can have small
#: blocks.
BLOCK_KEYS = 48
#: A block with more bytes is split too, unless it has only one key.
_BLOCK_BYTES: Final = 32_768
#: Blocks are in groups of at most this many, so that a new block or a count has to touch few of them.
GROUP_BLOCKS = 512
#: Slots in a group's *hints*, a cache from a key's hash to its last known ``block << 6 | position``.  A hit
#: saves a binary search with about twenty CPU cache misses.  Hints take up to 10 bytes per key.
_HINTS: Final = 1 << 16
#: To add or remove at least this many keys, rebuilding the block is faster than changing it key by key.
_MIN_KEYS_TO_REBUILD: Final = 4

_VERSION_BITS: Final = MAIN_SHIFT
_VERSIONS: Final = 1 << _VERSION_BITS
_LOW_BITS: Final = (1 << 64) - 1
#: The memory of a block besides its content and its first key: two objects, and their places in lists.
_BLOCK_OVERHEAD_BYTES: Final = 110

_pack_offset: Final = struct.Struct("<I").pack
#: A record up to the key.
_pack_head: Final = struct.Struct("<QQI").pack
_HEAD_BYTES: Final = 20
_LENGTH_OFFSET: Final = 16
_WIDE: Final = 1 << 31
_pack_high_bits: Final = struct.Struct("<II").pack
#: By the number of records: a block's first byte, and the format of its offsets.
_COUNT_BYTES: Final = [bytes((size,)) for size in range(256)]
_OFFSETS: Final = [struct.Struct(f"<{size}I") for size in range(256)]


class _Group:
    """Some successive blocks."""

    __slots__ = ("blocks", "count", "first_keys", "hints")

    def __init__(self, blocks: list[bytes], first_keys: list[bytes]) -> None:
        self.blocks = blocks
        #: The first key of each block, except for the first block of the first group.
        self.first_keys = first_keys
        #: How many keys the blocks have.
        self.count = sum([block[0] for block in blocks])
        #: A hint may be wrong, because keys move.
        self.hints = array("H", bytes(2 * _HINTS))


class KeyBlocks:
    """A sorted map from keys to their ``KeyMeta``."""

    __slots__ = ("_count", "_first_keys", "_groups", "_missed_at", "_missed_key", "_record_bytes")

    def __init__(self) -> None:
        self._groups = [_Group([_COUNT_BYTES[0]], [b""])]
        #: The first key of each group, except for the first group.
        self._first_keys = [b""]
        self._count = self._record_bytes = 0
        #: The last key that ``meta`` didn't find, and where to insert it (``block * 256 + position``).
        #: Adding or removing any key resets it.  A transaction often checks that a key is missing, and then
        #: adds it.
        self._missed_key: bytes | None = None
        self._missed_at = 0

    def __len__(self) -> int:
        return self._count

    def memory_bytes(self, long_key_bytes: int = 0) -> int:
        """Estimate the memory of all blocks.

        Each block's first key has a second copy in ``first_keys``.  These copies count at the average size,
        but in total at least as ``long_key_bytes``, because most long keys are the first of their block.
        """
        if not self._count:
            return 0
        blocks = sum([len(group.blocks) for group in self._groups])
        return (
            self._record_bytes
            + 4 * self._count
            + blocks * _BLOCK_OVERHEAD_BYTES
            + max(blocks * (self._record_bytes // self._count), long_key_bytes)
            + (len(self._groups) - 1) * 2 * _HINTS
        )

    @staticmethod
    def can_hold(meta: KeyMeta) -> bool:
        """Whether the numbers fit into a record."""
        return meta[2] < _VERSIONS

    def meta(self, key: bytes) -> KeyMeta:
        group = self._groups[self._group_at(key)]
        hinted_meta = _find_by_hint(group, key)
        if hinted_meta[0]:
            return hinted_meta
        block_at = bisect_right(group.first_keys, key, 1) - 1
        block = group.blocks[block_at]
        position = _position(block, key)
        at = _find(block, position, key)
        if not at:
            self._missed_key = key
            self._missed_at = block_at * 256 + position
            return 0, 0, 0
        group.hints[hash(key) & (_HINTS - 1)] = block_at << 6 | position
        return _decode_meta(block, at)

    def add(self, key: bytes, meta: KeyMeta) -> KeyMeta:
        """Add a key.  If it is there already, change nothing and return its metadata."""
        group_at = self._group_at(key)
        group = self._groups[group_at]
        missed, self._missed_key = self._missed_key, None
        if missed is not None and missed == key:
            block_at, position = self._missed_at // 256, self._missed_at % 256
            block = group.blocks[block_at]
        else:
            hinted_meta = _find_by_hint(group, key)
            if hinted_meta[0]:
                return hinted_meta
            block_at = bisect_right(group.first_keys, key, 1) - 1
            block = group.blocks[block_at]
            position = _position(block, key)
            at = _find(block, position, key)
            if at:
                return _decode_meta(block, at)
        size = block[0]
        offset_at = 1 + 4 * position
        offset: bytes = _pack_offset(len(block) - 1 - 4 * size)
        before, after = block[1:offset_at], block[offset_at:]
        record = _encode(key, meta)
        block = b"%b%b%b%b%b" % (_COUNT_BYTES[size + 1], before, offset, after, record)
        self._record_bytes += len(record)
        group.blocks[block_at] = block
        group.hints[hash(key) & (_HINTS - 1)] = block_at << 6 | position
        group.count += 1
        self._count += 1
        if size >= BLOCK_KEYS or (size and len(block) > _BLOCK_BYTES):
            self._split(group_at, block_at, position)
        return 0, 0, 0

    def replace(self, key: bytes, meta: KeyMeta) -> None:
        """Change the metadata of a key that is there."""
        group = self._groups[self._group_at(key)]
        block_at = bisect_right(group.first_keys, key, 1) - 1
        block = group.blocks[block_at]
        at = _find(block, _position(block, key), key)
        record = _encode(key, meta)
        if at + len(record) == _record_end(block, at):
            group.blocks[block_at] = b"".join((block[:at], record, block[at + len(record) :]))
        else:
            self.remove(key)
            self.add(key, meta)

    def has(self, key: bytes) -> bool:
        group_at, block_at = self._locate(key)
        block = self._groups[group_at].blocks[block_at]
        return _find(block, _position(block, key), key) > 0

    def remove(self, key: bytes) -> int:
        """Remove a key.  Return its packed revision, or 0 if it isn't there."""
        group_at, block_at = self._locate(key)
        block = self._groups[group_at].blocks[block_at]
        position = _position(block, key)
        at = _find(block, position, key)
        if not at:
            return 0
        self._shrink(group_at, block_at, _without(block, position, 1))
        return _number(block, at, 0)

    def remove_many(self, keys: list[bytes]) -> list[int]:
        """``remove`` sorted keys.  This rebuilds each block once, not once per key."""
        found: list[int] = []
        while len(found) < len(keys):
            group_at, block_at = self._locate(keys[len(found)])
            end = self._count_through_block(group_at, block_at, keys)
            if end - len(found) < _MIN_KEYS_TO_REBUILD:
                found.append(self.remove(keys[len(found)]))
                continue
            block = self._groups[group_at].blocks[block_at]
            kept: list[bytes] = []
            for position in range(block[0]):
                at = _record_offset(block, position)
                key = _key(block, position)
                while len(found) < end and keys[len(found)] != key and keys[len(found)] < key:
                    found.append(0)
                if len(found) < end and keys[len(found)] == key:
                    found.append(_number(block, at, 0))
                else:
                    kept.append(block[at : _record_end(block, at)])
            found += [0] * (end - len(found))
            self._shrink(group_at, block_at, _pack(kept))
        return found

    def add_many(self, keys: list[bytes], metas: list[KeyMeta]) -> None:
        """Add new keys, which must be sorted.  This rebuilds each block once, not once per key."""
        self._missed_key = None
        done = 0
        while done < len(keys):
            group_at, block_at = self._locate(keys[done])
            end = self._count_through_block(group_at, block_at, keys)
            if end - done < _MIN_KEYS_TO_REBUILD:
                self.add(keys[done], metas[done])
                done += 1
                continue
            group = self._groups[group_at]
            block = group.blocks[block_at]
            records = [_encode(keys[at], metas[at]) for at in range(done, end)]
            self._record_bytes += sum(map(len, records))
            for position, record in enumerate(_records(block, 0, block[0])):
                records.insert(bisect_left(keys, _key(block, position), done, end) - done + position, record)
            blocks = _pack_all(records)
            group.blocks[block_at : block_at + 1] = blocks
            group.first_keys[block_at + 1 : block_at + 1] = [_key(new_block, 0) for new_block in blocks[1:]]
            group.count += end - done
            self._count += end - done
            self._split_group(group_at, block_at + len(blocks) - 1)
            done = end

    def _group_at(self, key: bytes) -> int:
        return bisect_right(self._first_keys, key, 1) - 1 if len(self._first_keys) > 1 else 0

    def _locate(self, key: bytes) -> tuple[int, int]:
        """Return the group that a key belongs to, and the block in it."""
        group_at = self._group_at(key)
        return group_at, bisect_right(self._groups[group_at].first_keys, key, 1) - 1

    def _count_through_block(self, group_at: int, block_at: int, keys: list[bytes]) -> int:
        """Return how many of these sorted keys belong to a block or to earlier ones."""
        first_keys = self._groups[group_at].first_keys
        if block_at + 1 < len(first_keys):
            return bisect_left(keys, first_keys[block_at + 1])
        return (
            bisect_left(keys, self._first_keys[group_at + 1])
            if group_at + 1 < len(self._first_keys)
            else len(keys)
        )

    def _shrink(self, group_at: int, block_at: int, rest: bytes) -> None:
        """Replace a block with one that has only some of its records."""
        self._missed_key = None
        group = self._groups[group_at]
        block, group.blocks[block_at] = group.blocks[block_at], rest
        count = block[0] - rest[0]
        self._record_bytes -= len(block) - len(rest) - 4 * count
        group.count -= count
        self._count -= count
        if not group.count:
            if len(self._groups) > 1:
                del self._groups[group_at]
                del self._first_keys[group_at or 1]  # the first one isn't used
            del group.blocks[1:], group.first_keys[1:]
            return
        # The removed key must not stay in ``first_keys``: it may be large, and no quota counts it there.
        if not rest[0]:
            del group.blocks[block_at], group.first_keys[block_at]
        else:
            group.first_keys[block_at] = _key(rest, 0)
        if group_at:
            self._first_keys[group_at] = group.first_keys[0]
        _merge(group, block_at + 1)
        _merge(group, block_at)
        self._merge_groups(group_at + 1)
        self._merge_groups(group_at)

    def count_before(self, key: bytes) -> int:
        """Return how many keys are below ``key``."""
        group_at = bisect_right(self._first_keys, key, 1) - 1
        group = self._groups[group_at]
        block_at = bisect_right(group.first_keys, key, 1) - 1
        count = _position(group.blocks[block_at], key)
        for earlier_group in self._groups[:group_at]:
            count += earlier_group.count
        for block in group.blocks[:block_at]:
            count += block[0]
        return count

    def items(
        self, start: bytes, stop: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, int]]:
        """Yield (key, packed revision) for ``start <= key < stop``; ``stop`` None means no upper bound.

        The keys must not change while the iterator is in use.
        """
        return chain.from_iterable(self._slices(start, stop, reverse))

    def meta_from(self, start: bytes, count: int) -> list[KeyMeta]:
        """Return the metadata of the first ``count`` keys from ``start`` on."""
        found: list[KeyMeta] = []
        for block, low, high in self._parts(start, None, False):
            for position in range(low, min(high, low + count - len(found))):
                found.append(_decode_meta(block, _record_offset(block, position)))
            if len(found) == count:
                break
        return found

    def blocks(self, start: bytes, stop: bytes | None) -> Iterator[bytes]:
        """Yield blocks with the keys of a range, and no others."""
        for block, low, high in self._parts(start, stop, False):
            if low < high:
                yield block if high - low == block[0] else _pack(_records(block, low, high))

    def append(self, block: bytes) -> None:
        """Add a block that ``blocks`` has yielded.  Its keys must sort after all existing keys."""
        self._missed_key = None
        first = _key(block, 0)
        group = self._groups[-1]
        if len(group.blocks) >= GROUP_BLOCKS:
            self._groups.append(_Group([block], [first]))
            self._first_keys.append(first)
        else:
            group.blocks.append(block)
            group.first_keys.append(first)
            group.count += block[0]
        self._count += block[0]
        self._record_bytes += len(block) - 1 - 4 * block[0]

    def _slices(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[list[tuple[bytes, int]]]:
        for block, low, high in self._parts(start, stop, reverse):
            items = items_of(block, low, high)
            if reverse:
                items.reverse()
            yield items

    def _parts(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[tuple[bytes, int, int]]:
        """Yield the blocks that may have keys of the range, and the positions where these begin and end."""
        groups_end = len(self._groups) if stop is None else bisect_right(self._first_keys, stop, 1)
        groups = self._groups[bisect_right(self._first_keys, start, 1) - 1 : groups_end]
        if reverse:
            groups.reverse()
        for group in groups:
            end = len(group.blocks) if stop is None else bisect_right(group.first_keys, stop, 1)
            blocks = group.blocks[bisect_right(group.first_keys, start, 1) - 1 : end]
            if reverse:
                blocks.reverse()
            for block in blocks:
                yield block, _position(block, start), block[0] if stop is None else _position(block, stop)

    def _merge_groups(self, at: int) -> None:
        """Merge a group with the one before it if both are small."""
        if not 0 < at < len(self._groups):
            return
        left, right = self._groups[at - 1], self._groups[at]
        if len(left.blocks) + len(right.blocks) <= GROUP_BLOCKS // 2:
            left.blocks += right.blocks
            left.first_keys += [self._first_keys[at], *right.first_keys[1:]]
            left.count += right.count
            del self._groups[at], self._first_keys[at]

    def _split(self, group_at: int, block_at: int, position: int) -> None:
        """Split a block after a key was added at ``position``, and its group if that becomes too large."""
        group = self._groups[group_at]
        block = group.blocks[block_at]
        middle = _split_point(block[0], position)
        right = _pack(_records(block, middle, block[0]))
        group.blocks[block_at : block_at + 1] = (_without(block, middle, right[0]), right)
        group.first_keys.insert(block_at + 1, _key(right, 0))
        self._split_group(group_at, block_at + 1)

    def _split_group(self, group_at: int, added_at: int) -> None:
        """Split a group if it is too large, after blocks up to ``added_at`` were added."""
        while len(self._groups[group_at].blocks) > GROUP_BLOCKS:
            group = self._groups[group_at]
            middle = min(_split_point(len(group.blocks), added_at), GROUP_BLOCKS)
            other = _Group(group.blocks[middle:], group.first_keys[middle:])
            del group.blocks[middle:]
            del group.first_keys[middle:]
            group.count -= other.count
            self._groups.insert(group_at + 1, other)
            self._first_keys.insert(group_at + 1, other.first_keys[0])
            group_at, added_at = group_at + 1, added_at - middle


class UnloadedBlocks(KeyBlocks):
    """Stands in for freed blocks, so that reads fail instead of seeing an empty index."""

    def meta(self, key: bytes) -> KeyMeta:
        raise UnloadedError

    def count_before(self, key: bytes) -> int:
        raise UnloadedError

    def items(
        self, start: bytes, stop: bytes | None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, int]]:
        raise UnloadedError


def _split_point(size: int, added_at: int) -> int:
    """Split in the middle, except after an append: ascending inserts would leave all blocks half empty."""
    return size - 1 if added_at == size - 1 else size // 2


def items_of(block: bytes, low: int, high: int) -> list[tuple[bytes, int]]:
    """Return (key, packed revision) from one position in a block to another."""
    items = []
    for position in range(low, high):
        at = _record_offset(block, position)
        key_at = at + _HEAD_BYTES
        items.append((block[key_at : key_at + _key_bytes(block, at)], _number(block, at, 0)))
    return items


def _find_by_hint(group: _Group, key: bytes) -> KeyMeta:
    """Return the metadata of a key if it is still where it was found last, else zeroes.

    The hashes differ from process to process.  That changes only how long a look-up takes.
    """
    hint = group.hints[hash(key) & (_HINTS - 1)]
    block_at = hint >> 6
    if block_at < len(group.blocks):
        block = group.blocks[block_at]
        at = _find(block, hint & 63, key)
        if at:
            return _decode_meta(block, at)
    return 0, 0, 0


def _merge(group: _Group, block_at: int) -> None:
    """Merge a block with the one before it if both are small."""
    blocks = group.blocks
    if not 0 < block_at < len(blocks):
        return
    left, right = blocks[block_at - 1], blocks[block_at]
    if left[0] + right[0] <= BLOCK_KEYS // 2 and len(left) + len(right) <= _BLOCK_BYTES:
        blocks[block_at - 1] = _pack(_records(left, 0, left[0]) + _records(right, 0, right[0]))
        del blocks[block_at]
        del group.first_keys[block_at]


def _pack(records: list[bytes]) -> bytes:
    """Return a block."""
    offsets = []
    offset = 0
    for record in records:
        offsets.append(offset)
        offset += len(record)
    size = len(records)
    return b"".join((_COUNT_BYTES[size], _OFFSETS[size].pack(*offsets), *records))


def _pack_all(records: list[bytes]) -> list[bytes]:
    """Return as few blocks as can hold the records, about equally full."""
    count = -(-len(records) // BLOCK_KEYS)
    max_records = -(-len(records) // count)
    blocks = []
    first = size_bytes = 0
    for at, record in enumerate(records):
        if at - first == max_records or (at > first and size_bytes + len(record) > _BLOCK_BYTES):
            blocks.append(_pack(records[first:at]))
            first, size_bytes = at, 0
        size_bytes += len(record)
    blocks.append(_pack(records[first:]))
    return blocks


def _without(block: bytes, position: int, count: int) -> bytes:
    """Return a block without some records.  For a single one, it only has to correct the offsets."""
    if count > 1:
        return _pack(_records(block, 0, position) + _records(block, position + count, block[0]))
    size, at = block[0], _record_offset(block, position)
    length = _record_end(block, at) - at
    removed_offset = at - 1 - 4 * size
    offsets: list[int] = []
    for other in range(size):
        offset = _uint32(block, 1 + 4 * other)
        if other != position:
            offsets.append(offset if offset < removed_offset else offset - length)
    offset_table = _OFFSETS[size - 1].pack(*offsets)
    return b"".join((_COUNT_BYTES[size - 1], offset_table, block[1 + 4 * size : at], block[at + length :]))


def _records(block: bytes, low: int, high: int) -> list[bytes]:
    records = []
    for position in range(low, high):
        at = _record_offset(block, position)
        records.append(block[at : _record_end(block, at)])
    return records


def _record_offset(block: bytes, position: int) -> int:
    """Return where a record begins."""
    return 1 + 4 * block[0] + _uint32(block, 1 + 4 * position)


def _key(block: bytes, position: int, limit_bytes: int = 1 << 32) -> bytes:
    """Return a key, cut to ``limit_bytes``.  To compare it with a key of n bytes, n + 1 are enough."""
    at = _record_offset(block, position)
    key_at = at + _HEAD_BYTES
    size = _key_bytes(block, at)
    return block[key_at : key_at + (size if size < limit_bytes else limit_bytes)]


def _position(block: bytes, key: bytes) -> int:
    """Return how many keys of the block are below ``key``."""
    low = 0
    high = block[0]
    limit_bytes = len(key) + 1
    while low < high:
        middle = (low + high) >> 1
        if _key(block, middle, limit_bytes) < key:
            low = middle + 1
        else:
            high = middle
    return low


def _find(block: bytes, position: int, key: bytes) -> int:
    """Return where the record at ``position`` begins, or 0 if it has another key."""
    is_there = position < block[0] and _key(block, position, len(key) + 1) == key
    return _record_offset(block, position) if is_there else 0


def _encode(key: bytes, meta: KeyMeta) -> bytes:
    packed, create_revision, version = meta
    create_and_version = create_revision << _VERSION_BITS | version
    if packed >> MAIN_SHIFT < WIDE_REVISION:
        return _pack_head(packed, create_and_version, len(key)) + key
    head = _pack_head(packed & _LOW_BITS, create_and_version & _LOW_BITS, len(key) | _WIDE)
    return b"%b%b%b" % (head, key, _pack_high_bits(packed >> 64, create_and_version >> 64))


def _decode_meta(block: bytes, at: int) -> KeyMeta:
    create_and_version = _number(block, at, 1)
    return _number(block, at, 0), create_and_version >> _VERSION_BITS, create_and_version & (_VERSIONS - 1)


def _number(block: bytes, at: int, which: int) -> int:
    """Return a record's first (0) or second (1) number."""
    low = _uint32(block, at + 8 * which) | _uint32(block, at + 8 * which + 4) << 32
    if block[at + _HEAD_BYTES - 1] < 0x80:  # not a wide record
        return low
    return low | _uint32(block, at + _HEAD_BYTES + _key_bytes(block, at) + 4 * which) << 64


def _key_bytes(block: bytes, at: int) -> int:
    at += _LENGTH_OFFSET
    return block[at] + 256 * (block[at + 1] + 256 * (block[at + 2] + 256 * (block[at + 3] & 0x7F)))


def _record_end(block: bytes, at: int) -> int:
    return at + _HEAD_BYTES + _key_bytes(block, at) + (0 if block[at + _HEAD_BYTES - 1] < 0x80 else 8)


def _uint32(block: bytes, at: int) -> int:
    # Compiled, this takes a tenth of the time of ``int.from_bytes`` or ``struct``.
    # It multiplies, because mypyc compiles ``<<`` to a function call.
    return block[at] + 256 * (block[at + 1] + 256 * (block[at + 2] + 256 * block[at + 3]))
