"""Measures the replica lag of readers, which decides whether they are ready for clients.

A *reader* is a read replica: a learner that serves clients and is never promoted.

``self_check`` makes a linearizable read periodically.  When the read completes, the reader has applied
everything that was committed when the read began.  So the lag is at most the time since the start of the last
completed read.  This one measurement detects a slow disk, a slow network and a lost leader.
"""

import asyncio
import logging

from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State

__all__ = ["MAX_LAG_S", "QUICK_S", "Readers"]

#: A reader that lags by this much is no longer ready.  No linearizable read completes during an election, so
#: with a limit shorter than an election, all readers would go out of service at once.
MAX_LAG_S = 5.0
#: A reader is ready once a read takes at most QUICK_S.  After it has lagged, it needs QUICK_COUNT such reads
#: in a row, so that a reader at the limit of its speed doesn't flap between ready and not ready.
QUICK_S = 1.0
QUICK_COUNT = 4

log = logging.getLogger(__name__)


class Readers:
    """Tracks the lag of readers.  A reader knows its own lag, and the leader knows every reader's."""

    def __init__(self, consensus: Consensus, state: State) -> None:
        self._consensus = consensus
        self._state = state
        self._now_s = asyncio.get_running_loop().time
        #: When the last answered read began.
        self._confirmed_s = self._now_s()
        #: Quick reads that this reader still needs to be ready.
        self._quick_reads_needed = 1

    @property
    def lag_s(self) -> float:
        """An upper bound on the lag: this reader has everything that was committed this many seconds ago."""
        return self._now_s() - self._confirmed_s

    @property
    def problem(self) -> str:
        """Why clients should avoid this reader; empty if it has caught up."""
        if not self._quick_reads_needed and self.lag_s < MAX_LAG_S:
            return ""
        if not self._consensus.node.leader_id:
            return "this reader has no leader"
        return f"this reader is catching up; it lags by up to {self.lag_s:.1f} s"

    def record_read(self, begun_s: float, *, is_answered: bool) -> None:
        """Keep ``lag_s`` and ``problem`` up to date, if this member is a reader."""
        if self._state.is_reader:
            self._judge(is_quick=is_answered and self._now_s() - begun_s <= QUICK_S)
            if is_answered:
                self._confirmed_s = begun_s

    def _judge(self, *, is_quick: bool) -> None:
        if not self._quick_reads_needed:
            if self.lag_s >= MAX_LAG_S:
                log.warning("this reader has fallen %.1f s behind, and is not ready for clients", self.lag_s)
                self._quick_reads_needed = QUICK_COUNT
        elif not is_quick:
            self._quick_reads_needed = QUICK_COUNT
        else:
            self._quick_reads_needed -= 1
            if not self._quick_reads_needed:
                log.info("this reader has caught up")

    def missing_entries(self) -> dict[int, int]:
        """Return how many committed entries each reader lacks.  Empty unless this member leads."""
        status = self._consensus.node.status()
        return {
            member_id: max(status.commit_index - progress.match_index, 0)
            for member_id, progress in status.progress.items()
            if self._state.applier.membership.is_reader(member_id)
        }
