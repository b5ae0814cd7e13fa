"""Keeps Python's cycle collector from stopping a member that holds a million keys.

A full collection visits every container.  With a million keys this takes 0.1 s, in which no request is
answered.  So the survivors of a long collection are frozen, and later collections skip them.  Frozen objects
are still freed by their reference counts, except for cycles.  When the number of frozen containers has
doubled, one collection visits all of them again and frees these cycles.
"""

import gc
import time
from collections.abc import Callable
from typing import Any, Final

__all__ = ["Collector"]

#: After a full collection that takes more processor time than this, the survivors are frozen.
LONG_PAUSE_S: Final = 0.01
#: The threshold of the youngest generation.  With the default of 700, the collector would scan the objects of
#: a thousand requests while they are still in use.
YOUNG_CONTAINERS: Final = 10_000
#: The thresholds of generations 1 and 2.  With the default of 10, generation 1 is collected at every 12th
#: collection.  While the Raft log grows, it would then hold 120,000 containers and take up to 80 ms.  A
#: threshold of 1 makes that every 3rd collection.  The 42 compensates, so that full collections stay as rare
#: as by default: one in 3 x 43 collections instead of one in 12 x 11.
OLDER_THRESHOLDS: Final = (1, 42)


class Collector:
    """Controls the cycle collector of this process.

    Args:
        cpu_s: Returns the processor time of the current thread, in seconds.
    """

    def __init__(self, cpu_s: Callable[[], float] = time.thread_time) -> None:
        self._cpu_s = cpu_s
        self._begun_s = 0.0
        #: How many containers were frozen when all of them were last visited.
        self._frozen_at_last_scan = 0
        self._threshold = gc.get_threshold()

    def start(self) -> None:
        """Freeze all existing objects, and enable the collector, which is off during startup."""
        gc.freeze()
        gc.enable()
        self._frozen_at_last_scan = 0
        self._threshold = gc.get_threshold()
        gc.set_threshold(YOUNG_CONTAINERS, *OLDER_THRESHOLDS)
        gc.callbacks.append(self.collected)

    def stop(self) -> None:
        """Restore the collector's settings."""
        gc.callbacks.remove(self.collected)
        gc.set_threshold(*self._threshold)
        gc.unfreeze()

    def collected(self, phase: str, info: dict[str, Any]) -> None:
        """Called by ``gc`` before and after a collection."""
        if info["generation"] != 2:
            return
        if phase == "start":
            self._begun_s = self._cpu_s()
            return
        if self._cpu_s() - self._begun_s <= LONG_PAUSE_S:
            return
        if not self._frozen_at_last_scan:
            # Counted only now, because counting takes longer than everything that ``start`` does.
            self._frozen_at_last_scan = gc.get_freeze_count()
        gc.freeze()
        frozen = gc.get_freeze_count()
        if frozen > 2 * self._frozen_at_last_scan:
            # The next full collection visits everything, and freezes it again.
            self._frozen_at_last_scan = frozen
            gc.unfreeze()
