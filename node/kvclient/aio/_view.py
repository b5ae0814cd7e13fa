"""The live view for asyncio."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Self

from kvclient._base.tasks import in_background
from kvclient._recipes.state import State
from kvclient._recipes.tracker import Tracker
from kvclient._services.callbacks import notify_async
from kvclient._transport.forking import FORKS
from kvclient.errors import ClientClosedError, KvClientError

__all__ = ["View"]


class View:
    """Like `kvclient.sync.View`.  ``async with`` or ``start`` starts it.  ``async for`` yields states.

    Example:
        async with kv.view("settings/") as settings:
            print(settings.state.text("color", "blue"))
    """

    #: Whether the callback is the view's own, and ends with it.  A program's callback goes on.
    _owns_callback = False

    def __init__(
        self, new_tracker: Callable[[], Tracker], callback: Callable[[State], object] | None
    ) -> None:
        self._new_tracker = new_tracker
        self._tracker = new_tracker()
        self._callback = callback
        self._callback_task: asyncio.Task[None] | None = None

    @property
    def state(self) -> State:
        return self._started_tracker().state

    @property
    def error(self) -> KvClientError | None:
        return self._tracker.error

    async def wait(self, condition: Callable[[State], object], *, timeout_s: float | None = None) -> State:
        if (state := await self._started_tracker().wait(condition, timeout_s)) is None:
            raise ClientClosedError
        return state

    async def close(self) -> None:
        callback_task, self._callback_task = self._callback_task, None
        await self._tracker.close()
        if callback_task and not callback_task.done() and callback_task is not asyncio.current_task():
            await asyncio.wait([callback_task])

    async def start(self) -> Self:
        """Read the keys and follow them, unless the view does so already."""
        if self._tracker.is_closed:
            self._tracker = self._new_tracker()
            self._callback_task = None
        await self._tracker.start()
        if self._callback is not None and self._callback_task is None:
            self._callback_task = in_background(_run_callbacks(self._tracker, self._callback))
        return self

    def __del__(self) -> None:
        if hasattr(self, "_callback") and (self._callback is None or self._owns_callback):
            self._tracker.close_soon()

    def __contains__(self, name: object) -> bool:
        return name in self.state

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def __aiter__(self) -> AsyncIterator[State]:
        tracker = self._started_tracker()
        state = None
        while (state := await tracker.news(state)) is not None:
            yield state

    def _started_tracker(self) -> Tracker:
        if not self._tracker.state.revision:
            raise RuntimeError("the view has not read its keys yet: use `async with`, or await start()")
        if not self._tracker.is_closed:
            FORKS.check()  # In a forked child, the state would never change again.
        return self._tracker


async def _run_callbacks(tracker: Tracker, callback: Callable[[State], object]) -> None:
    state = None
    while (state := await tracker.news(state, raises=False)) is not None:
        await notify_async(callback, state)
