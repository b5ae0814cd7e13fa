"""The typed settings of the synchronous client."""

import os
import threading
from collections.abc import Callable
from typing import Generic, TypeVar

from kvclient._recipes.settings import LastGood
from kvclient._recipes.state import State
from kvclient._recipes.tracker import Tracker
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

    # Otherwise a forked worker would notice an invalid edit only when it reads `current`.
    _calls_back_after_fork = True

    def __init__(
        self, runner: Runner, new_tracker: Callable[[State | None], Tracker], last_good: LastGood[T]
    ) -> None:
        self._last_good = last_good
        # One lock per PID, because a fork may copy a lock while another thread holds it.
        self._parsing: dict[int, threading.RLock] = {}
        super().__init__(runner, new_tracker, None)
        try:
            self._take()
            self._callback = lambda _: self._take()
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
        with self._parsing.setdefault(os.getpid(), threading.RLock()):
            return self._last_good.take(tracker.state)
