"""The watch hub: delivers each change to all its watchers, in order, exactly once.

Each watcher has a *sink*, which takes its events.  A watcher is *synced* when its sink has taken everything
up to the hub's revision.  It then gets new revisions as they are applied (``notify_batch``).  Small revisions
that were applied together are merged into one batch of events.

For *unsynced* watchers, ``catch_up`` reads the missing revisions from the records, one *slice* (a run of
revisions) at a time.  If a sink has no room for a batch, its watcher becomes unsynced.  The hub keeps the
refused batch and offers it again first, so no record is read twice.  If the memory budget has no room for the
batch, the hub drops it and reads it again once the sink has room.

One revision may have more events than fit into memory.  Its batch then only says where they are on disk.

The hub belongs to one thread and uses no clock.  ``create`` never calls the sink, so the caller can send
"created" before the first event.

Long work runs in *steps*: generators yield, so that the event loop can do other work.  A *previous pair* is
an event's ``prev_kv``.
"""

import sys
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Final

from kvnode.base.steps import RECORDS_PER_STEP, Step, Steps, StepTimer
from kvnode.mvcc.errors import CompactedError, WatchRangeEmptyError
from kvnode.mvcc.events import Change, EventBatch, RevisionChanges, StoredChanges
from kvnode.mvcc.held import HeldEvents
from kvnode.mvcc.revision import MAIN_SHIFT
from kvnode.mvcc.store import Store
from kvnode.mvcc.watch_batches import EventFactory, MatchedChanges
from kvnode.mvcc.watchers import (
    BLOCKED,
    ENDED,
    FROM_KEY,
    SYNCED,
    UNSYNCED,
    Sink,
    Watcher,
    WatcherIndex,
    WatchSpec,
)
from kvnode.storage.values.references import whole_size

__all__ = ["CATCH_UP_REVISIONS", "Sink", "WatchHub", "WatchSpec", "Watcher"]

#: The maximum number of revisions in one slice, and so in one batch, while catching up.
CATCH_UP_REVISIONS: Final = 1000

#: A slice of several revisions has at most this many bytes, including previous pairs.  It becomes one
#: message, and gRPC clients accept no larger one by default.
CATCH_UP_BYTES: Final = 4 * 2**20
#: Added to each change's size in a slice, because reading 100,000 small changes would take a second.  It also
#: covers the bytes that a message adds to its records.
CHANGE_BYTES: Final = 1024
#: A slice serves at most this many watchers.
CATCH_UP_WATCHERS: Final = 5000
#: A step of ``notify_batch`` or ``catch_up`` handles about this many changes, or this many watchers.
#: Not ``Final``, so that tests can have short steps.
WORK_PER_STEP = 2000
#: Once a write batch has caused this many watch messages, revisions with at least ``MANY_WATCHERS`` watchers
#: are left to ``catch_up``.  Other members admit writes without knowing about these watchers, so this member
#: would otherwise fall ever further behind.  This member's admission control allows about this many messages.
#: Not ``Final``, so that tests can lower it.
BATCH_MESSAGES = 100_000
MANY_WATCHERS: Final = 16
#: Revisions are merged into one message only up to this size, including previous pairs.  That is far below
#: the 4 MiB that gRPC clients accept by default.  Not ``Final``, so that tests can lower it.
MAX_MERGED_BYTES = 512 * 1024
_MAX_MERGED_CHANGES: Final = 200
#: Sending this many bytes to a watcher takes as long as serving one more watcher.
_BYTES_PER_WATCHER: Final = 16 * 1024
#: Toward ``BATCH_MESSAGES``, this many revisions in one message count as an extra message.
_REVISIONS_PER_MESSAGE: Final = 8
#: Writes wait for ``notify_batch``.  So if previous pairs need more than this many prefetches (disk reads in
#: a thread), their events stay on disk, and only their watchers wait.
_NOTIFY_PREFETCHES: Final = 4

_NO_EVENTS: Final = EventBatch((), False)


class WatchHub:
    """All watchers of one member.

    Args:
        store: the store to watch.  The hub starts at its current revision.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        #: The synced watchers have got everything up to this revision.
        self.revision = store.current_revision
        self._synced: WatcherIndex[Watcher] = WatcherIndex()
        #: In the order in which they are served.  A watcher that was served moves to the end.
        self._unsynced: dict[Watcher, None] = {}
        self._blocked: dict[Watcher, None] = {}
        #: The slice that ``catch_up`` is working on, and the compact revision at which it was begun.
        self._slice: Steps[None] | None = None
        self._slice_compact_revision = 0
        #: If set, the caller should run this function in a thread before the next ``catch_up``.
        self.catch_up_step: Step = None
        #: Whether synced watchers don't have all of ``revision`` yet.
        self._is_notifying = False
        #: The last revision of the store's batch that is being delivered, and its messages so far.
        self._batch_revision = self._batch_messages = 0
        #: Number of events that sinks have taken, for metrics.
        self.delivered_events = 0
        #: Accounts for the memory of refused batches.  Replace it only while no batch is held.
        self.held = HeldEvents()
        #: How many bytes of events one revision or slice may encode.  Further batches stay on disk.
        self.encoded_limit_bytes = sys.maxsize
        #: Called with all changes that pass through ``notify_batch``, so that they can be counted.
        self.on_changes: Callable[[Sequence[Change]], None] = _ignore
        #: Each is called whenever ``needs_catch_up`` may have become true, and must not change the hub.
        self.on_behind: list[Callable[[], None]] = []

    def __len__(self) -> int:
        """The number of watchers."""
        return len(self._synced) + self.slow_count

    @property
    def slow_count(self) -> int:
        """The number of watchers that are not synced."""
        return len(self._unsynced) + len(self._blocked)

    @property
    def pending_events(self) -> int:
        """Number of events in batches that sinks have refused for lack of room."""
        return sum(len(watcher.pending[1]) for watcher in self._blocked if watcher.pending is not None)

    @property
    def needs_catch_up(self) -> bool:
        """Whether any watcher is unsynced, so that ``catch_up`` has work to do."""
        return bool(self._unsynced or self._blocked)

    @property
    def next_unsynced(self) -> Watcher | None:
        """The watcher for which ``catch_up`` works next."""
        return next(iter(self._unsynced or self._blocked), None)

    def count_watchers(self, key: bytes) -> int:
        """Return the number of synced watchers of ``key``."""
        count = 0
        if len(self._synced):
            for group in self._synced.matches(key):
                count += len(group.members)
        return count

    def watcher_groups_of(self, key: bytes) -> object:
        """Return a value that is equal for keys with the same synced watchers."""
        return self._synced.matches(key)

    def create(self, spec: WatchSpec, sink: Sink) -> Watcher:
        """Add a watcher.  Only ``notify_batch`` and ``catch_up`` call its sink.

        Raises:
            WatchRangeEmptyError: the range can't contain a key.
            CompactedError: the start revision is negative.
        """
        key = spec.key or b"\0"
        if spec.range_end and spec.range_end != FROM_KEY and key >= spec.range_end:
            raise WatchRangeEmptyError
        start = spec.start_revision
        if start < 0:
            raise CompactedError
        store = self._store
        if (
            not spec.range_end
            and max(store.compact_revision, 0) < start <= self.revision
            and not store.is_open
        ):
            # Skip ahead to this key's next change, so that catching up need not scan the revisions before it.
            start = min(store.index.next_change(key, start) >> MAIN_SHIFT or self.revision, self.revision)
        if start == 0 or start > self.revision:
            # Use the store's revision: the hub's own may lag behind until the next ``notify_batch``.
            watcher = Watcher(spec, sink, start or self._store.current_revision + 1)
            self._set_synced(watcher)
        else:
            watcher = Watcher(spec, sink, start)
            self._unsynced[watcher] = None
            self._notify_behind()
        return watcher

    def cancel(self, watcher: Watcher) -> None:
        """End a watcher.  Its sink is not called again.  Idempotent."""
        self._remove(watcher)
        watcher.state = ENDED
        self._drop_pending(watcher)
        if not self._unsynced:
            self._slice = None

    def notify_batch(self, revisions: list[RevisionChanges]) -> Iterable[Step]:
        """Deliver one write batch to the synced watchers.  The caller must run the returned steps.

        Call it for every batch in order, before the store is written again.  The store may delete compacted
        records between the steps.
        """
        if len(revisions) == 1:
            return self._deliver(revisions[0][0], revisions[0][1])
        return self._deliver_merged(revisions) if revisions else ()

    def _deliver_merged(self, revisions: list[RevisionChanges]) -> Steps[None]:
        merged: list[Change] = []
        size_bytes = 0
        timer = StepTimer(self._store.operations.clock)
        for revision, changes in revisions:
            if len(self._synced) and timer.is_over():
                yield from timer.pause()
            revision_bytes = self._event_bytes(revision, changes)
            if merged and (
                size_bytes + revision_bytes > MAX_MERGED_BYTES or len(merged) >= _MAX_MERGED_CHANGES
            ):
                yield from self._deliver(merged[-1].main, merged)
                for change in merged:
                    change.replaced = b""  # ``_event_bytes`` may have read it
                merged, size_bytes = [], 0
            if revision_bytes > MAX_MERGED_BYTES:
                yield from self._deliver(revision, changes)
                if not isinstance(changes, StoredChanges):
                    for change in changes:
                        change.replaced = b""
            else:
                merged.extend(changes)
                size_bytes += revision_bytes
        if merged:
            yield from self._deliver(merged[-1].main, merged)

    def _event_bytes(self, revision: int, changes: list[Change] | StoredChanges) -> int:
        """Return the size of a revision's events, or more than ``MAX_MERGED_BYTES`` to prevent merging.

        Also loads the previous pairs that watchers want into ``Change.replaced``, if no disk read is needed.
        """
        unmergeable_bytes = MAX_MERGED_BYTES + 1
        # Don't merge a compacted revision: only ``EventFactory`` can tell which previous pairs are left.
        # Nor beyond ``BATCH_MESSAGES``: one key with many watchers could get all merged revisions postponed.
        if (
            isinstance(changes, StoredChanges)
            or not 0 < len(changes) <= _MAX_MERGED_CHANGES
            or revision <= self._store.compact_revision
            or self._is_batch_full()
        ):
            return unmergeable_bytes
        size_bytes = 0
        for change in changes:
            if size_bytes > MAX_MERGED_BYTES or change.previous >> MAIN_SHIFT == revision:
                return unmergeable_bytes
            if change.previous and not change.replaced and self._synced.wants_previous(change.key):
                change.replaced = self._store.scanned_record(change.previous, may_wait=False)
                if not change.replaced:
                    size_bytes += self._store.record_size(change.previous)
            replaced = change.replaced
            # If ``replaced`` begins with a zero byte, it holds only a reference to a large value.
            size_bytes += len(change.record) + (
                len(replaced) if not replaced or replaced[0] else whole_size(replaced)
            )
        return size_bytes

    def _deliver(self, revision: int, changes: list[Change] | StoredChanges) -> Iterable[Step]:
        """Deliver the changes of whole revisions, of which ``revision`` is the last."""
        self.revision = revision
        if isinstance(changes, StoredChanges) or len(changes) > WORK_PER_STEP:
            return self._notify_large(revision, changes)
        self.on_changes(changes)
        if not len(self._synced) or (len(changes) == 1 and not self._synced.matches(changes[0].key)):
            return ()
        return self._notify(revision, changes)

    def _notify_large(self, revision: int, changes: list[Change] | StoredChanges) -> Steps[None]:
        if isinstance(changes, StoredChanges) and self._store.compact_revision > revision:
            self._unsync(revision)  # the same batch has compacted the records
        yield from self._notify(revision, changes)

    def _notify(self, revision: int, changes: list[Change] | StoredChanges) -> Steps[None]:
        self._is_notifying = True
        matched = MatchedChanges()
        is_stored = isinstance(changes, StoredChanges)
        matches = self._synced.matches
        work = 0
        # For a large revision, feed ``on_changes`` from this loop.  A separate pass might have to read the
        # changes from disk again.
        is_large = is_stored or len(changes) > WORK_PER_STEP
        uncounted: list[Change] = []
        for change in changes:
            if work >= WORK_PER_STEP or len(uncounted) >= RECORDS_PER_STEP:
                if uncounted:
                    self.on_changes(uncounted)
                work, uncounted = 0, []
                yield None
            if is_large:
                uncounted.append(change)
            groups = matches(change.key)
            # Thousands of ranges may contain the same keys.
            work += 1 + len(groups)
            for group in groups:
                matched.add(group, change, is_stored)
        if uncounted:
            self.on_changes(uncounted)
        factory = EventFactory(self._store, self.encoded_limit_bytes, WORK_PER_STEP, _NOTIFY_PREFETCHES)
        is_postponed = self._should_postpone(matched)
        slow_watchers: list[Watcher] = []
        delivery_work = 0
        for group in matched.changes:
            # A copy, because watchers may come and go between steps.
            members = list(group.members)
            if is_stored:
                first = matched.changes[group][0]
                first.previous = self._store.index.previous(first.key, first.packed)
            batches = matched.batches(group, factory)
            first_revision = matched.changes[group][0].main
            batch: EventBatch | None = None
            options = batch_start = weight = -1
            for watcher in members:
                delivery_work += 1
                if delivery_work >= WORK_PER_STEP:
                    delivery_work = 0
                    yield None
                start = max(watcher.next_revision, first_revision)
                if start > revision:
                    continue
                if watcher.options != options or start != batch_start:
                    options, batch_start = watcher.options, start
                    batch = yield from batches.for_watcher(watcher, start)
                    delivery_work += 0 if batch is None else len(batch)
                    weight = 0 if batch is None else batch.size_bytes // _BYTES_PER_WATCHER
                if batch is None or watcher.state != SYNCED:
                    continue
                if not (is_postponed and watcher.spec.reads_disk):
                    if watcher.sink.deliver(watcher, revision, batch):
                        self.delivered_events += len(batch)
                        delivery_work += weight
                        continue
                    self._keep_pending(watcher, revision, batch, revision + 1)
                watcher.next_revision = start
                slow_watchers.append(watcher)
        for number, watcher in enumerate(slow_watchers, 1):
            if number % WORK_PER_STEP == 0:
                yield None
            if watcher.state != SYNCED:
                continue
            self._remove(watcher)
            watcher.state = BLOCKED
            self._blocked[watcher] = None
            self._notify_behind()
        self._is_notifying = False

    def _should_postpone(self, matched: MatchedChanges) -> bool:
        """Count these changes toward ``BATCH_MESSAGES``.  Return whether to leave them to ``catch_up``."""
        is_full, watchers = self._is_batch_full(), 0
        for group, changes in matched.changes.items():
            watchers += len(group.members)
            revisions = min(len(changes), changes[-1].main - changes[0].main)
            self._batch_messages += len(group.members) * (1 + revisions // _REVISIONS_PER_MESSAGE)
        return is_full and watchers >= MANY_WATCHERS

    def _is_batch_full(self) -> bool:
        """Whether the write batch exceeds ``BATCH_MESSAGES``.  Resets the count for a new batch."""
        if self._batch_revision != self._store.current_revision:
            self._batch_revision = self._store.current_revision
            self._batch_messages = 0
        return self._batch_messages > BATCH_MESSAGES

    def catch_up(self, max_revisions: int = CATCH_UP_REVISIONS) -> bool:
        """Serve unsynced watchers.  Return whether another call would make progress at once.

        First it offers refused batches again.  Then it reads one slice of records, starting at the next
        revision of the watcher that has waited longest, and delivers it to all watchers whose next revision
        is in that slice.  A slice with many changes takes several calls.  Call it between batches of the
        store: again at once if it returns True, else from time to time while ``needs_catch_up``.
        """
        self.catch_up_step = None
        if self._store.is_unloaded:
            return False
        full_sinks: set[Sink] = set()
        for watcher in list(self._blocked):
            # One client may have 100,000 watches, so don't ask its sink again for each of them.
            if watcher.sink not in full_sinks and not self._retry_pending(watcher):
                full_sinks.add(watcher.sink)
        compacted = self._store.compact_revision
        last = self.revision
        unreadable = [w for w in self._unsynced if not compacted <= w.next_revision <= last]
        for watcher in unreadable[:WORK_PER_STEP]:
            if watcher.next_revision < compacted:
                self._end_compacted(watcher)
            else:
                self._set_synced(watcher)  # it waits for a future revision
        if len(unreadable) > WORK_PER_STEP:
            return True  # after a snapshot, there may be 100,000
        if self._slice_compact_revision != self._store.compact_revision:
            # What the slice has read so far may refer to versions that are no longer there.
            self._slice = None
        if self._unsynced and self._slice is None:
            self._slice = self._serve_slice(max_revisions)
            self._slice_compact_revision = self._store.compact_revision
        if self._slice is not None:
            try:
                self.catch_up_step = next(self._slice)
            except StopIteration:
                self._slice = None
        return bool(self._unsynced)

    def progress(self, watchers: Iterable[Watcher]) -> int | None:
        """Return the revision up to which all ``watchers`` have got everything, or None.

        It is None while one of them is not synced, or waits for a start revision in the future (etcd issue
        20221).  The progress response must go through the same queue as the events.
        """
        if self._is_notifying:
            return None
        for watcher in watchers:
            if watcher.state != SYNCED or watcher.spec.start_revision > self.revision:
                return None
        return self.revision

    def reset(self, store: Store) -> None:
        """Switch to another store, after a snapshot has replaced the state.

        Every watcher becomes unsynced and catches up from its next revision.
        """
        self._unsync(self.revision + 1)
        self._slice = None
        self._store = store
        self.revision = store.current_revision

    def _unsync(self, next_revision: int) -> None:
        for watcher in list(self._synced):
            watcher.next_revision = max(watcher.next_revision, next_revision)
            watcher.state = UNSYNCED
            self._unsynced[watcher] = None
        self._synced = WatcherIndex()
        self._notify_behind()

    def _notify_behind(self) -> None:
        for listener in self.on_behind:
            listener()

    def _retry_pending(self, watcher: Watcher) -> bool:
        """Offer a refused batch again; return whether there is room for it now."""
        revision, batch, next_revision = watcher.pending or (0, _NO_EVENTS, watcher.next_revision)
        if batch.versions is not None and watcher.next_revision < self._store.compact_revision:
            batch = _NO_EVENTS
            next_revision = watcher.next_revision  # its records may be gone
        if not watcher.sink.deliver(watcher, revision, batch):
            return False
        self.delivered_events += len(batch)
        self._drop_pending(watcher)
        del self._blocked[watcher]
        self._advance(watcher, next_revision)
        return True

    def _keep_pending(self, watcher: Watcher, revision: int, batch: EventBatch, next_revision: int) -> None:
        if self.held.hold(batch, batch.memory_bytes, may_refuse=watcher.spec.reads_disk):
            watcher.pending = (revision, batch, next_revision)

    def _drop_pending(self, watcher: Watcher) -> None:
        if watcher.pending is not None:
            self.held.release(watcher.pending[1])
            watcher.pending = None

    def _serve_slice(self, max_revisions: int) -> Steps[None]:
        first = next(iter(self._unsynced))
        start = first.next_revision
        client = first.spec.client
        watchers = list(islice((w for w in self._unsynced if w.next_revision >= start), CATCH_UP_WATCHERS))
        index: WatcherIndex[Watcher] = WatcherIndex()
        for watcher in watchers:
            index.add(watcher)
        matched = MatchedChanges()
        with_previous = any(watcher.spec.prev_kv for watcher in watchers)
        factory = EventFactory(self._store, self.encoded_limit_bytes, WORK_PER_STEP, sys.maxsize)
        end = yield from self._read_slice(start, max_revisions, index, matched, factory, with_previous)
        batches = {group: matched.batches(group, factory) for group in matched.changes}
        groups = {watcher: group for group in batches for watcher in group.members}
        work = 0
        for watcher in watchers:
            if work >= WORK_PER_STEP:
                work = 0
                yield None
            group = groups.get(watcher)
            batch: EventBatch | None = None
            if group is not None:
                batch = yield from batches[group].for_watcher(watcher, watcher.next_revision)
            if watcher.next_revision >= end or watcher.state != UNSYNCED:
                continue
            if batch is not None and not batch.is_encoded:
                work += len(batch)
            if batch is not None and not watcher.sink.deliver(watcher, self.revision, batch):
                self._keep_pending(watcher, self.revision, batch, end)
                del self._unsynced[watcher]
                watcher.state = BLOCKED
                self._blocked[watcher] = None
            else:
                self.delivered_events += len(batch) if batch is not None else 0
                del self._unsynced[watcher]
                self._advance(watcher, end)
        self._requeue_client(client)

    def _requeue_client(self, client: bytes) -> None:
        """Move a client's watchers to the end of the queue, so that clients take turns."""
        client_watchers = [watcher for watcher in self._unsynced if watcher.spec.client == client]
        if len(client_watchers) < len(self._unsynced):
            for watcher in client_watchers:
                del self._unsynced[watcher]
                self._unsynced[watcher] = None

    def _read_slice(
        self,
        start: int,
        max_revisions: int,
        index: WatcherIndex[Watcher],
        matched: MatchedChanges,
        factory: EventFactory,
        with_previous: bool,
    ) -> Steps[int]:
        """Collect the changes from ``start`` on by group of watchers.  Return the first revision not read."""
        size = 0
        count = 0
        main = -1
        # The iterator doesn't see what is written between the steps.
        last = self.revision
        work = 0
        timer = StepTimer(self._store.operations.clock)
        for change in self._store.changes_since(start):
            if not isinstance(change, Change):
                yield from timer.pause(change)
                continue
            if change.main != main:
                main = change.main
                count += 1
                # A batch that is still being applied may have written later revisions.
                if main > last or count > max_revisions or size > CATCH_UP_BYTES:
                    return main
            size += len(change.record) + CHANGE_BYTES
            groups = index.matches(change.key)
            work += 1 + len(groups)
            for group in groups:
                matched.add(group, change, count == 1 and size > 2 * CATCH_UP_BYTES)
            if with_previous and groups and change.previous and size <= CATCH_UP_BYTES:
                previous = factory.previous_of(change)
                size += self._store.record_size(previous) if previous else 0
            if size > CATCH_UP_BYTES and count > 1:
                matched.drop_last(change.main)
                return change.main
            if work >= WORK_PER_STEP or timer.is_over():
                work = 0
                yield from timer.pause()
        return last + 1

    def _advance(self, watcher: Watcher, next_revision: int) -> None:
        watcher.next_revision = next_revision
        if next_revision > self.revision:
            self._set_synced(watcher)
        else:
            watcher.state = UNSYNCED
            self._unsynced[watcher] = None

    def _set_synced(self, watcher: Watcher) -> None:
        self._unsynced.pop(watcher, None)
        watcher.state = SYNCED
        self._synced.add(watcher, watcher.spec.prev_kv)

    def _end_compacted(self, watcher: Watcher) -> None:
        del self._unsynced[watcher]
        watcher.state = ENDED
        watcher.sink.compacted(watcher, self._store.compact_revision)

    def _remove(self, watcher: Watcher) -> None:
        if watcher.state == SYNCED:
            self._synced.discard(watcher)
        self._unsynced.pop(watcher, None)
        self._blocked.pop(watcher, None)


def _ignore(changes: Sequence[Change]) -> None:
    pass
