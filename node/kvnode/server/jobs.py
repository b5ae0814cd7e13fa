"""Runs and supervises a member's background jobs.

A job that fails is logged and started again after a pause.  If the disk is broken or the member must not go
on for another reason, the member ends with that error.  No job stops silently.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from kvnode.backoff import Backoff
from kvnode.server.errors import StartError
from kvnode.status import KvError
from kvnode.storage.errors import StorageClosedError, StorageError

__all__ = ["Job", "Jobs", "supervised"]

#: Returns when there is nothing left to do, for now or for good.
Job = Callable[[], Awaitable[None]]

#: Pause before a failed job restarts.  It doubles with each failure, up to LONGEST_PAUSE_S, and is reset once
#: the job has run for longer than LONGEST_PAUSE_S.
FIRST_PAUSE_S = 1.0
LONGEST_PAUSE_S = 60.0

log = logging.getLogger(__name__)


class Jobs:
    """Runs named background tasks, at most one for each name.

    Args:
        on_fatal: Gets the error if the member can't go on.
    """

    def __init__(self, on_fatal: Callable[[BaseException], None]) -> None:
        self._on_fatal = on_fatal
        #: The latest task of each name.
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._is_closed = False

    def start(self, name: str, job: Job) -> None:
        """Start a job, unless one of that name is running."""
        if not self._is_closed and not self.is_running(name):
            self._tasks = {other: task for other, task in self._tasks.items() if not task.done()}
            work = supervised(name, job, self._on_fatal)
            self._tasks[name] = asyncio.get_running_loop().create_task(work, name=name)

    def is_running(self, name: str) -> bool:
        """Return whether the job of this name was started and has not ended."""
        task = self._tasks.get(name)
        return task is not None and not task.done()

    async def close(self) -> None:
        """Cancel all jobs, and start no more."""
        self._is_closed = True
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def supervised(name: str, job: Job, on_fatal: Callable[[BaseException], None] | None = None) -> None:
    """Run a job until it has nothing left to do.

    ``on_fatal`` gets errors that must end the member; None for a job that has nothing to do with the disk.
    """
    now_s = asyncio.get_running_loop().time
    backoff = Backoff(FIRST_PAUSE_S, LONGEST_PAUSE_S)
    while True:
        begun_s = now_s()
        try:
            await job()
            return
        except Exception as error:
            if now_s() - begun_s > LONGEST_PAUSE_S:
                backoff.reset()
            if isinstance(error, KvError | StorageClosedError):  # closed: a snapshot has replaced the state
                log.warning("%s failed; retrying in %g s: %s", name, backoff.pause_s, error)
            elif on_fatal is not None and isinstance(error, StorageError | StartError):
                on_fatal(error)
                return
            else:
                log.exception("%s failed; retrying in %g s", name, backoff.pause_s)
        await asyncio.sleep(backoff.take_s())
