"""Lets a member's periodic timers expire together with its Raft tick.

An idle member spends most of its CPU time on waking up, because the processor's caches are cold then.  It has
to wake up for each tick anyway, and other work costs little at that moment.
"""

import asyncio
from typing import Final

__all__ = ["Beat", "align_to_tick"]

#: A tick that is late by more than this fraction of its interval moves all later ones.
LATE_FRACTION: Final = 0.1
#: Long delays are rounded to a coarser grid than one tick, so that long timers tend to expire together too.
#: The grid is a whole number of ticks, and at most this fraction of the delay.  With ticks of 100 ms, a timer
#: of 5 s expires on a multiple of 500 ms.
GRANULARITY_FRACTION: Final = 0.1
_ATTRIBUTE: Final = "kvnode_beat"


class Beat:
    """The schedule of one member's ticks.  ``align_to_tick`` uses the event loop's newest ``Beat``."""

    def __init__(self, interval_s: float) -> None:
        loop = asyncio.get_running_loop()
        self.interval_s = interval_s
        #: Ticks are due a whole number of intervals after this time.
        self.origin_s = loop.time()
        self.due_s = self.origin_s + interval_s
        vars(loop)[_ATTRIBUTE] = self

    def advance(self, now_s: float) -> None:
        """Plan the next tick.  Ticks never come faster to make up for a late one."""
        late_s = now_s - self.due_s
        if late_s > self.interval_s * LATE_FRACTION:
            self.origin_s += late_s
            self.due_s = now_s
        self.due_s += self.interval_s


def align_to_tick(delay_s: float) -> float:
    """Return a delay that ends on a tick, and differs from ``delay_s`` by at most half a tick or 5 %.

    A delay that is shorter than a tick stays as it is.
    """
    loop = asyncio.get_running_loop()
    beat: Beat | None = vars(loop).get(_ATTRIBUTE)
    if beat is None or delay_s < beat.interval_s:
        return delay_s
    granularity_s = beat.interval_s * max(int(delay_s * GRANULARITY_FRACTION / beat.interval_s), 1)
    since_s = loop.time() - beat.origin_s
    return round((since_s + delay_s) / granularity_s) * granularity_s - since_s
