"""Makes the scheduler independent of the machine's speed."""

import asyncio
import itertools
from collections.abc import Callable

from kvnode.base.scheduler import Scheduler

__all__ = ["count_time_by", "count_time_by_looks"]


def count_time_by(clock: Callable[[], float]) -> None:
    """Give the running loop a scheduler with this clock.  Call it before anything uses the scheduler."""
    vars(asyncio.get_running_loop())["kvnode_scheduler"] = Scheduler(clock)


def count_time_by_looks(look_s: float) -> None:
    """``count_time_by`` a clock that advances at each look, so each step takes ``look_s``."""
    count_time_by(itertools.count(0.0, look_s).__next__)
