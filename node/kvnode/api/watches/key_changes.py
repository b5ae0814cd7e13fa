"""A watch inside the member, for a coroutine that takes events at its own pace."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING

from kvnode.api.watches.catch_up import CatchUp
from kvnode.mvcc.watch import Watcher, WatchSpec

if TYPE_CHECKING:
    from kvnode.mvcc.events import Event, EventBatch
    from kvnode.server.member import Member

__all__ = ["KeyChanges"]

#: The maximum number of queued batches.  The hub offers further batches again later.
QUEUE_BATCHES = 64


class KeyChanges:
    """One watch.  Use it as a context manager, which cancels the watch on exit."""

    def __init__(self, member: Member, catch_up: CatchUp, spec: WatchSpec) -> None:
        self._member = member
        self._catch_up = catch_up
        self._batches: deque[EventBatch] = deque()
        self._wakeup = asyncio.Event()
        self._is_compacted = False
        self._has_refused_batch = False
        catch_up.stream_opened()
        self._watcher = member.hub.create(spec, self)

    def __enter__(self) -> KeyChanges:
        return self

    def __exit__(self, *_: object) -> None:
        self._member.hub.cancel(self._watcher)
        self._catch_up.stream_closed()
        while self._batches:
            self._member.hub.held.release(self._batches.pop())

    async def next(self) -> tuple[Event, ...]:
        """Wait for events and return them.  An empty result means that a compaction has ended the watch."""
        while not self._batches:
            if self._is_compacted:
                return ()
            self._wakeup.clear()
            await self._wakeup.wait()
        batch = self._batches.popleft()
        self._member.hub.held.release(batch)
        if self._has_refused_batch:
            self._has_refused_batch = False
            self._catch_up.kick()
        return batch.events

    # Called by the watch hub.

    def deliver(self, watcher: Watcher, revision: int, batch: EventBatch) -> bool:
        """Queue events for the coroutine; refuse them if it is far behind."""
        if len(self._batches) >= QUEUE_BATCHES or not self._member.hub.held.hold(
            batch, batch.memory_bytes, may_refuse=bool(self._batches)
        ):
            self._has_refused_batch = True
            return False
        self._batches.append(batch)
        self._wakeup.set()
        return True

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """End the watch, because the next events are gone."""
        self._is_compacted = True
        self._wakeup.set()
