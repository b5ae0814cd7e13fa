"""Rebuilds the store's index of keys, and each key's lease, when a member starts.

It reads a saved copy of the index (see ``index_copy``) and the later records, or else all records.
If memory is short, it uses a slower method that needs no temporary memory.
"""

import struct
from collections.abc import Callable, Iterable
from typing import Final

from kvnode.mvcc.compaction import COMPACTED_KEY, read_compact_revision, read_dropped_bytes
from kvnode.mvcc.index_copy import FirstPiece, decode_first, decode_keys
from kvnode.mvcc.key_blocks import KeyMeta
from kvnode.mvcc.key_index import BatchLoader, KeyIndex
from kvnode.mvcc.records import index_fields
from kvnode.mvcc.revision import REVISIONS_END, parse_key
from kvnode.storage.engine import Engine
from kvnode.storage.keyspace import REVISION_PREFIX, is_seal_key, revision_key, seal_key

__all__ = ["RECORD_COST_BYTES", "Loaded"]

#: The fixed cost of reading a record at startup, expressed as the bytes that take equally long to read.
RECORD_COST_BYTES: Final = 1000
#: Check the memory after reading this much.
_CHECK_BYTES: Final = 2**20
#: Without a saved copy, up to this many changes are collected for ``KeyIndex.restore_changes``.
_COLLECTED_CHANGES: Final = 1_000_000


class Loaded:
    """The state that a member loads when it starts.  See ``Store`` for ``saved_index`` and the attributes."""

    def __init__(
        self,
        engine: Engine,
        saved_index: Iterable[bytes],
        compact_revision: int,
        current_revision: int,
        check_memory: Callable[[int], None],
    ) -> None:
        self._check_memory = check_memory
        self.index = KeyIndex()
        self.leases: dict[bytes, int] = {}
        self.retained_bytes = 0
        #: The size of the records that were read, plus ``RECORD_COST_BYTES`` for each.
        self.read_bytes = 0
        saved = self._restore_copy(engine, saved_index, compact_revision, current_revision)
        self.saved_revision = None if saved is None else saved.revision
        self._restore(engine, saved, compact_revision)

    def _restore(self, engine: Engine, saved: FirstPiece | None, compact_revision: int) -> None:
        """Add the records after the copy ``saved``, or all records."""
        index = self.index
        retained_bytes = 0
        start = REVISION_PREFIX
        if saved is None:
            index.restored((), max(compact_revision, 0))
        else:
            index.restored(saved.flips, saved.flips_complete_since)
            retained_bytes = saved.retained_bytes - (read_dropped_bytes(engine) - saved.dropped_bytes)
            start = revision_key(saved.revision + 1, 0)
        read_bytes = checked_bytes = key_bytes = 0
        collected_changes: list[tuple[bytes, KeyMeta]] | None = [] if saved is None else None
        leases = self.leases
        loader = BatchLoader(index)
        for db_key, record, size in engine.stubs(start, REVISIONS_END):
            if is_seal_key(db_key):
                continue
            packed = parse_key(db_key)
            retained_bytes += size + len(db_key)
            read_bytes += len(record) + RECORD_COST_BYTES
            if read_bytes > checked_bytes + _CHECK_BYTES:
                checked_bytes = read_bytes
                if collected_changes is not None and not self._may_collect(len(collected_changes), key_bytes):
                    index.restore_changes(collected_changes)
                    collected_changes = None
                self._check_memory(0)
            key, create_revision, version, lease = index_fields(record)
            if collected_changes is not None:
                collected_changes.append((key, (packed, create_revision, version)))
                key_bytes += len(key)
            else:
                loader.add(key, (packed, create_revision, version))
            if lease:
                leases[key] = lease
            elif leases:
                leases.pop(key, None)
        loader.flush()
        if collected_changes:
            index.restore_changes(collected_changes)
        self.retained_bytes = retained_bytes
        self.read_bytes = read_bytes

    def _may_collect(self, count: int, key_bytes: int) -> bool:
        """Whether to go on collecting changes in memory.

        Indexing collected changes in bulk is faster, but Python may never return their memory to the system.
        So this continues only while about eight times their size is free.
        """
        try:
            self._check_memory(8 * (300 * count + key_bytes))
        except MemoryError:
            return False
        return count < _COLLECTED_CHANGES

    def _restore_copy(
        self, engine: Engine, saved_index: Iterable[bytes], compact_revision: int, current_revision: int
    ) -> FirstPiece | None:
        """Rebuild the index from its copy.  Return the first piece, or None if the copy is of no use."""
        index, leases = self.index, self.leases
        pieces = iter(saved_index)
        try:
            first = next(pieces, None)
            if first is None:
                return None
            saved = decode_first(first)
            if saved.revision > current_revision:
                return None
            # Suppose a key was deleted after the copy was saved, and a compaction has removed its tombstone.
            # Loading the copy would then resurrect the key.  Compactions delete records in order of revision,
            # so this can't have happened while the commit record (seal) of the copy's revision still exists.
            if compact_revision > saved.revision and engine.get(seal_key(saved.revision)) is None:
                return None
            compacted_revision = read_compact_revision(engine, COMPACTED_KEY)
            for data in pieces:
                self._check_memory(0)
                piece = decode_keys(data, saved.revision)
                index.restore_copy(piece, compacted_revision)
                leases.update(zip(piece.leased, piece.leases, strict=True))
        except (ValueError, IndexError, struct.error):
            self.index = KeyIndex()
            leases.clear()
            return None
        return saved
