"""The live view of the synchronous client."""

import logging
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
from kvclient._transport.forking import FORKS
from kvclient.errors import ClientClosedError, ForkError, KvClientError
from kvclient.sync.runner import Runner

__all__ = ["View"]

logger = logging.getLogger(__name__)


class View:
    """A copy of a prefix that follows the store, also through outages, compactions and restores.

    Iteration yields the present `State`, and another whenever the keys or ``is_stale`` have changed.  A slow
    loop skips to the newest state.  It ends when the view or its client is closed.

        settings = kv.view("settings/")
        print(settings.state.text("color", "blue"))
    """

    #: Whether the callback is the view's own, and ends with it.  A program's callback keeps its view alive.
    _owns_callback = False

    def __init__(
        self,
        runner: Runner,
        new_tracker: Callable[[State | None], Tracker],
        callback: Callable[[State], object] | None,
    ) -> None:
        self._runner, self._new_tracker, self._callback = runner, new_tracker, callback
        self._current = new_tracker(None)
        #: The PID that created ``_current``, and the last PID in which a tracker has read its keys.
        self._pid = self._started_pid = os.getpid()
        self._calling: threading.Thread | None = None
        #: The client's restart count when the view started; None after the view's own ``close``.
        self._restarts: int | None = None
        self.start()

    @property
    def state(self) -> State:
        """The newest state.  This sends no request.  Keep it in a variable to read several keys."""
        return self._tracker().state

    @property
    def error(self) -> KvClientError | None:
        """The last failure since the cluster last confirmed the state.  The view keeps retrying."""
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
            tracker = self._tracker()
            if state is None and not tracker.is_closed:
                state = tracker.state
            else:
                state = self._runner.run(tracker.wait(partial(is_not, state), left_s))
            if state is None:
                raise ClientClosedError
            if condition(state):
                return state
            if left_s is not None and left_s <= 0:
                raise TimeoutError("the view did not meet the condition within timeout_s")

    def start(self) -> Self:
        """Follow the keys again after ``close``."""
        self._runner.run(self._start(is_explicit=True))
        return self

    def close(self) -> None:
        """Stop following, from any thread.  This waits for a running callback."""
        self._restarts = None
        FORKS.calling_back.discard(self)
        if self._pid != os.getpid():
            self._replace_tracker(is_closed=True)
        with suppress(ClientClosedError, ForkError):
            self._runner.run(self._current.close())
        if self._calling and self._calling is not threading.current_thread():
            self._calling.join()

    def __enter__(self) -> Self:
        return self.start() if self._current.is_closed else self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if getattr(self, "_pid", 0) == os.getpid():
            self._runner.run_later(self._current.close)

    def __contains__(self, name: object) -> bool:
        return name in self.state

    def __iter__(self) -> Iterator[State]:
        with suppress(ClientClosedError):
            state = None
            while (state := self._runner.run(self._tracker().news(state))) is not None:
                yield state

    def _tracker(self) -> Tracker:
        """Return the tracker, after restarting it if the client was reopened or the process has forked."""
        if self._restarts not in (None, self._runner.restarts):
            with suppress(ClientClosedError):
                self.start()
        elif self._started_pid != os.getpid() and not self._current.is_closed:
            self._runner.run(self._start(is_explicit=False))
        return self._current

    def _after_fork(self) -> None:
        try:
            with suppress(ClientClosedError):
                self._tracker()
        except ForkError as error:
            logger.error("a view can't follow its keys, so its callback gets no more changes: %s", error)

    def _replace_tracker(self, *, is_closed: bool) -> None:
        """Replace a tracker that is closed or inherited through a fork.  The new one keeps its state."""
        tracker = self._new_tracker(self._current.state)
        tracker.is_closed = is_closed
        self._current, self._pid, self._calling = tracker, os.getpid(), None

    async def _start(self, *, is_explicit: bool) -> None:
        """This runs in the client's thread, so several callers share one tracker."""
        if self._pid != os.getpid() or (is_explicit and self._current.is_closed):
            self._replace_tracker(is_closed=False)
        tracker = self._current
        await tracker.start()
        self._started_pid = self._pid
        if not tracker.is_closed:
            self._restarts = self._runner.restarts
        if self._callback is not None and self._calling is None:
            FORKS.calling_back.add(self)
            arguments = self._runner, tracker, self._callback, None if self._owns_callback else self
            calling = threading.Thread(target=_run_callbacks, args=arguments, daemon=True)
            calling.start()
            self._calling = calling


def _run_callbacks(
    runner: Runner, tracker: Tracker, callback: Callable[[State], object], _kept_alive: View | None
) -> None:
    with suppress(ClientClosedError):
        state = None
        while (state := runner.run(tracker.news(state, raises=False))) is not None:
            notify(callback, state)
