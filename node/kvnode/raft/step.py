"""Handles a message: first the rules on terms (Raft paper 5.1), then the rules of the member's role."""

from kvnode.raft import candidate, election, follower, leader, read_index
from kvnode.raft.errors import ImpossibleMessageError
from kvnode.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Heartbeat,
    InstallSnapshot,
    Message,
    Propose,
    ProposeConfChange,
    ReadIndexRequest,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    TransferLeader,
)
from kvnode.raft.ready import Role
from kvnode.raft.state import RaftState
from kvnode.raft.types import NO_MEMBER

__all__ = ["step"]

#: The highest plausible difference between the terms of two members: with an election per second it would
#: take half a year.  Without this limit a single message could use up the 64-bit terms, and no leader could
#: be elected again.
MAX_TERM_STEP = 1 << 24

#: Messages that the core handles whatever their term is.  The caller has already dropped late proposals.
_TERMLESS = (Propose, ProposeConfChange, ReadIndexRequest, ReadIndexResponse, TransferLeader)


def step(state: RaftState, message: Message) -> None:
    """Handle a message from another member."""
    if state.doubts_leader and _shares_doubt(state, message):
        election.give_up_leader(state)
    if message.term != state.term and not isinstance(message, _TERMLESS):
        if message.term < state.term:
            _answer_outdated(state, message)
            return
        if not _admit_higher_term(state, message):
            return
    if isinstance(message, RequestVote):
        if not _is_disruptive(state, message):
            election.answer_vote_request(state, message)
    elif isinstance(message, ReadIndexResponse):
        read_index.handle_response(state, message)
    elif state.role is Role.LEADER:
        leader.step(state, message)
    elif state.role is Role.FOLLOWER:
        follower.step(state, message)
    else:
        candidate.step(state, message)


def _shares_doubt(state: RaftState, message: Message) -> bool:
    return (
        isinstance(message, RequestVote | RequestVoteResponse)
        and message.term > state.term
        and state.tracker.is_voter(message.from_id)
    )


def _admit_higher_term(state: RaftState, message: Message) -> bool:
    """Switch to the message's higher term if necessary.  Return whether to handle the message."""
    if isinstance(message, RequestVote):
        if _is_disruptive(state, message):
            return False
        if message.is_pre_vote:
            return True
    if isinstance(message, RequestVoteResponse) and message.is_pre_vote and message.granted:
        # It has the term in which this member would campaign.  No member is in that term yet.
        return True
    # A newly added member is at term 0, while its cluster may be at any term, so MAX_TERM_STEP doesn't apply.
    if message.term - state.term > (MAX_TERM_STEP if state.term else 1 << 63):
        raise ImpossibleMessageError(
            f"member {message.from_id:x} is in term {message.term}, this one in {state.term}"
        )
    is_leader = isinstance(message, AppendEntries | Heartbeat | InstallSnapshot)
    is_transfer = isinstance(message, RequestVote) and message.is_transfer
    if state.has_live_leader() and not (is_leader or is_transfer):
        state.begin_grace()  # others have given up this leader
    state.become_follower(message.term, message.from_id if is_leader else NO_MEMBER)
    return True


def _is_disruptive(state: RaftState, request: RequestVote) -> bool:
    """Return whether to ignore a vote request: the leader is alive and did not request the election.

    Otherwise a removed member, or one that was disconnected, would force the leader to step down (Raft thesis
    4.2.3).  A member that has just given up its leader votes even if that leader is back.  The candidate's
    term deposes the leader anyway, and without the vote the cluster would have none for a whole timeout.
    """
    if not request.is_pre_vote and state.awaits_early_vote(request.term):
        return False
    return not request.is_transfer and state.has_live_leader()


def _answer_outdated(state: RaftState, message: Message) -> None:
    """Send this member's term to a leader or candidate of a lower term; ignore all other messages."""
    if isinstance(message, AppendEntries | Heartbeat | InstallSnapshot):
        state.messages.append(
            AppendEntriesResponse(state.member_id, message.from_id, state.term, 0, True, 0, 0)
        )
    elif isinstance(message, RequestVote):
        state.messages.append(
            RequestVoteResponse(state.member_id, message.from_id, state.term, False, message.is_pre_vote)
        )
