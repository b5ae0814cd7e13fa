"""What a leader knows about one member's log, and how much it may send to it.

    PROBE      it is unknown where the logs agree: one append at a time, each waits for a response
    REPLICATE  it is known: appends are sent without waiting, as far as ``Inflights`` allows
    SNAPSHOT   the member needs compacted entries: none are sent until it has the snapshot

PROBE -> REPLICATE: the member has accepted an append.
REPLICATE -> PROBE: the member has rejected an append or lost entries, or the connection broke.
PROBE or REPLICATE -> SNAPSHOT: the entries that the member needs are compacted.
SNAPSHOT -> REPLICATE: the member reports an index from which the leader's log can continue.
SNAPSHOT -> PROBE: the server reports that the transfer has ended or failed.
"""

from collections import deque
from enum import StrEnum

from kvnode.raft.types import Index

__all__ = ["Inflights", "Progress", "ProgressState"]


class ProgressState(StrEnum):
    """How a leader replicates to one member; see the module docstring."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Inflights:
    """The unanswered appends to one member, limited in number and in bytes."""

    __slots__ = ("_max_bytes", "_max_messages", "_sent", "size_bytes")

    def __init__(self, max_messages: int, max_bytes: int) -> None:
        self._max_messages = max_messages
        self._max_bytes = max_bytes
        self._sent: deque[tuple[Index, int]] = deque()
        self.size_bytes = 0

    def __len__(self) -> int:
        return len(self._sent)

    def is_full(self) -> bool:
        """Return whether the next append must wait; a single append may exceed the byte limit."""
        return len(self._sent) >= self._max_messages or self.size_bytes >= self._max_bytes

    def add(self, last_index: Index, size_bytes: int) -> None:
        """Add an append whose last entry is ``last_index``."""
        self._sent.append((last_index, size_bytes))
        self.size_bytes += size_bytes

    def free_to(self, index: Index) -> None:
        """Remove the appends up to ``index``, because a response acknowledges all entries up to its index."""
        sent = self._sent
        while sent and sent[0][0] <= index:
            self.size_bytes -= sent.popleft()[1]

    def clear(self) -> None:
        self._sent.clear()
        self.size_bytes = 0


class Progress:
    """A leader's view of one member.  Its fields are plain attributes because every message uses them."""

    __slots__ = (
        "awaited_index",
        "awaits_commits",
        "check_loss",
        "inflights",
        "is_learner",
        "match_index",
        "next_index",
        "pending_snapshot",
        "probe_sent",
        "recent_active",
        "sent_commit",
        "state",
        "was_active",
    )

    def __init__(self, next_index: Index, inflights: Inflights, *, is_learner: bool) -> None:
        self.state = ProgressState.PROBE
        self.match_index: Index = 0
        """Up to this index the member's log is durable and equal to the leader's."""
        self.next_index = next_index
        """The first entry of the next append; match_index < next_index."""
        self.is_learner = is_learner
        self.recent_active = False
        """The member has responded since the last quorum check."""
        self.was_active = False
        """The value of recent_active at the last quorum check."""
        self.probe_sent = False
        """PROBE: an append is unanswered, or the member must respond to a heartbeat first."""
        self.pending_snapshot: Index = 0
        """SNAPSHOT: the index of the requested snapshot; otherwise 0."""
        self.sent_commit: Index = 0
        """The highest commit index sent to the member."""
        self.awaited_index: Index = 0
        """Clients of the member wait for the commit index to reach this index."""
        self.awaits_commits = False
        """Clients of the member wait for every commit index."""
        self.check_loss = False
        """A heartbeat was sent since the last check for lost appends."""
        self.inflights = inflights

    def is_paused(self) -> bool:
        """Return whether the next append must wait for a response."""
        if self.state is ProgressState.REPLICATE:
            return self.inflights.is_full()
        return self.state is ProgressState.SNAPSHOT or self.probe_sent

    def become_probe(self) -> None:
        """Send one append at a time, starting after the last entry that the member has, or probably has."""
        self.next_index = max(self.match_index, self.pending_snapshot) + 1
        self._enter(ProgressState.PROBE)

    def forget_match(self) -> None:
        """Reset match_index, as after an election, because the member may have lost entries."""
        if self.match_index and self.state is not ProgressState.SNAPSHOT:
            self.become_probe()
        self.match_index = 0

    def become_replicate(self) -> None:
        self._enter(ProgressState.REPLICATE)
        self.next_index = self.match_index + 1

    def become_snapshot(self, index: Index) -> None:
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = index

    def _enter(self, state: ProgressState) -> None:
        self.state = state
        self.probe_sent = False
        self.pending_snapshot = 0
        self.sent_commit = 0
        self.inflights.clear()

    def advance(self, index: Index) -> bool:
        """Record that the member has all entries up to ``index``.  Return whether that was new."""
        if self.next_index <= index:
            self.next_index = index + 1
        if index <= self.match_index:
            return False
        self.match_index = index
        return True

    def retreat(self, rejected: Index, hint: Index) -> bool:
        """Move next_index back after a rejected append.

        ``rejected`` is the append's prev_index.  ``hint`` is the highest index at which the logs may agree.

        Returns:
            False if the rejection is for an older append and has no new information.
        """
        if self.state is ProgressState.SNAPSHOT or rejected <= self.match_index:
            return False
        if self.state is ProgressState.REPLICATE:
            self.become_probe()
            self.next_index = max(min(rejected, hint + 1), self.match_index + 1)
            return True
        if rejected != self.next_index - 1:
            return False
        self.next_index = max(min(rejected, hint + 1), self.match_index + 1)
        self.probe_sent = False
        return True
