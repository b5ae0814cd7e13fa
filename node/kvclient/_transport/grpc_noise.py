"""Keeps a harmless error of older versions of grpcio, such as 1.76, out of the program's log.

All event loops that use grpc.aio wait on one socket, and each synchronous client has a loop.  One byte wakes
them all, and those that come too late raise BlockingIOError.  Nothing is lost: the first serves them all.
"""

import logging
from traceback import walk_tb

__all__ = ["hide_spurious_wakeups"]


def hide_spurious_wakeups() -> None:
    """Filter asyncio's logger, because the program's own event loops get the error too.  Idempotent."""
    logging.getLogger("asyncio").addFilter(_is_worth_logging)


def _is_worth_logging(record: logging.LogRecord) -> bool:
    error = record.exc_info[1] if record.exc_info else None
    return not isinstance(error, BlockingIOError) or not any(
        frame.f_code.co_name.endswith("PollerCompletionQueue._handle_events")
        for frame, _ in walk_tb(error.__traceback__)
    )
