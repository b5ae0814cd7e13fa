"""The multi-version store: keeps every revision of every key in an ordered storage engine.

Records are append-only, ``revision -> KeyValue``.  The index of keys is in memory, and is rebuilt at startup
(see ``loading``).  Only the applier writes: it opens a batch, makes changes, closes each transaction with
``commit``, and ends the batch once the engine has written it.  Until then, reads get new records from memory,
so a transaction sees its own writes.

``current_revision`` and ``compact_revision`` describe the written state, and move only when a batch ends.
The applier uses ``writer_revision`` and ``writer_compact_revision`` instead.  So readers never see an
unfinished or failed batch: they simply read at an older revision, whose versions are still in the index.

A version of a key is identified by its *packed* revision: main and sub-revision in one integer.  A *seal* is
the commit record that ends a batch.  A *reference* is a record with the location of a large value in place of
the value.  A *prefetch* is a function that another thread runs to load such values into the page cache.
"""

import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Final, NoReturn

from kvnode.base.dictionaries import shrink_if_sparse
from kvnode.base.steps import Step
from kvnode.mvcc.compaction import COMPACT_KEY, Compactor, encode_compact_revision, read_compact_revision
from kvnode.mvcc.errors import CompactedError, FutureRevisionError
from kvnode.mvcc.events import Change, RevisionChanges, StoredChanges
from kvnode.mvcc.index_copy import FirstPiece, encode_first, encode_keys
from kvnode.mvcc.journal import SEAL, STAMP
from kvnode.mvcc.loading import RECORD_COST_BYTES, Loaded
from kvnode.mvcc.operations import Operations
from kvnode.mvcc.record_cache import RecordCache
from kvnode.mvcc.records import (
    encode_record,
    encode_tombstone,
    key_of_record,
    parse_record,
    value_offset,
    value_size,
)
from kvnode.mvcc.revision import MAIN_SHIFT, MAX_SUB, key_of, keys_of, pack, parse_key, tombstone_keys
from kvnode.mvcc.rolling import RollingHash
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.raft.types import Index, Term
from kvnode.storage.engine import Engine, Prefetch, WriteBatch
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.keyspace import is_seal_key, revision_key
from kvnode.storage.seal import read_seal, seal_record
from kvnode.storage.values.files import LARGE_BYTES
from kvnode.storage.values.references import Record, without_value

__all__ = ["PUT_KEY_BYTES", "Store"]

#: Once ``batch_bytes`` exceeds AHEAD_BYTES, a transaction with more than AHEAD_CHANGES changes writes its
#: tombstones ahead of the batch, to save memory; see ``storage.seal``.  Not ``Final``, so that tests can
#: lower them.
AHEAD_BYTES = 2 * 2**20
AHEAD_CHANGES = 16

#: Save the index when the records since the last save are larger than both this limit and the saved index.
#: At startup, reading this many bytes takes about a second.
UNSAVED_BYTES: Final = 256 * 2**20

#: Size of a put's key in the engine.  A deletion's key has one byte more.
PUT_KEY_BYTES: Final = 17


class Store:
    """The revisions of all keys.  ``index`` knows which revisions exist, ``record`` returns their records.

    Args:
        engine: holds the records; the applier writes the batches.
        operations: the counters to update.
        saved_index: an earlier result of ``copy_index`` for this engine.  If it is damaged or too old, the
            index is rebuilt from all records.
        check_memory: called while the index grows, with the bytes that it needs next.  It may raise.
    """

    def __init__(
        self,
        engine: Engine,
        operations: Operations | None = None,
        saved_index: Iterable[bytes] = (),
        check_memory: Callable[[int], None] = lambda _: None,
    ) -> None:
        self.engine = engine
        self.operations = operations if operations is not None else Operations()
        seal = read_seal(engine)
        #: The revision at the end of the last batch that the engine has written.
        self.current_revision = seal.revision
        #: The hash over all changes.
        self.rolling = RollingHash(seal.hashed_since, seal.rolling_hash)
        #: Reads below this revision fail.
        self.compact_revision = read_compact_revision(engine, COMPACT_KEY)
        if self.compact_revision > self.current_revision:
            detail = f"compacted to {self.compact_revision}, but at revision {self.current_revision}"
            raise StorageCorruptError("state database", detail)
        loaded = Loaded(engine, saved_index, self.compact_revision, self.current_revision, check_memory)
        self.index = loaded.index
        #: Lease of each live key that has one.
        self.leases = loaded.leases
        self.cache = RecordCache()
        self.cache.current.is_incomplete = len(self.index) > 0
        self.compactor = Compactor(engine, self.index, self.cache.journal, self.operations)
        #: Index memory that the running compaction has freed.  A restart would need this memory again to load
        #: the saved index.
        self.pruned_bytes = 0
        #: The store that has taken the place of this one, for example from a snapshot.
        self.replacement: Store | None = None
        #: Bytes of all retained records, including their keys in the engine.
        self.retained_bytes = loaded.retained_bytes
        #: The revision of the saved copy of the index.  None if there is none, or if saving has failed.
        self.saved_revision = loaded.saved_revision
        #: Bytes that a restart would have to read: the records written since the index was saved, not
        #: counting values that are stored in the log.
        self._unsaved_bytes = loaded.read_bytes
        #: The size of the last copy of the index that this process has made.
        self._index_copy_bytes = 0

        #: Limit on the bytes returned by the ranges of a write transaction.  It affects only this member's
        #: answers.
        self.answer_limit_bytes = sys.maxsize
        self.is_unloaded = False
        #: Size of the previous key-value pairs (``prev_kv``) that the answers of the open batch contain.
        self._prev_kv_bytes = 0

        #: The current and the compact revision, including the open batch but not its open transaction.
        self.writer_revision = self.current_revision
        self.writer_compact_revision = self.compact_revision
        # The open transaction.
        self._main = self.current_revision + 1
        self._sub = 0
        self._changes: list[Change] = []
        #: How many of the transaction's changes were already hashed and dropped from memory.
        self._spilled_count = 0
        #: The next tombstones to write ahead of the open batch, and ``batch_bytes`` at the last such write.
        self._early_batch: WriteBatch | None = None
        self._early_write_at_bytes = 0
        #: Whether a batch is open.  Readers find it true only between a batch's steps, or after a failure.
        self.is_open = False
        self._unsaved_at_begin_bytes = 0
        #: The open batch's methods, which are looked up only once.
        self._put_record: Callable[[bytes, bytes], None] = _no_batch
        self._put_value: Callable[[bytes, bytes, bytes, int], bytes] = _no_batch
        self._committed: list[RevisionChanges] = []

    def __len__(self) -> int:
        """The number of live keys."""
        return len(self.index)

    # Reading.

    def is_latest(self, revision: int) -> bool:
        """Whether ``revision`` is the newest revision in the index, counting the open transaction."""
        return revision == (self._main if self._sub else self._main - 1)

    def record(self, packed: int, may_wait: bool = True) -> bytes:
        """Return the record of a change, or ``b""`` if it needs a ``prefetch`` and ``may_wait`` is false.

        Raises:
            StorageCorruptError: it is missing or damaged.
        """
        cached = self.cache.get(packed)
        if _is_full_record(cached):
            return cached
        record = self.whole_record(packed, cached, may_wait)
        if record:
            self.cache.add(packed, record)
            if not self.is_open:
                self.cache.trim()
        return record

    def scanned_record(self, packed: int, may_wait: bool = True) -> bytes:
        """Like ``record``, but without caching it.  For long lists, which would fill the cache."""
        return self.whole_record(packed, self.cache.get(packed), may_wait)

    def whole_record(self, packed: int, cached: bytes, may_wait: bool) -> bytes:
        """Like ``scanned_record``, given the cache's entry for the version, which must not be compacted."""
        if _is_full_record(cached):
            return cached
        if cached and not self.engine.has_moved(cached):
            return self.engine.with_value(cached, may_wait)
        record = self.engine.get(key_of(packed)) if may_wait else self.engine.get_cached(key_of(packed))
        if record is None:
            raise StorageCorruptError(
                "state database", f"revision {packed >> MAIN_SHIFT} is missing from the records"
            )
        return record

    def prefetch(self, versions: Iterable[int]) -> Prefetch:
        """Return a function, to be run in a thread, that loads the leading records into the page cache."""
        return self.engine.plan_prefetch(map(key_of, versions))

    def previous_pair(self, packed: int, follows_stub: bool = False) -> KeyValue:
        """Return the previous key-value pair (``prev_kv``) for the answer to a write.

        If the batch has already returned too many bytes of previous pairs, or would have to wait for the
        disk, return a stub instead: it has no key, and its ``version`` holds the sub-revision.  The code that
        sends the answer replaces the stub with the record.  In a list, all pairs after a stub are stubs too.
        """
        has_room = not follows_stub and self._prev_kv_bytes <= self.answer_limit_bytes // 4
        record = self.scanned_record(packed, may_wait=False) if has_room else b""
        if not record:
            return KeyValue(mod_revision=packed >> MAIN_SHIFT, version=packed >> 1 & MAX_SUB)
        self._prev_kv_bytes += len(record)
        return parse_record(record)

    def records(self, versions: list[int], room_bytes: int, blocking_reads: int) -> list[Record]:
        """Return records for a prefix of ``versions``, without caching; see ``RevisionsView.get_many``."""
        cache_entries = self.cache.get_many(versions)
        if not any(cache_entries):
            found = self.engine.get_many(keys_of(versions), room_bytes, blocking_reads)
            if all(found):
                return found
        missing: list[int] = []
        references: list[bytes] = []
        for at, cached in enumerate(cache_entries):
            if not _is_full_record(cached):
                missing.append(versions[at])
                references.append(cached)
        from_engine = (
            self.engine.get_many(keys_of(missing), room_bytes, blocking_reads, references) if missing else []
        )
        from_engine.reverse()
        records: list[Record] = []
        for cached in cache_entries:
            record: Record = cached
            if not _is_full_record(cached):
                if not from_engine:
                    break
                record = from_engine.pop() or self.scanned_record(versions[len(records)])  # raises if missing
            records.append(record)
            room_bytes -= len(record)
            if room_bytes < 0:
                break
        return records

    def stub(self, packed: int) -> bytes:
        """Return the record of a change like ``scanned_record``, but perhaps without a large value."""
        return self._stub(packed)[0]

    def record_size(self, packed: int) -> int:
        """Return the size of a version's record, without reading a large value."""
        return self._stub(packed)[1]

    def value_size(self, packed: int) -> int:
        """Return the size of a version's value, without reading a large one."""
        stub, whole_bytes = self._stub(packed)
        return value_size(stub, whole_bytes)

    def _stub(self, packed: int) -> tuple[bytes, int]:
        cached = self.cache.get(packed)
        if cached:
            return (cached, len(cached)) if _is_full_record(cached) else without_value(cached)
        stub, whole_bytes = self.engine.stub(key_of(packed))
        if whole_bytes:
            return stub, whole_bytes
        record = self.scanned_record(packed)  # raises, because the record is missing
        return record, len(record)

    def changes_since(self, revision: int) -> Iterator[Change | Prefetch]:
        """Yield the changes from ``revision`` on, in order, with prefetches as in ``Engine.scan``.

        ``revision`` must not be below the compact revision.  Changes at the compact revision itself come
        without their previous version, which counts as compacted.  Nothing may be written while the iterator
        is in use.
        """
        return self.changes_between(pack(max(revision, 0), 0), pack(self.current_revision + 1, 0))

    def changes_between(
        self, start: int, stop: int, skips_deleted: bool = False
    ) -> Iterator[Change | Prefetch]:
        """Like ``changes_since``, for the packed revisions with ``start <= packed < stop``.

        With ``skips_deleted``, deletions lack their previous version, whose look-up takes most of the time.
        """
        previous = self.index.previous
        readable_from = (self.compact_revision + 1) << MAIN_SHIFT
        for found in self.engine.scan(key_of(start), key_of(stop)):
            if not isinstance(found, tuple):
                yield found
                continue
            db_key, record = found
            if is_seal_key(db_key):
                continue
            packed = parse_key(db_key)
            key = key_of_record(record)
            has_previous = packed >= readable_from and not (skips_deleted and packed & 1)
            yield Change(key, packed, record, previous(key, packed) if has_previous else 0, b"")

    # Writing: begin, (put | delete)*, commit, ..., complete, end.

    def begin(self, batch: WriteBatch) -> None:
        """Open a batch.  Changes are written to ``batch``."""
        self.is_open = True
        self._prev_kv_bytes = 0
        self._unsaved_at_begin_bytes = self._unsaved_bytes
        self._put_record = batch.put
        self._put_value = batch.put_value

    def put(self, key: bytes, value: bytes, lease: int) -> int:
        """Set a key in the open transaction.  Return the replaced version, or 0."""
        main = self._main
        sub = self._sub
        self._sub = sub + 1
        packed = main << MAIN_SHIFT | sub << 1
        create_revision, version, previous = self.index.put(key, main, packed)
        record = encode_record(key, create_revision, main, version, value, lease)
        stored = self._write(revision_key(main, sub), record, value, lease)
        replaced = b""
        if previous:
            replaced = self.cache.update(key, packed, previous, record, stored)
        else:
            self.cache.create(key, packed, record, stored, self.index.has_history(key))
        self._changes.append(Change(key, packed, record, previous, replaced))
        if lease:
            self.leases[key] = lease
        elif self.leases:
            self.leases.pop(key, None)
        return previous

    def _write(self, db_key: bytes, record: bytes, value: bytes, lease: int) -> bytes:
        """Add a record to the open batch.  Return what the engine stores for it."""
        if len(value) < LARGE_BYTES:
            stored = record
            self._put_record(db_key, record)
        else:
            stored = self._put_value(db_key, record, value, value_offset(record, value, lease))
        self._unsaved_bytes += len(stored) + RECORD_COST_BYTES
        self.retained_bytes += len(record) + len(db_key)
        return stored

    def delete(self, key: bytes) -> int:
        """Delete a live key, and return its last version."""
        return self.delete_many([key])[0]

    def delete_many(self, keys: list[bytes]) -> list[int]:
        """Delete a slice of live keys that are in order.  Return their last versions."""
        main, sub = self._main, self._sub
        self._sub = sub + len(keys)
        first = pack(main, sub, True)
        versions = self.index.delete_many(keys, first)
        records = [encode_tombstone(key) for key in keys]
        size = sum(map(len, records))
        self.retained_bytes += size + len(keys) * (PUT_KEY_BYTES + 1)
        self._unsaved_bytes += size + len(keys) * RECORD_COST_BYTES
        put = self._put_record
        if self._sub <= AHEAD_CHANGES or self.batch_bytes <= AHEAD_BYTES:
            for at, record in enumerate(records):
                key = keys[at]
                # The lowest bit marks a deletion, so successive packed revisions differ by 2.
                packed = first + 2 * at
                previous = versions[at]
                deleted = self.cache.delete(key, packed, previous, record)
                self._changes.append(Change(key, packed, record, previous, deleted))
        else:
            self.cache.journal.skip(first)
            for previous in versions:
                self.cache.retire(previous)
            if self._early_batch is None:
                self._early_batch = self.engine.batch()
            put = self._early_batch.put
            self._spill_changes()
            self.rolling.add_record(b"".join(records))
            self._spilled_count += len(keys)
        for at, db_key in enumerate(tombstone_keys(main, sub, len(keys))):
            put(db_key, records[at])
        if self.leases:
            for key in keys:
                self.leases.pop(key, None)
        return versions

    def _spill_changes(self) -> None:
        """Hash the open transaction's changes, and drop them from memory."""
        self.rolling.add(self._committed)
        for change in self._changes:
            self.rolling.add_record(change.record)
        self._spilled_count += len(self._changes)
        self._changes = []

    def write_ahead(self, *, is_last: bool) -> Step:
        """Return a function that writes the pending tombstones, or None if no write is due.

        The final write (``is_last``) must happen before the batch itself is written.
        """
        batch = self._early_batch
        if batch is None or not (is_last or self.batch_bytes > self._early_write_at_bytes + AHEAD_BYTES):
            return None
        self._early_batch = None
        self._early_write_at_bytes = self.batch_bytes
        return partial(self.engine.write, batch)

    @property
    def has_unsealed(self) -> bool:
        """Whether tombstones of the open batch may be in the engine.  If so, no snapshot may be taken."""
        return self._early_write_at_bytes > 0 or self._early_batch is not None

    def move_to(self, main: int, sub: int) -> None:
        """Give the next change a later revision than it would get, as in a snapshot with gaps."""
        self._main = main
        self._sub = sub
        self.cache.journal.skip(pack(main, sub))  # the revision may get a seal, but no change

    def adopt(self, pair: KeyValue, *, is_deletion: bool) -> None:
        """Add a snapshot's record to the open transaction.  It keeps its version and creation revision."""
        main = self._main
        sub = self._sub
        key = pair.key
        value = pair.value
        self._sub = sub + 1
        packed = pack(main, sub, is_deletion)
        self.cache.retire(self.index.latest(key))
        self.index.adopt(key, main, packed, pair.create_revision, pair.version)
        lease = 0 if is_deletion else pair.lease
        if is_deletion:
            record = encode_tombstone(key)
        else:
            record = encode_record(key, pair.create_revision, main, pair.version, value, lease)
        self._write(key_of(packed), record, b"" if is_deletion else value, lease)
        self.cache.journal.skip(packed)
        self.cache.add(packed, record)
        self.cache.current.is_incomplete = True
        self._changes.append(Change(key, packed, record, 0, b""))
        if lease:
            self.leases[key] = lease
        else:
            self.leases.pop(key, None)

    @property
    def has_changes(self) -> bool:
        """Whether the open transaction has any changes."""
        return self._sub > 0

    @property
    def open_changes(self) -> int:
        """The number of changes in the open transaction."""
        return self._sub

    @property
    def batch_bytes(self) -> int:
        """What the engine has to write for the open batch, plus ``RECORD_COST_BYTES`` for each change."""
        return self._unsaved_bytes - self._unsaved_at_begin_bytes

    @property
    def room(self) -> int:
        """How many more changes fit into the open transaction."""
        return MAX_SUB + 1 - self._sub

    @property
    def read_revision(self) -> int:
        """The revision that a read inside the open transaction sees."""
        return self.writer_revision + 1 if self._sub else self.writer_revision

    def commit(self) -> int:
        """Close the transaction.  Return ``writer_revision``, which is higher if there were changes."""
        if self._sub:
            main = self._main
            if self._spilled_count:
                self._spill_changes()
                read = partial(self.changes_between, pack(main, 0), pack(main + 1, 0), True)
                self._committed.append((main, StoredChanges(self._spilled_count, read)))
                self._spilled_count = 0
            else:
                self._committed.append((main, self._changes))
            self._changes = []
            self._sub = 0
            self.writer_revision = main
            self._main = main + 1
        return self.writer_revision

    def compact(self, revision: int) -> None:
        """Set the compact revision, in the open batch.

        Raises:
            CompactedError: it was compacted already.
            FutureRevisionError: it is above the current revision.
        """
        if revision <= self.writer_compact_revision:
            raise CompactedError
        if revision > self.writer_revision:
            raise FutureRevisionError
        self.writer_compact_revision = revision
        self._put_record(COMPACT_KEY, encode_compact_revision(revision))

    def record_stamp(self) -> None:
        """Tell the compaction that a timestamp record may follow ``writer_revision`` in the open batch."""
        self.cache.journal.add_trailer(STAMP)

    def checkpoint(self, index: int) -> None:
        """Record the rolling hash after log entry ``index``, the last one in the open batch so far."""
        self.rolling.add(self._committed)
        self.rolling.checkpoint(index, self.writer_revision)

    def complete(self, index: Index, term: Term) -> list[RevisionChanges]:
        """Add the seal to the open batch, which the caller then writes.

        Returns the batch's changes by revision.

        Args:
            index: the index of the last entry applied in the batch.
            term: the term of that entry.
        """
        committed, self._committed = self._committed, []
        rolling = self.rolling
        rolling.add(committed)
        key, value = seal_record(
            self.writer_revision, index, term, rolling.since_revision, rolling.end_batch()
        )
        self._put_record(key, value)
        self.cache.journal.add_trailer(SEAL)
        return committed

    def end(self) -> None:
        """Close the batch, after the engine has written it."""
        self.current_revision = self.writer_revision
        self.compact_revision = self.writer_compact_revision
        self.is_open = False
        self._put_record = self._put_value = _no_batch
        if self._early_write_at_bytes:
            self._early_write_at_bytes = 0
            self.leases = shrink_if_sparse(self.leases)
        self.cache.trim()

    def resize_cache(self, limit_bytes: int) -> None:
        self.cache.resize(limit_bytes)
        if not self.is_open:
            self.cache.trim()

    def unload(self) -> None:
        """Free this store's memory for its replacement.  Sets ``is_open``, so that background jobs wait."""
        self.is_unloaded = self.is_open = True
        self.index.unload()
        self.leases = {}
        self.cache.clear()

    # Compaction.

    @property
    def compacted_revision(self) -> int:
        """The compact revision whose deletions are done."""
        return self.compactor.compacted_revision

    @property
    def is_compacting(self) -> bool:
        """Whether a compaction still has records to delete."""
        return self.compactor.compacted_revision < self.compact_revision

    def compact_step(self, limit: int) -> bool:
        """Take a ``Compactor.step``, unless a batch is open.  Return whether more records remain."""
        if self.is_compacting and not self.is_open:
            compactor = self.compactor
            before_bytes = compactor.dropped_bytes
            before_revision = compactor.compacted_revision
            self.pruned_bytes += self._history_bytes()
            compactor.step(limit, self.compact_revision, self.current_revision)
            self.retained_bytes -= compactor.dropped_bytes - before_bytes
            self.pruned_bytes -= self._history_bytes()
            if compactor.compacted_revision > before_revision or self.saved_revision is None:
                self.pruned_bytes = 0
        return self.is_compacting

    def _history_bytes(self) -> int:
        return self.index.history_bytes(self.current_revision) + self.index.deleted_bytes

    # Saving the index.

    @property
    def is_index_due(self) -> bool:
        """Whether so much was written since the index was saved that a restart would be slow."""
        return self._unsaved_bytes > max(UNSAVED_BYTES, self._index_copy_bytes)

    @property
    def is_index_outdated(self) -> bool:
        """Whether the deletions of a later compaction make the saved copy of the index useless."""
        return self.saved_revision is None or self.saved_revision < self.compact_revision

    def copy_index(self, keys_in_piece: int = 2000) -> tuple[int, Iterator[bytes]]:
        """Begin a copy of the index as it is now.  Return the current revision and the pieces of the copy.

        No batch may be open at this call, but the store may change between the pieces.  Once the copy is
        complete, sync the engine while no batch is open, because the copy lacks data about keys that have
        changed meanwhile.  Then replace the previous copy with it, and set ``saved_revision``.
        """
        revision = self.current_revision
        self._unsaved_bytes = self._index_copy_bytes = 0
        flips, complete_since = self.index.flips
        first = encode_first(
            FirstPiece(revision, self.retained_bytes, self.compactor.dropped_bytes, complete_since, flips)
        )
        return revision, chain((first,), self._copied_keys(revision, keys_in_piece))

    def _copied_keys(self, revision: int, keys_in_piece: int) -> Iterator[bytes]:
        start: bytes | None = b""
        while start is not None:
            piece, start = self.index.copy(start, keys_in_piece, revision, self.leases)
            data = encode_keys(piece, revision)
            self._index_copy_bytes += len(data)
            yield data


def _is_full_record(cached: bytes) -> bool:
    """Whether a cache entry is a record with its value.  A reference begins with a zero byte."""
    return len(cached) > 0 and cached[0] != 0


def _no_batch(*_: object) -> NoReturn:
    raise RuntimeError("a change outside of a batch")
