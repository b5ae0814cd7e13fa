"""Backpressure for large responses: they wait until clients have read earlier ones.

A member builds responses faster than a network delivers them.  If it answered a burst of large reads at once,
the memory budget would run out, and the client would lose its connection with all its watches.  So while
unread responses hold more memory than a threshold, new ones wait in a fair queue.

A client that never reads must not block that queue.  Whenever nothing could be sent for ``MAX_STALL_S``, the
threshold is raised, so others wait a few seconds at most.  The transport eventually disconnects such a
client.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from kvnode.api.load.fair_queue import FairQueue
from kvnode.api.load.flow import Flow
from kvnode.api.port import Call
from kvnode.server.memory.client_budget import MemoryBudget

__all__ = ["SMALL_BYTES", "AnswerQueue"]

#: An answer of up to this size never waits.
SMALL_BYTES: Final = 32 * 1024
#: If no answer could be sent for this long, the threshold rises.
MAX_STALL_S: Final = 1.0
POLL_INTERVAL_S: Final = 0.005


class AnswerQueue:
    """The large answers of one member that wait for memory."""

    def __init__(self, memory: MemoryBudget, flow_of: Callable[[Call], Flow]) -> None:
        self._memory = memory
        self._flow_of = flow_of
        self._waiting: FairQueue[tuple[Call, Callable[[], None]]] = FairQueue()
        #: How far the threshold has risen.
        self._tolerated_bytes = 0
        self._last_sent_s = 0.0

    def must_wait(self) -> bool:
        """Return whether a large answer has to join the queue."""
        return self._waiting.count > 0 or self._is_over_threshold()

    def join(self, call: Call, resume: Callable[[], None]) -> None:
        """Call ``resume`` once there is room, or soon after the call is cancelled.  It must not raise."""
        if not self._waiting.count:
            loop = asyncio.get_running_loop()
            self._last_sent_s = loop.time()
            loop.call_soon(self._advance)
        self._waiting.push(self._flow_of(call), (call, resume))

    async def wait(self, call: Call) -> None:
        """Return once there is room."""
        if self.must_wait():
            has_room = asyncio.Event()
            self.join(call, has_room.set)
            await has_room.wait()

    def _is_over_threshold(self) -> bool:
        """Whether unread answers hold more memory than their budget has left, plus the tolerated bytes."""
        answers = self._memory.answers
        excess_bytes = answers.held_bytes - max(answers.reserve_bytes, answers.room_bytes)
        if excess_bytes <= 0:
            self._tolerated_bytes = 0
        return excess_bytes > self._tolerated_bytes

    def _advance(self) -> None:
        """Resume one answer per turn of the event loop, so that its memory is counted before the next one."""
        loop = asyncio.get_running_loop()
        call, resume = self._waiting.peek()
        if not call.is_cancelled:
            if self._is_over_threshold() and loop.time() - self._last_sent_s < MAX_STALL_S:
                loop.call_later(POLL_INTERVAL_S, self._advance)
                return
            while self._is_over_threshold():
                self._tolerated_bytes += max(SMALL_BYTES, self._memory.answer_bytes)
            self._last_sent_s = loop.time()
        self._waiting.pop()
        if self._waiting.count:
            loop.call_soon(self._advance)
        resume()
