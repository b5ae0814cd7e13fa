"""Events that the Raft core reports.  Its caller logs and counts them, and golden tests compare them.

The core itself doesn't log.  Its events have fields instead of text.
"""

from typing import NamedTuple, TypeAlias

from kvnode.raft.errors import DropReason
from kvnode.raft.types import ConfState, Index, MemberId, Term

__all__ = [
    "BecameCandidate",
    "BecameFollower",
    "BecameLeader",
    "BecamePreCandidate",
    "ConfChanged",
    "Event",
    "LeaderChanged",
    "ProposalDropped",
    "QuorumLost",
    "SnapshotIgnored",
    "SnapshotRequested",
    "SnapshotRestored",
    "TransferAborted",
    "TransferStarted",
    "TruncatedLog",
    "VoteCast",
]


class BecameFollower(NamedTuple):
    """The member became a follower, or its term changed; ``leader_id`` is 0 if not known yet."""

    term: Term
    leader_id: MemberId


class BecamePreCandidate(NamedTuple):
    """The member began a pre-vote for ``term + 1``."""

    term: Term


class BecameCandidate(NamedTuple):
    """The member began to campaign in ``term``."""

    term: Term


class BecameLeader(NamedTuple):
    """The member won the election in ``term``."""

    term: Term


class LeaderChanged(NamedTuple):
    """The known leader changed; ``leader_id`` is 0 if there is none."""

    term: Term
    leader_id: MemberId


class VoteCast(NamedTuple):
    """The member voted for ``candidate_id``.  The response is sent when the vote is durable."""

    term: Term
    candidate_id: MemberId


class TruncatedLog(NamedTuple):
    """The member dropped uncommitted entries, first to last index, that conflicted with the leader's."""

    from_index: Index
    to_index: Index


class SnapshotRequested(NamedTuple):
    """The member ``to_id`` needs entries that are compacted, so it will get the snapshot at ``index``."""

    to_id: MemberId
    index: Index  # type: ignore[assignment]  # raft's word; tuple.index is never used


class SnapshotRestored(NamedTuple):
    """The member restored the snapshot at ``index``, which becomes durable with the next Persist."""

    index: Index  # type: ignore[assignment]  # raft's word; tuple.index is never used
    term: Term


class SnapshotIgnored(NamedTuple):
    """The member did not need a snapshot that it received; ``reason`` is human-readable."""

    index: Index  # type: ignore[assignment]  # raft's word; tuple.index is never used
    reason: str


class ConfChanged(NamedTuple):
    """A new membership took effect."""

    conf_state: ConfState


class TransferStarted(NamedTuple):
    """A leadership transfer began.  It ends when ``target`` leads, or after an election timeout."""

    term: Term
    target: MemberId


class TransferAborted(NamedTuple):
    """``target`` did not become leader.  This leader accepts proposals again."""

    term: Term
    target: MemberId


class QuorumLost(NamedTuple):
    """The leader steps down because it has not heard from a quorum for an election timeout."""

    term: Term


class ProposalDropped(NamedTuple):
    """A forwarded proposal from ``from_id`` did not enter the log."""

    from_id: MemberId
    reason: DropReason | str


Event: TypeAlias = (
    BecameFollower
    | BecamePreCandidate
    | BecameCandidate
    | BecameLeader
    | LeaderChanged
    | VoteCast
    | TruncatedLog
    | SnapshotRequested
    | SnapshotRestored
    | SnapshotIgnored
    | ConfChanged
    | TransferStarted
    | TransferAborted
    | QuorumLost
    | ProposalDropped
)
