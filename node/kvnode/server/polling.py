"""Waits for a limited time: for an event, or for a condition that has to be polled."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

__all__ = ["wait_for_event", "wait_until"]

#: Pause between two checks of the condition.
PAUSE_S = 0.005


async def wait_until(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Wait until ``condition()`` is true, but at most ``timeout_s``.  Return whether it is."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    while not condition():
        if loop.time() >= deadline_s:
            return False
        await asyncio.sleep(PAUSE_S)
    return True


async def wait_for_event(event: asyncio.Event, timeout_s: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
