"""One timer for the deadlines of all calls."""

from __future__ import annotations

import asyncio
from heapq import heapify, heappop, heappush
from itertools import count
from typing import Final, Protocol

from kvnode.base.turn import Turn

__all__ = ["Deadlines", "Waiting"]

#: How late a deadline may be noticed, so that one timer can serve many.
RESOLUTION_S: Final = 0.01


class Waiting(Protocol):
    """A call with a deadline."""

    is_over: bool

    def deadline_passed(self) -> None:
        """Called when the deadline has passed, unless the call ``is_over``."""


class Deadlines:
    """Tells calls when their deadline has passed.

    Most calls end long before their deadline.  Their entries stay in the heap, and are removed lazily.
    """

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._loop = asyncio.get_running_loop()
        self._heap: list[tuple[float, int, Waiting]] = []
        self._order = count()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = 0.0
        #: When the heap has more entries than this, the entries of finished calls are removed.
        self._prune_above = 1024

    def add(self, call: Waiting, deadline_s: float) -> None:
        """Watch a call's deadline, given on the event loop's clock."""
        heappush(self._heap, (deadline_s, next(self._order), call))
        if len(self._heap) > self._prune_above:
            self._drop_finished()
        if self._timer is None or deadline_s < self._timer_s:
            self._arm(deadline_s)

    def close(self) -> None:
        """Forget all deadlines."""
        self._heap.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _drop_finished(self) -> None:
        self._heap = [entry for entry in self._heap if not entry[2].is_over]
        heapify(self._heap)
        self._prune_above = max(1024, 2 * len(self._heap))

    def _arm(self, deadline_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_s = deadline_s + RESOLUTION_S
        self._timer = self._loop.call_at(self._timer_s, self._check)

    def _check(self) -> None:
        if self._timer is not None:
            self._timer.cancel()  # ``add`` may have set a new timer since this check was postponed
            self._timer = None
        now_s = self._loop.time()
        heap = self._heap
        while heap and (heap[0][0] <= now_s or heap[0][2].is_over):
            # Clients have used up their time in this event loop iteration.  Continue in a later iteration.
            if self._turn.is_over():
                self._turn.postpone(self._check)
                return
            call = heappop(heap)[2]
            if not call.is_over:
                call.deadline_passed()
        if heap:
            self._arm(heap[0][0])
