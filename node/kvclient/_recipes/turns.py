"""Queues one client's read-modify-write updates by key, so that they don't conflict with each other.

This is only an optimization.  An update that runs out of turn is still atomic.

Only the event loop changes the queues.  A client's only update needs none, and so no change of thread: it
notes its turn in ``alone``.  The next update moves that turn into the queues before it joins them.  Whoever
pops a turn from ``alone`` decides its fate, so no lock is needed, which a ``__del__`` could run into.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Collection
from contextlib import suppress

from kvclient._base.real_time import monotonic
from kvclient._recipes.hosts import Host

__all__ = ["Queues", "Turn"]


class Queues:
    """The turns of one client."""

    def __init__(self) -> None:
        self.by_key: dict[str, OrderedDict[Turn, None]] = {}
        self.alone: dict[Turn, bool] = {}


class Turn:
    """One update's entry in its keys' queues.  It joins them all at once, so updates can't deadlock."""

    def __init__(self, queues: Queues, keys: Collection[str], host: Host) -> None:
        self._queues, self._alone = queues.by_key, queues.alone
        self._keys = keys
        self._host = host
        self.is_held = False
        self._has_asked_loop = False
        self._is_queued = False
        self._may_go = asyncio.Event()
        self._limit_s: float | None = None
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_limited(self) -> bool:
        return self._limit_s is not None

    async def wait(self, timeout_s: float) -> None:
        """Return when this turn is the first for all its keys, or after the timeout."""
        if not self._queues:
            self._alone[self] = True
            # `_wait` fills the queues and then empties ``alone``, so this reads them in the other order.
            if len(self._alone) == 1 and not self._queues:
                self.is_held = True
                return
        self._has_asked_loop = True
        await self._host.on_loop(self._wait(timeout_s))

    def limit(self, duration_s: float | None) -> None:
        """Leave after this time.  None lifts the limit."""
        self._limit_s = None if duration_s is None else monotonic() + duration_s
        if duration_s is not None and self not in self._alone:
            self._host.tell_loop(self._set_timer)

    def leave(self) -> None:
        self.is_held = False
        # After Ctrl-C, `_wait` may be yet to join the queues.
        if not self._alone.pop(self, False) or self._has_asked_loop:
            self._host.tell_loop(self._leave)

    def wake_all(self) -> None:
        """Wake every update that waits for one of these keys, so that they run concurrently."""
        if self not in self._alone:
            self._host.tell_loop(self._wake_all)

    # -- on the event loop -----------------------------------------------------

    async def _wait(self, timeout_s: float) -> None:
        for key in self._keys:
            self._queues.setdefault(key, OrderedDict())
        for turn in list(self._alone):
            if self._alone.pop(turn, False):
                turn._join()
        self._join()
        self.is_held = self._is_first()
        if not self.is_held:
            self._may_go.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._may_go.wait()

    def _join(self) -> None:
        self._is_queued = True
        for key in self._keys:
            self._queues.setdefault(key, OrderedDict())[self] = None
        self._set_timer()

    def _set_timer(self) -> None:
        if self._timer:
            self._timer.cancel()
            self._timer = None
        if self._is_queued and (limit_s := self._limit_s) is not None:
            self._timer = asyncio.get_running_loop().call_later(limit_s - monotonic(), self._expire, limit_s)

    def _expire(self, limit_s: float) -> None:
        if self._limit_s == limit_s:
            self._leave()

    def _leave(self) -> None:
        if not self._is_queued:
            return
        self._is_queued = self.is_held = False
        self._set_timer()
        for key in self._keys:
            queue = self._queues[key]
            del queue[self]
            if not queue:
                del self._queues[key]
            elif (following := next(iter(queue)))._is_first():
                following.is_held = True
                following._may_go.set()

    def _wake_all(self) -> None:
        for key in self._keys:
            # Stop at the first turn that is already awake, or many calls would take quadratic time.
            for turn in reversed(self._queues.get(key, OrderedDict())):
                if turn._may_go.is_set():
                    break
                turn._may_go.set()

    def _is_first(self) -> bool:
        return all(next(iter(self._queues[key])) is self for key in self._keys)
