"""Schedules the replay of past events to lagging watchers.

A watcher is *behind* (etcd: unsynced) if it starts at an old revision, or if its stream had no room for
events.  The watch hub, which delivers the store's events, can replay the missed ones but has no timers.  So
this module calls the hub, in short steps between other requests.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import Steps

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["CatchUp"]

#: When a watcher has refused events, they are offered again after this time, or sooner if its stream
#: reports that there is room.
RETRY_S = 0.05


class CatchUp:
    """Calls the hub's ``catch_up`` in steps, while watchers are behind."""

    def __init__(self, member: Member) -> None:
        self._member = member
        #: The number of open streams.
        self.streams = 0
        self._is_serving = False
        self._retry_timer: asyncio.TimerHandle | None = None
        # Several callbacks: the Watch, Lock and Election services each have their own ``CatchUp``.
        member.hub.on_behind.append(self._schedule_retry)

    def stream_opened(self) -> None:
        """Count a stream.  Watchers are served only while a stream is open."""
        self.streams += 1
        self._schedule_retry()

    def stream_closed(self) -> None:
        """Stop counting a stream.  Retries stop when the last stream closes."""
        self.streams -= 1
        if not self.streams and self._retry_timer is not None:
            self._retry_timer.cancel()
            self._retry_timer = None

    def kick(self) -> None:
        """Serve watchers that are behind."""
        if not self._is_serving:
            self._is_serving = True
            this_scheduler().start(self._serve(), Priority.CLIENT)

    def _is_needed(self) -> bool:
        return self.streams > 0 and self._member.hub.needs_catch_up

    def _schedule_retry(self) -> None:
        """Keep a timer running for as long as any watcher is behind."""
        if self._retry_timer is None and self._is_needed():
            self._retry_timer = asyncio.get_running_loop().call_later(RETRY_S, self._retry)

    def _retry(self) -> None:
        self._retry_timer = None
        if self._is_needed():
            self._schedule_retry()
            self.kick()

    def _step(self) -> bool:
        """Run one catch-up step, and return whether work remains.

        A step may serve many watchers.  Only the first is charged for its CPU time, but the watchers take
        turns at being first.
        """
        hub = self._member.hub
        begun_s = time.thread_time()
        watcher = hub.next_unsynced
        has_more = hub.catch_up()
        if watcher is not None and (charge := getattr(watcher.sink, "charge", None)) is not None:
            charge(watcher, int((time.thread_time() - begun_s) * 1e6))
        return has_more

    def _serve(self) -> Steps[None]:
        try:
            while self._step():
                yield self._member.hub.catch_up_step
        finally:
            self._is_serving = False
