"""The *seal* is the commit record of a write batch: it has the revision, the applied index and the hash.

Each batch ends with a seal, whose key sorts just after the keys of the batch's revisions.  So a batch appends
to the end of the key space.  New LevelDB tables then don't overlap older tables, and never need to be merged
with them.  If the applied index were stored under a fixed key instead, every table would contain that key,
and all tables would overlap.

Only the last seal counts.  The next compaction deletes the earlier ones.

To limit memory use, a large deletion writes its tombstones in parts, before the batch that has the seal.  The
tombstones are uncommitted until that seal is written.  After a crash, ``discard_unsealed`` removes them, and
the deletion is applied again from the Raft log.
"""

import struct
from itertools import islice, takewhile
from operator import itemgetter
from typing import Final, NamedTuple

from kvnode.raft.types import Index, Term
from kvnode.storage.engine import Engine, ReadView
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.keyspace import (
    REVISION_PREFIX,
    is_seal_key,
    is_tombstone_key,
    prefix_end,
    seal_key,
    split_seal_key,
)

__all__ = ["FIRST_REVISION", "Seal", "discard_unsealed", "read_seal", "seal_at", "seal_record"]

#: The revision of a state to which nothing was ever written; the first write gets the next one.
FIRST_REVISION: Final = 1

#: Applied index and term, revision at which the rolling hash began, and that hash.
_SEAL: Final = struct.Struct(">QQQI")

_DISCARDED_AT_ONCE: Final = 10_000

_pack = _SEAL.pack


class Seal(NamedTuple):
    """A state at the end of a batch."""

    revision: int
    #: Index of the last applied entry.
    index: Index  # type: ignore[assignment]  # raft's word; tuple.index is never used
    term: Term
    #: The revision at which the rolling hash began.
    hashed_since: int
    rolling_hash: int


def seal_record(
    revision: int, index: Index, term: Term, hashed_since: int, rolling_hash: int
) -> tuple[bytes, bytes]:
    """Return key and value of a seal."""
    return seal_key(revision), _pack(index, term, hashed_since, rolling_hash)


def read_seal(engine: ReadView) -> Seal:
    """Return the last seal of a state database; for an empty one, a seal of nothing applied.

    Raises:
        StorageCorruptError: The last record is not a seal.
    """
    last = next(engine.iterate(REVISION_PREFIX, prefix_end(REVISION_PREFIX), reverse=True), None)
    if last is None:
        return Seal(FIRST_REVISION, 0, 0, FIRST_REVISION, 0)
    key, value = last
    if not is_seal_key(key) or len(value) != _SEAL.size:
        raise StorageCorruptError("state database", f"the commit record is missing after {key.hex()}")
    return Seal(split_seal_key(key), *_SEAL.unpack(value))


def seal_at(engine: ReadView, revision: int) -> Seal | None:
    """Return None if no batch has ended with this revision, or its seal is compacted."""
    value = engine.get(seal_key(revision))
    return None if value is None else Seal(revision, *_SEAL.unpack(value))


def discard_unsealed(engine: Engine) -> None:
    """Delete the tombstones that were written ahead of a batch that never followed."""
    records = engine.iterate(REVISION_PREFIX, prefix_end(REVISION_PREFIX), reverse=True, include_value=False)
    unsealed = takewhile(is_tombstone_key, map(itemgetter(0), records))
    while keys := list(islice(unsealed, _DISCARDED_AT_ONCE)):
        batch = engine.batch()
        for key in keys:
            batch.delete(key)
        engine.write(batch)
