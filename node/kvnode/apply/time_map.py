"""Records when revisions were made, and decides which of these times to trust.

The leaders' timestamps are grouped into *runs*.  A run ends when the leader changes or its clock is set.
Times never go back within a run.  If they go back between runs, a clock was wrong.  All stamps are kept,
because only a later leader may show which clock that was.

After a small step back, such as an NTP correction, only the times that occurred twice are untrusted.  If one
run lasts from 09:00:00 to 12:00:02 and the next begins at 12:00:00, both are trusted except for those two
seconds.  But if the next begins at 11:00:00, one clock was an hour off for an unknown time, and its whole run
is untrusted.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from kvnode.apply.stamp_store import StampStore, StoredStamp, Writes
from kvnode.pb.history_records_pb2 import ClockRun, ClockRuns, LeaderStamp
from kvnode.storage.engine import ReadView
from kvnode.storage.keyspace import meta_key

__all__ = ["SKEW_MS", "TimeMap", "overlaps", "trusted_runs"]

#: Clocks that differ by at most this much count as agreeing.  The recorded time then stands still instead of
#: going back.
SKEW_MS: Final = 1000
#: A step back of up to this size counts as small.  The times before it may be wrong by as much.
_MAX_STEP_MS: Final = 60_000 + SKEW_MS
#: Only this many runs are kept, because each election rewrites the list, with about 30 bytes per run.
MAX_RUNS = 1000
#: A jump forward undoes a step back if it lands within this fraction of the step from the original time:
#: within 6 minutes, for a step of an hour.
_UNDO_TOLERANCE: Final = 0.1
_RUNS_KEY: Final = meta_key("history/runs")


class TimeMap:
    """The replicated times of one state.  ``time_lookup`` reads them."""

    def __init__(self, view: ReadView) -> None:
        self.stamps = StampStore(view)
        self.runs = list(ClockRuns.FromString(view.get(_RUNS_KEY) or b"").runs)
        if self.time_ms:
            self.runs[-1].last_ms = self.time_ms
        self._trusted: list[int] | None = None

    @property
    def time_ms(self) -> int:
        """The time of the commands that are applied now; 0 between runs."""
        chain = self.stamps.chain
        return chain[-1].time_ms if chain else 0

    @property
    def trusted(self) -> list[int]:
        """See ``trusted_runs``."""
        if self._trusted is None:
            self._trusted = trusted_runs(self.runs)
        return self._trusted

    def add(self, stamp: LeaderStamp, revision: int, batch: Writes, *, begins_history: bool) -> None:
        """Give the stamp's time to the revisions after ``revision``."""
        time_ms = stamp.time_ms
        # A leader whose clock was just set sends ``former_time_ms``: the time that it would show otherwise.
        clock_was_set = self.time_ms > 0 and (stamp.former_time_ms > 0 or time_ms < self.time_ms - SKEW_MS)
        if clock_was_set:
            self.runs[-1].last_ms = max(self.time_ms, stamp.former_time_ms)
            self.end_run(revision, batch)
        if self.runs and time_ms >= self.runs[-1].last_ms - SKEW_MS:
            time_ms = max(time_ms, self.runs[-1].last_ms)
        if not self.time_ms:
            run = ClockRun(base_revision=revision, first_ms=time_ms)
            run.begins_history = begins_history
            run.clock_was_set = clock_was_set
            self.runs = [*self.runs, run][-MAX_RUNS:]
            self._save(batch)
        self.runs[-1].last_ms = time_ms
        self.stamps.add(StoredStamp(revision, time_ms), batch)

    def end_run(self, revision: int, batch: Writes) -> None:
        """Leave the revisions after ``revision`` without a time, until the next stamp."""
        if self.time_ms:
            self.runs[-1].end_revision = revision
            self.stamps.close(revision, batch)
            self._save(batch)

    def forget_runs(self, batch: Writes) -> None:
        """Make all earlier times unknown.  The last run must have ended."""
        self.runs = []
        self._save(batch)

    def _save(self, batch: Writes) -> None:
        self._trusted = None
        batch.put(_RUNS_KEY, ClockRuns(runs=self.runs).SerializeToString())


def trusted_runs(runs: Sequence[ClockRun]) -> list[int]:
    """Return the indexes of the runs whose clocks are trusted.  Their start times ascend.

    Suppose that run A ends at 12:00 and run B begins at 11:00.  One of the two clocks was wrong.  By default
    A is distrusted, so that one clock that ran far ahead can't invalidate all later runs.

    Now suppose that the time jumps forward by an hour or more between B and a later run C.  Either B's clock
    was the wrong one, or the cluster was just idle.  If C began because a clock was set, or began shortly
    after 12:00, the jump is taken as a correction: A is trusted and B is not.  Otherwise there is no way to
    tell, and neither A nor B is trusted.
    """
    trusted: list[int] = []
    index = 0
    while index < len(runs):
        first_ms = runs[index].first_ms
        trusted_until_ms = runs[trusted[-1]].last_ms if trusted else 0
        jump_index = _find_forward_jump(runs, index, trusted_until_ms)
        is_step_undone = jump_index is not None and (
            runs[jump_index].clock_was_set
            or runs[jump_index].first_ms - trusted_until_ms < _UNDO_TOLERANCE * (trusted_until_ms - first_ms)
        )
        while trusted and not is_step_undone and _contradicts(runs[trusted[-1]], first_ms):
            trusted.pop()
        if jump_index is None:
            trusted.append(index)
        index = jump_index or index + 1
    return trusted


def overlaps(runs: Sequence[ClockRun], trusted: Sequence[ClockRun]) -> list[tuple[int, int]]:
    """Return the periods that small steps back have repeated, as sorted, disjoint (first, last) times."""
    steps = sorted(
        (later.first_ms if later.clock_was_set else max(former.first_ms, later.first_ms), former.last_ms)
        for former, later in (*pairwise(runs), *pairwise(trusted))
        if 0 < former.last_ms - later.first_ms <= _MAX_STEP_MS
    )
    periods: list[tuple[int, int]] = []
    for first_ms, last_ms in steps:
        if periods and first_ms <= periods[-1][1] + SKEW_MS:
            periods[-1] = periods[-1][0], max(last_ms, periods[-1][1])
        else:
            periods.append((first_ms, last_ms))
    return periods


def _contradicts(former: ClockRun, first_ms: int) -> bool:
    """Whether a later run that begins at this time leaves nothing of ``former`` to trust."""
    return first_ms < former.first_ms or first_ms < former.last_ms - _MAX_STEP_MS


def _find_forward_jump(runs: Sequence[ClockRun], index: int, trusted_until_ms: int) -> int | None:
    """Find the jump forward that undoes a large step back, from ``trusted_until_ms`` to run ``index``.

    Return the index of the first later run that begins at or after that time, if the gap before it is
    about as large as the step, or larger.  Otherwise return None.
    """
    back_ms = trusted_until_ms - runs[index].first_ms
    if back_ms > _MAX_STEP_MS:
        for later in range(index + 1, len(runs)):
            if runs[later].first_ms >= trusted_until_ms:
                jump_ms = runs[later].first_ms - runs[later - 1].last_ms
                return later if jump_ms >= max(back_ms - SKEW_MS, SKEW_MS) else None
    return None
