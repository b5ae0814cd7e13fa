"""Attributes the process's CPU time to clients, replication and upkeep, for `kvctl top` and the metrics.

Upkeep is the member's background maintenance.  Requests are charged for their own work where it runs.  Shared
work serves many requests at once: sockets, the Raft log, peers and LevelDB.  Its time is split among clients
by the number and cost of their requests.  Each share is capped, so that an idle member's heartbeats, or
unmetered work, aren't blamed on a quiet client.
"""

import time
from typing import Final

from kvnode.api.load.cost import KEY_US, WRITTEN_BYTES_PER_US
from kvnode.api.load.usage import Meter, Usage
from kvnode.base.scheduler import this_scheduler
from kvnode.base.stopwatch import Stopwatch

__all__ = ["CpuTime", "Shares"]

#: When shared work is split, each request weighs this much on top of its own cost.
REQUEST_WEIGHT_US: Final = 100
#: A row's part of the shared work is at most this many times its weight.
MAX_SHARED_FACTOR: Final = 10


class Shares:
    """Divides the CPU time of one interval among rows: the ``Usage`` of each client, and of replication.

    Upkeep is subtracted first.  Each row then gets its own metered cost.  The remainder is shared work, which
    is split by ``_weight``.  ``of`` returns a row's total in microseconds.
    """

    def __init__(self, cpu_us: int, upkeep_us: int, replication: Usage, clients: list[Usage]) -> None:
        self.cpu_us = cpu_us
        self.upkeep_us = upkeep_us
        rows = [replication, *clients]
        remaining_us = max(cpu_us - upkeep_us, 0)
        counted_us = max(sum(row.cost_us for row in rows), 1)
        #: Below 1 if the estimates for small requests are too high for this machine.
        self._own_factor = min(remaining_us / counted_us, 1.0)
        self._shared_factor = min(
            max(remaining_us - counted_us, 0) / max(sum(map(_weight, rows)), 1), MAX_SHARED_FACTOR
        )
        self.replication_us = self.of(replication)

    def of(self, usage: Usage) -> int:
        return int(self._own_factor * usage.cost_us + self._shared_factor * _weight(usage))


class CpuTime:
    """Measures the CPU time of the current and the last period, like the meter's table of clients."""

    def __init__(self, meter: Meter, stopwatch: Stopwatch) -> None:
        self._meter = meter
        self._stopwatch = stopwatch
        self._scheduler = this_scheduler()
        stopwatch.cpu_clock = time.thread_time
        self._last_period_start = self._period_start = self._totals()

    def begin_period(self) -> None:
        self._last_period_start, self._period_start = self._period_start, self._totals()

    def shares(self) -> Shares:
        replication = Usage()
        cpu_us, upkeep_us, replication.writes, replication.cost_us = (
            now - then for now, then in zip(self._totals(), self._last_period_start, strict=True)
        )
        return Shares(cpu_us, upkeep_us, replication, [usage for _, usage in self._meter.clients.rows()])

    def _totals(self) -> tuple[int, int, int, int]:
        stopwatch = self._stopwatch
        cost_us = (
            stopwatch.other_us
            + stopwatch.other_commands * KEY_US
            + stopwatch.other_bytes // WRITTEN_BYTES_PER_US
        )
        return int(time.process_time() * 1e6), self._scheduler.upkeep_us, stopwatch.other_commands, cost_us


def _weight(usage: Usage) -> int:
    return usage.cost_us + REQUEST_WEIGHT_US * (usage.reads + usage.writes + usage.other_requests)
