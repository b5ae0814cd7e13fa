"""Runs a coroutine function in whichever process leads an election."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Final

from kvclient._base.tasks import Releases, in_background
from kvclient._recipes.tenure import Tenure
from kvclient._transport.connection import is_cancelled
from kvclient.errors import ClientClosedError, KvClientError

__all__ = ["LeaderJob"]

logger = logging.getLogger("kvclient.election")

# The pause before the next campaign, so that a job that always fails doesn't flood the cluster and the log.
_PAUSE_S: Final = 1.0
# A function that swallows its cancellation holds up the shutdown.  The log says so at this interval.
_SLOW_END_S: Final = 10.0


class LeaderJob:
    """Campaigns again and again during an ``async with`` block, and runs ``function`` once in each term.

    ``term`` returns a block that is entered once this process leads, and that resigns at its end.
    All jobs of one candidate share ``campaigns``, which has the task of the one that runs.
    """

    def __init__(
        self,
        name: str,
        term: Callable[[], AbstractAsyncContextManager[Tenure]],
        function: Callable[[], Awaitable[object]],
        releases: Callable[[], Releases],
        campaigns: set[asyncio.Task[None]],
    ) -> None:
        self._name = name
        self._term = term
        self._function = function
        self._releases = releases
        self._campaigns = campaigns
        self._task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> None:
        if self._campaigns:
            # The first job to end would resign for both, and the next leader would run beside the other.
            raise RuntimeError(
                f"this candidate for {self._name!r} has a job already: run both functions in one job,"
                " or give each job an election with its own name"
            )
        self._task = in_background(self._campaign())
        self._campaigns.add(self._task)
        self._task.add_done_callback(self._campaigns.discard)
        self._releases().at_close.add(self._stop)

    async def __aexit__(self, *_: object) -> None:
        await self._releases().run(self._stop())

    async def _stop(self) -> None:
        self._releases().at_close.discard(self._stop)
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    async def _campaign(self) -> None:
        has_warned = False
        while self._task is asyncio.current_task():
            try:
                async with self._term() as tenure:
                    has_warned = False
                    await self._lead(tenure)
            except ClientClosedError:
                return
            except Exception as error:
                # An outage is logged once.  Anything else needs a person, so it is logged each time.
                if not (has_warned and isinstance(error, KvClientError) and error.is_temporary):
                    logger.warning(
                        "the campaign for %r has failed, and starts again: %s", self._name, str(error)
                    )
                has_warned = True
            await asyncio.sleep(_PAUSE_S)

    async def _lead(self, tenure: Tenure) -> None:
        """Return when the term or a failed function has ended, but never while the function runs."""
        ending = in_background(tenure._ended())
        work = in_background(self._work(ending))
        try:
            await asyncio.wait([ending])
        finally:
            ending.cancel()
            work.cancel()
            # Resigning before the function has cleaned up would let the next leader run beside it.
            cancellation = None
            while not work.done():
                try:
                    if not (await asyncio.wait([work], timeout=_SLOW_END_S))[0]:
                        logger.warning("the job of %r still runs, although it was cancelled", self._name)
                except asyncio.CancelledError as error:
                    cancellation = error
            if cancellation:
                raise cancellation

    async def _work(self, ending: asyncio.Task[None]) -> None:
        try:
            await self._function()
        except (Exception, asyncio.CancelledError) as error:
            # A CancelledError may also come from a task that the function has cancelled and awaited.
            if isinstance(error, Exception) or not is_cancelled():
                is_outage = isinstance(error, KvClientError) and error.is_temporary
                text = "the job of %r has failed, so this process resigns and campaigns again: %s"
                logger.error(text, self._name, str(error), exc_info=not is_outage)
            ending.cancel()
