"""Runs a recipe in the thread that calls the synchronous client; see `kvclient._recipes.hosts`."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from kvclient._recipes.hosts import Host
from kvclient.methods import Method, Req, Resp
from kvclient.sync.runner import Runner

__all__ = ["CallerHost"]

T = TypeVar("T")

#: ``is_busy`` says whether the thread is within `CallerHost.run`.
_thread: Final = threading.local()


class CallerHost(Host):
    """Its coroutines block instead of suspending."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self.interrupts_another = getattr(_thread, "is_busy", False)

    def run(self, recipe: Coroutine[Any, Any, T]) -> T:
        try:
            _thread.is_busy = True
            recipe.send(None)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            _thread.is_busy = self.interrupts_another
        recipe.close()
        raise RuntimeError("a recipe has awaited something other than its host")

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        return self._runner.loop

    async def call(self, method: Method[Req, Resp], request: Req) -> Resp:
        return self._runner.call(method, request)

    async def on_loop(self, work: Coroutine[Any, Any, T]) -> T:
        return self._runner.run(work)

    def tell_loop(self, action: Callable[[], object]) -> None:
        async def act() -> None:  # A task, so that it can't overtake the start of an interrupted `on_loop`.
            action()

        self._runner.run_later(act)
