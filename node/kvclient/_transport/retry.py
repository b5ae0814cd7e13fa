"""Retries a write whose outcome is unknown.  The caller must know that a duplicate does no harm.

Retries that are always safe, such as those of reads, happen in ``connection``.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from kvnode.backoff import Backoff

from kvclient._transport.connection import Connections
from kvclient.errors import KvClientError, is_temporary, without_frames

__all__ = ["Repeater", "is_temporary"]

T = TypeVar("T")


class Repeater:
    """Sends one write until it is answered.  It retries only after an attempt whose outcome is unknown.

    ``timeout_s`` is a hard deadline.  Without it, the retries end when the client's timeout has passed and a
    majority of the endpoints was tried, with at least two attempts.  The timeout alone would not do, because
    one attempt on a frozen member uses it up.
    """

    def __init__(self, connections: Connections, timeout_s: float | None = None) -> None:
        self._now = asyncio.get_running_loop().time
        self._is_limited = timeout_s is not None
        self._deadline_s = self._now() + (connections.timeout_s if timeout_s is None else timeout_s)
        self._min_attempts = 1 if self._is_limited else max(len(connections.endpoints) // 2 + 1, 2)
        #: Whether an unanswered copy may have been applied, or may still arrive.
        self.is_in_doubt = False

    @property
    def timeout_s(self) -> float | None:
        """The timeout for the next attempt."""
        return self._deadline_s - self._now() if self._is_limited else None

    async def send(self, attempt: Callable[[], Awaitable[T]]) -> T:
        backoff, attempts = Backoff(0.02, 0.5), 0
        while True:
            try:
                return await attempt()
            except KvClientError as error:
                attempts += 1
                self.is_in_doubt |= error.is_maybe_applied
                is_out_of_time = (
                    attempts >= self._min_attempts and self._now() + backoff.pause_s >= self._deadline_s
                )
                if is_out_of_time or not (self.is_in_doubt and is_temporary(error)):
                    error.is_maybe_applied = self.is_in_doubt
                    raise
                without_frames(error)  # clears the error's traceback
            await asyncio.sleep(backoff.take_s())
