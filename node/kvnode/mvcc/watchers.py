"""Watchers, and an index that finds a key's watchers without a linear search.

Watchers of the same key or range form a *group*.  Groups of single keys are in a dictionary.  Almost all
ranges are prefixes, and are in a dictionary too: a lookup tries the key's own prefixes, of each length that
is in use.  The few other ranges are in blocks, sorted by start.  Each block knows the greatest end in it, so
that a lookup can skip blocks that end before the key.

The *hub* is ``mvcc.watch.WatchHub``, which delivers the events.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from typing import Final, Generic, NamedTuple, Protocol, TypeVar

from kvnode.mvcc.events import EventBatch
from kvnode.storage.keyspace import prefix_end

__all__ = ["Group", "Ranged", "Sink", "WatchSpec", "Watcher", "WatcherIndex"]

#: The ``range_end`` of a range without upper bound.
FROM_KEY: Final = b"\0"

SYNCED: Final = 1
UNSYNCED: Final = 2
#: Unsynced, because the sink has refused a batch, or ``notify_batch`` has postponed one.
BLOCKED: Final = 3
ENDED: Final = 4

_BLOCK_RANGES: Final = 64


class WatchSpec(NamedTuple):
    """What to watch, as in the request."""

    key: bytes
    #: Empty: only ``key``; ``\\0``: all keys from ``key`` on.
    range_end: bytes = b""
    #: 0: only new changes.
    start_revision: int = 0
    prev_kv: bool = False
    no_put: bool = False
    no_delete: bool = False
    #: Whether the sink accepts batches whose events are still on disk.  It must then also accept empty
    #: batches, with which the hub asks whether it has room.
    reads_disk: bool = False
    #: Identifies the client.  Clients take turns at catching up, however many watchers each has.
    client: bytes = b""


class Sink(Protocol):
    """Receives a watcher's events.  The hub calls it in its own thread, and it must not call the hub."""

    def deliver(self, watcher: "Watcher", revision: int, batch: EventBatch) -> bool:
        """Take events, or return False if there is no room; the hub then offers them again later.

        If a sink has no room for one watcher, the hub assumes that it has none for its other watchers.

        ``revision`` is for the response's header: the last of the revisions that a synced watcher gets
        together, or the current revision for a watcher that catches up.
        """

    def compacted(self, watcher: "Watcher", compact_revision: int) -> None:
        """The hub has ended the watcher, because the next revision that it needs was compacted."""


class Watcher:
    """One watch.  Only the hub may use its fields; others may read ``spec`` and ``sink``."""

    __slots__ = ("key", "next_revision", "options", "pending", "range_end", "sink", "spec", "state")

    def __init__(self, spec: WatchSpec, sink: Sink, next_revision: int) -> None:
        self.spec = spec
        self.sink = sink
        #: The options as bits.  Watchers of the same key or range with the same bits get the same events.
        self.options = spec.prev_kv | spec.no_put << 1 | spec.no_delete << 2 | spec.reads_disk << 3
        # An empty key stands for the lowest possible key, "\0".
        self.key = spec.key or b"\0"
        self.range_end = spec.range_end
        #: The first revision that the sink has not got yet.
        self.next_revision = next_revision
        self.state = UNSYNCED
        #: A batch that the sink refused, with its header revision and the next revision after it.
        self.pending: tuple[int, EventBatch, int] | None = None

    @property
    def is_synced(self) -> bool:
        """Whether the sink has taken everything up to the hub's revision."""
        return self.state == SYNCED

    def covers(self, key: bytes) -> bool:
        return key == self.key or (key > self.key and (self.range_end == FROM_KEY or key < self.range_end))


class Ranged(Protocol):
    """The attributes that the index needs of a watcher."""

    @property
    def key(self) -> bytes: ...

    @property
    def range_end(self) -> bytes: ...


W = TypeVar("W", bound=Ranged)


class Group(Generic[W]):
    """The watchers of one key or range, in the order in which they were added."""

    __slots__ = ("members", "range_end", "start", "wants_previous")

    def __init__(self, start: bytes, range_end: bytes) -> None:
        self.start = start
        self.range_end = range_end
        self.members: dict[W, None] = {}
        #: Whether any watcher in the group, even one removed since, has asked for ``prev_kv``.
        self.wants_previous = False


class WatcherIndex(Generic[W]):
    """A set of watchers that can be searched by key."""

    __slots__ = (
        "_by_key",
        "_by_prefix",
        "_count_by_length",
        "_groups",
        "_other_ranges",
        "_prefix_lengths",
        "_size",
    )

    def __init__(self) -> None:
        self._groups: dict[tuple[bytes, bytes], Group[W]] = {}
        self._by_key: dict[bytes, Group[W]] = {}
        self._by_prefix: dict[bytes, Group[W]] = {}
        #: The lengths of these prefixes, ascending, and how many prefixes have each.
        self._prefix_lengths: list[int] = []
        self._count_by_length: dict[int, int] = {}
        self._other_ranges: _Blocks[W] = _Blocks()
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[W]:
        for group in self._groups.values():
            yield from group.members

    def __contains__(self, watcher: W) -> bool:
        group = self._groups.get((watcher.key, watcher.range_end))
        return group is not None and watcher in group.members

    def add(self, watcher: W, wants_previous: bool = False) -> None:
        """Add a watcher that is not in the set."""
        bounds = (watcher.key, watcher.range_end)
        group = self._groups.get(bounds)
        if group is None:
            group = self._groups[bounds] = Group(*bounds)
            self._add_group(group)
        group.members[watcher] = None
        group.wants_previous = group.wants_previous or wants_previous
        self._size += 1

    def discard(self, watcher: W) -> bool:
        """Remove a watcher.  Return whether it was in the set."""
        bounds = (watcher.key, watcher.range_end)
        group = self._groups.get(bounds)
        if group is None or watcher not in group.members:
            return False
        del group.members[watcher]
        self._size -= 1
        if not group.members:
            del self._groups[bounds]
            self._remove_group(group)
        return True

    def clear(self) -> None:
        self.__init__()  # type: ignore[misc]

    def matches(self, key: bytes) -> list[Group[W]]:
        """Return the groups that watch ``key``."""
        found: list[Group[W]] = []
        group = self._by_key.get(key)
        if group is not None:
            found.append(group)
        by_prefix = self._by_prefix
        if by_prefix:
            size = len(key)
            for length in self._prefix_lengths:
                if length > size:
                    break
                group = by_prefix.get(key[:length])
                if group is not None:
                    found.append(group)
        if self._other_ranges:
            found.extend(self._other_ranges.containing(key))
        return found

    def wants_previous(self, key: bytes) -> bool:
        """Whether a watcher of ``key`` may need previous pairs."""
        return self._size > 0 and any(group.wants_previous for group in self.matches(key))

    def _add_group(self, group: Group[W]) -> None:
        start, range_end = group.start, group.range_end
        if not range_end:
            self._by_key[start] = group
        elif _is_prefix(start, range_end):
            self._by_prefix[start] = group
            if len(start) not in self._count_by_length:
                insort(self._prefix_lengths, len(start))
            self._count_by_length[len(start)] = self._count_by_length.get(len(start), 0) + 1
        else:
            self._other_ranges.add(group)

    def _remove_group(self, group: Group[W]) -> None:
        start, range_end = group.start, group.range_end
        if not range_end:
            del self._by_key[start]
        elif _is_prefix(start, range_end):
            del self._by_prefix[start]
            self._count_by_length[len(start)] -= 1
            if not self._count_by_length[len(start)]:
                del self._count_by_length[len(start)]
                self._prefix_lengths.remove(len(start))
        else:
            self._other_ranges.discard(group)


def _is_prefix(start: bytes, range_end: bytes) -> bool:
    return range_end == prefix_end(start)


class _Block(Generic[W]):
    __slots__ = ("groups", "max_end", "starts")

    def __init__(self, starts: list[bytes], groups: list[Group[W]]) -> None:
        self.starts = starts
        self.groups = groups
        self.max_end: bytes | None = b""
        self.update_max_end()

    def update_max_end(self) -> None:
        """Set ``max_end`` to the greatest end; None means that a range has no upper bound."""
        ends = [group.range_end for group in self.groups]
        self.max_end = None if FROM_KEY in ends else max(ends, default=b"")


class _Blocks(Generic[W]):
    """Ranges sorted by start, in blocks of at most ``2 * _BLOCK_RANGES``."""

    __slots__ = ("_blocks", "_first_starts")

    def __init__(self) -> None:
        self._blocks: list[_Block[W]] = []
        #: The first start of each block.
        self._first_starts: list[bytes] = []

    def __len__(self) -> int:
        return len(self._blocks)

    def add(self, group: Group[W]) -> None:
        if not self._blocks:
            self._blocks.append(_Block([group.start], [group]))
            self._first_starts.append(group.start)
            return
        block_at = max(0, bisect_right(self._first_starts, group.start) - 1)
        block = self._blocks[block_at]
        position = bisect_right(block.starts, group.start)
        block.starts.insert(position, group.start)
        block.groups.insert(position, group)
        block.update_max_end()
        if len(block.starts) > 2 * _BLOCK_RANGES:
            self._blocks[block_at : block_at + 1] = [
                _Block(block.starts[:_BLOCK_RANGES], block.groups[:_BLOCK_RANGES]),
                _Block(block.starts[_BLOCK_RANGES:], block.groups[_BLOCK_RANGES:]),
            ]
        self._first_starts = [other.starts[0] for other in self._blocks]

    def discard(self, group: Group[W]) -> None:
        # Also search earlier blocks, because equal starts may be in several blocks.
        first = max(0, bisect_left(self._first_starts, group.start) - 1)
        for block_at in range(first, bisect_right(self._first_starts, group.start)):
            block = self._blocks[block_at]
            if group in block.groups:
                position = block.groups.index(group)
                del block.groups[position]
                del block.starts[position]
                block.update_max_end()
                if not block.groups:
                    del self._blocks[block_at]
                self._first_starts = [other.starts[0] for other in self._blocks]
                return

    def containing(self, key: bytes) -> Iterable[Group[W]]:
        """Yield the groups whose range contains ``key``."""
        for block in self._blocks[: bisect_right(self._first_starts, key)]:
            if block.max_end is not None and block.max_end <= key:
                continue
            for group in block.groups[: bisect_right(block.starts, key)]:
                if group.range_end == FROM_KEY or key < group.range_end:
                    yield group
