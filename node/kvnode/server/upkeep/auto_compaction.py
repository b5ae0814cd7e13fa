"""Decides when to compact automatically, and to which revision, on the same schedule as etcd.

In periodic mode, the *window* is how long history is retained, and the *period* is the time between
compactions.  The target is the revision that was current one window ago, so ``poll`` samples the revision
regularly.  Only the leader compacts, but all members poll, so that a new leader already has the samples.

This module does no IO: the caller passes in the time and the revision.
"""

from collections import deque
from typing import Final

from kvnode.config.settings import AutoCompaction, RevisionCompaction

__all__ = ["CompactionPlan"]

#: The period equals the window, up to this limit.
MAX_PERIOD_S: Final = 3600.0
#: With this many polls per period, between 1 and 1.1 windows of history are kept.
POLLS_PER_PERIOD: Final = 10
#: Pause between polls if the policy keeps a number of revisions.
REVISION_POLL_INTERVAL_S: Final = 300.0


class CompactionPlan:
    """The schedule of ``--auto-compaction-mode``: keeps a window of time, or a number of revisions."""

    def __init__(self, policy: AutoCompaction, now_s: float, revision: int) -> None:
        self._policy = policy
        self._window_s = 0.0 if isinstance(policy, RevisionCompaction) else policy.window_s
        self._period_s = min(self._window_s, MAX_PERIOD_S)
        #: (time, revision), oldest first.  Once the member has run for a whole window, the first is a window
        #: old.
        self._history: deque[tuple[float, int]] = deque([(now_s, revision)])
        self._last_compaction_s = now_s
        self._is_first = True
        self._compacted_revision = 0

    @property
    def pause_s(self) -> float:
        """Time between two polls."""
        return REVISION_POLL_INTERVAL_S if self._window_s == 0.0 else self._period_s / POLLS_PER_PERIOD

    def poll(self, now_s: float, revision: int) -> int | None:
        """Record the current revision.  Return the revision to compact to, or None."""
        if isinstance(self._policy, RevisionCompaction):
            target = revision - self._policy.keep_revisions
            return target if target > self._compacted_revision else None
        self._history.append((now_s, revision))
        while len(self._history) > 1 and self._history[1][0] <= now_s - self._window_s:
            self._history.popleft()
        seen_s, target = self._history[0]
        wait_s = self._window_s if self._is_first else self._period_s
        if (
            seen_s > now_s - self._window_s
            or now_s - self._last_compaction_s < wait_s
            or target <= self._compacted_revision
        ):
            return None
        return target

    def compacted(self, now_s: float, revision: int) -> None:
        """Record that the result of ``poll`` was compacted, by this member or already by a client."""
        self._is_first = False
        self._last_compaction_s = now_s
        self._compacted_revision = revision
