"""Stores the leader's timestamps (*stamps*), which tell when each revision was written.

A stamp's *base* is the store's revision when the stamp was applied.

A busy cluster writes a stamp every second.  LevelDB is cheapest if new keys sort after all older ones,
because its tables then don't overlap and need no merging (see ``storage.seal``).  Revision records have such
keys, but meta records don't.  So stamps are stored in two stages.

A new stamp is written among the revision records.  It points to the previous stamp, so that a restart can
find the stamps without scanning all revisions.  This linked list is the *chain*.  Its oldest stamp, the
*anchor*, is in a meta record.

When the chain gets long, or a compaction would delete part of it, it is packed into one meta record, a
*block*.  The newest stamp becomes the anchor of a new chain.  Only the chain and the blocks' keys are kept in
memory.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import accumulate, pairwise
from typing import Final, NamedTuple, Protocol

from kvnode.pb.history_records_pb2 import StampBlock
from kvnode.storage.engine import ReadView
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.keyspace import (
    REVISION_PREFIX,
    is_seal_key,
    is_stamp_key,
    meta_key,
    prefix_end,
    revision_key,
    seal_key,
    split_revision_key,
    split_stamp_key,
    stamp_key,
)

__all__ = ["StampStore", "StoredStamp", "Writes"]

#: A busy cluster writes a block every 17 minutes, less often than Kubernetes compacts.
BLOCK_STAMPS = 1024
#: The backward scan for the last stamp seeks past any revision with more changes than this.
_SCANNED_CHANGES: Final = 100
_ANCHOR_KEY: Final = meta_key("history/anchor")
_BLOCK_PREFIX: Final = meta_key("history/block/")
#: A base and a time.  The anchor's record holds its own base.  Any other stamp of the chain has its own base
#: in its key, and the previous stamp's base in the record.
_RECORD: Final = struct.Struct(">qq")


class Writes(Protocol):
    """The part of ``WriteBatch`` that the history's records need."""

    def put(self, key: bytes, value: bytes, /) -> None: ...

    def delete(self, key: bytes, /) -> None: ...


class StoredStamp(NamedTuple):
    """The time of the revisions after ``base``, up to the next stamp's base."""

    base: int
    time_ms: int


class StampStore:
    """The stamps of one state, in the order of their bases."""

    def __init__(self, view: ReadView) -> None:
        self._view = view
        blocks = view.iterate(_BLOCK_PREFIX, prefix_end(_BLOCK_PREFIX), include_value=False)
        #: The first base of each block.
        self._block_bases = [int.from_bytes(key[len(_BLOCK_PREFIX) :], "big") for key, _ in blocks]
        #: The anchor and the stamps after it.  Empty after ``close``.
        self.chain = self._read_chain()

    def add(self, stamp: StoredStamp, batch: Writes) -> None:
        """Append a stamp.  It replaces the previous stamp if no revision was written in between."""
        chain = self.chain
        if chain and chain[-1].base == stamp.base:
            chain.pop()
        chain.append(stamp)
        if 1 < len(chain) <= BLOCK_STAMPS:
            batch.put(stamp_key(stamp.base), _RECORD.pack(chain[-2].base, stamp.time_ms))
        else:
            self._move_anchor(batch)

    def close(self, revision: int, batch: Writes) -> None:
        """Pack the whole chain into a block.  Its last stamp covers the revisions up to ``revision``."""
        self._put_block([stamp for stamp in self.chain if stamp.base < revision], batch)
        self.chain = []
        batch.delete(_ANCHOR_KEY)

    def trim(self, compact_revision: int, batch: Writes) -> None:
        """Delete the blocks that only compacted revisions need."""
        if len(self.chain) > 1 and self.chain[1].base < compact_revision:
            self._move_anchor(batch)  # the compaction would break the chain
        count = max(bisect_left(self._block_bases, compact_revision) - 1, 0)
        for base in self._block_bases[:count]:
            batch.delete(_block_key(base))
        del self._block_bases[:count]

    def since(self, revision: int) -> Iterator[StoredStamp]:
        """Yield the stamp of ``revision``, which must have one, and all later ones.  No batch may be open."""
        if not self.chain or revision <= self.chain[0].base:
            for number in range(max(bisect_left(self._block_bases, revision) - 1, 0), len(self._block_bases)):
                block = StampBlock.FromString(self._read(_block_key(self._block_bases[number])))
                bases = list(accumulate(block.base_revisions))
                times_ms = list(accumulate(block.times_ms))
                first = max(bisect_left(bases, revision) - 1, 0)
                yield from map(StoredStamp, bases[first:], times_ms[first:])
        yield from self.chain[max(bisect_left(self.chain, (revision, 0)) - 1, 0) :]

    def _move_anchor(self, batch: Writes) -> None:
        self._put_block(self.chain[:-1], batch)
        del self.chain[:-1]
        batch.put(_ANCHOR_KEY, _RECORD.pack(*self.chain[0]))

    def _put_block(self, stamps: list[StoredStamp], batch: Writes) -> None:
        if stamps:
            bases, times_ms = zip(*stamps, strict=True)
            block = StampBlock(base_revisions=_differences(bases), times_ms=_differences(times_ms))
            batch.put(_block_key(bases[0]), block.SerializeToString())
            self._block_bases.append(bases[0])

    def _read_chain(self) -> list[StoredStamp]:
        record = self._view.get(_ANCHOR_KEY)
        if record is None:
            return []
        anchor = StoredStamp(*_RECORD.unpack(record))
        later_stamps: list[StoredStamp] = []
        base = self._last_base(anchor.base)
        while base != anchor.base:
            previous, time_ms = _RECORD.unpack(self._read(stamp_key(base)))
            if not anchor.base <= previous < base:
                raise StorageCorruptError("state database", f"the stamp at revision {base} is out of order")
            later_stamps.append(StoredStamp(base, time_ms))
            base = previous
        return [anchor, *reversed(later_stamps)]

    def _last_base(self, anchor_base: int) -> int:
        """Scan backwards for the newest stamp's base.  At most one second of writes follows that stamp."""
        stop = prefix_end(REVISION_PREFIX)
        while True:
            for key, _ in self._view.iterate(seal_key(anchor_base), stop, reverse=True, include_value=False):
                if is_stamp_key(key):
                    return split_stamp_key(key)
                if not is_seal_key(key):
                    main, sub = split_revision_key(key)[:2]
                    if sub > _SCANNED_CHANGES:
                        stop = revision_key(main, 0)
                        break
            else:
                return anchor_base

    def _read(self, key: bytes) -> bytes:
        record = self._view.get(key)
        if record is None:
            raise StorageCorruptError("state database", f"a record of the time map is missing: {key.hex()}")
        return record


def _block_key(base: int) -> bytes:
    return _BLOCK_PREFIX + base.to_bytes(8, "big")


def _differences(numbers: Iterable[int]) -> list[int]:
    return [number - previous for previous, number in pairwise((0, *numbers))]
