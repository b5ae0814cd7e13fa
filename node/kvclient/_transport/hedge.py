"""Races a backup against an attempt that is slow.  Most attempts are not, so only the backup gets a task."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Generic, Self, TypeVar

from kvclient._base.tasks import in_background

__all__ = ["Hedge"]

T = TypeVar("T")


class Hedge(Generic[T]):
    """The backup returns None if it has no answer.  The end of the ``with`` block cancels it."""

    def __init__(self, backup: Callable[[], Coroutine[Any, Any, T | None]]) -> None:
        self._start_backup = backup
        self._backup: asyncio.Task[T | None] | None = None
        self._racer: asyncio.Task[Any] | None = None
        self._has_interrupted = False

    @property
    def has_started(self) -> bool:
        return self._backup is not None

    async def race(self, attempt: Awaitable[T], delay_s: float) -> T | None:
        """Return the result of ``attempt``, unless the backup answers or raises first."""
        racer = self._racer = asyncio.current_task()
        assert racer is not None
        cancellations = racer.cancelling()
        timer = racer.get_loop().call_later(delay_s, self.backup)
        try:
            return await attempt
        except asyncio.CancelledError:
            if not self._has_interrupted or racer.cancelling() > cancellations + 1:
                raise
        finally:
            timer.cancel()
            self._racer = None
            if self._has_interrupted:
                racer.uncancel()
        return self.backup().result()

    def backup(self) -> asyncio.Task[T | None]:
        """Start the backup, unless it has started."""
        if self._backup is None:
            self._backup = in_background(self._start_backup())
            self._backup.add_done_callback(self._interrupt)
        return self._backup

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._backup is not None:
            self._backup.cancel()

    def _interrupt(self, backup: asyncio.Task[T | None]) -> None:
        if self._racer and not backup.cancelled() and (backup.exception() or backup.result() is not None):
            self._has_interrupted = self._racer.cancel()
