"""Ends the process at once if a graceful stop takes too long."""

import logging
import threading

from kvnode.logs.streams import exit_at_once
from kvnode.server.errors import ExitCode

__all__ = ["EXIT_WITHIN_S", "ExitDeadline"]

logger = logging.getLogger(__name__)

#: Seconds from the first signal until the process is forced to exit.  The goal is to stop within 1.5 s, and
#: the exit itself takes some time.  ``cli.node`` extends the deadline while large range requests are
#: finishing.
EXIT_WITHIN_S = 1.3


class ExitDeadline:
    """Ends the process if its graceful stop takes too long, for whatever reason.

    No data are lost: acknowledged writes are on a quorum's disks, and the next start recovers as after a
    crash.  The timer has its own thread, because the event loop may be what hangs.
    """

    def __init__(self) -> None:
        self._timer: threading.Timer | None = None

    def begin(self, within_s: float = EXIT_WITHIN_S) -> None:
        """End the process ``within_s`` from now.  This replaces an earlier deadline."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = threading.Timer(within_s, _exit, (within_s,))
        self._timer.daemon = True
        self._timer.start()


def _exit(waited_s: float) -> None:
    logger.warning("stopping at once, because the shutdown takes too long", extra={"waited_s": waited_s})
    exit_at_once(ExitCode.OK)
