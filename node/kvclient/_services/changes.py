"""Turns the batches of a `Watcher` into single changes, for a loop or for a callback."""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from typing import Final, NoReturn, Self, TypeAlias

from kvclient._base.tasks import in_background, isolated
from kvclient._services.callbacks import notify_async
from kvclient._services.watch import Watcher
from kvclient.errors import ClientClosedError, KvClientError, as_client_error
from kvclient.records import Change

__all__ = ["NOT_ITERABLE", "CallingWatcher", "OnChange", "Watch", "log_failure"]

logger = logging.getLogger(__name__)

OnChange: TypeAlias = Callable[[Change], object]

NOT_ITERABLE: Final = "this watch gives its changes to its callback, so it can't be iterated"


class Watch:
    """An async iterator of `Change`, like `kvclient.sync.Watch`.  ``Watch(client.watch(key))`` makes one.

        async with kv.watch_prefix("jobs/") as changes:
            async for change in changes:
                print(change.record.key)

    ``async with`` waits until the server has started the watch, and ends it afterwards.
    """

    def __init__(self, watcher: Watcher) -> None:
        self._watcher = watcher
        self._changes: deque[Change] = deque()

    @property
    def error(self) -> KvClientError | None:
        """Why a watch with a callback has failed.  ``close`` raises it."""
        return self._watcher.error

    async def close(self) -> None:
        await self._watcher.close()

    async def __aenter__(self) -> Self:
        await self._watcher.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        while not self._changes:
            self._changes.extend((await anext(self._watcher)).changes)
        return self._changes.popleft()


class CallingWatcher(Watcher):
    """A watcher whose own task gives each change to a callback."""

    _failure: Exception | None = None

    def start(self, callback: OnChange) -> Self:
        self._start_now()
        self._start_task = in_background(self._started())
        self._callback_task = in_background(self._run_callbacks(callback))
        return self

    async def __aenter__(self) -> Self:
        return await isolated(self._start_task)

    async def __anext__(self) -> NoReturn:
        raise RuntimeError(NOT_ITERABLE)

    async def close(self) -> None:
        """End the watch, and wait for a running callback.  Raise the error that has ended it earlier."""
        await super().close()
        if asyncio.current_task() is not self._callback_task:
            await asyncio.wait([self._callback_task])
        if self._failure:
            raise self._failure

    async def _run_callbacks(self, callback: OnChange) -> None:
        try:
            await self._start_task
            while True:
                for change in (await super().__anext__()).changes:
                    await notify_async(callback, change)
                    if self._is_closed:
                        return
        except (StopAsyncIteration, ClientClosedError):
            pass
        except Exception as error:
            self._failure, self.error = error, as_client_error(error)
            log_failure(error)


def log_failure(error: Exception) -> None:
    logger.error("a watch has failed, so its callback gets no more changes: %s", error)
