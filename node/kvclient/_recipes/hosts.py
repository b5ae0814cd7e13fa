"""Where a recipe runs: on the event loop, or in the thread that calls a synchronous client.

A recipe that takes a `Host` awaits only the host's methods.  So the synchronous client can run it without a
change of thread, as long as it needs nothing but requests.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from kvclient._transport.connection import Connections
from kvclient.methods import Method, Req, Resp

__all__ = ["Host"]

T = TypeVar("T")


class Host:
    """The host of recipes that run on the client's event loop."""

    #: Whether this recipe holds up another one, because it runs in a ``__del__`` that interrupts it.
    interrupts_another = False

    def __init__(self, connections: Connections) -> None:
        self._connections = connections

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The client's event loop; None if it hasn't started."""
        return asyncio.get_running_loop()

    def call(self, method: Method[Req, Resp], request: Req) -> Awaitable[Resp]:
        return self._connections.unary(method, request)

    def on_loop(self, work: Coroutine[Any, Any, T]) -> Awaitable[T]:
        """Run ``work`` on the event loop, and wait for it."""
        return work

    def tell_loop(self, action: Callable[[], object]) -> None:
        """Run ``action`` on the event loop, in order with `on_loop`.  The caller may go on before that."""
        action()
