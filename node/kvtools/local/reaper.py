"""A program that waits for its parent to exit, then kills the parent's members and deletes their folders.

Its input has NUL-terminated entries: the absolute path of a folder, or the `identity` of a process.  A member
can't watch the parent itself, because it may be frozen.  Linux's PR_SET_PDEATHSIG doesn't fit either: it
fires as soon as the thread that started the member exits.
"""

import os
import select
import sys
import time

__all__ = ["identity"]

_POLL_S = 1.0
#: How long a killed process may take to disappear.
_END_S = 30.0


def identity(pid: int) -> bytes:
    """Return a running process's ID and start time, which no later process has.  Empty if it has ended."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            fields = file.read().rpartition(b")")[2].split()
    except OSError:
        # macOS has no /proc, so use the process group and session instead of the start time.  Two processes
        # can then be confused only if the PID is reused within one login session.
        try:
            return b"%d %d %d" % (pid, os.getpgid(pid), os.getsid(pid))
        except OSError:
            return b""
    # Field 0 is the process's state (Z for a zombie), and field 19 its start time.
    return b"%d %s" % (pid, fields[19]) if fields and fields[0] != b"Z" else b""


def _read_entries(parent: int) -> list[bytes]:
    received = b""
    while True:
        if select.select([0], [], [], _POLL_S)[0]:
            if not (piece := os.read(0, 65536)):
                break
            received += piece
        # Normally, EOF signals that the parent has exited.  But a child that was forked by C code inherits
        # the pipe and keeps it open, so also check whether this process was reparented.
        elif os.getppid() != parent:
            break
    return received.split(b"\0")[:-1]


def _reap(entries: list[bytes]) -> None:
    # Imported late, because they are rarely needed: a parent that cleans up itself kills this program first.
    import contextlib
    import shutil
    import signal

    processes = {entry: int(entry.split()[0]) for entry in entries if entry[:1].isdigit()}
    deadline_s = time.monotonic() + _END_S
    while running := [pid for entry, pid in processes.items() if identity(pid) == entry]:
        if time.monotonic() > deadline_s:
            break
        for pid in running:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.01)
    for entry in entries:
        if entry.startswith(b"/"):
            shutil.rmtree(os.fsdecode(entry), ignore_errors=True)


if __name__ == "__main__":
    _reap(_read_entries(int(sys.argv[1])))
