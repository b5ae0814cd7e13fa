"""Turns changes into batches of events, once for all watchers with the same keys and options.

A large batch is built in short *steps*, between which the event loop runs.  If it would need too much memory
or too many disk reads, its events stay on disk, and it lists only their packed revisions (main and
sub-revision in one integer).  A *previous pair* is an event's ``prev_kv``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from kvnode.base.steps import STEP_KEY_BYTES, Steps, StepTimer
from kvnode.mvcc.event_list import EventList
from kvnode.mvcc.events import EVENT_BYTES, Change, Event, EventBatch, joined, on_disk
from kvnode.mvcc.revision import MAIN_SHIFT, dict_key_of
from kvnode.mvcc.store import Store
from kvnode.mvcc.stored import is_scattered
from kvnode.mvcc.watchers import Group, Watcher
from kvnode.storage.engine import PREFETCH_RECORDS, Prefetch
from kvnode.storage.values.references import joined as whole

__all__ = ["EventFactory", "MatchedChanges"]

#: In the work of one step, this many bytes of previous pairs count as one more event.  If only events
#: counted, a step with 30 deleted values of 1 MB would take 0.15 s.
PREVIOUS_BYTES_PER_EVENT: Final = 1000
#: Like ``PREVIOUS_BYTES_PER_EVENT``, for the new pairs.  They cost less, because they are in memory already.
RECORD_BYTES_PER_EVENT: Final = 4000
#: The parts of a batch above this size are concatenated in another thread.  That takes up to 3 ms per MB, and
#: releases the GIL.
THREADED_JOIN_BYTES: Final = 4 * 2**20
#: Fewer previous pairs than this are looked up one by one.
_SCANNED_PREVIOUS: Final = 8


class EventFactory:
    """Creates the event of each change only once, for all watchers."""

    __slots__ = ("_cache", "prefetches_left", "room_bytes", "step_count", "store", "timer")

    def __init__(self, store: Store, room_bytes: int, step_count: int, prefetches: int) -> None:
        #: A step of a batch handles about this many changes.
        self.step_count = step_count
        #: The remaining budget of all batches: bytes to encode, and disk reads to wait for.  A batch that
        #: would exceed either leaves its events on disk.
        self.room_bytes = room_bytes
        self.prefetches_left = prefetches
        self.store = store
        self.timer = StepTimer(store.operations.clock)
        self._cache: dict[int, Event] = {}

    def event_for(self, change: Change, with_previous: bool, may_wait: bool) -> Event | None:
        """Return the event of a change, or None if the previous pair must first be read from disk."""
        event = self._cache.get(dict_key_of(change.packed))
        if event is None:
            event = self._cache[dict_key_of(change.packed)] = Event(change, None)
        if with_previous and event.previous is None and change.previous:
            event.previous_at = self.previous_of(change)
            if not event.previous_at:
                return event
            if change.replaced and event.previous_at == change.previous:
                previous = self.store.whole_record(change.previous, change.replaced, may_wait)
            else:
                previous = self.store.scanned_record(event.previous_at, may_wait)
            if not previous:
                return None
            event.previous = previous
        return event

    def read_previous(self, changes: list[Change], is_sent: Callable[[Change], bool]) -> int:
        """Load the sent changes' previous pairs with one scan, if they are neighbours and need no disk read.

        Returns how many of the leading changes need no further try.
        """
        wanted = [
            at
            for at, change in enumerate(changes)
            if change.previous
            and not change.replaced
            and is_sent(change)
            and self.previous_of(change) == change.previous
        ]
        versions = [changes[at].previous for at in wanted]
        if len(versions) < _SCANNED_PREVIOUS or is_scattered(versions):
            return len(changes)
        records = self.store.records(versions, STEP_KEY_BYTES, 0)
        for number, record in enumerate(records):
            changes[wanted[number]].replaced = whole(record)
        return wanted[len(records)] if len(records) < len(wanted) else len(changes)

    def prefetch(self, changes: list[Change]) -> Steps[None]:
        """Have a thread read the previous pairs of these changes."""
        self.prefetches_left -= 1
        yield from self.timer.pause(self.store.prefetch(filter(None, map(self.previous_of, changes))))

    def previous_of(self, change: Change) -> int:
        """Return the packed revision of the pair that watchers get as ``prev_kv``, or 0."""
        previous = change.previous
        if previous >> MAIN_SHIFT == change.main:
            # The same transaction has put the key more than once.  Watchers get the pair of the previous
            # revision.
            previous = self.store.index.at(change.key, change.main - 1)
        if not previous or change.main > self.store.compact_revision:
            return previous
        # The previous pair is below the compact revision, so it may have been deleted since the last step.
        return previous if self.store.index.retains(change.key, previous) else 0


class MatchedChanges:
    """The changes for each group of watchers."""

    __slots__ = ("_stops", "changes")

    def __init__(self) -> None:
        self.changes: dict[Group[Watcher], list[Change]] = {}
        #: If a group has further changes on disk, the packed revision after the last of them.
        self._stops: dict[Group[Watcher], int] = {}

    def add(self, group: Group[Watcher], change: Change, stays_on_disk: bool) -> None:
        changes = self.changes.get(group)
        if changes is None:
            self.changes[group] = [change]
        elif stays_on_disk:
            self._stops[group] = change.packed + 1
        else:
            changes.append(change)

    def drop_last(self, revision: int) -> None:
        """Forget the changes of the last revision, of which none may have stayed on disk."""
        for group, changes in list(self.changes.items()):
            while changes and changes[-1].main == revision:
                changes.pop()
            if not changes:
                del self.changes[group]

    def batches(self, group: Group[Watcher], events: EventFactory) -> GroupBatches:
        return GroupBatches(events, self.changes[group], self._stops.get(group, 0))


class GroupBatches:
    """Batches of one group's changes, one for each combination of options that its watchers use."""

    __slots__ = ("_cache", "_changes", "_factory", "_stop")

    def __init__(self, events: EventFactory, changes: list[Change], stop: int) -> None:
        self._factory = events
        self._stop = stop
        self._changes = changes
        self._cache: dict[tuple[int, int], EventBatch | None] = {}

    def for_watcher(self, watcher: Watcher, from_revision: int = 0) -> Steps[EventBatch | None]:
        """Return the watcher's batch, starting at a revision; None if it has no events."""
        cache_key = (watcher.options, max(self._changes[0].main, from_revision))
        if cache_key in self._cache:
            return self._cache[cache_key]
        spec = watcher.spec
        parts: list[EventBatch] = []
        events: list[Event] = []
        work = 0
        # Estimate the events that are still on disk.  Successive packed revisions differ by 2.
        stored_bytes = (self._stop - self._changes[-1].packed) // 2 * EVENT_BYTES if self._stop else 0
        factory = self._factory
        for changes in self._slices(watcher):
            if not isinstance(changes, list):
                yield from factory.timer.pause(changes)
                continue
            read_until = 0
            for at, change in enumerate(changes):
                if work >= factory.step_count or (
                    spec.prev_kv and not change.replaced and factory.timer.is_over()
                ):
                    work = 0
                    part = EventBatch(events, spec.prev_kv)
                    # Reading ``encoded`` caches the encoding.  That spreads the work over the steps, instead
                    # of doing it all at delivery.
                    if events and part.encoded:
                        parts.append(part)
                    events = []
                    yield from factory.timer.pause()
                work += 1
                if not self._matches(watcher, from_revision, change):
                    continue
                event: Event | None = None
                if not spec.reads_disk or factory.room_bytes >= stored_bytes:
                    if spec.prev_kv and change.previous and not change.replaced and at >= read_until:
                        is_sent = partial(self._matches, watcher, from_revision)
                        read_until = at + factory.read_previous(changes[at : at + PREFETCH_RECORDS], is_sent)
                    event = factory.event_for(change, spec.prev_kv, may_wait=False)
                    if event is None and (factory.prefetches_left > 0 or not spec.reads_disk):
                        yield from factory.prefetch(changes[at : at + PREFETCH_RECORDS])
                        event = factory.event_for(change, spec.prev_kv, may_wait=True)
                if event is None:
                    stored = yield from self._on_disk_batch(watcher, from_revision)
                    self._cache[cache_key] = stored
                    return stored
                events.append(event)
                previous_bytes = len(event.previous or b"")
                work += (
                    previous_bytes // PREVIOUS_BYTES_PER_EVENT + len(change.record) // RECORD_BYTES_PER_EVENT
                )
                factory.room_bytes -= previous_bytes + len(change.record) + EVENT_BYTES
        batch = EventBatch(events, spec.prev_kv) if events else None
        if parts:
            batch = joined(parts if batch is None else [*parts, batch])
            if batch.size_bytes > THREADED_JOIN_BYTES:
                yield partial(getattr, batch, "encoded")
        self._cache[cache_key] = batch
        return batch

    def _slices(self, watcher: Watcher) -> Iterator[list[Change] | Prefetch]:
        """Yield the changes in slices.  Slices read from disk also contain changes for other groups."""
        yield self._changes
        if not self._stop:
            return
        store = self._factory.store
        start = self._changes[-1].packed + 1
        changes: list[Change] = []
        size_bytes = 0
        for change in store.changes_between(start, self._stop, not watcher.spec.prev_kv):
            if not isinstance(change, Change):
                yield change
                continue
            changes.append(change)
            size_bytes += len(change.record)
            if len(changes) == PREFETCH_RECORDS or size_bytes > STEP_KEY_BYTES:
                yield changes
                changes, size_bytes = [], 0
        yield changes

    def _matches(self, watcher: Watcher, from_revision: int, change: Change) -> bool:
        is_filtered = watcher.spec.no_delete if change.is_deletion else watcher.spec.no_put
        return (
            change.main >= from_revision
            and not is_filtered
            and (not self._stop or watcher.covers(change.key))
        )

    def _on_disk_batch(self, watcher: Watcher, from_revision: int) -> Steps[EventBatch]:
        versions = EventList()
        count = 0
        for changes in self._slices(watcher):
            if not isinstance(changes, list):
                yield changes
                continue
            for change in changes:
                count += 1
                if count % self._factory.step_count == 0:
                    yield None
                if self._matches(watcher, from_revision, change):
                    previous = self._factory.previous_of(change) if watcher.spec.prev_kv else 0
                    versions.add(change.packed, previous)
        return on_disk(versions)
