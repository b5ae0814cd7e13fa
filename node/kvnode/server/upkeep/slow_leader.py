"""Detects a leader whose disk is much slower than its followers'.  Pure: the caller passes in each tick.

A member applies only what is on its own disk, so such a leader delays its clients, leases and membership
changes.  It is compared with its followers, because a new leader helps only if their disks are faster.

Two durations are compared: that of a write, and the time from appending an entry to its commit.  The latter
can be much shorter only if the followers commit without the leader.  Which of the two ends first would prove
nothing, because equally slow disks may be out of phase.
"""

from typing import Final

__all__ = ["SlowLeaderDetector"]

#: This many writes in a row must be late.  One or two may have met a snapshot or a defragmentation.
LATE_WRITES: Final = 3
#: A late write also takes this many times as long as the followers, so that uneven slow disks depose nobody.
_RATIO: Final = 4


class SlowLeaderDetector:
    """Finds log writes that take much longer than the followers need to commit an entry.

    Args:
        margin_ticks: How much longer a write must take to be late.  0 means never.
    """

    def __init__(self, margin_ticks: float) -> None:
        self._margin_ticks = margin_ticks
        self._late_writes = 0
        self._finished_writes = 0
        #: The entry whose commit is being timed, and its age.
        self._timed_index = self._timed_ticks = 0
        #: The age of the current write, and the longest wait for a commit during it.
        self._write_ticks = self._commit_ticks = 0

    @property
    def is_slow(self) -> bool:
        return self._late_writes + self._is_late >= LATE_WRITES

    @property
    def _is_late(self) -> bool:
        return (
            0 < self._margin_ticks <= self._write_ticks - self._commit_ticks
            and self._write_ticks >= _RATIO * self._commit_ticks
        )

    def tick(
        self, *, is_leader: bool, finished_writes: int, is_writing: bool, last_index: int, commit_index: int
    ) -> None:
        """Count one tick.  Late ticks count as one, so that a frozen process doesn't blame its disk."""
        finished = finished_writes - self._finished_writes
        if finished or not is_leader:
            # A second write that has ended since the last tick was quick.
            was_late = is_leader and finished == 1 and self._is_late
            self._late_writes = self._late_writes + 1 if was_late else 0
        self._finished_writes = finished_writes
        if commit_index >= self._timed_index or not is_leader:
            self._timed_index, self._timed_ticks = last_index, 0
        else:
            self._timed_ticks += 1
        if finished or not (is_leader and is_writing):
            self._write_ticks = self._commit_ticks = 0
        else:
            self._write_ticks += 1
        self._commit_ticks = max(self._commit_ticks, self._timed_ticks)
