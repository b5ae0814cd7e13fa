"""The follower's rules: it handles the leader's entries, heartbeats and snapshots, and forwards requests."""

from kvnode.raft import election, sync_notices
from kvnode.raft.errors import ImpossibleMessageError, LostCommitError
from kvnode.raft.events import SnapshotIgnored, SnapshotRestored, TruncatedLog
from kvnode.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    Propose,
    ProposeConfChange,
    SyncNotice,
    TimeoutNow,
    TransferLeader,
)
from kvnode.raft.ready import Role
from kvnode.raft.state import RaftState
from kvnode.raft.types import MAX_INDEX, NO_MEMBER, Index, MemberId

__all__ = ["await_commits", "handle_append", "handle_heartbeat", "handle_snapshot", "step"]


def step(state: RaftState, message: Message) -> None:
    """Handle a message of this term as a follower."""
    if isinstance(message, AppendEntries):
        _record_leader_contact(state, message)
        handle_append(state, message)
    elif isinstance(message, SyncNotice):
        sync_notices.handle(state, message)
    elif isinstance(message, Heartbeat):
        if message.leader_commit > state.log.last_index:
            _ask_for_probe(state, message.from_id)
            raise ImpossibleMessageError(
                f"member {message.from_id:x} says that this one has entry {message.leader_commit}, but its"
                f" log ends at {state.log.last_index}. The disk has lost writes or is an old copy, so this"
                " member asks for the entries again"
            )
        _record_leader_contact(state, message)
        handle_heartbeat(state, message)
    elif isinstance(message, InstallSnapshot):
        _record_leader_contact(state, message)
        handle_snapshot(state, message)
    elif isinstance(message, TimeoutNow):
        election.campaign(state, is_transfer=True)
    elif isinstance(message, Propose | ProposeConfChange | TransferLeader):
        _forward(state, message)


def _record_leader_contact(state: RaftState, message: AppendEntries | Heartbeat | InstallSnapshot) -> None:
    state.election_elapsed_ticks = 0
    state.doubts_leader = False
    if state.leader_id != message.from_id:
        state.become_follower(state.term, message.from_id)
    if not state.tracker.is_voter(message.from_id):
        # The leader was removed, and only leads until enough other members know that (thesis 4.2.2).
        election.campaign_soon(state)


def _forward(state: RaftState, message: Propose | ProposeConfChange | TransferLeader) -> None:
    """Forward a request to the leader.

    It can't be forwarded in a circle, because a member's leader has a term at least as high as its own.
    """
    if state.leader_id != NO_MEMBER:
        state.messages.append(
            message._replace(from_id=state.member_id, to_id=state.leader_id, term=state.term)
        )


def handle_append(state: RaftState, message: AppendEntries) -> None:
    """Append the leader's entries if the logs match (Raft paper 5.3), and adopt its commit index."""
    log = state.log
    prev_index = message.prev_index
    entries = message.entries
    if prev_index < log.commit_index:
        # Up to the commit index both logs are equal (leader completeness, 5.4.3).  Skip these entries,
        # because prev_index may be compacted here.
        _check_committed(state, message)
        entries = entries[log.commit_index - prev_index :]
        prev_index = log.commit_index
        if not entries:
            # A notice carries only a new commit index, and needs no acknowledgement.
            if not message.is_notice:
                _accept(state, message, prev_index)
            return
    elif not log.matches(prev_index, message.prev_term):
        if prev_index == log.commit_index:
            _check_committed(state, message)
        _reject(state, message)
        return
    if entries:
        dropped = log.merge(prev_index, entries)
        if dropped is not None:
            state.events.append(TruncatedLog(*dropped))
    last_new = prev_index + len(entries)
    log.commit_to(min(message.leader_commit, last_new))
    if not message.is_notice:
        _accept(state, message, last_new)


def _check_committed(state: RaftState, message: AppendEntries) -> None:
    """Compare the last entry of an append that is committed here.  If it matches, so do all earlier ones."""
    log = state.log
    count = min(len(message.entries), log.commit_index - message.prev_index)
    index = message.prev_index + count
    term = message.entries[count - 1].term if count else message.prev_term
    oldest_index = log.first_index - 1
    # The term of a compacted entry is unknown, but terms never decrease along a log.
    differs = term != log.term(index) if index >= oldest_index else term > log.term(oldest_index)
    if differs:
        raise LostCommitError(index, leader_id=message.from_id)


def _accept(state: RaftState, message: AppendEntries, index: Index) -> None:
    """Acknowledge the log up to ``index`` once it is durable.  Consecutive acknowledgements are merged."""
    answer = AppendEntriesResponse(state.member_id, message.from_id, state.term, index, False, 0, 0)
    waiting = state.messages_after_persist
    if waiting:
        previous = waiting[-1]
        # The first three fields are sender, receiver and term.
        if isinstance(previous, AppendEntriesResponse) and previous[:3] == answer[:3]:
            waiting[-1] = max(previous, answer)
            return
    waiting.append(answer)


def _reject(state: RaftState, message: AppendEntries) -> None:
    """Reject an append, with a hint where the logs may agree.  This doesn't have to wait for the disk."""
    hint, hint_term = state.log.find_agreement(message.prev_index, message.prev_term)
    state.messages.append(
        AppendEntriesResponse(
            state.member_id, message.from_id, state.term, message.prev_index, True, hint, hint_term
        )
    )


def handle_heartbeat(state: RaftState, message: Heartbeat) -> None:
    """Adopt the leader's commit index, and respond to confirm its leadership.

    The response doesn't have to wait for the disk, because the votes for this term are durable already.
    """
    log = state.log
    if log.last_term == state.term:
        log.commit_to(message.leader_commit)
    elif message.leader_commit > log.commit_index:
        # A heartbeat doesn't prove that the logs match, and our last entry is from an earlier term.  If the
        # disk has lost the write that replaced a former leader's entries, committing now would commit the
        # wrong entries.  So ask the leader to compare the logs first.
        _ask_for_probe(state, message.from_id)
    _send_heartbeat_response(state, message.from_id, message.context)


def _ask_for_probe(state: RaftState, leader_id: MemberId) -> None:
    """Reject index 0, which asks the leader to find out again where the logs agree."""
    state.messages.append(AppendEntriesResponse(state.member_id, leader_id, state.term, 0, True, 0, 0))


def await_commits(state: RaftState, *, on: bool) -> None:
    """Set whether clients of this member wait for every commit.

    When they start to wait, this member tells the leader at once.  When they stop, it tells the leader in its
    next response to a heartbeat.
    """
    if on != state.awaits_commits:
        state.awaits_commits = on
        if on and state.role is Role.FOLLOWER and state.leader_id != NO_MEMBER:
            _send_heartbeat_response(state, state.leader_id, b"")


def _send_heartbeat_response(state: RaftState, leader_id: MemberId, context: bytes) -> None:
    state.messages.append(
        HeartbeatResponse(state.member_id, leader_id, state.term, context, state.awaits_commits)
    )


def handle_snapshot(state: RaftState, message: InstallSnapshot) -> None:
    """Restore a snapshot that the server has received, unless the log has its entries already.

    A joining member may be missing from the snapshot's membership, as the entry that adds it may come later.
    """
    log, metadata = state.log, message.metadata
    refusal = _snapshot_refusal(state, message)
    if refusal is None:
        log.restore(metadata)
        state.tracker.reconfigure(metadata.conf_state, log.last_index)
        state.events.append(SnapshotRestored(metadata.index, metadata.term))
    else:
        state.events.append(SnapshotIgnored(metadata.index, refusal))
    state.messages_after_persist.append(
        AppendEntriesResponse(state.member_id, message.from_id, state.term, log.commit_index, False, 0, 0)
    )


def _snapshot_refusal(state: RaftState, message: InstallSnapshot) -> str | None:
    """Return why the snapshot isn't needed, or None; may move the commit index up to the snapshot's."""
    log, metadata = state.log, message.metadata
    if metadata.term > message.term or metadata.index > MAX_INDEX or not metadata.conf_state.voters:
        return "it is invalid"
    if metadata.index <= log.commit_index:
        return "the log is committed up to it already"
    if log.matches(metadata.index, metadata.term):
        log.commit_to(metadata.index)
        return "the log has its last entry"
    return None
