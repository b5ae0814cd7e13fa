"""Counters of what the state machine has done, for metrics."""

from collections.abc import Callable

from kvnode.base.counting import Histogram, doubling
from kvnode.base.stopwatch import Stopwatch

__all__ = ["Operations"]

#: Bounds of durations in seconds.
_DURATIONS_S = doubling(0.0001, 20)


class Operations:
    """Counters for the lifetime of the process.  They never decrease.

    They are not part of the state.  Members that applied the same entries may have different counts, because
    ranges are read only where a client needs the response.

    Args:
        clock: returns the time in seconds, to measure durations; without it all durations are 0.
    """

    __slots__ = (
        "_last_histogram",
        "_last_key",
        "applied_s",
        "clock",
        "compacted",
        "deletes",
        "lease_ttl_s",
        "leases_granted",
        "leases_revoked",
        "over_quota",
        "put_bytes",
        "puts",
        "range_failed_s",
        "range_s",
        "ranges",
        "stopwatch",
        "txns",
    )

    def __init__(self, clock: Callable[[], float] = lambda: 0.0) -> None:
        self.clock = clock
        self.stopwatch = Stopwatch()
        #: Durations of commands, by kind and success.
        self.applied_s: dict[tuple[int, bool], Histogram] = {}
        #: The entry of ``applied_s`` that was used last, because most commands are like the one before.
        self._last_key = (-1, False)
        self._last_histogram = Histogram(_DURATIONS_S)
        #: Durations of ranges.
        self.range_s = Histogram(_DURATIONS_S)
        self.range_failed_s = Histogram(_DURATIONS_S)
        self.puts = 0
        #: Size of the keys and values put.
        self.put_bytes = 0
        self.deletes = 0
        self.ranges = 0
        #: Transactions with more than one operation.
        self.txns = 0
        #: Records deleted by compactions.
        self.compacted = 0
        #: Writes over the quota of a prefix, by what happened to them.
        self.over_quota = {"delayed": 0, "refused": 0, "reported": 0}
        self.leases_granted = 0
        self.leases_revoked = 0
        self.lease_ttl_s = Histogram(doubling(1.0, 24))

    @property
    def total(self) -> int:
        """Puts, deletions and ranges together."""
        return self.puts + self.deletes + self.ranges

    def applied(self, kind: int, succeeded: bool, took_s: float) -> None:
        """Count one command."""
        if kind != self._last_key[0] or succeeded != self._last_key[1]:
            key = self._last_key = (kind, succeeded)
            if key not in self.applied_s:
                self.applied_s[key] = Histogram(_DURATIONS_S)
            self._last_histogram = self.applied_s[key]
        self._last_histogram.observe(took_s)
