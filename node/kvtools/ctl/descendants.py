"""Finds the processes that a user's command has started.

The command stays in kvctl's process group, so that it can read the terminal and gets the signals of a whole
job.  So its processes are found by their parents.  On Linux, those whose parent has ended are found by a
variable that they have inherited.
"""

import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

__all__ = ["Descendants"]


class Descendants:
    """The command ``pid`` and its processes.  Only they have ``variable``, which is ``NAME=VALUE``."""

    def __init__(self, pid: int, variable: bytes) -> None:
        self._variable = variable
        self._found = {pid}
        self._terminated = {pid}

    def running(self) -> set[int]:
        parents = _parents()
        found = {pid for pid in parents if pid in self._found or self._has_variable(pid)}
        while (
            children := {
                pid for pid, parent in parents.items() if parent in found and _share_session(pid, parent)
            }
            - found
        ):
            found |= children
        self._found = found
        return found

    def terminate(self) -> None:
        """Send SIGTERM to each that hasn't got it from here, except the command itself."""
        for pid in self.running() - self._terminated:
            self._terminated.add(pid)
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGTERM)

    def _has_variable(self, pid: int) -> bool:
        with suppress(OSError):
            is_ours = os.getsid(pid) == os.getsid(0)
            return is_ours and self._variable in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
        return False


def _share_session(pid: int, other: int) -> bool:
    """A daemon runs in its own session, and is meant to outlive the command."""
    with suppress(OSError):
        return os.getsid(pid) == os.getsid(other)
    return True  # One of them has just ended.


def _parents() -> dict[int, int]:
    """Return the parent of each process that hasn't ended."""
    rows = []
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            rows.append([path.name.encode(), *(path / "stat").read_bytes().rpartition(b")")[2].split()[:2]])
    if not rows:  # macOS has no /proc.
        with suppress(OSError, subprocess.CalledProcessError):
            table = subprocess.check_output(["ps", "-A", "-o", "pid=", "-o", "state=", "-o", "ppid="])
            rows = [line.split() for line in table.splitlines()]
    return {int(row[0]): int(row[2]) for row in rows if len(row) == 3 and not row[1].startswith(b"Z")}
