"""The leader's rules: how it handles responses, requests and ticks."""

from collections.abc import Sequence

from kvnode.raft import membership, read_index, sync_notices
from kvnode.raft.election import preferred_leaders
from kvnode.raft.errors import DropReason, ImpossibleMessageError, ProposalDroppedError, RaftError
from kvnode.raft.events import ProposalDropped, QuorumLost, TransferAborted, TransferStarted
from kvnode.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    Propose,
    ProposeConfChange,
    ReadIndexRequest,
    TimeoutNow,
    TransferLeader,
)
from kvnode.raft.progress import Progress, ProgressState
from kvnode.raft.quorum import majority
from kvnode.raft.replication import broadcast_heartbeat, flush, maybe_commit, send_append
from kvnode.raft.state import RaftState
from kvnode.raft.types import NO_MEMBER, ConfChange, Entry, EntryKind, MemberId, encode_conf_change

__all__ = [
    "abort_transfer",
    "persisted",
    "propose",
    "propose_conf_change",
    "report_snapshot",
    "report_unreachable",
    "step",
    "tick",
    "transfer_leadership",
]


def step(state: RaftState, message: Message) -> None:
    """Handle a message of this term, or a request, as the leader."""
    if isinstance(message, AppendEntriesResponse):
        _handle_append_response(state, message)
    elif isinstance(message, HeartbeatResponse):
        _handle_heartbeat_response(state, message)
    elif isinstance(message, ReadIndexRequest):
        _record_waiting_client(state, message.from_id, state.visible_index())
        read_index.serve(state, message)
    elif isinstance(message, Propose | ProposeConfChange):
        _handle_proposal(state, message)
    elif isinstance(message, TransferLeader):
        transfer_leadership(state, message.target)
    elif isinstance(message, AppendEntries | Heartbeat | InstallSnapshot):
        raise ImpossibleMessageError(
            f"member {message.from_id:x} claims to lead term {state.term}, which this member leads"
        )


# --- responses


def _handle_append_response(state: RaftState, message: AppendEntriesResponse) -> None:
    progress = state.tracker.progress.get(message.from_id)
    if progress is None:
        return
    index = message.index
    if index > state.log.last_index:
        raise ImpossibleMessageError(
            f"member {message.from_id:x} answers for entry {index}, the log ends at {state.log.last_index}"
        )
    progress.recent_active = True
    if message.rejected:
        _handle_rejection(state, progress, message)
        return
    is_new = progress.advance(index)
    if progress.state is ProgressState.REPLICATE:
        progress.inflights.free_to(index)
    else:
        _leave_probing(state, progress, index)
    state.dirty = True
    if is_new and index > state.log.commit_index and maybe_commit(state):
        state.quickest_id = message.from_id
    if message.from_id == state.lead_transferee:
        _finish_transfer(state, message.from_id, progress)


def _handle_rejection(state: RaftState, progress: Progress, message: AppendEntriesResponse) -> None:
    # A member rejects index 0 if it may have lost entries that it had acknowledged.
    if not message.index:
        progress.forget_match()
        state.dirty = True
        return
    hint = message.reject_hint
    if message.hint_term:
        # The member's entries up to ``hint`` all have terms of at most ``hint_term``.  Our entries with
        # higher terms can't match any of them, so skip these instead of probing one by one.
        hint, _ = state.log.find_agreement(hint, message.hint_term)
    if progress.retreat(message.index, hint):
        state.dirty = True


def _leave_probing(state: RaftState, progress: Progress, index: int) -> None:
    """Switch to REPLICATE once it is known where the logs agree, if the leader has the entries after that."""
    if progress.state is ProgressState.PROBE:
        if index == progress.match_index:
            progress.become_replicate()
    elif progress.match_index + 1 >= state.log.first_index:
        progress.become_replicate()


def _handle_heartbeat_response(state: RaftState, message: HeartbeatResponse) -> None:
    progress = state.tracker.progress.get(message.from_id)
    if progress is None:
        return
    progress.recent_active = True
    if message.awaits_commits != progress.awaits_commits:
        progress.awaits_commits = message.awaits_commits
        state.dirty = True
    if progress.check_loss:
        _check_lost_append(state, message.from_id, progress)
    if message.context:
        read_index.confirm(state, message.from_id, message.context)
        membership.maybe_leave(state)


def _check_lost_append(state: RaftState, from_id: MemberId, progress: Progress) -> None:
    """Check once per heartbeat whether an append was lost, because a lost append gets no response."""
    progress.check_loss = False
    if progress.state is ProgressState.PROBE:
        if progress.probe_sent:
            # The probe is unanswered, but it may only be slow, because heartbeats can overtake appends.
            # Retry it without entries, so that duplicates don't congest a slow link.
            send_append(state, from_id, progress, with_entries=False)
        state.dirty = True
    elif progress.state is ProgressState.REPLICATE and progress.match_index < state.log.last_index:
        # Send an empty append that follows the last entry sent.  If an earlier append was lost, the member
        # rejects this one, and the leader then resends the missing entries.
        send_append(state, from_id, progress, with_entries=False)


def report_unreachable(state: RaftState, member_id: MemberId) -> None:
    """Probe a member again, because appends in flight were probably lost.

    Also end a leadership transfer to this member, because proposals are refused during the transfer.
    """
    if member_id == state.lead_transferee:
        _give_up_transfer(state)
    progress = state.tracker.progress.get(member_id)
    if progress is not None and progress.state is ProgressState.REPLICATE:
        progress.become_probe()
        # A quorum may now need the members whose entries or reads were delayed.
        state.dirty = state.dirty or state.has_delayed
        if state.reads.is_delayed and state.reads.oldest_round:
            broadcast_heartbeat(state)


def report_snapshot(state: RaftState, member_id: MemberId, *, ok: bool) -> None:
    """Return a member to PROBE after its snapshot transfer.  Probing waits for the member's next response."""
    progress = state.tracker.progress.get(member_id)
    if progress is None or progress.state is not ProgressState.SNAPSHOT:
        return
    if not ok:
        progress.pending_snapshot = 0
    progress.become_probe()
    progress.probe_sent = True


def persisted(state: RaftState) -> None:
    """Count the leader's own copy of the entries, which is durable only now (Raft thesis 10.2.1)."""
    if state.pending_conf_index:
        # The commit of a membership change is announced only once it is durable on the leader (see
        # ``replication.withholds_commit``).  This write may have made it durable.
        state.dirty = True
    own_progress = state.tracker.progress.get(state.member_id)
    if own_progress is not None and own_progress.advance(state.log.stable_index):
        maybe_commit(state)
        sync_notices.send(state)


# --- requests


def propose(state: RaftState, entry_data: Sequence[bytes]) -> None:
    """Append one entry for each of ``entry_data``.

    Raises:
        ProposalDroppedError: nothing was appended.
    """
    _check_accepting(state)
    size_bytes = sum(map(len, entry_data))
    if state.uncommitted_bytes and state.uncommitted_bytes + size_bytes > state.config.max_uncommitted_bytes:
        raise ProposalDroppedError(DropReason.TOO_MUCH_UNCOMMITTED, leader_id=state.leader_id)
    term = state.term
    normal = EntryKind.NORMAL
    first = state.log.last_index + 1
    entries = [Entry(term, index, normal, data) for index, data in enumerate(entry_data, first)]
    if entries:
        state.uncommitted_bytes += size_bytes
        state.log.append(entries)
        state.dirty = True


def propose_conf_change(state: RaftState, change: ConfChange) -> None:
    """Append a membership change.

    Raises:
        ProposalDroppedError: nothing was appended.
        ConfChangeError: the current membership doesn't allow it.
    """
    _check_accepting(state)
    membership.check_proposal(state, change)
    log = state.log
    data = encode_conf_change(change)
    log.append((Entry(state.term, log.last_index + 1, EntryKind.CONF_CHANGE, data),))
    state.uncommitted_bytes += len(data)
    state.pending_conf_index = log.last_index
    state.dirty = True


def _check_accepting(state: RaftState) -> None:
    if state.lead_transferee != NO_MEMBER:
        raise ProposalDroppedError(DropReason.TRANSFERRING, leader_id=state.leader_id)
    if state.is_leaving:
        raise ProposalDroppedError(DropReason.LEAVING, leader_id=state.leader_id)


def _handle_proposal(state: RaftState, message: Propose | ProposeConfChange) -> None:
    """Handle a forwarded proposal.  If it is refused, its sender gets no answer and times out."""
    try:
        if isinstance(message, Propose):
            propose(state, message.entry_data)
        else:
            propose_conf_change(state, message.change)
        _record_waiting_client(state, message.from_id, state.log.last_index)
    except ProposalDroppedError as error:
        state.events.append(ProposalDropped(message.from_id, error.reason))
    except RaftError as error:
        state.events.append(ProposalDropped(message.from_id, str(error)))


def _record_waiting_client(state: RaftState, member_id: MemberId, index: int) -> None:
    """Record that a client of ``member_id`` waits until that member has applied ``index``."""
    progress = state.tracker.progress.get(member_id)
    if progress is not None:
        progress.awaited_index = max(progress.awaited_index, index)
        state.dirty = True


def transfer_leadership(state: RaftState, target: MemberId) -> None:
    """Start a transfer (Raft thesis 3.10): let ``target`` catch up, then tell it to campaign."""
    if target in (state.member_id, state.lead_transferee) or not state.tracker.is_voter(target):
        return
    abort_transfer(state)
    state.lead_transferee = target
    # The transfer must succeed within an election timeout, counted from now.
    state.transfer_elapsed_ticks = 0
    state.events.append(TransferStarted(state.term, target))
    progress = state.tracker.progress[target]
    if progress.match_index != state.log.last_index:
        progress.probe_sent = False
        state.dirty = True
    _finish_transfer(state, target, progress)


def _finish_transfer(state: RaftState, target: MemberId, progress: Progress) -> None:
    """Tell ``target`` to campaign, if it has all entries."""
    if progress.match_index == state.log.last_index:
        state.messages.append(TimeoutNow(state.member_id, target, state.term))


def _look_for_successor(state: RaftState) -> None:
    """Transfer leadership to the most up-to-date voter, if it can win without this member's vote.

    If it can't, because too few other voters are active, this member stays leader: it can still confirm
    reads.  A voter with a long election timeout is chosen only if the others lack committed entries.
    """
    if state.handover_pause_ticks > 0:
        state.handover_pause_ticks -= 1
        return
    voters = state.tracker.conf_state.voters
    active_voters = [
        (progress.match_index, member_id)
        for member_id, progress in state.tracker.peers
        if not progress.is_learner and progress.recent_active
    ]
    if len(active_voters) >= majority(len(voters)):
        timeouts = {voter: state.config.peer_timeout_ticks(voter) for _, voter in active_voters}
        preferred = preferred_leaders(timeouts)
        current = [
            pair for pair in active_voters if pair[1] in preferred and pair[0] >= state.log.commit_index
        ]
        transfer_leadership(state, max(current or active_voters)[1])


def abort_transfer(state: RaftState) -> None:
    """End a leadership transfer, and accept proposals again."""
    if state.lead_transferee != NO_MEMBER:
        state.events.append(TransferAborted(state.term, state.lead_transferee))
        state.lead_transferee = NO_MEMBER


def _give_up_transfer(state: RaftState) -> None:
    abort_transfer(state)
    # Pause, because a leader that is unfit to lead (with a stalled disk, for example) would at once choose
    # the same successor again.
    state.handover_pause_ticks = state.config.election_timeout_ticks


# --- ticks


def tick(state: RaftState) -> None:
    """Advance the time by one tick: check the quorum, time out a transfer, send heartbeats."""
    state.election_elapsed_ticks += 1
    state.heartbeat_elapsed_ticks += 1
    if state.election_elapsed_ticks >= state.config.election_timeout_ticks:
        state.election_elapsed_ticks = 0
        if state.config.check_quorum and not state.tracker.quorum_active():
            # Other members may have elected a new leader, so clients must not wait for this one (thesis 6.2).
            state.events.append(QuorumLost(state.term))
            state.become_follower(state.term, NO_MEMBER)
            return
    if state.lead_transferee != NO_MEMBER:
        # A separate counter, so that repeated transfers can't delay the quorum check.
        state.transfer_elapsed_ticks += 1
        if state.transfer_elapsed_ticks >= state.config.election_timeout_ticks:
            _give_up_transfer(state)
    elif not state.is_fit:
        _look_for_successor(state)
    if state.heartbeat_elapsed_ticks >= state.config.heartbeat_interval_ticks:
        state.heartbeat_elapsed_ticks = 0
        broadcast_heartbeat(state)
        if state.has_delayed_batch:
            state.is_batch_due = state.dirty = True
        if state.has_delayed:
            # Paced messages must not wait longer than a heartbeat interval.  Send them right here, because
            # the ``Pacer`` may turn the delays on again before the next ``Ready``.
            state.delays_notices = state.delays_entries = False
            flush(state)
