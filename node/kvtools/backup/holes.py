"""Finds the holes that no writer has recorded, from the times in the segments' names.

A hole is a period that can't be restored by time, because the times of its writes are unknown.  A segment is
a file of changes.
"""

from collections.abc import Iterable, Iterator
from itertools import pairwise

from kvtools.backup.clock import is_ahead
from kvtools.backup.legacy import max_segment_pause_ms
from kvtools.backup.names import Segments
from kvtools.backup.notes import Hole

__all__ = ["ClockHole", "clock_jumps", "merged", "outages"]


class ClockHole(Hole):
    """A clock has jumped over this period.  Earlier or later segments may have its true times."""


def outages(segments: Segments) -> Iterator[Hole]:
    """Yield the long pauses after which a version 0.2.0 archiver found new revisions."""
    if len(segments) > 1:
        limit_ms = max_segment_pause_ms(
            interval.to_ms - interval.from_ms for interval in _intervals(segments)
        )
        for interval in _intervals(segments, longer_than_ms=limit_ms):
            if interval.to_revision > interval.from_revision:
                yield interval


def clock_jumps(segments: Segments) -> Iterator[Hole]:
    """Yield each forward clock jump that overlaps a backward jump.

    For example, segments have the times 10:00, 15:00 and 10:01.  On its own, the first step could be a pause.
    The step back shows that one of the two steps was a clock error, so 10:00 to 15:00 is a hole.
    """
    times_ms = (time_ms for _, _, _, time_ms in segments.spans())
    repeated_periods = [(later, former) for former, later in pairwise(times_ms) if is_ahead(former, later)]
    for interval in _intervals(segments) if repeated_periods else ():
        overlaps = any(
            interval.from_ms < to_ms and from_ms < interval.to_ms for from_ms, to_ms in repeated_periods
        )
        if overlaps and is_ahead(interval.to_ms, interval.from_ms):
            yield ClockHole(*interval)


def merged(holes: Iterable[Hole]) -> list[Hole]:
    """Sort the holes, and merge those that overlap."""
    result: list[Hole] = []
    for hole in sorted(known for known in holes if known.from_ms < known.to_ms):
        if not result or hole.from_ms >= result[-1].to_ms:
            result.append(hole)
        elif (hole.to_ms, hole.to_revision) > (result[-1].to_ms, result[-1].to_revision):
            result[-1] = result[-1]._replace(to_ms=hole.to_ms, to_revision=hole.to_revision)
    return result


def _intervals(segments: Segments, longer_than_ms: float = float("-inf")) -> Iterator[Hole]:
    """Yield the period between each segment and the next."""
    for (_, _, _, from_ms), (number, after, last, to_ms) in pairwise(segments.spans()):
        if to_ms - from_ms > longer_than_ms:
            yield Hole(from_ms, to_ms, after, last, number)
