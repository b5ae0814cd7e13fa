"""Sets of key ranges, to check whether permissions cover a requested range.

Ranges are given as in requests: an empty ``range_end`` means a single key, ``\\0`` means all keys from
``key`` on, and anything else is an exclusive bound.
"""

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final

__all__ = ["OPEN_END", "RangeSet", "is_grantable"]

#: The ``range_end`` of a range without an upper bound.
OPEN_END: Final = b"\0"


class RangeSet:
    """The union of ranges, stored as sorted disjoint intervals, so that a lookup takes O(log n).

    Adjacent intervals are merged, so a requested range may span several permissions.
    """

    __slots__ = ("_starts", "_stops")

    def __init__(self, ranges: Iterable[tuple[bytes, bytes]] = ()) -> None:
        self._starts: list[bytes] = []
        #: Exclusive; None for no upper bound, which only the last can have.
        self._stops: list[bytes | None] = []
        for start, range_end in sorted(ranges):
            stop = _stop_of(start, range_end)
            if not self._starts:
                self._starts.append(start)
                self._stops.append(stop)
                continue
            last = self._stops[-1]
            if last is None:
                break
            if start > last:
                self._starts.append(start)
                self._stops.append(stop)
            elif stop is None or stop > last:
                self._stops[-1] = stop

    def covers(self, key: bytes, range_end: bytes = b"") -> bool:
        """Whether the set contains every key of a range.

        If the range is empty (its bound is at or below ``key``), the set must contain ``key``.  (etcd's
        result depends on how its tree happens to be balanced; with one permission it is the same.)
        """
        place = bisect_right(self._starts, key) - 1
        if place < 0:
            return False
        stop = self._stops[place]
        if stop is None:
            return True
        if range_end == OPEN_END:
            return False
        return range_end <= stop if range_end > key else key < stop


def is_grantable(key: bytes, range_end: bytes) -> bool:
    """Whether a permission may be granted on the range, which must contain at least one key."""
    return bool(key) and (not range_end or range_end == OPEN_END or key < range_end)


def _stop_of(start: bytes, range_end: bytes) -> bytes | None:
    if not range_end:
        return start + b"\0"
    return None if range_end == OPEN_END else range_end
