"""The live view of the synchronous client."""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from operator import is_not
from typing import Self

from kvclient._base.real_time import monotonic
from kvclient._recipes.state import State
from kvclient._recipes.tracker import Tracker
from kvclient._services.callbacks import notify
from kvclient.errors import ClientClosedError, KvClientError
from kvclient.sync.runner import Runner

__all__ = ["View"]


class View:
    """A copy of a prefix that follows the store, also through outages, compactions and restores.

    Iteration yields the present `State`, and another whenever the keys or ``is_stale`` have changed.  A slow
    loop skips to the newest state.  It ends when the view or its client is closed.
    """

    def __init__(
        self,
        runner: Runner,
        new_tracker: Callable[[State | None], Tracker],
        callback: Callable[[State], object] | None,
    ) -> None:
        self._runner, self._new_tracker = runner, new_tracker
        #: By process, because a forked child needs its own.
        self._trackers: dict[int, Tracker] = {}
        self._calling: threading.Thread | None = None
        self._start(None)
        if callback is not None:
            self._calling = threading.Thread(target=self._call, args=[callback], daemon=True)
            self._calling.start()

    @property
    def state(self) -> State:
        """The newest state.  This sends no request.  Keep it in a variable to read several keys."""
        return self._tracker().state

    @property
    def error(self) -> KvClientError | None:
        """The last failure since the view was in touch.  The view keeps trying."""
        return self._tracker().error

    def wait(self, condition: Callable[[State], object], *, timeout_s: float | None = None) -> State:
        """Return the state as soon as ``condition(state)`` is true.

        Raises:
            TimeoutError: ``timeout_s`` has passed.
            ClientClosedError: The view or its client was closed.
        """
        state, begun_s = None, monotonic()
        while True:
            left_s = None if timeout_s is None else begun_s + timeout_s - monotonic()
            # The condition runs in this thread, where it can't hold up the client.
            state = self._runner.run(self._tracker().wait(partial(is_not, state), left_s))
            if state is None:
                raise ClientClosedError
            if condition(state):
                return state
            if left_s is not None and left_s <= 0:
                raise TimeoutError("the view did not meet the condition within timeout_s")

    def close(self) -> None:
        """Stop following, from any thread.  This waits for a running callback."""
        with suppress(ClientClosedError):
            self._runner.run(self._tracker().close())
        if self._calling and self._calling is not threading.current_thread():
            self._calling.join()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if tracker := self._trackers.get(os.getpid()):
            self._runner.run_later(tracker.close)

    def __iter__(self) -> Iterator[State]:
        state = None
        with suppress(ClientClosedError):
            while (state := self._runner.run(self._tracker().news(state))) is not None:
                yield state

    def _call(self, callback: Callable[[State], object]) -> None:
        for state in self:
            notify(callback, state)

    def _tracker(self) -> Tracker:
        return self._trackers.get(os.getpid()) or self._start([*self._trackers.values()][-1])

    def _start(self, inherited: Tracker | None) -> Tracker:
        new = self._new_tracker(inherited.state if inherited else None)
        new.is_closed = bool(inherited and inherited.is_closed)
        tracker = self._trackers.setdefault(os.getpid(), new)
        if not tracker.is_closed:
            self._runner.run(tracker.start())
        return tracker
