"""The rules of candidates and pre-candidates: count votes, or follow the leader of the term."""

from kvnode.raft import election, follower
from kvnode.raft.messages import (
    AppendEntries,
    Heartbeat,
    InstallSnapshot,
    Message,
    RequestVoteResponse,
    TimeoutNow,
)
from kvnode.raft.ready import Role
from kvnode.raft.state import RaftState

__all__ = ["step"]


def step(state: RaftState, message: Message) -> None:
    """Handle a message of this term as a candidate or pre-candidate."""
    if isinstance(message, RequestVoteResponse):
        election.handle_vote_response(state, message)
    elif isinstance(message, AppendEntries | Heartbeat | InstallSnapshot):
        # There is a leader in this term, so this election is lost (Raft paper 5.2).
        state.become_follower(message.term, message.from_id)
        follower.step(state, message)
    elif isinstance(message, TimeoutNow) and state.role is Role.PRE_CANDIDATE:
        # The leader is back after a short outage, and doesn't repeat this message.
        election.campaign(state, is_transfer=True)
