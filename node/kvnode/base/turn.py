"""Limits the time that clients may use in each turn of the event loop; peers and timers get the rest.

A turn is one iteration of the event loop.  This module is below all layers, because both transports and
services use it.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

__all__ = ["CANCEL_S", "TURN_S", "URGENT_SHARES", "Turn"]

#: A turn accepts no more requests after this time; answering the accepted ones may take as long again.
TURN_S: Final = 0.01
#: Lease renewals are postponed only once a turn has taken this many times its limit.
URGENT_SHARES: Final = 2.0
#: A woken task runs later, so its time can't be measured when it is woken.  This estimate is charged to the
#: turn instead.  For comparison, a health probe takes 0.2 ms and /metrics 3 ms.
TASK_S: Final = 0.001
#: The same kind of estimate for cancelling a task.  A watch's task takes 20 to 50 us to end.
CANCEL_S: Final = 0.00005


class Turn:
    """The limit for all requests of a member; ``Scheduler.turn`` is the shared instance.

    It measures time, because sizes say little about the cost: a few bytes may request a lot of work.
    """

    __slots__ = ("_begun_s", "_clock", "_is_postponed_first", "_limit_s", "_postponed_work", "_waiting_tasks")

    def __init__(self, limit_s: float = TURN_S, clock: Callable[[], float] = time.perf_counter) -> None:
        self._limit_s = limit_s
        self._clock = clock
        #: When clients first asked for anything in this turn, or None if they haven't yet.
        self._begun_s: float | None = None
        #: Work that waits for a later turn: callbacks of connections (``postpone``), and tasks (``next``).
        #: The two queues alternate in being served first.  With a single queue, a call that has already
        #: waited behind a thousand connections to be accepted would wait behind them again to run.
        self._postponed_work: deque[Callable[[], None]] = deque()
        self._waiting_tasks: deque[Callable[[], None]] = deque()
        self._is_postponed_first = False

    def is_over(self, shares: float = 1.0) -> bool:
        """Whether clients have used up their share of this turn; ``shares`` multiplies the limit."""
        now_s = self._clock()
        if self._begun_s is None:
            self._begun_s = now_s
            asyncio.get_running_loop().call_soon(self._end)
            return False
        return now_s - self._begun_s > shares * self._limit_s

    def charge(self, cost_s: float) -> None:
        """Count time that clients' work will take later in this turn."""
        if self._begun_s is not None:
            self._begun_s -= cost_s

    def postpone(self, work: Callable[[], None]) -> None:
        """Call ``work`` in a later turn.  Use this only after ``is_over`` has returned True."""
        self._postponed_work.append(work)

    async def next(self) -> None:
        """Wait for a turn that has time left, in order of arrival."""
        if self.is_over():
            waiter = asyncio.get_running_loop().create_future()
            self._waiting_tasks.append(partial(self._wake, waiter))
            await waiter

    def _wake(self, waiting: asyncio.Future[None]) -> None:
        if not waiting.done():
            waiting.set_result(None)
            # The task runs only after `_end` has gone through the postponed work, so charge it now.
            self.charge(TASK_S)

    def _end(self) -> None:
        """Begin a new turn with the postponed work, now that all readable sockets have been read."""
        self._begun_s = None
        if self._postponed_work or self._waiting_tasks:
            self._is_postponed_first = not self._is_postponed_first
            self._run(self._postponed_work if self._is_postponed_first else self._waiting_tasks)
            self._run(self._waiting_tasks if self._is_postponed_first else self._postponed_work)

    def _run(self, queue: deque[Callable[[], None]]) -> None:
        while queue and not self.is_over():
            queue.popleft()()
