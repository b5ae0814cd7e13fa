"""The registration of the synchronous client."""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Self

from kvclient._recipes import registration as _registration
from kvclient.errors import ClientClosedError
from kvclient.sync.runner import Runner

__all__ = ["Registration"]


class Registration:
    """A key that exists during a ``with`` block.  If it expires or is deleted, the client writes it again.

    Change its value with ``update`` or ``put``.  If another process registers the same key, the later one
    has it until it ends.  After a fork, the registration stays with the parent.
    """

    def __init__(self, runner: Runner, new: Callable[[], _registration.Registration]) -> None:
        self._runner, self._new, self._inner = runner, new, new()
        #: The process that is in the block.
        self._pid = 0

    @property
    def is_registered(self) -> bool:
        """Whether this process has the key, as far as it knows.  This sends no request."""
        return self._pid == os.getpid() and self._inner.is_registered

    def __enter__(self) -> Self:
        if self._pid == os.getpid():
            raise RuntimeError("this registration is in use already")
        self._pid, self._inner = os.getpid(), self._new()
        self._runner.hold(self)
        try:
            self._runner.run(self._inner.__aenter__())
        except BaseException:  # Ctrl-C may come just after the key was written.
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        if self._pid == os.getpid():
            self._pid = 0
            self._runner.let_go(self)
            with suppress(ClientClosedError):  # Then the key expires.
                self._runner.run(self._inner.__aexit__())
