"""Retries an archiver's failed jobs, with exponential backoff."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from kvnode.backoff import Backoff

from kvtools.backup.claims import SupersededError
from kvtools.backup.status import FAILURES, Status
from kvtools.changes.errors import ForeignArchiveError

__all__ = ["retry"]

T = TypeVar("T")

_FIRST_RETRY_S: Final = 0.2
_MAX_RETRY_S: Final = 2.0


async def retry(
    status: Status, job: str, work: Callable[[], Awaitable[T]], max_wait_s: float = _MAX_RETRY_S
) -> T:
    """Retry the work until it succeeds, and show its errors in the status."""
    backoff = Backoff(_FIRST_RETRY_S, max_wait_s)
    while True:
        try:
            result = await work()
        except (ForeignArchiveError, SupersededError):
            raise
        except FAILURES as error:
            if job not in status.errors:
                backoff.reset()
            status.note_failure(job, error)
        else:
            status.note_success(job)
            return result
        await asyncio.sleep(backoff.take_s())
