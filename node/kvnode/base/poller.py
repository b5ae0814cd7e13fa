"""Calls a function at regular intervals on the event loop."""

import asyncio
from collections.abc import Callable

from kvnode.base.beat import align_to_tick

__all__ = ["Poller"]


class Poller:
    def __init__(self) -> None:
        self._timer: asyncio.TimerHandle | None = None

    def start(self, interval_s: float, poll: Callable[[], None]) -> None:
        """Start polling, unless it has started already."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(
                align_to_tick(interval_s), self._run, interval_s, poll
            )

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _run(self, interval_s: float, poll: Callable[[], None]) -> None:
        self._timer = None
        self.start(interval_s, poll)  # first, because ``poll`` may raise or call ``stop``
        poll()
