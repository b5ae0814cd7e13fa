"""Runs a coroutine function in whichever process leads an election."""

import asyncio
import inspect
import logging
import sys
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from typing import Any, Final

from kvclient._base.mistakes import warn_of_unused_job
from kvclient._base.tasks import Releases, in_background
from kvclient._recipes.tenure import Tenure
from kvclient._transport.channel import is_cancelled
from kvclient.errors import ClientClosedError, KvClientError

__all__ = ["LeaderJob"]

logger = logging.getLogger("kvclient.election")

# The pause before the next campaign, so that a job that always fails doesn't flood the cluster and the log.
_PAUSE_S: Final = 1.0
# A function that swallows its cancellation holds up the shutdown.  The log says so at this interval.
_SLOW_END_S: Final = 10.0

# The jobs that the running code is a part of.  Tasks that a job starts inherit this.
_enclosing: Final[ContextVar[tuple[object, ...]]] = ContextVar("kvclient jobs", default=())


class _Work(asyncio.Task[None]):
    """The task of a job's function.  It is cancelled only once, because a second time would cut its cleanup.

    At its end, ``asyncio.run`` cancels all tasks, which may be before or after `stop`.
    """

    is_stopping = False

    def stop(self) -> None:
        if not self.is_stopping:
            self.cancel()
            self.is_stopping = True

    def cancel(self, msg: Any = None) -> bool:
        # Only ``asyncio.run`` cancels while the loop stands still.  Timeouts in the cleanup still work.
        if not self.get_loop().is_running():
            if self.is_stopping:
                return False
            self.is_stopping = True
        return super().cancel(msg)


class LeaderJob:
    """Campaigns again and again during an ``async with`` block, and runs ``function`` once in each term.

    ``term`` returns a block that is entered once this process leads, and that resigns at its end.
    All jobs of one candidate share ``running``, which has the one that runs.
    """

    _was_entered = False

    def __init__(
        self,
        name: str,
        term: Callable[[], AbstractAsyncContextManager[Tenure]],
        function: Callable[[], Awaitable[object]],
        releases: Callable[[], Releases],
        running: set["LeaderJob"],
    ) -> None:
        self._name = name
        self._term = term
        self._function = function
        self._releases = releases
        self._running = running
        self._task: asyncio.Task[None] | None = None
        #: The function's task, during a term.
        self._work: _Work | None = None
        #: The calls of `end_term` that the term must wait for.
        self._leaving: set[asyncio.Task[None]] = set()
        self._is_refused = False

    async def __aenter__(self) -> None:
        self._was_entered = True
        if self._running:
            # The first job to end would resign for both, and the next leader would run beside the other.
            raise RuntimeError(
                f"this candidate for {self._name!r} has a job already: run both functions in one job,"
                " or give each job an election with its own name"
            )
        self._task = in_background(self._campaign())
        self._running.add(self)
        self._task.add_done_callback(lambda _: self._running.discard(self))
        self._releases().at_close.add(self._stop)

    async def __aexit__(self, *_: object) -> None:
        await self._releases().run(self._stop())

    def __del__(self, is_exiting: Callable[[], bool] = sys.is_finalizing) -> None:
        if not (self._was_entered or is_exiting()):
            warn_of_unused_job(self._name)

    async def end_term(self, leave: Callable[[], Awaitable[None]]) -> None:
        """Cancel the function if it runs, and call ``leave`` once it has ended."""
        work = self._work
        if work is None or work.done():
            await leave()
            return

        async def leave_later() -> None:
            await self._outlast(work)
            await leave()

        work.stop()
        leaving = in_background(leave_later())  # It goes on if the caller is cancelled.
        self._leaving.add(leaving)
        leaving.add_done_callback(self._leaving.discard)
        if work in _enclosing.get():
            await asyncio.sleep(0)  # The function can't wait for its own end.  It gets its cancellation here.
        else:
            await asyncio.wait([leaving])
            leaving.result()

    async def _stop(self) -> None:
        self._releases().at_close.discard(self._stop)
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    async def _campaign(self) -> None:
        has_warned = False
        while self._task is asyncio.current_task() and not self._is_refused:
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
                        "the campaign for %r failed, and will be retried: %s", self._name, str(error)
                    )
                has_warned = True
            await asyncio.sleep(_PAUSE_S)

    async def _lead(self, tenure: Tenure) -> None:
        """Return when the term or a failed function has ended, but never while the function runs."""
        ending = in_background(tenure._ended())
        work = self._work = _Work(self._call(ending))
        try:
            await asyncio.wait([ending])
        finally:
            # If the program has cancelled all tasks, the function has its cancellation already.
            work.is_stopping |= bool(ending.cancelling() and work.cancelling())
            work.stop()
            ending.cancel()
            # Resigning before the function has cleaned up would let the next leader run beside it.
            cancellation = None
            while not work.done() or self._leaving:
                tenure._session._resume_renewing()
                try:
                    await (asyncio.wait(self._leaving) if self._leaving else self._outlast(work))
                except asyncio.CancelledError as error:
                    cancellation = error
            self._work = None
            if cancellation:
                raise cancellation

    async def _outlast(self, work: _Work) -> None:
        while not (await asyncio.wait([work], timeout=_SLOW_END_S))[0]:
            logger.warning("the job of %r still runs, although it was cancelled", self._name)

    async def _call(self, ending: asyncio.Task[None]) -> None:
        _enclosing.set((*_enclosing.get(), asyncio.current_task()))
        try:
            # Only its result tells a plain function from one that returns a coroutine, such as a lambda.
            result: object = self._function()
            if inspect.isawaitable(result):
                await result
                return
            self._is_refused = True
            text = "the job of %r is a plain function, so this process leaves the election: use `async def`"
            logger.error(text, self._name)
        except (Exception, asyncio.CancelledError) as error:
            # A CancelledError may also come from a task that the function has cancelled and awaited.
            if isinstance(error, Exception) or not is_cancelled():
                is_outage = isinstance(error, KvClientError) and error.is_temporary
                text = "the job of %r has failed, so this process resigns and campaigns again: %s"
                logger.error(text, self._name, str(error), exc_info=not is_outage)
        ending.cancel()
