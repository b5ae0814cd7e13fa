"""Group commit: while several clients write, the leader collects their writes for one fsync.

Without it, a quick leader starts a batch for nearly every write, and each batch costs all members an fsync.

The leader waits only for writes that it expects: as many as were under way at once since its last batch.  So
clients that each wait for their answer are delayed only until the last of them has sent its next write.
"""

from collections import deque
from typing import Final

from kvnode.apply.commands import count_commands
from kvnode.raft.messages import Propose
from kvnode.raft.types import Index

__all__ = ["GroupCommit"]

#: A batch waits at most until the last one is this old.  That is the most that a write is delayed.
#: ``make bench NAME=kubernetes`` shows what it does to IOPS and latency.
INTERVAL_S: Final = 0.005
#: With fewer writes under way, nothing waits.  So a lone client isn't slowed by somebody's occasional write.
MIN_WRITES: Final = 4
#: A batch with this many writes never waits: it already shares its fsync well.
FULL_WRITES: Final = 16
#: After a long wait in which no write has come, nothing waits for this long.  So a lone client that mixes
#: parallel and single writes loses at most a tenth of its time.
PAUSE_S: Final = 10 * INTERVAL_S


class GroupCommit:
    """Decides when the leader starts its next batch, and holds the followers' proposals until then."""

    def __init__(self) -> None:
        #: When waiting ends.
        self.due_s = 0.0
        self.forwarded: list[Propose] = []
        self._forwarded_writes = 0
        #: The last index and the number of writes of each uncommitted batch, and the sum of these numbers.
        self._uncommitted: deque[tuple[Index, int]] = deque()
        self._uncommitted_writes = 0
        self._expected_writes = 0
        #: How many writes were queued when the current wait began (0 without one), and when that was.
        self._first_writes = 0
        self._waits_since_s = 0.0
        self._paused_until_s = 0.0

    def hold(self, message: Propose) -> None:
        self.forwarded.append(message)
        for data in message.entry_data[:FULL_WRITES]:
            self._forwarded_writes += count_commands(data, FULL_WRITES)

    def should_wait(self, local_writes: int, commit_index: Index, now_s: float) -> bool:
        """Return whether the queued writes, local and forwarded, should wait for more."""
        while self._uncommitted and self._uncommitted[0][0] <= commit_index:
            self._uncommitted_writes -= self._uncommitted.popleft()[1]
        queued = local_writes + self._forwarded_writes
        expected = self._expected_writes = max(self._expected_writes, self._uncommitted_writes + queued)
        waits = expected >= MIN_WRITES and 0 < queued < min(expected, FULL_WRITES) and now_s < self.due_s
        if waits and not self._first_writes:
            self._first_writes, self._waits_since_s = queued, now_s
        return waits

    def end_wait(self) -> None:
        """Let the queued writes go, even if the clock says that ``due_s`` is still a moment away."""
        self.due_s = 0.0

    def started(self, local_writes: int, last_index: Index, now_s: float) -> None:
        """Record that the queued writes were appended to the log, which now ends at ``last_index``."""
        writes = local_writes + self._forwarded_writes
        if writes == self._first_writes and now_s - self._waits_since_s >= INTERVAL_S / 2:
            self._paused_until_s = now_s + PAUSE_S
        self.forwarded, self._forwarded_writes, self._first_writes = [], 0, 0
        if self._uncommitted and self._uncommitted[-1][0] >= last_index:
            return  # the core has appended nothing
        self._uncommitted.append((last_index, writes))
        self._expected_writes = self._uncommitted_writes = self._uncommitted_writes + writes
        self.due_s = now_s + INTERVAL_S if now_s >= self._paused_until_s else now_s
