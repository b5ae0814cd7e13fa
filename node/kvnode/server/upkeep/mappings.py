"""Unmaps the files that range requests have mapped, so that a member's resident memory falls again."""

import asyncio
from itertools import islice
from typing import Final

from kvnode.base.beat import align_to_tick
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.server.core.state import State

__all__ = ["unmap_idle_files"]

PERIOD_S: Final = 2.0


async def unmap_idle_files(state: State) -> None:
    """Run for as long as the member does."""
    while True:
        await asyncio.sleep(align_to_tick(PERIOD_S))
        steps = state.applier.engine.unmap_idle()
        if list(islice(steps, 1)):  # usually there is nothing to unmap
            await this_scheduler().run(steps, Priority.UPKEEP)
