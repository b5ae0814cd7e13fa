"""The histogram that metrics use.

This module is in the lowest layer, like the wire messages, so that code without I/O can record metrics too.
"""

from collections.abc import Sequence

__all__ = ["Histogram", "doubling"]


def doubling(first: float, count: int) -> tuple[float, ...]:
    """Return ``count`` bounds, each twice the one before."""
    return tuple(first * 2**i for i in range(count))


class Histogram:
    """Counts by bucket, plus the sum."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = tuple(bounds)
        #: One more than ``bounds``: the last one counts values above all bounds.
        self.counts = [0] * (len(self.bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        """Count one value."""
        bucket = 0
        for bound in self.bounds:  # most values are in the first buckets, so this is faster than ``bisect``
            if value <= bound:
                break
            bucket += 1
        self.counts[bucket] += 1
        self.total += value
