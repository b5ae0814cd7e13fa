"""Majority arithmetic for votes, for the commit index and for read rounds.

These functions tell whether a vote is decided, and which index or round a majority has reached.  They take
only plain values, which allows table-driven tests.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum

from kvnode.raft.types import MemberId

__all__ = ["VoteResult", "majority", "reached_by_majority", "vote_result"]


class VoteResult(StrEnum):
    """The state of a vote.  It is LOST as soon as it can't be won any more."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(voter_count: int) -> int:
    """Return the smallest majority of ``voter_count`` voters."""
    return voter_count // 2 + 1


def reached_by_majority(numbers: Iterable[int]) -> int:
    """Return the highest number that a majority has reached, given each voter's number.

    If the numbers are match indexes, the result may only be committed if that entry is of the leader's own
    term (Raft paper 5.4.2, figure 8), which ``replication.maybe_commit`` checks.

    Raises:
        ValueError: ``numbers`` is empty.
    """
    ordered = sorted(numbers)
    if not ordered:
        raise ValueError("a majority needs at least one voter")
    return ordered[(len(ordered) - 1) // 2]


def vote_result(voters: Sequence[MemberId], votes: Mapping[MemberId, bool]) -> VoteResult:
    """Return the state of the vote among ``voters``.  Votes of other members don't count."""
    needed = majority(len(voters))
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    if granted >= needed:
        return VoteResult.WON
    if len(voters) - refused < needed:
        return VoteResult.LOST
    return VoteResult.PENDING
