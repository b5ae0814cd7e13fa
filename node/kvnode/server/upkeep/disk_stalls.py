"""Detects a stalled disk.  Pure: the caller passes in the current writes and the elapsed time."""

from collections.abc import Sequence

__all__ = ["StallDetector"]


class StallDetector:
    """Finds a write or sync that has been under way for too long.

    Each call of ``update`` counts for a limited time, as Raft's ticks do.  Otherwise the disk would be
    blamed for time in which the process was frozen or the event loop blocked.

    Args:
        limit_s: How long a write may take.  0 means forever.
        step_s: Longest time that one call of ``update`` counts for.
    """

    def __init__(self, limit_s: float, step_s: float) -> None:
        self._limit_s = limit_s
        self._step_s = step_s
        #: For each thread, its write at the last update and how long that has taken so far.
        self._jobs: list[tuple[int, float]] = []
        #: Whether a current write has taken ``limit_s`` or longer.
        self.is_stalled = False

    @property
    def waited_s(self) -> float:
        """About how long the oldest current write has taken so far."""
        return max((waited_s for _, waited_s in self._jobs), default=0.0)

    def update(self, jobs: Sequence[int], elapsed_s: float) -> bool:
        """Update the current writes.  Return whether ``is_stalled`` has changed.

        Args:
            jobs: For each writing thread, the number of its current write, or 0.
            elapsed_s: Time since the last call.
        """
        step_s = min(elapsed_s, self._step_s)
        before = self._jobs or [(0, 0.0)] * len(jobs)
        self._jobs = [
            (job, waited_s + step_s) if job and job == previous_job else (job, 0.0)
            for job, (previous_job, waited_s) in zip(jobs, before, strict=True)
        ]
        was_stalled = self.is_stalled
        self.is_stalled = 0 < self._limit_s <= self.waited_s
        return self.is_stalled is not was_stalled
