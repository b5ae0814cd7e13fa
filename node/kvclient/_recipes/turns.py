"""Queues one client's read-modify-write updates by key, so that they don't conflict with each other.

This is only an optimization.  An update that runs out of turn is still atomic.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Collection
from contextlib import suppress
from typing import TypeAlias

__all__ = ["Queues", "Turn"]

Queues: TypeAlias = dict[str, OrderedDict["Turn", None]]


class Turn:
    """One update's entry in its keys' queues.  It joins them all at once, so updates can't deadlock."""

    def __init__(self, queues: Queues, keys: Collection[str]) -> None:
        self._queues = queues
        self._keys = keys
        self._is_queued = False
        self._may_go = asyncio.Event()

    async def wait(self, timeout_s: float) -> None:
        """Return when this turn is the first for all its keys, or after the timeout."""
        self._is_queued = True
        for key in self._keys:
            self._queues.setdefault(key, OrderedDict())[self] = None
        if not self._is_first():
            self._may_go.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._may_go.wait()

    @property
    def is_held(self) -> bool:
        return self._is_queued and self._is_first()

    def leave(self) -> None:
        if not self._is_queued:
            return
        self._is_queued = False
        for key in self._keys:
            queue = self._queues[key]
            del queue[self]
            if not queue:
                del self._queues[key]
            elif (following := next(iter(queue)))._is_first():
                following._may_go.set()

    def wake_all(self) -> None:
        """Wake every update that waits for one of these keys, so that they run concurrently."""
        for key in self._keys:
            # Stop at the first turn that is already awake, or many calls would take quadratic time.
            for turn in reversed(self._queues.get(key, OrderedDict())):
                if turn._may_go.is_set():
                    break
                turn._may_go.set()

    def _is_first(self) -> bool:
        return all(next(iter(self._queues[key])) is self for key in self._keys)
