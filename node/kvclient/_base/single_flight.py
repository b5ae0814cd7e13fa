"""Lets concurrent callers share one request, such as a login."""

import asyncio
from collections.abc import Awaitable, Callable
from copy import copy

from kvclient.errors import KvClientError

__all__ = ["SingleFlight"]


class SingleFlight:
    """Runs one attempt at a time.  If it fails, all callers that were waiting at its start get the error.

    With a plain lock, the callers would time out one after another during an outage.
    """

    def __init__(self) -> None:
        self._locks: dict[asyncio.AbstractEventLoop, asyncio.Lock] = {}
        self._attempts = 0
        self._last_error: KvClientError | None = None

    @property
    def lock(self) -> asyncio.Lock:
        """The lock of the running event loop.  A client may outlive a loop, and a lock can't."""
        if (loop := asyncio.get_running_loop()) not in self._locks:
            self._locks = {loop: asyncio.Lock()}
        return self._locks[loop]

    async def run(self, attempt: Callable[[], Awaitable[None]], is_needed: Callable[[], bool]) -> None:
        attempts_on_arrival = self._attempts
        async with self.lock:
            if not is_needed():
                return
            if self._last_error and self._attempts > attempts_on_arrival:
                raise copy(self._last_error)
            self._attempts += 1
            self._last_error = None
            try:
                await attempt()
            except KvClientError as error:
                self._last_error = copy(error)  # without its traceback
                raise
