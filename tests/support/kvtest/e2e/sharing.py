"""Lets several pytest processes use one Kubernetes and one operator, each with its own namespace."""

import fcntl
from collections.abc import Callable
from pathlib import Path


class Sharing:
    """One process's part in a run. All processes of the run have the same ``folder``."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._presence = (folder / "present").open("w")
        fcntl.flock(self._presence, fcntl.LOCK_SH)

    def once(self, action: Callable[[], None]) -> None:
        """The first process runs ``action``, and the others wait until it has succeeded."""
        with (self._folder / "once").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (done := self._folder / "done").exists():
                action()
                done.touch()

    def wait_until_alone(self) -> None:
        """Wait until every other process has left, or waits here too. This one then stays alone."""
        fcntl.flock(self._presence, fcntl.LOCK_EX)

    def leave(self) -> None:
        self._presence.close()
