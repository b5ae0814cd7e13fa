"""Changes made by the store, and the events that watchers get for them.

All watchers of a key get the same bytes.  An event is encoded once with and once without the previous pair,
and a batch of events once per group of watchers, no matter how many streams get it.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from kvnode.mvcc.event_list import EventList
from kvnode.mvcc.records import add_event, encode_deletion, encode_event
from kvnode.mvcc.revision import MAIN_SHIFT
from kvnode.storage.engine import Prefetch

__all__ = [
    "EVENT_BYTES",
    "Change",
    "Event",
    "EventBatch",
    "RevisionChanges",
    "StoredChanges",
    "joined",
    "on_disk",
]

#: Memory of an event besides its pairs.
EVENT_BYTES: Final = 250
#: An event caches its encoding with ``prev_kv`` only below this size, because caching doubles its memory.
_MAX_CACHED_BYTES: Final = 4096


class Change:
    """An applied put or deletion.  Compiled code creates and reads a class much faster than a named tuple."""

    __slots__ = ("key", "packed", "previous", "record", "replaced")

    def __init__(self, key: bytes, packed: int, record: bytes, previous: int, replaced: bytes) -> None:
        self.key = key
        #: Packed revision: main revision, sub-revision and a deletion bit in one integer (see ``revision``).
        self.packed = packed
        #: The stored record: a KeyValue, with only the key for a deletion.
        self.record = record
        #: Packed revision of the replaced version; 0 if the key was created.
        self.previous = previous
        #: That version's record from the cache (see ``record_cache``); empty if it wasn't cached.
        self.replaced = replaced

    @property
    def main(self) -> int:
        """The revision that clients see."""
        return self.packed >> MAIN_SHIFT

    @property
    def is_deletion(self) -> bool:
        """Whether the key was deleted."""
        return bool(self.packed & 1)


class StoredChanges:
    """The changes of a revision that has too many to keep in memory, so they are read from disk.

    They can be read only after the store's write batch has ended.  For deletions, ``Change.previous`` is 0.
    """

    def __init__(self, count: int, read: Callable[[], Iterator[Change | Prefetch]]) -> None:
        self._count = count
        self._read = read

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Change]:
        for change in self._read():
            if isinstance(change, Change):  # they were just written, so they need no prefetch
                yield change


#: All changes of one main revision, in the order they were made.
RevisionChanges = tuple[int, list[Change] | StoredChanges]


class Event:
    """A change in the form that watchers get."""

    __slots__ = ("_encoded", "_encoded_with_previous", "is_deletion", "key", "mod_revision",
                 "packed", "previous", "previous_at", "record")  # fmt: skip

    def __init__(self, change: Change, previous: bytes | None) -> None:
        packed = self.packed = change.packed
        self.key = change.key
        self.mod_revision = packed >> MAIN_SHIFT
        self.is_deletion = bool(packed & 1)
        #: Serialized KeyValue: the new pair, or only key and mod_revision for a deletion.
        self.record = encode_deletion(change.key, self.mod_revision) if self.is_deletion else change.record
        #: Serialized KeyValue before the change; None if the key was created, or the pair was compacted or
        #: not requested.
        self.previous = previous
        #: The packed revision of that pair, or 0.
        self.previous_at = 0
        self._encoded: bytes | None = None
        self._encoded_with_previous: bytes | None = None

    def encoded(self, with_previous: bool) -> bytes:
        """Return the event as a field of a WatchResponse."""
        if with_previous and self.previous is not None:
            encoded = self._encoded_with_previous or encode_event(
                self.record, self.previous, self.is_deletion
            )
            if len(encoded) < _MAX_CACHED_BYTES:
                self._encoded_with_previous = encoded
            return encoded
        if self._encoded is None:
            self._encoded = encode_event(self.record, None, self.is_deletion)
        return self._encoded

    def add_to(self, parts: list[bytes], with_previous: bool) -> None:
        """Append ``encoded``.  Large pairs are appended as they are, which saves a copy."""
        previous = self.previous
        if with_previous and previous is not None and len(self.record) + len(previous) >= _MAX_CACHED_BYTES:
            add_event(parts, self.record, previous, self.is_deletion)
        else:
            parts.append(self.encoded(with_previous))


class EventBatch:
    """Events to deliver together, in order of revision.  A revision is never split.

    All watchers of a key or range with the same options share it, so it must not be changed.
    """

    __slots__ = ("_encoded", "_parts", "events", "versions", "with_previous")

    def __init__(
        self, events: Sequence[Event], with_previous: bool, parts: Sequence["EventBatch"] = ()
    ) -> None:
        self.events = tuple(events)
        self.with_previous = with_previous
        #: The same events in smaller batches that are encoded already; empty if there are few events.
        self._parts = parts
        self._encoded: bytes | None = None
        #: The events' revisions, if the batch leaves their records on disk.  ``events`` is empty then.
        self.versions: EventList | None = None

    def __len__(self) -> int:
        return len(self.events) if self.versions is None else len(self.versions)

    @property
    def memory_bytes(self) -> int:
        """The estimated memory.  The data exist three times: as records, encoded events, and one message."""
        if self.versions is not None:
            return EVENT_BYTES + self.versions.memory_bytes
        return 3 * self.size_bytes + EVENT_BYTES * (len(self.events) + 1)

    def left_on_disk(self) -> "EventBatch":
        """Return a batch that has only the ``versions`` of these events."""
        versions = EventList()
        for event in self.events:
            versions.add(event.packed, event.previous_at if self.with_previous else 0)
        return on_disk(versions)

    @property
    def is_encoded(self) -> bool:
        """Whether ``encoded`` returns without encoding anything."""
        return self._encoded is not None

    @property
    def encoded(self) -> bytes:
        """The events as the ``events`` field of a serialized ``WatchResponse``.

        Append it to a serialized response without events to get the whole response.
        """
        if self._encoded is None:
            if self._parts:
                self._encoded = b"".join([part.encoded for part in self._parts])
            else:
                pieces: list[bytes] = []
                for event in self.events:
                    event.add_to(pieces, self.with_previous)
                self._encoded = b"".join(pieces)
        return self._encoded

    @property
    def size_bytes(self) -> int:
        """How many bytes the events add to a response."""
        if self._parts:
            return sum([part.size_bytes for part in self._parts])
        return len(self.encoded)

    def fragments(self, limit_bytes: int) -> Iterator["EventBatch"]:
        """Yield batches of at most ``limit_bytes`` each; a single event may be larger.

        For watches that allow splitting a revision into several responses.
        """
        if self.size_bytes <= limit_bytes or len(self.events) == 1:
            yield self
            return
        if self._parts:
            yield from self._fragments_of_parts(limit_bytes)
            return
        part: list[Event] = []
        part_bytes = 0
        for event in self.events:
            size = len(event.encoded(self.with_previous))
            if part and part_bytes + size > limit_bytes:
                yield EventBatch(part, self.with_previous)
                part, part_bytes = [], 0
            part.append(event)
            part_bytes += size
        yield EventBatch(part, self.with_previous)

    def _fragments_of_parts(self, limit_bytes: int) -> Iterator["EventBatch"]:
        fragment_parts: list[EventBatch] = []
        size_bytes = 0
        for part in self._parts:
            if fragment_parts and size_bytes + part.size_bytes > limit_bytes:
                yield joined(fragment_parts)
                fragment_parts, size_bytes = [], 0
            if part.size_bytes > limit_bytes:
                yield from part.fragments(limit_bytes)
            else:
                fragment_parts.append(part)
                size_bytes += part.size_bytes
        if fragment_parts:
            yield joined(fragment_parts)


def on_disk(versions: EventList) -> EventBatch:
    """Return a batch that leaves its events on disk; see ``EventBatch.versions``."""
    batch = EventBatch((), False)
    batch.versions = versions
    return batch


def joined(parts: Sequence[EventBatch]) -> EventBatch:
    """Return one batch with the events of several batches that are encoded already."""
    return EventBatch([event for part in parts for event in part.events], parts[0].with_previous, parts)
