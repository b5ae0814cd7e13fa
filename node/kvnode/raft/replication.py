"""What a leader sends, and when it commits (Raft paper 5.3, 5.4.2, 7).

Changes are not sent at once.  The rules set ``state.dirty``, and ``flush`` runs once per ``Ready``.  So all
proposals and responses of a turn usually lead to only one message to each member.

A *notice* is an empty append that carries a new commit index.  A *read round* is a set of heartbeats that
confirms pending ReadIndex requests.  *Spare* members are the members that a quorum doesn't need.
"""

from typing import Final

from kvnode.raft import read_index, sync_notices
from kvnode.raft.errors import CompactedError
from kvnode.raft.events import SnapshotRequested
from kvnode.raft.messages import AppendEntries, Heartbeat, InstallSnapshot
from kvnode.raft.pacing import MAX_DELAYED_ENTRIES, is_reading, spare_members
from kvnode.raft.progress import Progress, ProgressState
from kvnode.raft.state import RaftState
from kvnode.raft.types import Index, MemberId

__all__ = [
    "announced_commit",
    "broadcast_heartbeat",
    "flush",
    "maybe_commit",
    "send_append",
    "send_appends",
    "withholds_commit",
]

#: An append has at most this many entries.  Reading and encoding 2,000 small entries takes about 5 ms.
APPEND_ENTRIES: Final = 2000
#: Appends per flush for a member that is far behind.  With only one, the leader would wait for each response
#: before it sends the next append.
CATCH_UP_APPENDS: Final = 2


def flush(state: RaftState) -> None:
    """Send each member the entries, commit index and read round it lacks, unless ``pacing`` delays them."""
    state.dirty = state.has_delayed = state.has_delayed_batch = False
    reads = state.reads
    if reads.has_unsent() or (reads.is_delayed and not state.delays_reads):
        _send_read_round(state)
    last_index = state.log.last_index
    commit_index = announced_commit(state)
    spare: list[MemberId] | None = None
    for to_id, progress in state.tracker.peers:
        if state.batches_learners and _is_batched(progress):
            continue
        if (
            progress.next_index <= last_index
            # Everything was sent, but it is unknown where the logs agree: the last probe may have been lost.
            or (progress.state is ProgressState.PROBE and progress.match_index < last_index)
        ):
            if state.delays_entries and last_index - progress.next_index + 1 < MAX_DELAYED_ENTRIES:
                if spare is None:
                    spare = spare_members(state, for_entries=True)
                if to_id in spare and not is_reading(progress, last_index):
                    state.has_delayed = True
                    continue
            send_appends(state, to_id, progress)
        elif progress.sent_commit < commit_index:
            is_awaited = progress.awaits_commits or progress.sent_commit < min(
                progress.awaited_index, commit_index
            )
            if state.delays_notices and not is_awaited:
                state.has_delayed = True
            else:
                send_appends(state, to_id, progress)
    if state.notified_index > state.log.commit_index:
        sync_notices.send(state)  # for the reads of other followers
    if state.batches_learners:
        # Last, because writes wait for the voters' messages.
        _send_learner_batches(state, commit_index)


def _is_batched(progress: Progress) -> bool:
    return progress.is_learner and progress.state is ProgressState.REPLICATE


def _send_learner_batches(state: RaftState, commit_index: Index) -> None:
    """Send learners the committed entries if a batch is due, or at once if their clients are waiting."""
    is_due = state.is_batch_due
    for to_id, progress in state.tracker.peers:
        if not _is_batched(progress) or progress.is_paused():
            continue
        known_commit = min(progress.sent_commit, progress.next_index - 1)
        awaited_index = progress.awaited_index
        if awaited_index >= progress.next_index or known_commit < min(awaited_index, commit_index):
            send_appends(state, to_id, progress)
        elif known_commit < commit_index:
            if is_due:
                send_appends(state, to_id, progress)
                state.is_batch_due = False
            else:
                state.has_delayed_batch = True


def _send_read_round(state: RaftState) -> None:
    """Ask voters to confirm the newest reads: all, or with ``delays_reads`` only a quorum."""
    reads = state.reads
    if not reads.has_unsent() and not reads.oldest_round:
        reads.is_delayed = False  # the voters that were asked have confirmed
        return
    spare = spare_members(state, for_entries=False) if state.delays_reads else []
    _send_heartbeats(state, [i for i, p in state.tracker.peers if not p.is_learner and i not in spare])
    reads.is_delayed = bool(spare)


def send_appends(state: RaftState, to_id: MemberId, progress: Progress) -> None:
    """Send a member its next entries, as far as flow control allows.

    A member that is far behind normally gets only ``CATCH_UP_APPENDS`` appends per call, because reading and
    encoding more would delay clients' requests.  Its response causes the next flush.

    With only that fixed limit, clients could write faster than the member catches up.  So each call also
    continues until it has sent more entries than the leader has uncommitted.
    """
    log = state.log
    min_last_index = progress.next_index + log.last_index - log.commit_index
    count = 0
    while not progress.is_paused() and (count < CATCH_UP_APPENDS or progress.next_index <= min_last_index):
        count += 1
        if not send_append(state, to_id, progress) or progress.next_index > log.last_index:
            return


def send_append(state: RaftState, to_id: MemberId, progress: Progress, *, with_entries: bool = True) -> bool:
    """Send one append, or request a snapshot if the entries are compacted.

    Returns:
        Whether an append was sent.
    """
    log = state.log
    next_index = progress.next_index
    try:
        prev_term = log.term(next_index - 1)
        if with_entries and next_index <= log.last_index:
            last_index = min(log.last_index, next_index + APPEND_ENTRIES - 1)
            entries, size_bytes = log.slice(next_index, last_index, state.config.max_size_per_message_bytes)
        else:
            entries, size_bytes = (), 0
    except CompactedError:
        _request_snapshot(state, to_id, progress)
        return False
    commit_index = announced_commit(state)
    is_replicating = progress.state is ProgressState.REPLICATE
    is_notice = is_replicating and with_entries and not entries
    state.messages.append(
        AppendEntries(
            state.member_id,
            to_id,
            state.term,
            next_index - 1,
            prev_term,
            commit_index,
            entries,
            is_notice,
        )
    )
    progress.sent_commit = commit_index
    if is_replicating:
        if entries:
            progress.next_index = next_index + len(entries)
            progress.inflights.add(progress.next_index - 1, size_bytes)
    else:
        progress.probe_sent = True
    return True


def _request_snapshot(state: RaftState, to_id: MemberId, progress: Progress) -> None:
    """Request a snapshot transfer.  It is expensive, so only do it for a member that responds."""
    if not progress.recent_active:
        return
    metadata = state.log.snapshot()
    progress.become_snapshot(metadata.index)
    state.events.append(SnapshotRequested(to_id, metadata.index))
    state.messages.append(InstallSnapshot(state.member_id, to_id, state.term, metadata))


def broadcast_heartbeat(state: RaftState) -> None:
    """Send the periodic heartbeat, which also retries a read round whose heartbeat was lost."""
    for _, progress in state.tracker.peers:
        progress.check_loss = True
    _send_heartbeats(state, [to_id for to_id, _ in state.tracker.peers])
    state.reads.is_delayed = False


def _send_heartbeats(state: RaftState, to_ids: list[MemberId]) -> None:
    context = state.reads.context()
    commit_index = announced_commit(state)
    for to_id in to_ids:
        progress = state.tracker.progress[to_id]
        # The member's log may differ from ours after its match_index, so it must not commit further.
        known = min(progress.match_index, commit_index)
        progress.sent_commit = max(progress.sent_commit, known)
        state.messages.append(Heartbeat(state.member_id, to_id, state.term, known, context))


def withholds_commit(state: RaftState, durable_commit: Index) -> bool:
    """Return whether the commit index must be durable here before it is sent to others.

    A member that learns that its removal is committed may shut down for good.  If the leader forgot that
    commit in a crash, it would need that member's vote again.  With two voters it would then wait forever.
    """
    return durable_commit < state.pending_conf_index <= state.log.commit_index


def announced_commit(state: RaftState) -> Index:
    """Return the commit index to send to others."""
    log = state.log
    if withholds_commit(state, log.durable_commit):
        return state.pending_conf_index - 1
    return log.commit_index


def maybe_commit(state: RaftState) -> bool:
    """Commit what a majority has durably, if that includes an entry of this term (5.4.2, figure 8)."""
    index = state.tracker.committed_index()
    if index < state.term_start_index or not state.log.commit_to(index):
        return False
    state.dirty = True
    if state.reads.waiting:
        read_index.start_waiting(state)
    return True
