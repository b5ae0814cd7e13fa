"""Chooses how much work of writes and reads may be in flight, in microseconds of estimated CPU time.

This limit is the admission window, and it is recomputed every period.  A large window gives large batches,
and so a high rate.  A small window keeps the wait short for a heavy client's neighbours: the other clients of
its member.  ``make bench NAME=neighbours`` shows the effect.
"""

import math
from collections.abc import Iterable, Sequence
from statistics import median_high
from typing import Final

from kvnode.api.load.cost import REQUEST_US
from kvnode.api.load.flow import Flow
from kvnode.server.stats import MemberStats

__all__ = ["MAX_US", "MIN_US", "Sizing", "has_one_client"]

#: About 600 small puts.  Each batch has about 1 ms of overhead, so a window a quarter this size would slow a
#: bulk load by a third.
MIN_US: Final = 16_000
MAX_US: Final = 200_000
#: The window grows by this many times the latency of disk and network, so that the member isn't left idle.
DELAY_FACTOR: Final = 4
#: A client without neighbours gets at least this many times the usual window.
SINGLE_CLIENT_FACTOR: Final = 3
#: Several programs may share one user or host, and so look like a single client.  A connection counts as a
#: separate, light client if the average connection has over this many times its load.
UNEVEN_FACTOR: Final = 8
#: The estimates of cost are corrected by at most this factor.
MAX_SLOWNESS: Final = 8.0
#: Above this average size, the duration of an fsync reflects the disk's bandwidth and not its latency.  Such
#: fsyncs may not raise the latency estimate.  Otherwise a larger window would cause larger fsyncs, which
#: would enlarge the window again.
SMALL_SYNC_BYTES: Final = 256 * 1024


class Sizing:
    """Sizes each period's windows from the previous period's measurements."""

    def __init__(self, stats: MemberStats) -> None:
        self._stats = stats
        self._syncs = list(stats.wal_fsync_s.counts)
        self._sync_s = 0.0
        self._log_bytes = stats.log_bytes
        self._limit_us = MIN_US
        self._applied_s = stats.apply_s.total
        #: How many times as long writes take as estimated, for example on a slow machine or uncompiled.
        self.slowness = 1.0

    def calibrate(self, cost_us: int, local_fraction: float) -> None:
        """Update ``slowness`` by comparing the estimated cost of a period's writes with their apply time.

        ``local_fraction`` is the fraction of all applied writes that came through this member.
        """
        before_s, self._applied_s = self._applied_s, self._stats.apply_s.total
        if cost_us >= MIN_US:
            measured = (self._applied_s - before_s) * local_fraction * 1e6 / cost_us
            self.slowness = (self.slowness + min(max(measured, 1.0), MAX_SLOWNESS)) / 2

    def limit_us(self, peak_us: int, *, is_alone: bool, has_idled: bool) -> int:
        """Return the window for the next period.  ``peak_us`` is the highest cost in flight during the last.

        Some delays can't be measured here, such as other members' disks.  So the window of a single client
        doubles for as long as it leaves the member idle.
        """
        limit_us = MIN_US + int(DELAY_FACTOR * self._delay_s() * 1e6)
        if is_alone and peak_us >= limit_us:
            needed_us = 2 * peak_us if has_idled else min(self._limit_us, 2 * peak_us)
            limit_us = max(limit_us * SINGLE_CLIENT_FACTOR, needed_us)
        self._limit_us = min(limit_us, MAX_US)
        return self._limit_us

    def corrected_us(self, limit_us: int) -> int:
        """Return the estimated cost of the writes that really take ``limit_us``."""
        return max(math.ceil(limit_us / self.slowness), MIN_US)

    def _delay_s(self) -> float:
        """Return the latency of an fsync plus a peer's round-trip time, each at its 10th percentile.

        Slower samples include waits for a busy event loop, so they would keep a large window large.
        """
        syncs = self._stats.wal_fsync_s
        before, self._syncs = self._syncs, list(syncs.counts)
        before_bytes, self._log_bytes = self._log_bytes, self._stats.log_bytes
        counts = [now - then for now, then in zip(self._syncs, before, strict=True)]
        if any(counts):
            sync_s = _tenth_percentile_s(syncs.bounds, counts)
            are_small = self._log_bytes - before_bytes <= sum(counts) * SMALL_SYNC_BYTES
            self._sync_s = sync_s if are_small else min(sync_s, self._sync_s)
        trips = [peer.round_trip_s for peer in self._stats.peers.values() if peer.is_connected]
        return self._sync_s + median_high(
            [_tenth_percentile_s(trip.bounds, trip.counts) for trip in trips] or [0.0]
        )


def _tenth_percentile_s(bounds: Sequence[float], counts: Sequence[int]) -> float:
    """Return the lower bound of the histogram bucket that holds the 10th percentile."""
    left = sum(counts) / 10
    for bound, count in zip((0.0, *bounds), counts, strict=True):
        left -= count
        if left <= 0:
            return bound
    return 0.0


def has_one_client(flows: Iterable[Flow], remote_writes: int, changes_us: int) -> bool:
    """Whether a period's load seems to be one client's, spread evenly over its connections and members.

    ``remote_writes`` came through other members.  ``changes_us`` is the cost of all members' changes.
    """
    active_flows = [flow for flow in flows if flow.cost_us]
    local_us = sum(flow.cost_us for flow in active_flows)
    # Estimate the load that came through other members as the total minus the local load.  Subtract 25 %
    # extra, because some local writes were applied in this period but counted in an earlier one.
    remote_us = max(remote_writes * REQUEST_US, changes_us - 5 * local_us // 4)
    return (
        len({flow.client for flow in active_flows}) == 1
        and min(flow.cost_us for flow in active_flows) * UNEVEN_FACTOR * len(active_flows) >= local_us
        and (remote_writes <= 0 or remote_us * UNEVEN_FACTOR >= local_us)
    )
