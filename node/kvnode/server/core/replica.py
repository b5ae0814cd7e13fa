"""One member's Raft core, state and client requests, without clock, network or threads.

``server.core.consensus`` carries its messages, and tells it when a disk write is done.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

from kvnode.apply.applier import STEP_S, AppliedBatch, Applier, BrokenCommandError
from kvnode.apply.faults import apply_again
from kvnode.base.steps import Step, Steps
from kvnode.raft.errors import ProposalDroppedError
from kvnode.raft.events import BecameLeader, Event
from kvnode.raft.messages import Message, Propose, ProposeConfChange
from kvnode.raft.raw_node import RawNode
from kvnode.raft.ready import Persist, Role
from kvnode.raft.types import Entry, Index, SnapshotMetadata
from kvnode.server.core.effects import Apply, Effect, effects_of
from kvnode.server.core.long_deletions import before_long_deletion
from kvnode.server.core.proposals import Proposals
from kvnode.server.core.reads import Reads
from kvnode.server.errors import NotLeaderError
from kvnode.storage.log_store import LogStore, PreparedSave

__all__ = ["Renewal", "Replica", "Requests"]

#: An entry of this size takes no more writes, so that a burst is sent and written in pipelined pieces.
BATCH_BYTES = 1 << 20
#: A batch is written to the state's database once it reaches this size.  Small entries can copy large values,
#: so a member that catches up would otherwise hold gigabytes in one batch.
STATE_BATCH_BYTES = 4 << 20
#: Answer this many writes between two readings of the clock.  An answer with a large value takes
#: milliseconds.
RESULTS_PER_CLOCK_CHECK = 8
#: Added to each lease when a standby cluster takes over from its source, because renewals wait during the
#: switch.
SWITCH_EXTEND_S = 1.0


class Replica:
    """Connects the Raft core, the log and the applier."""

    #: Maximum number of forwarded proposals to keep during a leadership transfer.  Others are dropped, and
    #: their sender proposes them again in the next term.
    DEFERRED_LIMIT = 1024

    def __init__(self, node: RawNode, log: LogStore, applier: Applier, *, is_synced: bool = True) -> None:
        """Without ``is_synced``, writes are acknowledged before they are on disk (``--unsafe-no-fsync``)."""
        self._is_synced = is_synced
        self.node = node
        self.log = log
        self.applier = applier
        #: Called on the leader before it appends commands.  It may raise ``ProposalDroppedError``.
        self.before_proposal: Callable[[], None] = lambda: None
        self._deferred_proposals: list[Message] = []
        #: The ``extend_s`` for ``Lessor.promote``, while this member leads but has not started the leases'
        #: clocks.
        self._lease_extension_s: float | None = None

    def step(self, message: Message) -> None:
        """Handle a message from a peer.

        A forwarded proposal is accepted only in the term in which it was made, and only by that term's
        leader.  ``server.core.proposals`` relies on this to know when a write was lost.
        """
        if isinstance(message, Propose) and not all(data[0] for data in message.entry_data):
            # Drop a proposal that starts with a zero byte, because 0 is not a valid command kind.  A megabyte
            # of zeros would decode as 80,000 commands, each of which all members would have to reject.
            return
        if isinstance(message, Propose | ProposeConfChange):
            if self.node.role is not Role.LEADER or message.term != self.node.term:
                return
            if self.node.lead_transferee:
                if len(self._deferred_proposals) < self.DEFERRED_LIMIT:
                    self._deferred_proposals.append(message)
                return
            try:
                self.before_proposal()
            except ProposalDroppedError:
                return
        self.node.step(message)

    def tick(self) -> None:
        """Count one heartbeat interval."""
        self.node.tick()
        if self._deferred_proposals and not self.node.lead_transferee:
            deferred, self._deferred_proposals = self._deferred_proposals, []
            for message in deferred:
                self.step(message)

    def effects(self) -> Iterator[Effect]:
        """Yield the steps that the core asks for, in order; there may be more after them."""
        if self.node.has_ready():
            yield from effects_of(self.node.ready())

    def begin_write(self, persist: Persist, *, state_generation: str | None = None) -> PreparedSave:
        """Encode ``persist``; the caller then calls ``write`` on the result, in any thread.

        Args:
            persist: From ``Write``.
            state_generation: Generation of the received state for ``persist.snapshot``.
        """
        return self.log.prepare_save(
            persist.hard_state,
            persist.entries,
            persist.snapshot,
            state_generation=state_generation,
            sync=self._is_synced,
        )

    def written(self, persist: Persist, save: PreparedSave) -> tuple[Message, ...]:
        """Tell the log and the core that ``save`` is durable.  Return the messages that waited for it."""
        self.log.finish(save)
        self.node.persisted()
        return persist.messages

    def apply(self, entries: tuple[Entry, ...]) -> Steps[AppliedBatch]:
        """Apply committed entries in order, and pass membership changes to the core.

        It may stop before the last entry.  If the result has a ``fault``, ``applier`` has been replaced.
        """
        try:
            batch = yield from self.applier.steps(entries, limit_bytes=STATE_BATCH_BYTES)
        except BrokenCommandError as fault:
            if self.applier.lessor.is_primary:
                self._lease_extension_s = 0.0  # all leases restart
            self.applier, batch = apply_again(self.applier, entries, fault)
        for change in batch.conf_changes:
            self.node.apply_conf_change(change)
        self.node.applied(batch.last_index)
        return batch

    def update_lease_clocks(self, events: Sequence[Event], now_s: float, extend_s: float) -> None:
        """Let leases expire on the leader only; see ``Lessor.promote`` for ``extend_s``."""
        for event in events:
            if isinstance(event, BecameLeader):
                self._lease_extension_s = extend_s
        lessor = self.applier.lessor
        if self.node.role is not Role.LEADER:
            self._lease_extension_s = None
        if lessor.is_primary and (self.node.role is not Role.LEADER or self._lease_extension_s is not None):
            lessor.demote()
        self.start_lease_clocks(now_s)

    def start_lease_clocks(self, now_s: float) -> None:
        """Start the leases' clocks on a new leader that has applied all entries of former leaders.

        Call this after each ``apply``.  If the clocks started earlier, the leader might know only an outdated
        remaining time of a lease that was renewed since.  It could then expire the lease too early,
        checkpoint the outdated time after the renewal, or acknowledge another renewal without deleting the
        old checkpoint.
        """
        applier = self.applier
        extend_s = self._lease_extension_s
        if extend_s is not None and applier.applied_term == self.node.term and not applier.following.is_on:
            applier.lessor.promote(now_s, extend_s)
            self._lease_extension_s = None

    def stop_lease_clocks(self) -> None:
        """On a standby, leave lease expiry to the source.  Leases get their full TTL at the switch."""
        if self.applier.lessor.is_primary:
            self.applier.lessor.demote()
            self._lease_extension_s = SWITCH_EXTEND_S

    def is_installing(self, metadata: SnapshotMetadata) -> bool:
        """Return whether the core has accepted this snapshot; its state must then stay until ``restored``."""
        return self.node.pending_snapshot == metadata

    def restored(self, metadata: SnapshotMetadata, applier: Applier) -> None:
        """Continue from the state of an installed snapshot."""
        self.applier = applier
        self.node.applied(metadata.index)

    @property
    def applied_index(self) -> Index:
        """Index of the last entry that the state contains."""
        return self.applier.applied_index


class Renewal:
    """Renews leases on the leader, and verifies that it was still the leader at that time.

    A partitioned or frozen leader may have been replaced without knowing it.  If it acknowledged a renewal,
    the new leader could expire the lease earlier than the client expects.  So the constructor renews the
    leases, the caller then makes a linearizable read, and ``finish`` checks that the term is unchanged.  That
    proves that there was no other leader when the read began.  A follower's term can replace the read; see
    ``Calls.ask_leader``.

    A later leader restarts each lease with its full TTL, unless the log has a *checkpoint* of the lease's
    remaining time.  An old checkpoint would undo the renewal, so before the read the caller must delete the
    checkpoints of the leases in ``checkpointed``.
    """

    def __init__(self, replica: Replica, lease_ids: Sequence[int], now_s: float) -> None:
        """Do the first step; the caller then deletes the checkpoints and starts a linearizable read.

        Raises:
            NotLeaderError: This member does not lead.
        """
        self._replica = replica
        self._lease_ids = lease_ids
        self._term = replica.node.term
        self._renew(now_s)
        lessor = replica.applier.lessor
        #: The caller must commit a checkpoint of 0 for these leases, in this term, before ``finish``.
        self.checkpointed = [lease_id for lease_id in lease_ids if lessor.has_checkpoint(lease_id)]

    def finish(self, now_s: float) -> list[int]:
        """Do the second step once the read is confirmed: return each lease's TTL, 0 if it is gone.

        This renews once more, because a lease that only followers had applied may have arrived here
        meanwhile.

        Raises:
            NotLeaderError: This member does not lead, or no longer in the same term.
        """
        if self._replica.node.term != self._term:
            raise NotLeaderError
        return self._renew(now_s)

    def _renew(self, now_s: float) -> list[int]:
        lessor = self._replica.applier.lessor
        # A leader starts the clocks once it has applied an entry of its term.
        if self._replica.node.role is not Role.LEADER or not lessor.is_primary:
            raise NotLeaderError
        return [lessor.renew(lease_id, now_s) for lease_id in self._lease_ids]


class Requests:
    """Passes the requests of this member's clients through the replica."""

    def __init__(self, replica: Replica, proposals: Proposals, reads: Reads) -> None:
        self._replica = replica
        self._proposals = proposals
        self._reads = reads
        self._applied_term = 0

    def begin(self, now_s: float, *, may_propose: bool = True) -> None:
        """Propose queued writes and start a round for new reads; both wait until there is a leader.

        Without ``may_propose``, writes stay queued.  A follower needs a connection to the leader first,
        because a write, unlike a read, can't be sent twice in one term.
        """
        if self._reads.ready:
            self._reads.release()
        node = self._replica.node
        proposals = self._proposals
        if not node.leader_id or not may_propose or node.lead_transferee:
            proposals.is_delayed = True
        elif proposals.queued_count:
            entry_data = proposals.take(node.term, BATCH_BYTES)
            try:
                if entry_data:
                    if node.is_leader:
                        self._replica.before_proposal()
                    node.propose(entry_data)
            except ProposalDroppedError:
                proposals.dropped()
        context = self._reads.next_context(now_s) if node.leader_id else None
        if context is not None:
            node.read_index(context)

    def leadership(self, leader_id: int, now_s: float) -> None:
        """Record that another member leads, or that none does."""
        if not leader_id:
            self._proposals.leader_lost_s = self._reads.leader_lost_s = now_s
        self._reads.leader_changed()

    def apply(self, effect: Apply, on_applied: Callable[[AppliedBatch], Iterable[Step]]) -> Steps[bool]:
        """Apply entries, then answer their writes and the reads that waited for them.

        If this takes several steps, the caller must not pass more committed entries until it has finished.

        Args:
            effect: What to apply.
            on_applied: Gets each applied batch.  Its steps run before any client is answered.

        Returns:
            Whether ``begin`` has more to do.
        """
        proposals, reads = self._proposals, self._reads
        has_more_work = False
        for read in effect.read_states:
            has_more_work = reads.confirmed(read.index, read.context) or has_more_work
        if effect.entries:
            while True:
                batch = yield from self._replica.apply(
                    before_long_deletion(effect.entries, self._replica.applier)
                )
                yield from on_applied(batch)
                if len(batch.results) <= RESULTS_PER_CLOCK_CHECK:
                    proposals.resolve(batch.results)
                else:
                    yield from self._resolve_in_steps(batch.results)
                if batch.last_index >= effect.entries[-1].index:
                    break
                reads.applied(batch.last_index)
                yield None
            term = effect.entries[-1].term
            if term > self._applied_term:
                self._applied_term = term
                has_more_work = proposals.term_passed(term) or has_more_work
                has_more_work = reads.ask_again_beyond(self._replica.node.commit_index) or has_more_work
        reads.applied(self._replica.applied_index)
        return has_more_work

    def _resolve_in_steps(self, results: Sequence[tuple[int, object]]) -> Steps[None]:
        clock = self._replica.applier.store.operations.clock
        until_s = clock() + STEP_S
        for start in range(0, len(results), RESULTS_PER_CLOCK_CHECK):
            if clock() > until_s:
                yield None
                until_s = clock() + STEP_S
            self._proposals.resolve(results[start : start + RESULTS_PER_CLOCK_CHECK])

    def skipped(self, metadata: SnapshotMetadata) -> None:
        """Stop waiting for entries that an installed snapshot has replaced."""
        self._proposals.skipped_to(metadata.term)
        self._reads.ask_again_beyond(self._replica.node.commit_index)
        self._reads.applied(metadata.index)
