"""Lets a coroutine use an admission ``Window`` like a semaphore.

A window limits how much work of one kind is in flight, and queues further requests.  A ``Flow`` is one
connection of a client.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from kvnode.api.load.flow import Flow
from kvnode.api.load.window import Slot, Window
from kvnode.server.core.outcomes import resolver

__all__ = ["slot_in"]


@asynccontextmanager
async def slot_in(window: Window, flow: Flow, units: int = 1) -> AsyncIterator[None]:
    """Hold units of a window during the block; raises ``TooManyRequestsError``."""
    started: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    slot = Slot(flow, resolver(started), units)
    window.enter(slot)
    try:
        await started
        yield
    finally:
        slot.is_cancelled = True
        slot.leave()
