"""Calls the user's callbacks.  Their errors are logged, because no caller is there to catch them."""

import asyncio
import inspect
import logging
from collections.abc import Callable

from kvclient._transport.channel import is_cancelled

__all__ = ["check_callback", "notify", "notify_async"]

logger = logging.getLogger(__name__)


def check_callback(name: str, callback: object, *, can_await: bool = True) -> None:
    if callback is not None and not callable(callback):
        raise TypeError(f"{name} must be a function, not {type(callback).__name__}")
    if not can_await and inspect.iscoroutinefunction(callback):
        raise TypeError(f"the synchronous client can't await {name}; use kvclient.aio.Client")


def notify(callback: Callable[..., object], *arguments: object) -> None:
    try:
        callback(*arguments)
    except SystemExit:  # It would end only this thread, and in silence.
        logger.exception("the callback %r can't end the program from its thread: set an Event", callback)
    except Exception:
        logger.exception("the callback %r failed", callback)


async def notify_async(callback: Callable[..., object], *arguments: object) -> None:
    """Like `notify`, for a function or a coroutine function."""
    try:
        if inspect.isawaitable(result := callback(*arguments)):
            await result
    except (Exception, asyncio.CancelledError):
        # A CancelledError may also come from a task that the callback has cancelled and awaited.
        if is_cancelled():
            raise
        logger.exception("the callback %r failed", callback)
