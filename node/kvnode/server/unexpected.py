"""Handles unexpected errors.

If a client's request raises one, in its handler or in a later callback, the client gets ``internal error``,
the log gets the traceback, and the member goes on.  Only damaged data ends the member, no matter which
request finds it.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any

from kvnode.status import InternalError, KvError
from kvnode.storage.errors import StorageCorruptError

__all__ = ["handle_loop_errors", "refusal_for", "unexpected"]

logger = logging.getLogger(__name__)


def unexpected(error: Exception, request: str) -> KvError:
    """Report an unexpected error of a request.

    Args:
        error: Never a ``KvError``, because those are regular answers.
        request: The method, or what was being done for the client.

    Returns:
        The error that the client gets.
    """
    if isinstance(error, StorageCorruptError):
        asyncio.get_running_loop().call_exception_handler({"message": request, "exception": error})
    else:
        logger.error("request failed", extra={"method": request}, exc_info=error)
    return InternalError()


def refusal_for(error: Exception, request: str) -> KvError:
    """Return the error that a client gets for what its request has raised; see ``unexpected``."""
    return error.without_frames() if isinstance(error, KvError) else unexpected(error, request)


def handle_loop_errors(
    loop: asyncio.AbstractEventLoop, on_damage: Callable[[StorageCorruptError], None]
) -> None:
    """Log the errors of callbacks of ``loop``, and of tasks that nobody awaits.

    ``on_damage`` gets errors about damaged data instead.
    """

    def handle(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if isinstance(error, StorageCorruptError):
            on_damage(error)
        else:
            logger.error(context["message"], exc_info=error)

    loop.set_exception_handler(handle)
