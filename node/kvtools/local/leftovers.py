"""Registers the processes and temporary folders that must not outlive this process.

This process can't clean up if it is killed.  So it starts a child process, the `reaper`, and sends it each
entry through a pipe.  When the pipe closes, the reaper kills the processes and deletes the folders.
"""

import atexit
import os
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvtools.local import reaper

__all__ = ["LEFTOVERS"]


class _Leftovers:
    """Runs one reaper, as long as there is something to reap."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._entries: dict[object, bytes] = {}
        self._reaper: subprocess.Popen[bytes] | None = None

    def add(self, owner: object, leftover: int | Path) -> None:
        """Register a process ID or a folder, in place of what ``owner`` has registered before."""
        entry = reaper.identity(leftover) if isinstance(leftover, int) else bytes(leftover.absolute())
        with self._lock:
            self._entries[owner] = entry
            if self._reaper is None or self._reaper.poll() is not None:
                self.reap()
                # A separate session lets it survive Ctrl-C and signals to the whole process group.
                self._reaper = subprocess.Popen(
                    [sys.executable, "-IS", reaper.__file__, str(os.getpid())],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.DEVNULL,
                    bufsize=0,
                    start_new_session=True,
                )
                entry = b"\0".join(self._entries.values())
            assert self._reaper.stdin is not None
            # The write fails if the reaper was just killed.  The next call of `add` then starts a new reaper,
            # and sends it all entries.
            with suppress(BrokenPipeError):
                self._reaper.stdin.write(entry + b"\0")

    def discard(self, owner: object) -> None:
        """Call this when the process or folder of ``owner`` is gone."""
        with self._lock:
            self._entries.pop(owner, None)
            if self._reaper is not None and not self._entries:
                self._reaper.kill()
                self.reap()

    def reap(self) -> None:
        """Close the reaper's standard input, which starts its cleanup, and wait for it to exit."""
        process, self._reaper = self._reaper, None
        if process is not None:
            process.communicate()

    def leave_to_parent(self) -> None:
        """In a forked child, forget all entries, and close the copy of the pipe."""
        inherited, self._reaper = self._reaper, None
        self._lock = threading.RLock()
        self._entries = {}
        if inherited is not None and inherited.stdin is not None:
            inherited.stdin.close()
            inherited.poll()  # or Popen would warn that it still runs


LEFTOVERS: Final = _Leftovers()
atexit.register(LEFTOVERS.reap)
os.register_at_fork(after_in_child=LEFTOVERS.leave_to_parent)
