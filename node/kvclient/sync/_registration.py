"""The registration of the synchronous client."""

import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Self

from kvclient._recipes import registration as _registration
from kvclient.errors import ClientClosedError
from kvclient.sync._at_exit import AT_EXIT
from kvclient.sync.runner import Runner

__all__ = ["Registration"]


class Registration:
    """A key that exists while its owner runs.  If it expires or is deleted, the client writes it again.

        with kv.registration("web/a", "10.0.0.1:80"):
            serve()

    Change its value with ``update`` or ``put``.  If two processes register the same key, the later
    registration owns it until it is closed.  After a fork, the parent keeps the key, unless the child starts
    the registration too.
    """

    def __init__(self, runner: Runner, new: Callable[[], _registration.Registration]) -> None:
        self._runner, self._new, self._inner = runner, new, new()
        #: The process that has started it.
        self._pid = 0

    @property
    def is_registered(self) -> bool:
        """Whether this process has the key, as far as it knows.  This sends no request."""
        return self._pid == os.getpid() and self._inner.is_registered

    def start(self) -> Self:
        """Write the key, and keep it until the registration or its client is closed, or Python exits."""
        self._runner.run(self._begin(_registration.Registration.start))
        AT_EXIT.add(self.close)
        return self

    def close(self) -> None:
        """Delete the key."""
        if self._pid == os.getpid():
            inner, self._pid = self._inner, 0
            AT_EXIT.discard(self.close)
            self._runner.let_go(self)
            with suppress(ClientClosedError):  # Then the key expires.
                self._runner.run(inner.close())

    def __enter__(self) -> Self:
        try:
            self._runner.run(self._begin(_registration.Registration.__aenter__))
        except BaseException as error:
            if not isinstance(error, RuntimeError):  # Ctrl-C may come just after the key was written.
                self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def _begin(self, start: Callable[[_registration.Registration], Awaitable[object]]) -> None:
        if self._pid != os.getpid():
            # The object that is replaced here must not warn that it was never started.
            self._inner._is_unused = False
            self._inner, self._pid = self._new(), os.getpid()
        await start(self._inner)
        self._runner.hold(self)
