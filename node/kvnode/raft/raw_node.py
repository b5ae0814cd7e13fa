"""The public interface of the core: it takes ticks, messages and proposals, and returns a ``Ready``.

The *shell* is the code around the Raft core that does the I/O.  In each turn it makes these calls, in order:

1. any number of ``tick``, ``step``, ``propose``, ``read_index``, ...
2. ``ready()``: send its messages, start writing its Persist, apply its committed entries
3. when the Persist is synced: send ``persist.messages``, call ``persisted()``, then ``ready()`` again
4. when entries are applied: ``apply_conf_change`` for each CONF_CHANGE among them, then ``applied(index)``

Steps 1, 2 and 4 continue while a Persist is being written; new data for the disk goes into the next one.  The
class is not thread-safe.
"""

from collections.abc import Sequence

from kvnode.raft import election, follower, leader, membership, read_index, replication, sync_notices
from kvnode.raft.config import RaftConfig
from kvnode.raft.errors import DropReason, ProposalDroppedError, RaftInvariantError
from kvnode.raft.messages import AppendEntriesResponse, Message, Propose, ProposeConfChange, TransferLeader
from kvnode.raft.pacing import Pacer
from kvnode.raft.ready import Persist, Ready, Role, SoftState
from kvnode.raft.state import RaftState
from kvnode.raft.status import ProgressView, Status
from kvnode.raft.step import step as step_message
from kvnode.raft.storage import LogStorage
from kvnode.raft.types import (
    NO_MEMBER,
    ConfChange,
    ConfState,
    Entry,
    HardState,
    Index,
    MemberId,
    SnapshotMetadata,
    Term,
)

__all__ = ["RawNode"]


class RawNode:
    """One member of a raft group."""

    __slots__ = ("_issued_hard_state", "_reported_soft_state", "_state", "_writing", "pacer")

    def __init__(self, config: RaftConfig, storage: LogStorage) -> None:
        """Start or restart from the state in ``storage``.

        Raises:
            RaftInvariantError: config.applied_index does not fit the log.
        """
        state = self._state = RaftState(config, storage)
        self._issued_hard_state = HardState(state.term, state.vote, state.log.durable_commit)
        """The hard state on disk, or in the Persist that is being written."""
        self._writing = False
        """A Persist is being written."""
        self._reported_soft_state = SoftState(NO_MEMBER, Role.FOLLOWER)
        self.pacer = Pacer(state)
        """Delays messages that the leader need not send at once, but only if the shell calls it."""

    # --- inputs

    def tick(self) -> None:
        state = self._state
        if state.grace_ticks:
            state.tick_grace()
        if state.role is Role.LEADER:
            leader.tick(state)
            return
        state.election_elapsed_ticks += 1
        if state.election_elapsed_ticks < state.election_deadline_ticks:
            election.repeat_pre_vote(state)
            return
        if state.is_promotable():
            state.election_elapsed_ticks = 0
            election.campaign(state)
        elif state.member_id in state.tracker.conf_state.learners:
            # A learner never campaigns.  It forgets the leader, so that its clients learn that it is cut off
            # and go to another member.
            state.become_follower(state.term, NO_MEMBER)

    def step(self, message: Message) -> None:
        """Handle a message from another member.

        Before an ``InstallSnapshot``, apply all committed entries returned so far, because the snapshot
        replaces the membership.

        Raises:
            ImpossibleMessageError: no correct member sends this message; drop it.
            RaftInvariantError: this member's own state violates raft's guarantees; stop the member.
        """
        step_message(self._state, message)

    def propose(self, entry_data: Sequence[bytes]) -> None:
        """Propose one entry for each of ``entry_data``; a follower forwards them to the leader.

        A proposal may be lost without an error, so wait for its entry with a timeout.

        Raises:
            ProposalDroppedError: none of them will become an entry.
        """
        state = self._state
        if state.role is Role.LEADER:
            leader.propose(state, entry_data)
        else:
            to_id = self._known_leader()
            state.messages.append(Propose(state.member_id, to_id, state.term, tuple(entry_data)))

    def propose_conf_change(self, change: ConfChange) -> None:
        """Propose a membership change; a follower forwards it to the leader.

        Raises:
            ProposalDroppedError: it will not become an entry.
            ConfChangeError: the current membership doesn't allow it.
        """
        state = self._state
        if state.role is Role.LEADER:
            leader.propose_conf_change(state, change)
        else:
            to_id = self._known_leader()
            state.messages.append(ProposeConfChange(state.member_id, to_id, state.term, change))

    def _known_leader(self) -> MemberId:
        leader_id = self._state.leader_id
        if leader_id == NO_MEMBER:
            raise ProposalDroppedError(DropReason.NO_LEADER, leader_id=leader_id)
        return leader_id

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """Switch to the membership after ``change``, and return it.

        Call it when the entry is applied, in log order, and before ``applied`` for it.  Don't call it for a
        change that the state machine refused, or for an entry older than a snapshot restored since.

        Raises:
            ConfChangeError: no voter would be left; nothing has changed.
        """
        return membership.apply_conf_change(self._state, change)

    def read_index(self, context: bytes) -> None:
        """Request the index that must be applied before a read that starts now is linearizable.

        The answer is a ReadState with this ``context``, which must be unique on this member.  It may never
        come if messages are lost or the leader changes; then request it again.
        """
        read_index.request(self._state, context)

    def transfer_leadership(self, to_id: MemberId) -> None:
        """Transfer leadership to the voter ``to_id``; a follower forwards the request to the leader.

        During the transfer, which lasts for at most an election timeout, the leader refuses proposals.
        Nothing happens if there is no leader, or if ``to_id`` can't lead.
        """
        state = self._state
        if state.role is Role.LEADER:
            leader.transfer_leadership(state, to_id)
        elif state.leader_id != NO_MEMBER:
            state.messages.append(TransferLeader(state.member_id, state.leader_id, state.term, to_id))

    def campaign(self) -> None:
        """Campaign now instead of at the next election timeout."""
        election.campaign(self._state)

    def report_unreachable(self, member_id: MemberId) -> None:
        """Report that messages to ``member_id`` were probably lost."""
        if self._state.role is Role.LEADER:
            leader.report_unreachable(self._state, member_id)

    def report_gone(self, member_id: MemberId) -> None:
        """Report that the process of ``member_id`` has ended.  If it was the leader, campaign soon."""
        election.leader_gone(self._state, member_id)

    def report_silent(self, member_id: MemberId) -> None:
        """Report that the machine of ``member_id`` acknowledges nothing.  It matters if that member leads."""
        election.doubt_leader(self._state, member_id)

    def report_heard(self) -> None:
        """Take back ``report_silent``, because a packet of the leader has arrived."""
        self._state.doubts_leader = False

    def await_commits(self, *, on: bool) -> None:
        """Set whether clients of this member, such as watches, wait for every commit.  Initially none do.

        While they do, the leader sends this member everything without delay (``pacing``).
        """
        follower.await_commits(self._state, on=on)

    def hold_committed(self, *, on: bool) -> None:
        """Set whether ``ready`` holds back committed entries, because applying more would take too long.

        Everything else continues.  Proposals are refused when too many bytes are waiting.
        """
        self._state.holds_committed = on

    def report_fitness(self, *, is_fit: bool) -> None:
        """Set whether this member may lead.  Initially it may.

        A member whose disk doesn't accept writes should not lead.  Without this call it would stay leader,
        because it still sends heartbeats.  While it is unfit it does not campaign, and as leader it transfers
        leadership.
        """
        election.set_fitness(self._state, is_fit=is_fit)

    def report_snapshot(self, member_id: MemberId, ok: bool) -> None:
        """Report that a snapshot transfer to ``member_id`` has ended, and whether it succeeded.

        Call it after every InstallSnapshot.  Until then the member gets no entries, unless it confirms the
        snapshot itself.
        """
        if self._state.role is Role.LEADER:
            leader.report_snapshot(self._state, member_id, ok=ok)

    # --- outputs

    def has_ready(self) -> bool:
        """Return whether ``ready()`` would return any work."""
        state = self._state
        if state.dirty or state.messages or state.events or state.read_states:
            return True
        if state.log.has_committed() and not state.holds_committed:
            return True
        if (
            state.leader_id != self._reported_soft_state.leader_id
            or state.role is not self._reported_soft_state.role
        ):
            return True
        return not self._writing and (bool(state.messages_after_persist) or self._has_unwritten())

    def ready(self) -> Ready:
        """Return all work to do now.  The caller must do all of it."""
        state = self._state
        if state.dirty:
            replication.flush(state)
        # Do this before building the Persist, which must contain the commit index of any membership change
        # among these entries.
        limit_bytes = state.config.max_committed_bytes_per_ready
        committed, size_bytes = ((), 0) if state.holds_committed else state.log.take_committed(limit_bytes)
        persist = None if self._writing else self._take_persist()
        if committed and state.uncommitted_bytes:
            state.uncommitted_bytes = max(0, state.uncommitted_bytes - size_bytes)
        soft_state = None
        if (
            state.leader_id != self._reported_soft_state.leader_id
            or state.role is not self._reported_soft_state.role
        ):
            soft_state = self._reported_soft_state = SoftState(state.leader_id, state.role)
        ready = Ready(
            soft_state,
            tuple(state.messages),
            persist,
            committed,
            tuple(state.read_states),
            tuple(state.events),
        )
        state.messages = []
        if state.read_states:
            state.read_states = []
        if state.events:
            state.events = []
        return ready

    def _has_unwritten(self) -> bool:
        """Return whether a Persist is due; a new commit index needs one only for a membership change."""
        state, issued = self._state, self._issued_hard_state
        return (
            state.log.has_unwritten()
            or state.term != issued.term
            or state.vote != issued.vote
            or state.log.conf_barrier > issued.commit
            or (state.role is Role.LEADER and replication.withholds_commit(state, issued.commit))
        )

    def _take_persist(self) -> Persist | None:
        state = self._state
        if state.term != self._issued_hard_state.term:
            # Discard acknowledgements for a former leader, because their entries may have been dropped from
            # the log and will then never be written.
            state.messages_after_persist = [
                message
                for message in state.messages_after_persist
                if message.term == state.term or not isinstance(message, AppendEntriesResponse)
            ]
        if not self._has_unwritten():
            # Everything that these messages acknowledge is durable already.
            state.messages += state.messages_after_persist
            state.messages_after_persist = []
            return None
        current = HardState(state.term, state.vote, state.log.commit_index)
        hard_state = None if current == self._issued_hard_state else current
        self._issued_hard_state = current
        entries, snapshot = state.log.take_unwritten()
        messages = tuple(state.messages_after_persist)
        state.messages_after_persist = []
        self._writing = True
        return Persist(hard_state, entries, snapshot, messages)

    def persisted(self) -> None:
        """Report that the current Persist is synced.

        Raises:
            RaftInvariantError: no Persist is being written.
        """
        if not self._writing:
            raise RaftInvariantError("no Persist is under way")
        self._writing = False
        state = self._state
        state.log.persisted(self._issued_hard_state.commit)
        if state.role is Role.LEADER:
            leader.persisted(state)
        else:
            sync_notices.commit_if_synced(state)
            election.count_durable_vote(state, self._issued_hard_state)

    def applied(self, index: Index) -> None:
        """Report that all entries up to ``index`` are applied.

        Raises:
            RaftInvariantError: ``ready`` never returned the entry at ``index``.
        """
        self._state.log.applied(index)

    # --- state

    @property
    def member_id(self) -> MemberId:
        return self._state.member_id

    @property
    def role(self) -> Role:
        return self._state.role

    @property
    def is_leader(self) -> bool:
        return self._state.role is Role.LEADER

    @property
    def term(self) -> Term:
        return self._state.term

    @property
    def leader_id(self) -> MemberId:
        """The leader of this term; 0 if it is not known."""
        return self._state.leader_id

    @property
    def is_leader_late(self) -> bool:
        """Whether it is time to find out if the leader's machine is silent."""
        return election.is_leader_late(self._state)

    @property
    def doubts_leader(self) -> bool:
        return self._state.doubts_leader

    @property
    def grace_ticks(self) -> int:
        """For how many more ticks this member would have kept its leader, but for an early election."""
        return self._state.grace_ticks

    @property
    def is_leaderless(self) -> bool:
        """Whether to tell clients that there is no leader.  During an early election, they wait instead."""
        return self._state.leader_id == NO_MEMBER and not self._state.grace_ticks

    @property
    def is_writing(self) -> bool:
        """Whether a Persist is being written."""
        return self._writing

    @property
    def commit_index(self) -> Index:
        return self._state.log.commit_index

    @property
    def visible_index(self) -> Index:
        """On a leader, the highest index that any member may have applied; see ``sync_notices``."""
        return self._state.visible_index()

    @property
    def applied_index(self) -> Index:
        return self._state.log.applied_index

    @property
    def last_index(self) -> Index:
        return self._state.log.last_index

    def entries(self, first: Index, last: Index, max_bytes: int) -> tuple[Entry, ...]:
        """Return entries as ``Log.slice`` does, including those that are not persisted yet."""
        return self._state.log.slice(first, last, max_bytes)[0]

    @property
    def pending_snapshot(self) -> SnapshotMetadata | None:
        """The snapshot that this member has accepted but not persisted yet."""
        return self._state.log.pending_snapshot

    @property
    def lead_transferee(self) -> MemberId:
        """The member to which this leader is transferring leadership; 0 if there is none."""
        return self._state.lead_transferee

    @property
    def conf_state(self) -> ConfState:
        return self._state.tracker.conf_state

    def is_quorum_with(self, member_id: MemberId, term: Term) -> bool:
        """Return whether this member leads ``term``, and no other can be elected without one of the two."""
        state = self._state
        return state.role is Role.LEADER and term == state.term and state.is_quorum_with(member_id)

    def is_learner(self, member_id: MemberId) -> bool:
        return member_id in self._state.tracker.conf_state.learners

    def status(self) -> Status:
        """Return a copy of this member's state for status requests."""
        state = self._state
        log = state.log
        progress = state.tracker.progress if state.role is Role.LEADER else {}
        return Status(
            id=state.member_id,
            role=state.role,
            term=state.term,
            vote=state.vote,
            leader_id=state.leader_id,
            commit_index=log.commit_index,
            applied_index=log.applied_index,
            stable_index=log.stable_index,
            first_index=log.first_index,
            last_index=log.last_index,
            conf_state=state.tracker.conf_state,
            lead_transferee=state.lead_transferee,
            progress={member_id: ProgressView.of(view) for member_id, view in progress.items()},
        )
