"""Campaigns and votes (Raft paper 5.2, 5.4.1; thesis 3.10 transfer, 4.2.3 and 9.6 disruption)."""

from kvnode.raft.events import VoteCast
from kvnode.raft.messages import RequestVote, RequestVoteResponse
from kvnode.raft.quorum import VoteResult
from kvnode.raft.ready import Role
from kvnode.raft.state import RaftState
from kvnode.raft.types import NO_MEMBER, EntryKind, HardState, MemberId

__all__ = [
    "answer_vote_request",
    "campaign",
    "campaign_soon",
    "count_durable_vote",
    "handle_vote_response",
    "leader_gone",
    "set_fitness",
]

#: How much of the log to read at a time.
_SCAN_BYTES = 1024 * 1024

#: A follower whose leader has gone campaigns after a random number of ticks in this range.  The wait gives
#: other members time to notice too, because they refuse a vote while they still have a leader.  It is random,
#: so that not all campaign at once.
LEADER_GONE_TICKS = (2, 4)


def campaign(state: RaftState, *, is_transfer: bool = False) -> None:
    """Campaign, if this member may.  A transfer skips the pre-vote, because the leader has agreed."""
    if state.role is Role.LEADER or not state.is_promotable() or _has_unapplied_conf_change(state):
        return
    if state.config.pre_vote and not is_transfer:
        state.become_pre_candidate()
        _request_votes(state, is_pre_vote=True, is_transfer=False)
        _tally(state, state.member_id, granted=True)
    else:
        _elect(state, is_transfer=is_transfer)


def _elect(state: RaftState, *, is_transfer: bool) -> None:
    state.become_candidate()
    _request_votes(state, is_pre_vote=False, is_transfer=is_transfer)


def _has_unapplied_conf_change(state: RaftState) -> bool:
    """Return whether a committed membership change is not applied yet.

    Members count votes by the membership that they have applied.  If that is two changes old, its majority
    and the current one may have no member in common.
    """
    log = state.log
    index = max(log.applied_index + 1, log.first_index)
    while index <= log.commit_index:
        entries, _ = log.slice(index, log.commit_index, _SCAN_BYTES)
        if any(entry.kind is EntryKind.CONF_CHANGE for entry in entries):
            return True
        index = entries[-1].index + 1
    return False


def _request_votes(state: RaftState, *, is_pre_vote: bool, is_transfer: bool) -> None:
    """Request votes from all other voters.

    A real vote request is sent after this member's term, vote and whole log are durable.  If it was sent
    earlier and the member crashed, the member could campaign in the same term again with a shorter log, and
    count a vote that was given for the longer log.
    """
    log = state.log
    out = state.messages if is_pre_vote else state.messages_after_persist
    term = state.term + 1 if is_pre_vote else state.term
    for voter in state.tracker.conf_state.voters:
        if voter != state.member_id:
            out.append(
                RequestVote(
                    state.member_id, voter, term, log.last_index, log.last_term, is_pre_vote, is_transfer
                )
            )


def leader_gone(state: RaftState, member_id: MemberId) -> None:
    """Handle a leader whose process has ended: campaign soon, unless a message from the leader still arrives.

    Safety doesn't depend on when an election begins (Raft paper 5.6).  If it begins by mistake, members that
    still hear from the leader refuse their votes (thesis 4.2.3).
    """
    if state.role is not Role.FOLLOWER or state.leader_id != member_id:
        return
    state.become_follower(state.term, NO_MEMBER)
    campaign_soon(state)


def campaign_soon(state: RaftState) -> None:
    """Campaign after ``LEADER_GONE_TICKS`` at the latest, unless a leader is heard from."""
    remaining_ticks = state.config.random_ticks(*LEADER_GONE_TICKS)
    state.election_elapsed_ticks = max(
        state.election_elapsed_ticks, state.election_deadline_ticks - remaining_ticks
    )


def set_fitness(state: RaftState, *, is_fit: bool) -> None:
    """Set whether this member may lead.  If not, a leader looks for a successor at its next tick.

    Safety doesn't depend on when an election begins or who campaigns (Raft paper 5.6).
    """
    state.is_fit = is_fit
    if not is_fit and state.role in (Role.PRE_CANDIDATE, Role.CANDIDATE):
        state.become_follower(state.term, NO_MEMBER)


def count_durable_vote(state: RaftState, durable: HardState) -> None:
    """Count a candidate's own vote, now that it is durable (Raft thesis 3.8)."""
    if (
        state.role is Role.CANDIDATE
        and (durable.term, durable.vote) == (state.term, state.member_id)
        and state.member_id not in state.tracker.votes
    ):
        _tally(state, state.member_id, granted=True)


def handle_vote_response(state: RaftState, message: RequestVoteResponse) -> None:
    """Count a vote, unless it is for an earlier term or the other kind of election."""
    if message.is_pre_vote and message.granted and message.term != state.term + 1:
        return  # granted for an earlier pre-vote, whose term has passed
    if message.is_pre_vote is (state.role is Role.PRE_CANDIDATE):
        _tally(state, message.from_id, granted=message.granted)


def _tally(state: RaftState, member_id: MemberId, *, granted: bool) -> None:
    result = state.tracker.record_vote(member_id, granted=granted)
    if result is VoteResult.LOST:
        state.become_follower(state.term, NO_MEMBER)
    elif result is VoteResult.WON:
        if state.role is Role.PRE_CANDIDATE:
            _elect(state, is_transfer=False)
        else:
            state.become_leader()


def answer_vote_request(state: RaftState, request: RequestVote) -> None:
    """Answer a request for a vote in this member's term, or for a pre-vote in a later term.

    Learners vote too, because they may have been promoted without knowing yet.  Only voters are counted.
    """
    granted = _may_vote_for(state, request) and state.log.is_up_to_date(request.last_index, request.last_term)
    if request.is_pre_vote:
        # A pre-vote doesn't have to be durable, so the response is sent at once.  If granted, it has the
        # requested term, because this member's term may be lower, and the candidate ignores responses of
        # lower terms.
        term = request.term if granted else state.term
        state.messages.append(
            RequestVoteResponse(state.member_id, request.from_id, term, granted, is_pre_vote=True)
        )
        return
    if granted:
        state.vote = request.from_id
        state.election_elapsed_ticks = 0
        state.events.append(VoteCast(state.term, request.from_id))
    # The vote must be durable before it is sent, or this member could vote twice in one term after a crash
    # (Raft thesis 3.8).
    state.messages_after_persist.append(
        RequestVoteResponse(state.member_id, request.from_id, state.term, granted, is_pre_vote=False)
    )


def _may_vote_for(state: RaftState, request: RequestVote) -> bool:
    if request.is_pre_vote and request.term > state.term:
        return True
    return state.vote == request.from_id or (state.vote == NO_MEMBER and state.leader_id == NO_MEMBER)
