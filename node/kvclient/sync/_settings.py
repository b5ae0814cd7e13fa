"""The typed settings of the synchronous client."""

import os
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Generic, TypeVar

from kvclient._recipes.settings import LastGood
from kvclient._recipes.state import State
from kvclient._recipes.tracker import Tracker
from kvclient.errors import ClientClosedError
from kvclient.sync._view import View
from kvclient.sync.runner import Runner

__all__ = ["Settings"]

T = TypeVar("T")


class Settings(View, Generic[T]):
    """A `View` whose keys are the fields of a model.  An invalid edit is logged, and changes nothing.

    Example:
        limits = kv.settings("settings/", Limits)
        print(limits.current.max_items)
    """

    _owns_callback = True

    def __init__(
        self, runner: Runner, new_tracker: Callable[[State | None], Tracker], last_good: LastGood[T]
    ) -> None:
        self._last_good = last_good
        # One lock per PID, because a fork may copy a lock while another thread holds it.
        self._parsing: dict[int, threading.RLock] = {}
        #: The last process in which `_catch_up` has run.
        self._caught_up_pid = os.getpid()
        super().__init__(runner, new_tracker, None)
        try:
            self._take()
            self._callback = partial(_catch_up_if_alive, last_good.reference(self))
            self.start()
        except BaseException:
            self.close()
            raise

    @property
    def current(self) -> T:
        """The newest valid settings.  This sends no request.  Use a variable to read several fields."""
        return self._take()

    @property
    def problem(self) -> str:
        """Which keys are invalid now, and why; "" if none is."""
        self._take()
        return self._last_good.problem

    def _take(self) -> T:
        tracker = self._tracker()
        if self._caught_up_pid != os.getpid():
            self._catch_up()
        with self._lock():
            return self._last_good.take(tracker.state)

    def _catch_up(self) -> None:
        """Take the newest state.  If it is invalid, look for a good one that this process has missed."""
        tracker, last_good = self._current, self._last_good
        with self._lock():
            last_good.take(tracker.state)
            revisions = last_good.overlooked(tracker)
        if revisions:
            with suppress(ClientClosedError):
                history = self._runner.run(tracker.history(*revisions))
                with self._lock():
                    last_good.reconsider(history, revisions[1])
        self._caught_up_pid = os.getpid()

    def _lock(self) -> "threading.RLock":
        return self._parsing.setdefault(os.getpid(), threading.RLock())


def _catch_up_if_alive(reference: Callable[[], Settings[Any] | None], _: State) -> None:
    if (settings := reference()) is not None:
        settings._catch_up()
