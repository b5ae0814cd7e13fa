"""ReadIndex on leader and followers (Raft thesis 6.4).  ``read_rounds`` keeps the pending reads."""

from kvnode.raft.errors import LostCommitError
from kvnode.raft.messages import ReadIndexRequest, ReadIndexResponse
from kvnode.raft.read_rounds import ReadRequest
from kvnode.raft.ready import ReadState, Role
from kvnode.raft.state import RaftState
from kvnode.raft.types import NO_MEMBER, MemberId

__all__ = ["confirm", "handle_response", "release", "request", "serve", "start", "start_waiting"]


def request(state: RaftState, context: bytes) -> None:
    """Request a read index, on any member.  Without a leader the request is dropped."""
    if state.role is Role.LEADER:
        start(state, ReadRequest(state.member_id, context))
    elif state.leader_id != NO_MEMBER:
        state.last_read_context, state.last_read_commit = context, state.log.commit_index
        state.messages.append(ReadIndexRequest(state.member_id, state.leader_id, state.term, context))


def handle_response(state: RaftState, message: ReadIndexResponse) -> None:
    """Take the answer to ``request``, which must cover all that was committed before the request.

    That also exposes a cluster that has begun anew without this member, and has reached the same term.
    """
    if message.index < state.last_read_commit and message.context == state.last_read_context:
        raise LostCommitError(state.last_read_commit, leader_id=message.from_id)
    # The index was confirmed after the read was requested, so it is valid even if the leader has changed.
    # But a former leader's index may never be committed (``sync_notices``).  The read is then retried.
    if message.term >= state.term or message.index <= state.log.commit_index:
        state.read_states.append(ReadState(message.index, message.context))


def serve(state: RaftState, message: ReadIndexRequest) -> None:
    """Handle another member's request on the leader."""
    if _proves_quorum(state, message):
        index = state.visible_index()
        state.messages.append(
            ReadIndexResponse(state.member_id, message.from_id, state.term, index, message.context)
        )
    else:
        start(state, ReadRequest(message.from_id, message.context))


def _proves_quorum(state: RaftState, message: ReadIndexRequest) -> bool:
    """Whether a request needs no round of heartbeats, which saves one of a read's two round trips.

    A round shows that each member of a majority was still in this term at some time after the read began.
    So no later leader was elected before the read, and this one knows every write that was acknowledged.

    A member sends a request only after its reads have begun, and never forwards another member's request.  So
    the request proves as much about its sender as a heartbeat response would, however late it arrives.  The
    leader is in this term now.  If sender and leader form a majority, a round would prove nothing more.  A
    pending membership change makes no difference, because a round counts the same voters.
    """
    return message.term == state.term and state.is_quorum_with(message.from_id)


def start(state: RaftState, read: ReadRequest) -> None:
    """Handle a read request on the leader."""
    reads = state.reads
    if not state.committed_in_term():
        # A former leader may have committed more entries than this one knows (thesis 6.4, step 1).
        reads.waiting.append(read)
        return
    reads.add(state.visible_index(), read)
    if state.tracker.is_single_voter:
        release(state)
    else:
        state.dirty = True


def start_waiting(state: RaftState) -> None:
    """Handle the reads that arrived before the commit index was known."""
    waiting = state.reads.waiting
    state.reads.waiting = []
    for read in waiting:
        start(state, read)


def confirm(state: RaftState, from_id: MemberId, context: bytes) -> None:
    """Count the response to a heartbeat."""
    state.reads.confirm(from_id, context)
    if release(state):
        state.quickest_id = from_id


def release(state: RaftState) -> bool:
    """Answer the reads that a majority has confirmed.  Return whether there were any."""
    released = state.reads.release(state.tracker.conf_state.voters, state.member_id)
    for index, read in released:
        if read.from_id == state.member_id:
            state.read_states.append(ReadState(index, read.context))
        elif read.from_id == NO_MEMBER:
            state.removal_is_known = True  # the read that membership._start_leaving waits for
        else:
            state.messages.append(
                ReadIndexResponse(state.member_id, read.from_id, state.term, index, read.context)
            )
    return bool(released)
