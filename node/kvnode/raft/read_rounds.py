"""Linearizable reads without log entries (Raft thesis 6.4).

A leader notes the commit index when a read arrives.  The read may be served at that index once a majority has
confirmed that the leader was still leader after the read arrived.  Reads that arrive between two heartbeats
form a round.  A heartbeat carries the number of the newest round, and confirming it confirms all earlier
rounds too.  Each leader numbers its own rounds, so contexts of different members may be equal.
"""

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from kvnode.raft.quorum import reached_by_majority
from kvnode.raft.types import Index, MemberId

__all__ = ["ReadRequest", "ReadRounds"]

_ROUND_BYTES = 8


class ReadRequest(NamedTuple):
    """A read requested by ``from_id`` and identified by ``context``."""

    from_id: MemberId
    context: bytes


class ReadRounds:
    """The pending reads of a leader; discarded when its term ends."""

    __slots__ = ("_confirmed_rounds", "_newest_round", "_pending", "_sent_round", "is_delayed", "waiting")

    def __init__(self) -> None:
        self._newest_round = 0
        self._sent_round = 0
        self._pending: deque[tuple[int, Index, ReadRequest]] = deque()
        self._confirmed_rounds: dict[MemberId, int] = {}
        self.waiting: list[ReadRequest] = []
        """Reads that wait until this leader commits an entry of its term, and so knows the commit index."""
        self.is_delayed = False
        """The newest round was sent to only some of the voters."""

    def add(self, index: Index, request: ReadRequest) -> None:
        """Add a read that waits for confirmation; ``index`` is the commit index at its arrival."""
        if self._sent_round == self._newest_round:
            self._newest_round += 1
        self._pending.append((self._newest_round, index, request))

    def has_unsent(self) -> bool:
        """Return whether there is a round that no heartbeat has carried yet."""
        return self._sent_round != self._newest_round

    @property
    def oldest_round(self) -> int:
        """The number of the oldest unconfirmed round; 0 if there is none."""
        return self._pending[0][0] if self._pending else 0

    def context(self) -> bytes:
        """Return the context for a heartbeat: the newest round, or empty if no reads are pending."""
        self._sent_round = self._newest_round
        if not self._pending:
            return b""
        return self._newest_round.to_bytes(_ROUND_BYTES, "big")

    def confirm(self, from_id: MemberId, context: bytes) -> None:
        """Record that ``from_id`` followed this leader after the round in ``context`` began."""
        number = int.from_bytes(context, "big")
        if number > self._confirmed_rounds.get(from_id, 0):
            self._confirmed_rounds[from_id] = number

    def release(self, voters: Sequence[MemberId], self_id: MemberId) -> list[tuple[Index, ReadRequest]]:
        """Return the reads that a majority has confirmed, each with the index that must be applied first."""
        pending = self._pending
        if not pending:
            return []
        newest = self._newest_round
        confirmed = self._confirmed_rounds
        number = reached_by_majority(
            [newest if voter == self_id else confirmed.get(voter, 0) for voter in voters]
        )
        released = []
        while pending and pending[0][0] <= number:
            _, index, request = pending.popleft()
            released.append((index, request))
        return released
