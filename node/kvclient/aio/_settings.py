"""Typed settings for asyncio."""

from collections.abc import Callable
from typing import Generic, Self, TypeVar

from kvclient._recipes.settings import LastGood
from kvclient._recipes.tracker import Tracker
from kvclient.aio._view import View

__all__ = ["Settings"]

T = TypeVar("T")


class Settings(View, Generic[T]):
    """Like `kvclient.sync.Settings`.  ``async with`` or ``start`` starts it.

    Example:
        async with kv.settings("settings/", Limits) as limits:
            print(limits.current.max_items)
    """

    def __init__(self, new_tracker: Callable[[], Tracker], last_good: LastGood[T]) -> None:
        super().__init__(new_tracker, lambda _: self.current)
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
