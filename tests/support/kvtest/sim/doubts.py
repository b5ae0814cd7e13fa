"""Checks that doubts about a leader are harmless, whether or not they are right."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf

from kvnode.raft.messages import AppendEntries, Heartbeat, Message, RequestVote, RequestVoteResponse
from kvnode.raft.raw_node import RawNode
from kvtest.raft.invariants import InvariantBrokenError

__all__ = ["DoubtChecker"]


class DoubtChecker:
    """Watches one Raft core. An election is *early* if it takes a leader whose time hasn't run out."""

    def __init__(self, node: RawNode, election_ticks: int, counts: Counter[str]) -> None:
        self._node, self._election_ticks, self._counts = node, election_ticks, counts
        #: The term in which a probe found the leader silent, unless the leader was heard since.
        self._doubted_term: int | None = None
        self._given_up_term = -inf
        #: For this many more ticks, clients must lose nothing through an early election.
        self._owed_ticks = 0

    @contextmanager
    def doubting(self) -> Iterator[None]:
        node = self._node
        before = node.leader_id, node.term
        yield
        self._doubted_term = node.term
        if (node.leader_id, node.term) != before:
            raise InvariantBrokenError(f"doubt: {node.member_id} gave up its leader on its own word")

    @contextmanager
    def stepping(self, message: Message) -> Iterator[None]:
        node = self._node
        leader_id, term = node.leader_id, node.term
        yield
        is_request = isinstance(message, RequestVote)
        is_pre_vote = (is_request or (isinstance(message, RequestVoteResponse) and message.granted)) and (
            message.is_pre_vote
        )
        if isinstance(message, AppendEntries | Heartbeat) and message.term == term:
            self._doubted_term = None
        if leader_id and not node.leader_id:
            if is_pre_vote:
                if self._doubted_term != term:
                    raise InvariantBrokenError(f"doubt: {node.member_id} gave up a leader that it hears")
                self._counts["leader given up"] += 1
                self._given_up_term, self._owed_ticks = term, self._election_ticks
            elif leader_id == node.member_id and node.term > term and not is_request:
                self._owed_ticks = self._election_ticks
        if is_request and not is_pre_vote and self._owed_ticks and message.term == self._given_up_term + 1:
            self._counts["leader returned in an election"] += bool(leader_id and term < message.term)
            if node.term < message.term:
                raise InvariantBrokenError(f"doubt: {node.member_id} ignores the election that it has begun")
        self._check_clients_wait()

    def ticked(self) -> None:
        self._owed_ticks = max(self._owed_ticks - 1, 0)
        self._check_clients_wait()

    def check_lease_extension(self, ticks: float) -> None:
        if round(ticks) < self._election_ticks + self._owed_ticks:
            raise InvariantBrokenError(f"doubt: the early election of {self._node.member_id} shortens leases")

    def _check_clients_wait(self) -> None:
        if self._owed_ticks and self._node.is_leaderless:
            raise InvariantBrokenError(f"doubt: {self._node.member_id} refuses clients in an early election")
