"""Campaigns and votes (Raft paper 5.2, 5.4.1; thesis 3.10 transfer, 4.2.3 and 9.6 disruption).

When the leader's process ends, all survivors begin a pre-vote at once.  They have a fixed order: the longest
log first, then the lowest ID.  A pre-candidate withdraws when it hears from one that comes before it, and a
member's request travels ahead of its answer.  So only the first one stands, however slow the network is.  The
random timeout is the fallback.  Safety doesn't depend on who stands, or when (Raft paper 5.6).

When the leader's machine seems silent, the fault may be in this member's own link.  So the member only
*doubts* its leader: it asks for pre-votes, but goes on following.  Once a second voter asks for a vote or
grants one, it *gives up* the leader, and the election runs as above.

Administrators keep a remote member from leading by giving it a long election timeout.  So before each
campaign, a member gives a head start to the connected voters whose timeout is less than half of its own.
A new term doesn't renew the head start.  Otherwise, without PreVote, a voter that can't win would prevent
every election by campaigning again and again.
"""

from collections.abc import Mapping
from math import ceil

from kvnode.raft.events import VoteCast
from kvnode.raft.messages import RequestVote, RequestVoteResponse
from kvnode.raft.quorum import VoteResult, majority
from kvnode.raft.ready import Role
from kvnode.raft.state import RaftState
from kvnode.raft.types import NO_MEMBER, EntryKind, HardState, MemberId

__all__ = [
    "answer_vote_request",
    "campaign",
    "campaign_soon",
    "count_durable_vote",
    "doubt_leader",
    "give_up_leader",
    "handle_vote_response",
    "is_leader_late",
    "leader_gone",
    "preferred_leaders",
    "repeat_pre_vote",
    "set_fitness",
]

#: How much of the log to read at a time.
_SCAN_BYTES = 1024 * 1024

#: Followers that can't begin a pre-vote at once campaign in the order of their IDs, this many ticks apart.
#: The first one waits too, because the others refuse their votes until they know that the leader has gone.
LEADER_GONE_TICKS = 2

#: A head start lasts for this many election timeouts of the members that get it.  They campaign within two,
#: and need some time to win.
HEAD_START_TIMEOUTS = 3


def preferred_leaders(timeouts: Mapping[MemberId, float | None]) -> set[MemberId]:
    """Return the members whose election timeout is unknown, or at most twice the shortest."""
    shortest = min((timeout for timeout in timeouts.values() if timeout is not None), default=0.0)
    return {
        member_id
        for member_id, timeout in timeouts.items()
        if timeout is None or not _is_much_longer(timeout, shortest)
    }


def _is_much_longer(timeout: float, other_timeout: float) -> bool:
    return timeout > 2 * other_timeout


def campaign(state: RaftState, *, is_transfer: bool = False) -> None:
    """Campaign, if this member may.  A transfer skips the pre-vote, because the leader has agreed."""
    if state.role is Role.LEADER or not state.is_promotable() or _has_unapplied_conf_change(state):
        return
    if not (is_transfer or state.awaited_candidates) and _give_head_start(state):
        return
    state.awaited_candidates.clear()
    if state.config.pre_vote and not is_transfer:
        state.become_pre_candidate()
        _request_votes(state, is_pre_vote=True, is_transfer=False)
        _tally(state, state.member_id, granted=True)
    else:
        _elect(state, is_transfer=is_transfer)


def _quicker_voters(state: RaftState) -> dict[MemberId, float]:
    """Return the possible candidates with a much shorter election timeout, and their timeouts in ticks."""
    timeouts: dict[MemberId, float] = {}
    for voter in state.tracker.conf_state.voters:
        ticks = (
            None if voter in (state.member_id, state.leader_id) else state.config.peer_timeout_ticks(voter)
        )
        if ticks is not None and _is_much_longer(state.config.election_timeout_ticks, ticks):
            timeouts[voter] = ticks
    return timeouts


def _give_head_start(state: RaftState) -> bool:
    """Put off a campaign if voters with a much shorter timeout may win.  Return whether there are any."""
    timeouts = _quicker_voters(state)
    if not timeouts:
        return False
    state.become_follower(state.term, NO_MEMBER)  # or it would ignore their requests
    state.awaited_candidates.update(timeouts)
    head_start_ticks = ceil(HEAD_START_TIMEOUTS * max(timeouts.values()))
    state.election_elapsed_ticks = state.election_deadline_ticks - head_start_ticks
    return True


def _stop_awaiting(state: RaftState, member_id: MemberId) -> None:
    """End the head start of a voter whose log is shorter, if it can't win without this member's vote.

    Where a majority is more than two, the others may elect it.
    """
    if member_id in state.awaited_candidates and majority(len(state.tracker.conf_state.voters)) == 2:
        if len(state.awaited_candidates) == 1:
            campaign(state)
        else:
            state.awaited_candidates.remove(member_id)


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
    """Request votes from the other voters that have not answered yet.

    A real vote request is sent after this member's term, vote and whole log are durable.  If it was sent
    earlier and the member crashed, the member could campaign in the same term again with a shorter log, and
    count a vote that was given for the longer log.
    """
    log = state.log
    out = state.messages if is_pre_vote else state.messages_after_persist
    term = state.term + 1 if is_pre_vote else state.term
    for voter in state.tracker.conf_state.voters:
        if voter != state.member_id and voter not in state.tracker.votes:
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
    campaign_soon(state)
    state.become_follower(state.term, NO_MEMBER)
    if state.config.pre_vote:
        campaign(state)
        state.repeats_pre_vote = bool(state.tracker.votes)


def is_leader_late(state: RaftState) -> bool:
    """Return whether this voter has missed a heartbeat and a fifth of its timeout, but has no doubt yet."""
    config = state.config
    late_ticks = max(config.heartbeat_interval_ticks + 1, config.election_timeout_ticks // 5)
    return (
        state.election_elapsed_ticks >= late_ticks
        and state.role is Role.FOLLOWER
        and state.leader_id != NO_MEMBER
        and not state.doubts_leader
        and config.pre_vote
        and state.tracker.is_voter(state.member_id)
    )


def doubt_leader(state: RaftState, member_id: MemberId) -> None:
    """Handle a leader whose machine seems silent.  Clients and the election timer notice nothing yet."""
    if state.leader_id == member_id and is_leader_late(state):
        state.doubts_leader = True
        repeat_pre_vote(state)


def give_up_leader(state: RaftState) -> None:
    """Handle a doubt that a second voter shares."""
    state.given_up_term = state.term
    state.begin_grace()
    leader_gone(state, state.leader_id)


def repeat_pre_vote(state: RaftState) -> None:
    """Ask again, because a member ignores the request until it doubts the leader or knows that it is gone."""
    if state.repeats_pre_vote or (
        state.doubts_leader and state.is_promotable() and not _quicker_voters(state)
    ):
        _request_votes(state, is_pre_vote=True, is_transfer=False)


def campaign_soon(state: RaftState) -> None:
    """Campaign when this member's turn comes, unless a leader is heard from."""
    voters = state.tracker.conf_state.voters
    place = 1 + sum(voter < state.member_id for voter in voters if voter != state.leader_id)
    _campaign_within(state, place * LEADER_GONE_TICKS)


def _campaign_within(state: RaftState, remaining_ticks: int) -> None:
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
        if state.role is Role.PRE_CANDIDATE:
            _meet_rival(state, request)
        # A pre-vote doesn't have to be durable, so the response is sent at once.  If granted, it has the
        # requested term, because this member's term may be lower, and the candidate ignores responses of
        # lower terms.
        term = request.term if granted else state.term
        state.messages.append(
            RequestVoteResponse(state.member_id, request.from_id, term, granted, is_pre_vote=True)
        )
        if not state.log.is_up_to_date(request.last_index, request.last_term):
            _stop_awaiting(state, request.from_id)
        return
    if granted:
        state.vote = request.from_id
        state.election_elapsed_ticks = 0
        state.events.append(VoteCast(state.term, request.from_id))
    elif (state.grace_ticks or not state.config.pre_vote) and state.vote == state.leader_id == NO_MEMBER:
        campaign_soon(state)  # the candidate's log is shorter, and its term has restarted the timeout
        if state.awaits_early_vote(request.term):
            _replace_early_candidate(state)
    # The vote must be durable before it is sent, or this member could vote twice in one term after a crash
    # (Raft thesis 3.8).
    state.messages_after_persist.append(
        RequestVoteResponse(state.member_id, request.from_id, state.term, granted, is_pre_vote=False)
    )


def _replace_early_candidate(state: RaftState) -> None:
    """Campaign before this member's turn, because a returned leader has made its log the longer one.

    Among three voters the candidate can't win, as the former leader refuses too.  Among more it may, and a
    campaign at once could depose it while its followers ignore all vote requests.
    """
    if majority(len(state.tracker.conf_state.voters)) == 2:
        campaign(state)
    else:
        _campaign_within(state, LEADER_GONE_TICKS)


def _meet_rival(state: RaftState, request: RequestVote) -> None:
    own_rank = (state.log.last_term, state.log.last_index, -state.member_id)
    if (request.last_term, request.last_index, -request.from_id) < own_rank:
        repeat_pre_vote(state)
    elif request.term > state.term:
        has_leader_gone = state.repeats_pre_vote
        state.become_follower(state.term, NO_MEMBER)
        if has_leader_gone:
            campaign_soon(state)  # the rival may be unable to win


def _may_vote_for(state: RaftState, request: RequestVote) -> bool:
    if request.is_pre_vote and request.term > state.term:
        return True
    return state.vote == request.from_id or (state.vote == NO_MEMBER and state.leader_id == NO_MEMBER)
