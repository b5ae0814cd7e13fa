"""Runs a recipe in the thread that calls the synchronous client; see `kvclient._recipes.hosts`.

That is safe only where no signal handler of the program can interrupt it.  The recipe would take a handler's
`KvClientError` for the answer to its own write, and write again.  And a handler that waits for other threads
would keep them from their turns.  So in such a thread, the recipe runs on the event loop.
"""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kvclient._recipes.hosts import Host
from kvclient._transport.connection import Connections
from kvclient.methods import Method, Req, Resp
from kvclient.sync.runner import Runner

if TYPE_CHECKING:
    import signal
else:
    import _signal as signal  # `signal` only adds enums, which would take ten times as long.

__all__ = ["host_for_caller"]

T = TypeVar("T")

_SIGNALS: Final = tuple(signal.valid_signals())
#: ``is_busy`` says whether the thread is within `_CallerHost.run`.
_thread: Final = threading.local()


def host_for_caller(runner: Runner, connections: Connections) -> "_CallerHost | _LoopHost":
    """Return a host with ``run`` for each step of a recipe, and ``clean_up`` for after a failed one."""
    if threading.current_thread() is threading.main_thread():
        handlers = filter(callable, map(signal.getsignal, _SIGNALS))
        if any(handler is not signal.default_int_handler for handler in handlers):
            return _LoopHost(runner, connections)
    return _CallerHost(runner)


class _LoopHost(Host):
    def __init__(self, runner: Runner, connections: Connections) -> None:
        super().__init__(connections)
        self._runner = runner

    def run(self, recipe: Coroutine[Any, Any, T]) -> T:
        return self._runner.run(recipe)

    def clean_up(self, action: Callable[[], object]) -> None:
        _run_later(self._runner, action)


class _CallerHost(Host):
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

    def clean_up(self, action: Callable[[], object]) -> None:
        action()

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        return self._runner.loop

    async def call(self, method: Method[Req, Resp], request: Req) -> Resp:
        return self._runner.call(method, request)

    async def on_loop(self, work: Coroutine[Any, Any, T]) -> T:
        return self._runner.run(work)

    def tell_loop(self, action: Callable[[], object]) -> None:
        _run_later(self._runner, action)


def _run_later(runner: Runner, action: Callable[[], object]) -> None:
    async def act() -> None:  # A task, so that it can't overtake the start of an interrupted call.
        action()

    runner.run_later(act)
