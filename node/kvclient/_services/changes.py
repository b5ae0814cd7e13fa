"""Turns the batches of a `Watcher` into single changes, for a loop or for a callback."""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from typing import Final, Self, TypeAlias

from kvclient._base.tasks import in_background, isolated
from kvclient._services.callbacks import check_callback, notify_async
from kvclient._services.watch import Watcher
from kvclient.errors import ClientClosedError, KvClientError, as_client_error
from kvclient.records import Change

__all__ = ["NOT_ITERABLE", "OnChange", "Watch", "check_watch", "log_failure", "logger"]

logger = logging.getLogger(__name__)

OnChange: TypeAlias = Callable[[Change], object]

NOT_ITERABLE: Final = "this watch gives its changes to its callback, so it can't be iterated"


class Watch:
    """An async iterator of `Change`, like `kvclient.sync.Watch`.

        async with kv.watch_prefix("jobs/") as changes:
            async for change in changes:
                print(change.record.key)

    ``async with`` waits until the server has started the watch, and ends it afterwards.

    Attributes:
        error: Why a watch with a callback has failed.  ``close`` raises it.
    """

    def __init__(self, watcher: Watcher, callback: OnChange | None = None) -> None:
        self._watcher = watcher
        self._changes: deque[Change] = deque()
        self.error: KvClientError | None = None
        self._failure: Exception | None = None
        self._calling: asyncio.Task[None] | None = None
        if callback is not None:
            self._starting = in_background(watcher._started())
            self._calling = in_background(self._run_callbacks(callback))

    async def close(self) -> None:
        """End the watch, and wait for a running callback."""
        await self._watcher.close()
        if self._calling and self._calling is not asyncio.current_task():
            await asyncio.wait([self._calling])
        if self._failure:
            raise self._failure

    async def __aenter__(self) -> Self:
        await (isolated(self._starting) if self._calling else self._watcher.__aenter__())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        if self._calling:
            raise RuntimeError(NOT_ITERABLE)
        while not self._changes:
            self._changes.extend((await anext(self._watcher)).changes)
        return self._changes.popleft()

    async def _run_callbacks(self, callback: OnChange) -> None:
        try:
            await self._starting
            async for batch in self._watcher:
                for change in batch.changes:
                    await notify_async(callback, change)
                    if self._watcher._is_closed:
                        return
        except ClientClosedError:
            pass
        except Exception as error:
            self._failure, self.error = error, as_client_error(error)
            log_failure(error)


def check_watch(timeout_s: float | None, callback: OnChange | None, *, can_await: bool = True) -> None:
    check_callback("callback", callback, can_await=can_await)
    if timeout_s is not None and callback is not None:
        raise ValueError("give a watch either timeout_s or callback, not both")


def log_failure(error: Exception) -> None:
    logger.error("a watch has failed, so its callback gets no more changes: %s", error)
