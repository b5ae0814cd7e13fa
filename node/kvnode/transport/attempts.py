"""Repeats attempts to connect until one succeeds, without waiting for the slow ones.

An attempt may last a whole election timeout, which a distant peer needs.  But it may also hang on an address
that the peer has left.  So further attempts run beside it, each with its own DNS look-up.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from kvnode.backoff import Backoff
from kvnode.net.dialing import STAGGER_S
from kvnode.server.polling import wait_for_event
from kvnode.transport.connection import PeerConnection

__all__ = ["Attempts"]

#: While attempts hang, a new one begins this often.
OVERLAP_S = 2.0
#: Beyond this number, the second oldest attempt is given up.  The oldest always gets its full time.
_MAX_RUNNING: Final = 4


class Attempts:
    """The attempts that lead to one connection.

    Args:
        attempt: Returns a URL and the connection to it, or None after a failure.
        connect_now: Set when the peer has shown that it is up.
        backoff: The pauses after failures.
    """

    def __init__(
        self,
        attempt: Callable[[], Awaitable[tuple[str, PeerConnection] | None]],
        connect_now: asyncio.Event,
        backoff: Backoff,
    ) -> None:
        self._attempt = attempt
        self._connect_now = connect_now
        self._backoff = backoff
        self._shortest_pause_s = backoff.pause_s
        self._running: list[asyncio.Task[None]] = []
        self._won: asyncio.Future[tuple[str, PeerConnection]] = asyncio.get_running_loop().create_future()

    async def first_success(self) -> tuple[str, PeerConnection]:
        """Return the first connection that works, and end the other attempts."""
        starter = asyncio.create_task(self._keep_starting())
        try:
            return await self._won
        except asyncio.CancelledError:
            if self._won.done() and not self._won.cancelled():
                self._won.result()[1].abort()
            raise
        finally:
            for task in (starter, *self._running):
                task.cancel()

    async def _keep_starting(self) -> None:
        while True:
            self._connect_now.clear()
            self._running = [task for task in self._running if not task.done()]
            if len(self._running) == _MAX_RUNNING:
                self._running.pop(1).cancel()
            newest = asyncio.create_task(self._try())
            self._running.append(newest)
            await self._wait_for(newest)
            if newest.done():
                # Always pause a little, or two members that refuse each other would connect in a tight loop.
                await asyncio.sleep(self._shortest_pause_s)
                await wait_for_event(self._connect_now, self._backoff.take_s() - self._shortest_pause_s)

    async def _wait_for(self, attempt: "asyncio.Task[None]") -> None:
        """Wait until the attempt has ended, or another one should begin beside it."""
        # A peer calls back when it is called, so an immediate reaction would double every connection.
        await asyncio.wait([attempt], timeout=STAGGER_S)
        called = asyncio.create_task(self._connect_now.wait())
        try:
            await asyncio.wait(
                [attempt, called], timeout=OVERLAP_S - STAGGER_S, return_when=asyncio.FIRST_COMPLETED
            )
        finally:
            called.cancel()

    async def _try(self) -> None:
        try:
            found = await self._attempt()
        except Exception as error:
            if not self._won.done():
                self._won.set_exception(error)
            return
        if found is not None and self._won.done():
            found[1].abort()
        elif found is not None:
            self._won.set_result(found)
