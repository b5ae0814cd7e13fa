"""Finds the revision of a time, and the times of revisions.

The leaders' timestamps form *runs*, in each of which one clock ran steadily; ``time_map`` decides which runs
to trust.  An *overlap* is a period that occurred twice, because a clock was set back.  If a time has no known
revision, the answer is a ``Hole`` with the reason and the nearest known points.
"""

from bisect import bisect_left
from collections.abc import Iterator
from itertools import chain, pairwise

from kvnode.apply.stamp_store import StoredStamp
from kvnode.apply.time_map import TimeMap, overlaps
from kvnode.pb.history_pb2 import Hole, Stamp, TimePoint
from kvnode.pb.history_records_pb2 import ClockRun
from kvnode.storage.seal import FIRST_REVISION

__all__ = ["TimeLookup", "whole_second"]


def whole_second(time_ms: int) -> int:
    return time_ms - time_ms % 1000


class TimeLookup:
    """Reads a time map between write batches.  It is valid only until the next batch begins."""

    def __init__(self, times: TimeMap, revision: int, compact_revision: int) -> None:
        self._times = times
        self._revision = revision
        self._compact_revision = compact_revision
        self._trusted_runs = [times.runs[number] for number in times.trusted]
        self._overlaps = overlaps(times.runs, self._trusted_runs)

    def revision_at(self, time_ms: int) -> int | Hole:
        """Return the last revision before ``time_ms``, which must be a whole second, not in the future."""
        if (overlap := self._overlap_at(time_ms)) is None:
            return self._find(time_ms)
        hole = Hole(reason=Hole.WRONG_CLOCK)
        for point, near_ms in ((hole.before, overlap[0] - 1), (hole.after, overlap[1] + 1000)):
            if isinstance(found := self._find(whole_second(near_ms)), int):
                point.revision, point.time_ms = found, whole_second(near_ms)
        return hole

    def _overlap_at(self, time_ms: int) -> tuple[int, int] | None:
        next_index = bisect_left(self._overlaps, (time_ms + 1, 0))
        return (
            self._overlaps[next_index - 1]
            if next_index and time_ms <= self._overlaps[next_index - 1][1]
            else None
        )

    def _find(self, time_ms: int) -> int | Hole:
        runs = self._trusted_runs
        next_index = bisect_left(runs, time_ms, key=lambda run: run.first_ms)
        if next_index and (time_ms <= runs[next_index - 1].last_ms or self._is_unchanged_before(next_index)):
            revision = self._search(runs[next_index - 1], time_ms)
        elif self._begins_empty(next_index) and time_ms == whole_second(runs[next_index].first_ms):
            revision = FIRST_REVISION
        elif next_index < len(runs) and runs[next_index].base_revision < self._compact_revision:
            return self._compacted_hole()
        else:
            return self._hole_before(next_index)
        return revision if revision >= self._compact_revision else self._compacted_hole()

    def stamps(self, first: int, last: int) -> Iterator[Stamp]:
        """Yield the times of these revisions, without gaps."""
        for run in self._trusted_runs:
            start = max(first, run.base_revision + 1, self._compact_revision)
            end = min(last, self._end_revision(run))
            if start > end:
                continue
            if first < start:
                yield Stamp(first_revision=first, last_revision=start - 1)
            for stamp, next_stamp in pairwise(chain(self._times.stamps.since(start), [StoredStamp(end, 0)])):
                yield Stamp(
                    first_revision=max(start, stamp.base + 1),
                    last_revision=min(end, next_stamp.base),
                    time_ms=0 if self._overlap_at(stamp.time_ms) else stamp.time_ms,
                )
                if next_stamp.base >= end:
                    break
            first = end + 1
        if first <= last:
            yield Stamp(first_revision=first, last_revision=last)

    def is_trusted(self, revision: int, time_ms: int) -> bool:
        """Return whether a trusted clock showed this time while the store was at this revision."""
        if self._overlap_at(time_ms):
            return False
        runs = self._trusted_runs
        first = bisect_left(runs, time_ms, key=lambda run: run.last_ms)
        stop = bisect_left(runs, time_ms + 1, key=lambda run: run.first_ms)
        return any(run.base_revision <= revision <= self._end_revision(run) for run in runs[first:stop])

    def _end_revision(self, run: ClockRun) -> int:
        return run.end_revision or self._revision

    def _time_of(self, revision: int) -> int:
        return next(self._times.stamps.since(revision)).time_ms

    def _search(self, run: ClockRun, time_ms: int) -> int:
        """Return the run's last revision before a time.  A result below the compact revision is inexact."""
        end = self._end_revision(run)
        base = min(max(run.base_revision, self._compact_revision - 1), end)
        return base + bisect_left(range(base + 1, end + 1), time_ms, key=self._time_of)

    def _point(self, run: ClockRun, time_ms: int) -> TimePoint:
        return TimePoint(revision=self._search(run, whole_second(time_ms)), time_ms=whole_second(time_ms))

    # These methods are about the period before the trusted run at ``next_index``.

    def _untrusted_runs_before(self, next_index: int) -> list[ClockRun]:
        bounds = [-1, *self._times.trusted, len(self._times.runs)]
        return self._times.runs[bounds[next_index] + 1 : bounds[next_index + 1]]

    def _is_unchanged_before(self, next_index: int) -> bool:
        """Whether the store is known to be unchanged since the end of the previous trusted run."""
        previous = self._trusted_runs[next_index - 1]
        if next_index == len(self._trusted_runs):
            return not previous.end_revision
        run = self._trusted_runs[next_index]
        has_branched = any(other.begins_history for other in (*self._untrusted_runs_before(next_index), run))
        return previous.end_revision == run.base_revision and not has_branched

    def _begins_empty(self, next_index: int) -> bool:
        return (
            next_index < len(self._trusted_runs)
            and self._trusted_runs[next_index].base_revision == FIRST_REVISION
        )

    def _hole_before(self, next_index: int) -> Hole:
        runs = self._trusted_runs
        hole = Hole(reason=Hole.WRONG_CLOCK if self._untrusted_runs_before(next_index) else Hole.NOT_RECORDED)
        hole.precedes_all_writes = self._begins_empty(next_index)
        if next_index:
            before = self._point(runs[next_index - 1], runs[next_index - 1].last_ms)
            if before.revision >= self._compact_revision:
                hole.before.CopyFrom(before)
        if next_index < len(runs):
            # ``_point`` rounds down, so add a second to stay after the start of the run.
            hole.after.CopyFrom(self._point(runs[next_index], runs[next_index].first_ms + 1000))
        return hole

    def _compacted_hole(self) -> Hole:
        oldest = self._compact_revision
        for run in self._trusted_runs:
            if self._end_revision(run) >= oldest:
                time_ms = self._time_of(oldest) if run.base_revision < oldest else run.first_ms
                return Hole(reason=Hole.COMPACTED, after=self._point(run, time_ms + 1000))
        return Hole(reason=Hole.COMPACTED)
