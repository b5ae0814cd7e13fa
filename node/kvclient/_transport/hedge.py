"""Hedged requests: if an attempt is slow, a backup attempt starts, and the first answer wins.

Most attempts are fast, so they run in the caller's task.  Only the backup gets a separate task.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import copy_context
from typing import Any, Generic, Self, TypeVar

from kvclient._base.tasks import in_background

__all__ = ["Hedge", "HedgeTimer"]

T = TypeVar("T")


class HedgeTimer:
    """One shared timer that starts all due backups.  A timer per read would cost 5 % more CPU."""

    def __init__(self, delay_s: float) -> None:
        self.loop = asyncio.get_running_loop()
        self._delay_s = delay_s
        #: The earliest comes first, because all have the same delay.
        self._due_s: dict[Hedge[Any], float] = {}
        self._is_set = False

    def add(self, hedge: "Hedge[Any]") -> None:
        self._due_s[hedge] = self.loop.time() + self._delay_s
        if not self._is_set:
            self._is_set = True
            self.loop.call_later(self._delay_s, self._expire)

    def discard(self, hedge: "Hedge[Any]") -> None:
        self._due_s.pop(hedge, None)

    def _expire(self) -> None:
        for hedge, due_s in list(self._due_s.items()):
            if due_s > self.loop.time():
                self.loop.call_at(due_s, self._expire)
                return
            del self._due_s[hedge]
            hedge.context.run(hedge.backup)
        self._is_set = False


class Hedge(Generic[T]):
    """One hedged request.  ``backup`` returns None if it has no answer.  Leaving ``with`` cancels it."""

    def __init__(self, backup: Callable[[], Coroutine[Any, Any, T | None]]) -> None:
        self.context = copy_context()
        self._start_backup = backup
        self._backup: asyncio.Task[T | None] | None = None
        self._caller_task: asyncio.Task[Any] | None = None
        self._has_interrupted = False

    @property
    def has_started(self) -> bool:
        return self._backup is not None

    async def race(self, attempt: Awaitable[T], timer: HedgeTimer) -> T | None:
        """Return the result of ``attempt``, unless the backup answers or raises first."""
        caller_task = self._caller_task = asyncio.current_task(timer.loop)
        assert caller_task is not None
        cancellations = caller_task.cancelling()
        timer.add(self)
        try:
            return await attempt
        except asyncio.CancelledError:
            # Swallow only the one cancellation that came from `_interrupt`.
            if not self._has_interrupted or caller_task.cancelling() > cancellations + 1:
                raise
        finally:
            timer.discard(self)
            self._caller_task = None
            if self._has_interrupted:
                caller_task.uncancel()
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
        if (
            self._caller_task
            and not backup.cancelled()
            and (backup.exception() or backup.result() is not None)
        ):
            self._has_interrupted = self._caller_task.cancel()
