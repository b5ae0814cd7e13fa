"""The live view for asyncio."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Self

from kvclient._base.tasks import in_background
from kvclient._recipes.state import State
from kvclient._recipes.tracker import Tracker
from kvclient._services.callbacks import notify_async
from kvclient.errors import ClientClosedError, KvClientError

__all__ = ["View"]


class View:
    """Like `kvclient.sync.View`.  ``async with`` or ``start`` starts it.  ``async for`` yields states.

    Example:
        async with kv.view("settings/") as settings:
            print(settings.state.text("color", "blue"))
    """

    def __init__(
        self, new_tracker: Callable[[], Tracker], callback: Callable[[State], object] | None
    ) -> None:
        self._new_tracker = new_tracker
        self._tracker = new_tracker()
        self._callback = callback
        self._calling: asyncio.Task[None] | None = None

    @property
    def state(self) -> State:
        return self._started().state

    @property
    def error(self) -> KvClientError | None:
        return self._tracker.error

    async def wait(self, condition: Callable[[State], object], *, timeout_s: float | None = None) -> State:
        if (state := await self._started().wait(condition, timeout_s)) is None:
            raise ClientClosedError
        return state

    async def close(self) -> None:
        calling, self._calling = self._calling, None
        await self._tracker.close()
        if calling and not calling.done() and calling is not asyncio.current_task():
            await asyncio.wait([calling])

    async def start(self) -> Self:
        """Read the keys and follow them, unless the view does so already."""
        if self._tracker.is_closed:
            self._tracker = self._new_tracker()
            self._calling = None
        await self._tracker.start()
        if self._callback is not None and self._calling is None:
            self._calling = in_background(_call(self._tracker, self._callback))
        return self

    def __contains__(self, name: object) -> bool:
        return name in self.state

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def __aiter__(self) -> AsyncIterator[State]:
        tracker = self._started()
        state = None
        while (state := await tracker.news(state)) is not None:
            yield state

    def _started(self) -> Tracker:
        if not self._tracker.state.revision:
            raise RuntimeError("the view has not read its keys yet: use `async with`, or await start()")
        return self._tracker


async def _call(tracker: Tracker, callback: Callable[[State], object]) -> None:
    state = None
    while (state := await tracker.news(state, raises=False)) is not None:
        await notify_async(callback, state)
