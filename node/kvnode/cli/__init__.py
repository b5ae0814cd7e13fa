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
        # It inherits the children of probes that were killed.  This makes the kernel reap them.
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    # Objects made during the start are kept, and scanning them repeatedly takes a tenth of the start's time.
    # garbage.Collector takes over when the member runs.
    gc.disable()
    try:
        # Imported only now, because these imports make most of these objects.
        from kvnode.storage.leveldb.binding import require_leveldb

        require_leveldb()
        from kvnode.cli.command import run

        return run(arguments)
    except UnsupportedSystemError as error:
        print(f"kvnode: {error}", file=sys.stderr)
        return 1
    finally:
        gc.enable()
