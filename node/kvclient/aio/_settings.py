"""Typed settings for asyncio."""

from collections.abc import Callable
from contextlib import suppress
from typing import Generic, Self, TypeVar

from kvclient._recipes.settings import LastGood
from kvclient._recipes.tracker import Tracker
from kvclient.aio._view import View
from kvclient.errors import ClientClosedError

__all__ = ["Settings"]

T = TypeVar("T")


class Settings(View, Generic[T]):
    """Like `kvclient.sync.Settings`.  ``async with`` or ``start`` starts it.

    Example:
        async with kv.settings("settings/", Limits) as limits:
            print(limits.current.max_items)
    """

    _owns_callback = True

    def __init__(self, new_tracker: Callable[[], Tracker], last_good: LastGood[T]) -> None:
        reference = last_good.reference(self)
        super().__init__(new_tracker, lambda _: (settings := reference()) and settings._catch_up())
        self._last_good = last_good

    @property
    def current(self) -> T:
        return self._last_good.take(self.state)

    @property
    def problem(self) -> str:
        self._last_good.take(self.state)
        return self._last_good.problem

    async def start(self) -> Self:
        """Read the keys and follow them.  Raises ValueError if they are invalid."""
        if self._tracker.is_closed:
            self._last_good.reset()
        await super().start()
        try:
            self._last_good.take(self.state)
        except ValueError:
            await self.close()
            raise
        return self

    async def _catch_up(self) -> None:
        """Take the newest state.  If it is invalid, look for a good one that the view has skipped."""
        tracker, last_good = self._tracker, self._last_good
        last_good.take(tracker.state)
        if revisions := last_good.overlooked(tracker):
            with suppress(ClientClosedError):
                last_good.reconsider(await tracker.history(*revisions), revisions[1])
