"""Deletes the records that the compact revision has made unreadable.

Applying a compaction only moves the compact revision.  Each member then deletes the records in steps, at its
own pace, and waits for readers that still need them.

The *target* is the compact revision that the member is working on.  The *walk* visits each change between the
previous target and this one, and deletes the versions that the change has superseded.  It finds the changes
in the ``journal``, an in-memory list of recent writes, and reads from the engine only where the journal has
gaps.

It also deletes the *trailers* of old revisions: seals, which end a write batch, and stamps with the time.

A *packed* revision is main revision, sub-revision and a deletion bit in one integer.  A *stub* is a
record without its value, if that is large and stored outside LevelDB.
"""

from typing import Final

from kvnode.mvcc.journal import NEW_KEY, SEAL, STAMP, Journal, Page, record_bytes_of, stub_bytes_of
from kvnode.mvcc.key_index import KeyIndex
from kvnode.mvcc.operations import Operations
from kvnode.mvcc.records import key_of_record
from kvnode.mvcc.revision import MAIN_SHIFT, key_of, parse_key
from kvnode.storage.engine import Engine, ReadView, WriteBatch
from kvnode.storage.keyspace import (
    is_seal_key,
    is_stamp_key,
    meta_key,
    seal_key,
    split_seal_key,
    split_stamp_key,
    stamp_key,
)

__all__ = [
    "COMPACTED_KEY",
    "COMPACT_KEY",
    "DROPPED_KEY",
    "NEVER_COMPACTED",
    "Compactor",
    "Hold",
    "encode_compact_revision",
    "read_compact_revision",
    "read_dropped_bytes",
]

#: Both values are signed 64-bit big-endian: the compact revision, and the compact revision up to which all
#: unreadable records have been deleted.
COMPACT_KEY: Final = meta_key("compact_revision")
COMPACTED_KEY: Final = meta_key("compacted_revision")

#: The total bytes of records that compactions have deleted, as an unsigned 64-bit number.  Startup needs it
#: to compute the size of the retained records from a saved index.
DROPPED_KEY: Final = meta_key("dropped_bytes")

#: The compact revision of a store that was never compacted, as etcd reports it.
NEVER_COMPACTED: Final = -1

#: In a step of a compaction, this many bytes count as another record.  If only records counted, a step over
#: large values would block the event loop for as long as a slow disk needs to read hundreds of megabytes.
STEP_RECORD_BYTES: Final = 32 * 2**10
#: About the size of a seal or a stamp.  It only tells the engine how much garbage there is.
_TRAILER_BYTES: Final = 28


class Hold:
    """A reader's claim on a revision.  No compaction passes it while the hold is in ``Compactor.held``."""

    oldest_revision: int


class _StepWork:
    """The work of one step."""

    def __init__(
        self, batch: WriteBatch, records_left: int, current_revision: int, moved_revision: int
    ) -> None:
        self.batch = batch
        #: How many more records it may check.
        self.records_left = records_left
        self.current_revision = current_revision
        #: The engine may have rewritten records up to this revision, so the journal's sizes for them are
        #: stale.
        self.moved_revision = moved_revision
        #: Unreadable versions from before the start of the walk, whose sizes only the engine knows.
        self.earlier_versions: list[int] = []


class Compactor:
    """Deletes the unreadable records of one store, and their versions in its index."""

    def __init__(self, engine: Engine, index: KeyIndex, journal: Journal, operations: Operations) -> None:
        self._engine = engine
        self._index = index
        self._journal = journal
        self._operations = operations
        #: The compact revision whose deletions are done.
        self.compacted_revision = read_compact_revision(engine, COMPACTED_KEY)
        #: The compact revision of the running or last compaction.  Records of older revisions may be gone.
        self.intact_revision = read_compact_revision(engine, COMPACT_KEY)
        self.held: set[Hold] = set()
        #: The next target, which waits for the holds on older revisions to be released.  It stays fixed while
        #: it waits, and new holds can't be older.  If it followed the compact revision, overlapping readers
        #: could starve the compaction.
        self._next_target = self.intact_revision
        #: Where the running compaction continues, as a packed revision, and where it began.
        self._cursor = self._walk_start = max(0, self.compacted_revision) << MAIN_SHIFT
        #: Whether a restart has interrupted this compaction.  If so, the index may list records that are
        #: already deleted.
        self._is_resumed = self.compacted_revision < self.intact_revision
        #: See DROPPED_KEY.
        self.dropped_bytes = read_dropped_bytes(engine)

    def step(self, limit: int, compact_revision: int, current_revision: int) -> None:
        """Check the next ``limit`` records and delete the unreadable ones, unless a reader holds them.

        The walk covers only the changes since the previous compaction, because only a newer change makes a
        version unreadable.  A record is deleted only after the walk has seen the newer record that replaces
        it, and the newer record is never deleted first.  So after a crash the walk can simply be repeated.
        """
        if not self._choose_target(compact_revision):
            return
        target = self.intact_revision
        work = _StepWork(self._engine.batch(), limit, current_revision, self._engine.moved_revision)
        cursor = self._cursor
        stop = (max(target, 0) + 1) << MAIN_SHIFT
        while cursor < stop:
            page = self._journal.first_page(work.moved_revision)
            journal_start = stop if page is None else page.packed
            if page is not None and journal_start <= cursor:
                if work.records_left <= 0:
                    break
                cursor = self._walk_page(work, page, stop)
            else:
                end = min(journal_start, stop)
                cursor = self._walk_engine(work, cursor, end)
                if cursor < end:
                    break
        if work.earlier_versions:
            self._drop_earlier(work.batch, sorted(work.earlier_versions))
        is_done = cursor >= stop
        if is_done:
            work.batch.put(COMPACTED_KEY, encode_compact_revision(target))
            # The next compaction starts at the target, not after it, to remove the tombstones kept there.
            cursor = max(target, 0) << MAIN_SHIFT
        work.batch.put(DROPPED_KEY, self.dropped_bytes.to_bytes(8, "big"))
        self._engine.write(work.batch, sync=False)
        self._cursor = cursor
        if is_done:
            self.compacted_revision = target
            self._is_resumed = False
            self._index.shrink()

    def _walk_engine(self, work: _StepWork, start: int, stop: int) -> int:
        """Check the stored records between two packed revisions.  Return where to continue."""
        for db_key, stub, size in self._engine.stubs(key_of(start), key_of(stop)):
            if is_stamp_key(db_key):
                self._check_trailer(work, STAMP, split_stamp_key(db_key))
            elif is_seal_key(db_key):
                self._check_trailer(work, SEAL, split_seal_key(db_key))
            elif work.records_left <= 0:
                return parse_key(db_key)
            else:
                self._check_record(work, key_of_record(stub), parse_key(db_key), len(stub), size, 0)
        return stop

    def _walk_page(self, work: _StepWork, page: Page, stop: int) -> int:
        """Like ``_walk_engine``, for the rest of a journal page.  It consumes the entries."""
        while page.cursor < len(page.keys):
            packed = page.packed
            if packed >= stop or work.records_left <= 0:
                return packed
            key = page.keys[page.cursor]
            sizes, replaced_sizes, trailers = page.entry()
            page.cursor += 1
            self._check_record(
                work, key, packed, stub_bytes_of(sizes), record_bytes_of(sizes), replaced_sizes
            )
            if trailers & STAMP:
                self._check_trailer(work, STAMP, packed >> MAIN_SHIFT)
            if trailers & SEAL:
                self._check_trailer(work, SEAL, packed >> MAIN_SHIFT)
        return page.stop or stop

    def _check_trailer(self, work: _StepWork, kind: int, revision: int) -> None:
        """Delete a stamp below the compact revision, or any seal but the newest."""
        work.records_left -= 1
        if revision < (self.intact_revision if kind == STAMP else work.current_revision):
            db_key = stamp_key(revision) if kind == STAMP else seal_key(revision)
            work.batch.delete_record(db_key, revision, _TRAILER_BYTES, _TRAILER_BYTES)

    def _check_record(
        self, work: _StepWork, key: bytes, packed: int, stub_bytes: int, size: int, replaced_sizes: int
    ) -> None:
        """Delete a change's record if it is unreadable.  ``replaced_sizes`` is 0 if it is unknown."""
        work.records_left -= 1 + stub_bytes // STEP_RECORD_BYTES
        # When the walk first meets a key, ``_prune`` removes all its unreadable versions from the index.  So
        # a record that the index no longer has is known to be unreadable, and needs no second ``_prune``.
        is_retained = replaced_sizes == NEW_KEY or self._index.retains(key, packed)
        if is_retained and self._prune(work, key, packed, replaced_sizes) < packed:
            return
        # A deletion at the target stays on disk, for watches that start there (etcd issue 19179).
        if not (packed & 1 and packed >> MAIN_SHIFT == self.intact_revision):
            self._drop(work.batch, packed, stub_bytes, size)

    def _choose_target(self, compact_revision: int) -> bool:
        """Raise ``intact_revision`` as far as holds allow.  Return whether there is work up to it."""
        oldest = min([hold.oldest_revision for hold in self.held], default=compact_revision)
        if compact_revision <= oldest or self._next_target <= self.intact_revision:
            self._next_target = compact_revision
        if self.intact_revision < self._next_target <= oldest:
            # The previous compaction may have kept deletions at exactly its target, so start from there.
            self._cursor = min(self._cursor, max(self.intact_revision, 0) << MAIN_SHIFT)
            self._walk_start = self._cursor
            self.intact_revision = self._next_target
        return self.compacted_revision < self.intact_revision

    def _prune(self, work: _StepWork, key: bytes, change: int, replaced_sizes: int) -> int:
        """Remove a key's unreadable versions from the index.  Return the newest of them, or 0.

        Only records from before the walk's starting point are deleted here.  The walk deletes the others when
        it reaches them, or did so before a restart.
        """
        unreadable = self._index.prune(key, self.intact_revision)
        count = len(unreadable)
        for at in range(count):
            packed = unreadable[at]
            if packed >= self._walk_start:
                break
            is_replaced = at + 1 == count or unreadable[at + 1] == change
            if is_replaced and replaced_sizes and packed >> MAIN_SHIFT > work.moved_revision:
                self._drop(work.batch, packed, stub_bytes_of(replaced_sizes), record_bytes_of(replaced_sizes))
            else:
                work.earlier_versions.append(packed)
        return unreadable[-1] if count else 0

    def _drop_earlier(self, batch: WriteBatch, earlier_versions: list[int]) -> None:
        engine = self._engine
        keys = [key_of(packed) for packed in earlier_versions]
        found = [engine.stub(key) for key in keys] if self._is_resumed else engine.stubs_at(keys)
        for packed, (stub, size) in zip(earlier_versions, found, strict=True):
            self._drop(batch, packed, len(stub), size)

    def _drop(self, batch: WriteBatch, packed: int, stub_bytes: int, size: int) -> None:
        db_key = key_of(packed)
        batch.delete_record(db_key, packed >> MAIN_SHIFT, stub_bytes, size)
        self._operations.compacted += 1
        if size:
            self.dropped_bytes += size + len(db_key)


def encode_compact_revision(revision: int) -> bytes:
    """Return the value for ``COMPACT_KEY`` or ``COMPACTED_KEY``."""
    return revision.to_bytes(8, "big", signed=True)


def read_compact_revision(engine: ReadView, key: bytes) -> int:
    """Return the revision under ``COMPACT_KEY`` or ``COMPACTED_KEY``."""
    value = engine.get(key)
    return NEVER_COMPACTED if value is None else int.from_bytes(value, "big", signed=True)


def read_dropped_bytes(engine: ReadView) -> int:
    return int.from_bytes(engine.get(DROPPED_KEY) or b"", "big")
