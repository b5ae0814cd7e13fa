"""The ``kvnode`` command: reads flags and environment variables, and runs a member."""

import gc
import os
import signal
import sys
from collections.abc import Sequence

from kvnode.system import UnsupportedSystemError

__all__ = ["main"]


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a member until it is told to stop; return the exit status."""
    # Until the event loop handles signals, there is nothing to clean up.  A container's first process needs
    # these handlers, because without them it ignores the signals and doesn't stop.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: os._exit(0))
    if os.getpid() == 1:
        # PID 1 inherits the orphans of killed probes.  Ignoring SIGCHLD makes the kernel reap them.
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    # Objects created at startup stay alive, and collecting garbage among them takes a tenth of the startup
    # time. garbage.Collector takes over when the member runs.
    gc.disable()
    try:
        # Imported after ``gc.disable``, because the imports create most of those objects.
        from kvnode.storage.leveldb.binding import require_leveldb

        require_leveldb()
        from kvnode.cli.command import run

        return run(arguments)
    except UnsupportedSystemError as error:
        print(f"kvnode: {error}", file=sys.stderr)
        return 1
    finally:
        gc.enable()
