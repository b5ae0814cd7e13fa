"""Wraps the coroutine of a call whose caller may mistake it for a synchronous result.

``kvclient.Client`` can act as the synchronous or the asynchronous client.  A plain coroutine is always true,
so if ``ok = kv.compare_and_swap(...)`` lacks its ``await``, ``if ok:`` would pass although nothing was
written.  The wrapper raises TypeError there.
"""

import sys
from collections.abc import Coroutine, Generator
from types import CoroutineType
from typing import Any

__all__ = ["Pending"]


class Pending:
    """A coroutine that raises if it is tested for truth.  The wrapped one still warns if never awaited."""

    def __init__(self, call: Coroutine[Any, Any, Any]) -> None:
        self._call = call

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """Pose as a native coroutine, for frameworks that check `inspect.iscoroutine` before they await."""
        return CoroutineType

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_call"), name)

    def __await__(self) -> Generator[Any, None, Any]:
        return self._call.__await__()

    def __bool__(self) -> bool:
        # asyncio itself tests the coroutine for truth when it builds a task's `repr`.
        if sys._getframe(1).f_globals.get("__name__", "").startswith("asyncio."):
            return True
        raise TypeError(f"{self.__name__}() must be awaited before its result is tested")
