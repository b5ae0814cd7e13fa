"""Lets a follower commit an entry by itself, which saves its client a round trip.

If the leader and one follower are a quorum, the leader tells that follower once its own copy is durable.  The
follower commits when its copy is durable too.  Its clients may then see more than the leader's commit index,
so reads wait for ``RaftState.visible_index``.  ``node/README.md`` explains why that is safe.
"""

from typing import Final

from kvnode.raft.messages import SyncNotice
from kvnode.raft.progress import Progress, ProgressState
from kvnode.raft.state import RaftState

__all__ = ["commit_if_synced", "handle", "send"]

#: A notice makes reads wait for the entries.  So it is given only for one append of at most this size, which
#: waits neither for the follower's disk nor for the link, and is acknowledged within a read's round trip.
MAX_BYTES: Final = 16 * 1024


def send(state: RaftState) -> None:
    """Notify the followers whose clients wait for entries that are durable here, but not committed."""
    log = state.log
    # The notice commits earlier entries too, so the membership must not change among them.
    if log.stable_index <= log.commit_index or state.pending_conf_index > log.applied_index:
        return
    for to_id, progress in state.tracker.peers:
        index = min(progress.awaited_index, progress.next_index - 1, log.stable_index)
        if (
            index > max(log.commit_index, progress.sent_commit)
            and progress.state is ProgressState.REPLICATE
            and (index <= state.notified_index or _is_quick(progress))
            and state.is_quorum_with(to_id)
            and state.config.takes_sync_notices(to_id)
        ):
            state.messages.append(SyncNotice(state.member_id, to_id, state.term, index))
            progress.sent_commit = index
            state.notified_index = max(state.notified_index, index)


def _is_quick(progress: Progress) -> bool:
    return len(progress.inflights) == 1 and progress.inflights.size_bytes <= MAX_BYTES


def handle(state: RaftState, message: SyncNotice) -> None:
    """Handle a notice of this term as a follower."""
    state.notified_index = max(state.notified_index, message.index)
    commit_if_synced(state)


def commit_if_synced(state: RaftState) -> None:
    """Commit up to the notice, if the leader's entry at that index is durable here too."""
    log, index = state.log, state.notified_index
    if log.commit_index < index <= log.stable_index and log.matches(index, state.term):
        log.commit_to(index)
