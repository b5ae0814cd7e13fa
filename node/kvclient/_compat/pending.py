"""Wraps the coroutine of a call whose caller may mistake it for a synchronous result."""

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
        """A framework may await only what passes `inspect.iscoroutine`."""
        return CoroutineType

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_call"), name)

    def __await__(self) -> Generator[Any, None, Any]:
        return self._call.__await__()

    def __bool__(self) -> bool:
        if sys._getframe(1).f_globals.get("__name__", "").startswith("asyncio."):  # a task's `repr`
            return True
        raise TypeError(f"{self.__name__}() must be awaited before its result is tested")
