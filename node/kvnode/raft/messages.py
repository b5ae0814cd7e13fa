"""The messages between members, one ``NamedTuple`` each.

Each starts with ``from_id``, ``to_id`` and ``term``, the sender's term; a pre-vote has the term in which the
sender would campaign.  Messages that ask a leader for a service (``Propose``, ``ProposeConfChange``,
``ReadIndexRequest``, ``TransferLeader``) and ``ReadIndexResponse`` never change the receiver's term.
"""

from typing import NamedTuple, TypeAlias

from kvnode.raft.types import ConfChange, Entry, Index, MemberId, SnapshotMetadata, Term

__all__ = [
    "AppendEntries",
    "AppendEntriesResponse",
    "Heartbeat",
    "HeartbeatResponse",
    "InstallSnapshot",
    "Message",
    "Propose",
    "ProposeConfChange",
    "ReadIndexRequest",
    "ReadIndexResponse",
    "RequestVote",
    "RequestVoteResponse",
    "SyncNotice",
    "TimeoutNow",
    "TransferLeader",
]


class AppendEntries(NamedTuple):
    """Leader to member: ``entries`` directly follow the entry at ``prev_index`` with ``prev_term``.

    Without entries it probes where the logs agree, or is a notice of a new commit index.  The member answers
    a notice only if the logs differ, because the leader already knows what the member has, or will soon.
    """

    from_id: MemberId
    to_id: MemberId
    term: Term
    prev_index: Index
    prev_term: Term
    leader_commit: Index
    entries: tuple[Entry, ...]
    is_notice: bool = False


class AppendEntriesResponse(NamedTuple):
    """The response to ``AppendEntries`` and ``InstallSnapshot``.

    Accepted: up to ``index`` the sender's log is durable and equal to the leader's.  Rejected: ``index`` is
    the ``prev_index`` that did not match.  ``reject_hint`` is the highest index at which the logs may agree,
    and ``hint_term`` is the term of the sender's entry there (0 if not known).

    A rejection of index 0 asks the leader to find out again where the logs agree.
    """

    from_id: MemberId
    to_id: MemberId
    term: Term
    index: Index  # type: ignore[assignment]  # raft's word; tuple.index is never used
    rejected: bool
    reject_hint: Index
    hint_term: Term


class SyncNotice(NamedTuple):
    """Leader to voter: the entry at ``index`` is of this term and durable here, and we two are a quorum."""

    from_id: MemberId
    to_id: MemberId
    term: Term
    index: Index  # type: ignore[assignment]  # raft's word; tuple.index is never used


class Heartbeat(NamedTuple):
    """Leader to member: the leader is alive.

    ``leader_commit`` is never above the entries that the receiver is known to have.  ``context`` is the
    newest round of ReadIndex requests to confirm (may be empty).  The receiver only echoes it.
    """

    from_id: MemberId
    to_id: MemberId
    term: Term
    leader_commit: Index
    context: bytes


class HeartbeatResponse(NamedTuple):
    """Member to leader: the sender still followed this leader when the heartbeat arrived.

    ``awaits_commits`` says that clients of the sender, such as watches, wait for every commit.  When that
    becomes true, the sender sends this message unprompted, with an empty context.
    """

    from_id: MemberId
    to_id: MemberId
    term: Term
    context: bytes
    awaits_commits: bool = False


class RequestVote(NamedTuple):
    """Candidate to voter; ``is_transfer`` means that the leader itself requested the election."""

    from_id: MemberId
    to_id: MemberId
    term: Term
    last_index: Index
    last_term: Term
    is_pre_vote: bool
    is_transfer: bool


class RequestVoteResponse(NamedTuple):
    """Voter to candidate; a granted pre-vote has the requested term."""

    from_id: MemberId
    to_id: MemberId
    term: Term
    granted: bool
    is_pre_vote: bool


class InstallSnapshot(NamedTuple):
    """Leader to member: the entries that the member needs are compacted, so it gets a snapshot.

    The message doesn't contain the snapshot's data.  The leader's I/O layer streams the data when it sees
    this message.  When the receiver's I/O layer has received and checked the whole stream, it passes this
    message to ``step``, with the metadata of the snapshot that it received.
    """

    from_id: MemberId
    to_id: MemberId
    term: Term
    metadata: SnapshotMetadata


class TimeoutNow(NamedTuple):
    """Leader to its chosen successor: campaign at once (Raft thesis 3.10)."""

    from_id: MemberId
    to_id: MemberId
    term: Term


class Propose(NamedTuple):
    """Follower to leader: append an entry for each of ``entry_data``."""

    from_id: MemberId
    to_id: MemberId
    term: Term
    entry_data: tuple[bytes, ...]


class ProposeConfChange(NamedTuple):
    """Follower to leader: append an entry for a membership change."""

    from_id: MemberId
    to_id: MemberId
    term: Term
    change: ConfChange


class ReadIndexRequest(NamedTuple):
    """Follower to leader: request the index that must be applied before a linearizable read."""

    from_id: MemberId
    to_id: MemberId
    term: Term
    context: bytes


class ReadIndexResponse(NamedTuple):
    """Leader to follower: the response to the request with this ``context``."""

    from_id: MemberId
    to_id: MemberId
    term: Term
    index: Index  # type: ignore[assignment]  # raft's word; tuple.index is never used
    context: bytes


class TransferLeader(NamedTuple):
    """Follower to leader: transfer leadership to ``target``."""

    from_id: MemberId
    to_id: MemberId
    term: Term
    target: MemberId


Message: TypeAlias = (
    AppendEntries
    | AppendEntriesResponse
    | SyncNotice
    | Heartbeat
    | HeartbeatResponse
    | RequestVote
    | RequestVoteResponse
    | InstallSnapshot
    | TimeoutNow
    | Propose
    | ProposeConfChange
    | ReadIndexRequest
    | ReadIndexResponse
    | TransferLeader
)
