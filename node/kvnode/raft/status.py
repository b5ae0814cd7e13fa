"""A member's view of itself and of other members, for status requests, metrics and tests."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from kvnode.raft.progress import Progress, ProgressState
from kvnode.raft.ready import Role
from kvnode.raft.types import ConfState, Index, MemberId, Term

__all__ = ["ProgressView", "Status"]


class ProgressView(NamedTuple):
    """A leader's view of one member at one moment."""

    match_index: Index
    next_index: Index
    state: ProgressState
    is_learner: bool
    recent_active: bool
    """The member has responded since the last quorum check, or in the period before that check."""
    is_paused: bool
    pending_snapshot: Index

    @classmethod
    def of(cls, progress: Progress) -> "ProgressView":
        """Return a copy, which later messages don't change."""
        return cls(
            progress.match_index,
            progress.next_index,
            progress.state,
            progress.is_learner,
            progress.recent_active or progress.was_active,
            progress.is_paused(),
            progress.pending_snapshot,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """The state of a member at one moment."""

    id: MemberId
    role: Role
    term: Term
    vote: MemberId
    """0 if it has not voted in this term."""
    leader_id: MemberId
    """0 if it knows no leader."""
    commit_index: Index
    applied_index: Index
    stable_index: Index
    """The last entry that is durable on this member."""
    first_index: Index
    last_index: Index
    conf_state: ConfState
    lead_transferee: MemberId
    """0 if leadership is not being transferred."""
    progress: Mapping[MemberId, ProgressView]
    """All members, including this one; empty unless this member is the leader."""
