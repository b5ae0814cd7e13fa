"""Moves a client to a standby cluster that has taken over, once the mounted Secret has its endpoints.

The old cluster still answers reads and keeps watches open, so the client sees no failure and must poll.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from kvnode.status import ReasonCode, StatusCode

from kvclient._transport.forking.gate import DropStream, Gate
from kvclient.errors import KvClientError

__all__ = ["LOOK_S", "StreamMover", "is_fenced"]

#: How often a client that is in use reads its Secret.
LOOK_S: Final = 1.0


def is_fenced(error: KvClientError) -> bool:
    """Whether a write hit the fence that blocks a cluster's writes once its standby takes over.

    Below feature level 2, the fence is a CORRUPT alarm, which gives DATA_LOSS.
    """
    return error.code is StatusCode.DATA_LOSS or ReasonCode.SWITCHED.numbers_in(error.text) is not None


class StreamMover:
    """Drops a stream once the client has left its cluster.  The stream's owner then opens a new one."""

    def __init__(self, is_left: Callable[[], bool], drop: DropStream, gate: Gate) -> None:
        self._is_obsolete = is_left
        self._drop = drop
        self._gate = gate
        self._next: asyncio.TimerHandle | asyncio.Task[None] = self._schedule_poll()

    def cancel(self) -> None:
        self._next.cancel()

    def _schedule_poll(self) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(LOOK_S, self._poll)

    def _poll(self) -> None:
        self._next = asyncio.create_task(self._move()) if self._is_obsolete() else self._schedule_poll()

    async def _move(self) -> None:
        await self._gate.until_interruptible()
        # Dropping the stream calls `cancel`, which cancels ``_next``.  Point ``_next`` at a timer first, so
        # that this task doesn't cancel itself.
        self._next = self._schedule_poll()
        await self._drop()
