"""Offers one request to each endpoint in turn, until one answers or it isn't safe to go on.

If a member doesn't answer a read for a while, the next one is asked too, and the first answer is used.
Logins, pauses and further rounds are the job of `connection`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Generic

from kvnode.status import StatusCode

from kvclient._transport.channel import Connection
from kvclient._transport.hedge import Hedge, HedgeTimer
from kvclient.errors import ConnectionFailedError, KvClientError, was_refused, without_frames
from kvclient.methods import Resp

__all__ = ["Round", "may_repeat"]

#: Gets the connections that were asked in place of another one, after one of them has answered.
OnBackupAnswer = Callable[[Sequence[Connection]], None]


def may_repeat(error: KvClientError, *, is_read: bool) -> bool:
    """Whether the request may be sent again.  A write may only if it certainly had no effect."""
    if isinstance(error, ConnectionFailedError) or was_refused(error.text):
        return True
    return is_read and error.code is StatusCode.UNAVAILABLE


class Round(Generic[Resp]):
    """One pass over the endpoints.  Its methods return None if none answered, and another round is safe."""

    def __init__(
        self, attempt: Callable[[Connection], Awaitable[Resp]], deadline_s: float, *, is_read: bool
    ) -> None:
        self._attempt = attempt
        self._deadline_s = deadline_s
        self._is_read = is_read
        #: The errors after which the request could go on to the next endpoint.
        self.failures: list[KvClientError] = []

    async def sequential(self, order: Sequence[Connection]) -> Resp | None:
        """Try the endpoints one by one; raise a failure after which the request must not be retried."""
        for connection in order:
            try:
                return await self._attempt(connection)
            except KvClientError as error:
                if not may_repeat(error, is_read=self._is_read):
                    raise
                self.failures.append(without_frames(error))
                if asyncio.get_running_loop().time() >= self._deadline_s:
                    break
        return None

    async def hedged(
        self, order: Sequence[Connection], timer: HedgeTimer, on_backup_answer: OnBackupAnswer
    ) -> Resp | None:
        """Like `sequential`, but without waiting long for slow endpoints.  Only for reads."""
        with Hedge(partial(self._ask_backups, order[1:], timer, on_backup_answer)) as hedge:
            try:
                return await hedge.race(self._attempt(order[0]), timer)
            except KvClientError as error:
                without_frames(error)
                if may_repeat(error, is_read=True):
                    self.failures.append(error)
                    has_time = timer.loop.time() < self._deadline_s
                    return await hedge.backup() if hedge.has_started or has_time else None
                # The hedged attempts have the same deadline, and one of them may have been answered in time.
                is_late = error.code is StatusCode.DEADLINE_EXCEEDED
                if not (is_late and hedge.has_started) or (response := await hedge.backup()) is None:
                    raise
        return response

    async def _ask_backups(
        self, backups: Sequence[Connection], timer: HedgeTimer, on_answer: OnBackupAnswer
    ) -> Resp | None:
        if len(backups) == 1:
            response = await self.sequential(backups)
        else:
            response = await self.hedged(backups, timer, on_answer)
        if response is not None:
            on_answer(backups)
        return response
