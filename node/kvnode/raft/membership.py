"""Membership changes (Raft thesis 4): one at a time, effective when applied.

In the thesis a change takes effect as soon as it is in the log.  Here it takes effect when it is applied.  So
the state machine can still refuse it, and truncating a log never has to undo one.  But for a while, members
may differ by one change.  These rules keep that safe:

- a change may be proposed only when the previous one is applied on the leader (``check_proposal``)
- a member with a committed change that it has not applied does not campaign (``election``)
- no member applies a change, or tells others of its commit, before the commit index is durable
  (``Log.conf_barrier``, ``replication.withholds_commit``)
- a leader that is no longer a voter stays leader until the voters know that (``_start_leaving``)
"""

from kvnode.raft import election, read_index
from kvnode.raft.confchange import changed
from kvnode.raft.errors import ConfChangeError, DropReason, ProposalDroppedError
from kvnode.raft.events import ConfChanged, TransferAborted
from kvnode.raft.progress import ProgressState
from kvnode.raft.read_rounds import ReadRequest
from kvnode.raft.ready import Role
from kvnode.raft.replication import maybe_commit, send_append
from kvnode.raft.state import RaftState
from kvnode.raft.types import NO_MEMBER, ConfChange, ConfChangeKind, ConfState

__all__ = ["apply_conf_change", "check_proposal", "maybe_leave"]


def check_proposal(state: RaftState, change: ConfChange) -> None:
    """Raise if a change can't be applied, or if the previous one isn't applied yet.

    Two changes at once could lead to disjoint majorities (Raft thesis 4.1).  Before the first commit of its
    term, a leader doesn't know whether there is an unfinished change.

    Raises:
        ProposalDroppedError: an earlier change is, or may be, not applied yet.
        ConfChangeError: the current membership doesn't allow the change.
    """
    if state.pending_conf_index > state.log.applied_index or not state.committed_in_term():
        raise ProposalDroppedError(DropReason.CONF_CHANGE_PENDING, leader_id=state.leader_id)
    after = changed(state.tracker.conf_state, change)
    if state.member_id not in after.voters and len(state.tracker.conf_state.voters) == 2:
        # Suppose leader A removes itself from {A, B}, and fails before B learns that the change is committed.
        # B still uses the old membership, so it needs A's vote, and could never be elected.
        raise ConfChangeError(
            "it leads one of two voters; transfer leadership first", member_id=change.member_id
        )


def apply_conf_change(state: RaftState, change: ConfChange) -> ConfState:
    """Switch to the membership after ``change``, and return it.

    Raises:
        ConfChangeError: no voter would be left; nothing has changed.
    """
    tracker = state.tracker
    conf_state = changed(tracker.conf_state, change)
    if conf_state == tracker.conf_state:
        return conf_state
    if state.role is Role.LEADER and change.kind is ConfChangeKind.REMOVE:
        _tell_removed(state, change)
    tracker.reconfigure(conf_state, state.log.last_index)
    state.events.append(ConfChanged(conf_state))
    if state.role is Role.LEADER:
        _update_leader(state)
    elif state.role is not Role.FOLLOWER and not state.is_promotable():
        state.become_follower(state.term, NO_MEMBER)
    elif change.kind is ConfChangeKind.REMOVE:
        election.leader_gone(state, change.member_id)
    return conf_state


def _tell_removed(state: RaftState, change: ConfChange) -> None:
    """Tell a removed member that its removal is committed, because it gets no messages after this one."""
    progress = state.tracker.progress.get(change.member_id)
    if (
        change.member_id != state.member_id
        and progress is not None
        and progress.state is ProgressState.REPLICATE
    ):
        send_append(state, change.member_id, progress)


def _update_leader(state: RaftState) -> None:
    """Adapt a leader's state to the new membership."""
    tracker = state.tracker
    state.dirty = True
    if not tracker.is_voter(state.member_id):
        _start_leaving(state)
    # A smaller quorum may have been reached already.
    maybe_commit(state)
    read_index.release(state)
    if state.lead_transferee != NO_MEMBER and not tracker.is_voter(state.lead_transferee):
        state.events.append(TransferAborted(state.term, state.lead_transferee))
        state.lead_transferee = NO_MEMBER


def _start_leaving(state: RaftState) -> None:
    """Stay leader without a vote until the voters know the commit index (Raft thesis 4.2.2).

    If the leader stepped down at once, the others might still use the old membership, and a single remaining
    voter would need the vote of a member that is gone.  To find out when they know, the leader adds a read of
    its own: the heartbeats that confirm it also carry the commit index.
    """
    state.is_leaving = True
    state.reads.add(state.log.commit_index, ReadRequest(NO_MEMBER, b""))


def maybe_leave(state: RaftState) -> None:
    """Step down if the voters know the commit index that ``_start_leaving`` waits for."""
    if state.removal_is_known:
        state.become_follower(state.term, NO_MEMBER)
