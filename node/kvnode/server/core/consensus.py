"""This member's part in consensus: it takes writes and reads, and runs the Raft core on them.

All requests and peer messages that arrive in one turn of the event loop go through consensus
together: one proposal, one log write, one message to each peer, one apply.  The throughput comes
from sharing these costs.

The *core* is the Raft algorithm (``raft.raw_node``), which does no IO.  Its output becomes *effects* for this
module to perform: messages to send, log writes, and entries to apply.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from google.protobuf.message import Message as ProtobufMessage

from kvnode.apply.applier import Applier
from kvnode.apply.commands import CommandKind, encode_as_user
from kvnode.apply.deferred_ranges import DeferredRanges
from kvnode.apply.levels import COMMAND_LEVELS
from kvnode.apply.written import Written, as_message
from kvnode.auth.caller import MEMBER, Caller
from kvnode.base.beat import Beat
from kvnode.config.node import NodeConfig
from kvnode.raft.errors import ImpossibleMessageError, LostCommitError
from kvnode.raft.events import Event, LeaderChanged
from kvnode.raft.messages import InstallSnapshot, Message, Propose
from kvnode.raft.ready import Persist, Role
from kvnode.raft.types import MemberId, SnapshotMetadata
from kvnode.server.core.applying import Applying
from kvnode.server.core.effects import Apply, Effect, Report, Send, Write
from kvnode.server.core.failure import Failure
from kvnode.server.core.group_commit import GroupCommit
from kvnode.server.core.leader_probe import LeaderProbe
from kvnode.server.core.outcomes import resolver
from kvnode.server.core.proposals import Proposals, Waiter
from kvnode.server.core.reactions import ConsensusCallbacks, StagedState
from kvnode.server.core.reads import Reads
from kvnode.server.core.replica import Replica, Requests
from kvnode.server.core.state import State
from kvnode.server.core.storage_thread import StorageThread
from kvnode.server.errors import DiskStalledError, LostWritesError, RequestTimeoutError
from kvnode.server.ports import PeerTransport
from kvnode.server.stats import MemberStats
from kvnode.server.unexpected import unexpected
from kvnode.status import KvError
from kvnode.storage.log_store import PreparedSave

__all__ = ["Consensus"]

log = logging.getLogger(__name__)

#: One turn processes the core's output at most this many times.  The rest waits for the next turn, so that
#: sockets are served.
PASSES_PER_TURN = 4

#: How often to check whether messages that the core delays are due (``raft.pacing``).
DELAY_CHECK_S = 0.002

#: A follower without waiting clients applies up to this many entries only after it has acknowledged the
#: leader's new ones, because a client of the leader waits for the acknowledgement.
MAX_POSTPONED_ENTRIES = 4


class Consensus:
    """Runs a replica in the event loop, from ``start`` until ``stop`` or a failure."""

    def __init__(
        self, config: NodeConfig, replica: Replica, state: State, proposals: Proposals, stats: MemberStats
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.replica = replica
        #: The Raft core.
        self.node = replica.node
        self._state = state
        self._stats = stats
        self.proposals = proposals
        self._reads = Reads(
            self.node.member_id,
            secrets.randbits(32),
            timeout_s=config.request_timeout_s,
            on_error=unexpected,
            clock=time.perf_counter,
        )
        self._requests = Requests(replica, proposals, self._reads)
        self._group = GroupCommit()
        self.log_thread = StorageThread(self._loop, "kvnode-log")
        #: How many writes to the log have ended.
        self.finished_writes = 0
        self.failure = Failure(self.stop)
        self.applying = Applying(
            config, replica, self._requests, state, self.log_thread, self.failure, self.wake, stats
        )
        self._transport: PeerTransport
        self._callbacks: ConsensusCallbacks
        self._leader_callbacks: list[Callable[[], None]] = []
        #: Set while clients should ask another member, because this one's disk has stalled.
        self.is_stalled = False
        #: Forwards writes to the source cluster while this cluster is its standby (``follow.forwarding``).
        #: Gets the arguments of ``propose``, and returns whether it will handle the command.
        self.divert: (
            Callable[[CommandKind, bytes, Callable[[Any], None], Caller | None, Waiter | None], bool] | None
        ) = None
        #: Set when this member begins to stop: it refuses linearizable reads then, and soon also writes.
        self.is_stopping = False

        self._paces_messages = config.pace_messages
        self._tick_s = config.heartbeat_interval_ms / 1000.0
        self._election_timeout_ms = config.election_timeout_ms
        self._probe: LeaderProbe | None = None
        #: The term of the last leader that this member has known.
        self._led_term = 0
        self._beat: Beat
        self._last_tick_s = 0.0
        self._tick_handle: asyncio.TimerHandle | None = None
        self._delay_handle: asyncio.TimerHandle | None = None
        self._group_handle: asyncio.TimerHandle | None = None
        self._is_scheduled = False
        self._is_running = False
        #: The received state whose snapshot the core may accept.
        self._staged_state: StagedState | None = None

    # Start and end.

    def start(self, transport: PeerTransport, reactions: ConsensusCallbacks) -> None:
        """Start the ticks and turns.  Messages that came earlier were ignored, as if they were lost."""
        self._transport = transport
        self._callbacks = reactions
        self._probe = LeaderProbe(self.node, transport, self._election_timeout_ms, self._report_silent)
        self.applying.start(reactions)
        self._is_running = True
        self._last_tick_s = self._loop.time()
        self._beat = Beat(self._tick_s)
        self._tick_handle = self._loop.call_at(self._beat.due_s, self._tick)
        self.wake()

    def stop(self) -> None:
        """Take no further turn, and fail all waiting requests.  A disk write that has begun goes on."""
        self._is_running = False
        for handle in (self._tick_handle, self._delay_handle, self._group_handle):
            if handle is not None:
                handle.cancel()
        if self._probe is not None:
            self._probe.stop()
        self.applying.stop()
        self.proposals.abandon()
        self._reads.abandon()

    async def close(self) -> None:
        """Wait for the end of the last disk write, after ``stop``."""
        await asyncio.to_thread(self.log_thread.close)

    # The leader.

    def campaign(self) -> None:
        """Start an election now instead of at the next election timeout."""
        self.failure.guard(self.node.campaign)
        self.wake()

    @property
    def grace_s(self) -> float:
        """For how much longer this member would have kept its leader, but for an early election."""
        return self.node.grace_ticks * self._tick_s

    def _report_silent(self, leader_id: MemberId) -> None:
        self.failure.guard(partial(self.node.report_silent, leader_id))
        self.wake()

    def on_leader_change(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call ``callback`` whenever ``leader_id`` changes.  Return a function that unregisters it."""
        self._leader_callbacks.append(callback)

        def unsubscribe() -> None:
            if callback in self._leader_callbacks:
                self._leader_callbacks.remove(callback)

        return unsubscribe

    # Writes and reads.

    @property
    def reads(self) -> Reads:
        return self._reads

    def propose(
        self,
        kind: CommandKind,
        payload: bytes,
        done: Callable[[Any], None],
        caller: Caller | None = None,
        waiter: Waiter | None = None,
    ) -> None:
        """Replicate a command; ``done`` is called exactly once, with the response or an error.

        With ``caller``, the command is carried out only if the caller has permission when it is applied.
        Commands of the member itself use ``MEMBER``; they are accepted even when too many requests wait.
        With ``waiter``, a command that has been delayed is sent only if that call is still waiting.
        """
        if self.is_stalled:
            done(DiskStalledError())
            return
        if self.divert is not None and self.divert(kind, payload, done, caller, waiter):
            return
        if kind in COMMAND_LEVELS and not self.replica.applier.features.allows(kind):
            self._propose_at_higher_level(kind, payload, done, caller, waiter)
            return
        is_own = False
        if caller is not None:
            is_own = caller == MEMBER
            kind, payload = CommandKind.AS_USER, encode_as_user(caller, kind, payload)
        self.proposals.add(kind, payload, done, self._loop.time(), is_own=is_own, waiter=waiter)
        self.wake()

    def _propose_at_higher_level(
        self,
        kind: CommandKind,
        payload: bytes,
        done: Callable[[Any], None],
        caller: Caller | None,
        waiter: Waiter | None,
    ) -> None:
        def on_level_raised(error: KvError | None) -> None:
            if error is None:
                self.proposals.is_delayed = True
                self.propose(kind, payload, done, caller, waiter)
            else:
                done(error)

        self._callbacks.raise_level(COMMAND_LEVELS[kind], on_level_raised)

    def propose_as_leader(self, kind: CommandKind, payload: bytes, done: Callable[[Any], None]) -> None:
        """Propose a command that is valid only in this leader's term.  It is never retried in a later one."""
        term = self.node.term

        def on_level_raised(error: KvError | None) -> None:
            if error is None:
                self.proposals.add(kind, payload, done, self._loop.time(), only_term=term)
                self.wake()
            else:
                done(error)

        if self.replica.applier.features.allows(kind):
            on_level_raised(None)
        else:
            self._callbacks.raise_level(COMMAND_LEVELS[kind], on_level_raised)

    def linearizable(self, done: Callable[[KvError | None], None], *, is_urgent: bool = False) -> None:
        """Call ``done(None)`` once this member has applied every entry that any member has applied by now.

        With ``is_urgent``, the read is accepted even while clients' reads are refused.
        """
        if self.is_stopping:
            done(RequestTimeoutError())
            return
        if self.is_stalled and not is_urgent:
            done(DiskStalledError())
            return
        self._reads.add(done, self._loop.time(), is_urgent=is_urgent, may_be_early=True)
        self.wake()

    async def propose_and_wait(
        self, kind: CommandKind, payload: bytes, caller: Caller | None = None, waiter: Waiter | None = None
    ) -> ProtobufMessage:
        """``propose`` as a coroutine.

        Raises:
            KvError: The request's error.
        """
        response: asyncio.Future[ProtobufMessage | Written | DeferredRanges] = self._loop.create_future()
        self.propose(kind, payload, resolver(response), caller, waiter)
        return as_message(await response)

    async def confirm_linearizable(self, *, needs_state: bool = True, may_be_early: bool = False) -> None:
        """``linearizable`` as a coroutine, for rare calls.  These work even while clients' reads are refused.

        With ``may_be_early``, it need not wait for entries that no member has applied (``early_reads``).
        Without ``needs_state``, it waits only until a quorum has confirmed the leader and its commit index.

        Raises:
            KvError: No quorum answered in time.
        """
        if self.is_stopping:
            raise RequestTimeoutError
        confirmed: asyncio.Future[None] = self._loop.create_future()
        self._reads.add(
            resolver(confirmed),
            self._loop.time(),
            is_urgent=True,
            needs_state=needs_state,
            may_be_early=may_be_early,
        )
        self.wake()
        await confirmed

    # Messages and ticks.

    def step(self, message: Message) -> None:
        if self._is_running:
            if type(message) is InstallSnapshot:
                # Entries that are still to be applied come before the snapshot.
                self.failure.guard(lambda: self.applying.apply_postponed(at_once=True))
            if type(message) is Propose and self.node.is_leader:
                self._group.hold(message)
            else:
                self.failure.guard(lambda: self._step(message))
            self.wake()

    def _step(self, message: Message) -> None:
        try:
            self.replica.step(message)
        except LostCommitError as error:
            self._leave_leader(message.from_id, error)
        except ImpossibleMessageError as error:
            peer = self._stats.peer(message.from_id)
            peer.receive_failures += 1
            if peer.receive_failures.bit_count() == 1:  # log the 1st, 2nd, 4th, 8th, ...
                log.warning("ignored an impossible message: %s", error)

    def _leave_leader(self, leader_id: MemberId, cause: LostCommitError) -> None:
        node = self.node
        # ``--force-new-cluster`` commits entries on its own, the last of which remove the former leader.
        if node.applied_index < node.commit_index or leader_id not in node.conf_state.voters:
            return
        self.failure.report(LostWritesError(str(cause)))

    def offer(self, message: InstallSnapshot, staged: StagedState) -> bool:
        """Offer a received state to the Raft core.  Return whether the core installs it.

        If it does, the state must stay until ``ConsensusCallbacks.snapshot_installed``.
        """
        self._staged_state = staged
        self.step(message)
        if self.replica.is_installing(message.metadata):
            return True
        # Meanwhile the log has passed this snapshot, or another member leads.
        self._staged_state = None
        return False

    def _tick(self) -> None:
        # Count one tick, however late it is.  A process that was frozen must not take the lost time for
        # silence of the leader, and start an election before it has read the waiting messages.
        now_s = self._loop.time()
        stats = self._stats
        # More than one heartbeat interval late, which etcd counts as a failure.
        if now_s - self._beat.due_s > self._tick_s and self.node.is_leader:
            stats.heartbeat_send_failures += 1
        self._beat.advance(now_s)
        self._tick_handle = self._loop.call_at(self._beat.due_s, self._tick)
        elapsed_s = now_s - self._last_tick_s
        self._last_tick_s = now_s
        self.failure.guard(lambda: self._callbacks.tick(elapsed_s))
        self.failure.guard(self.replica.tick)
        if self._probe is not None and self._is_running:
            self._probe.tick()
        stats.proposals_failed += self.proposals.expire(now_s)
        self._reads.expire(now_s)
        stats.read_indexes_failed = self._reads.failed
        stats.slow_read_indexes = self._reads.slow
        self.wake()

    # Turns.

    def wake(self) -> None:
        """Schedule a turn, to run after the sockets that are readable now have been read."""
        if not self._is_scheduled and self._is_running:
            self._is_scheduled = True
            self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        self._is_scheduled = False
        if self._is_running:
            self.failure.guard(self._take_turn)

    def _take_turn(self) -> None:
        self.applying.apply_postponed()
        node = self.node
        is_leader = node.is_leader
        may_propose = is_leader or self._transport.connected(node.leader_id)
        if self._group.forwarded or (is_leader and self.proposals.queued_count):
            self._begin_group(self._loop.time(), may_propose)
        else:
            self._requests.begin(self._loop.time(), may_propose=may_propose)
        if not is_leader:
            # With watches open here, ask the leader to send every commit without delay.
            node.await_commits(on=len(self._state.hub) > 0)
        elif self._paces_messages:
            node.pacer.begin_turn(time.monotonic())  # the loop's clock counts whole milliseconds
        for _ in range(PASSES_PER_TURN):
            if not node.has_ready():
                break
            has_applied = has_begun_write = False
            for effect in self.replica.effects():
                if type(effect) is Apply:
                    has_applied = True
                    if has_begun_write and self._may_postpone(effect):
                        self.applying.postpone(effect)
                        continue
                has_begun_write = has_begun_write or type(effect) is Write
                self._perform(effect)
            if has_applied:
                break
        if is_leader:
            node.pacer.end_turn(time.monotonic())
            self._schedule_delayed_sends()
        self._stats.proposals_pending = len(self.proposals)
        if node.has_ready() or self._reads.ready:
            self.wake()

    def _begin_group(self, now_s: float, may_propose: bool) -> None:
        """Append this member's and the followers' queued writes to the log, unless more are expected."""
        node, group = self.node, self._group
        local_writes = self.proposals.queued_count
        if self._paces_messages and group.should_wait(local_writes, node.commit_index, now_s):
            self._requests.begin(now_s, may_propose=False)
            if self._group_handle is None:
                self._group_handle = self._loop.call_at(group.due_s, self._end_group_wait)
            return
        if self._group_handle is not None:
            self._group_handle.cancel()
            self._group_handle = None
        for message in group.forwarded:
            self._step(message)
        self._requests.begin(now_s, may_propose=may_propose)
        group.started(local_writes, node.last_index, now_s)

    def _end_group_wait(self) -> None:
        self._group_handle = None
        self._group.end_wait()
        self.wake()

    def _may_postpone(self, effect: Apply) -> bool:
        """Return whether nobody needs ``effect`` before the next turn, which may be a tick away."""
        return (
            len(effect.entries) <= MAX_POSTPONED_ENTRIES
            and not effect.read_states
            and not len(self.proposals)
            and not len(self._reads)
            and self.node.role is not Role.LEADER
        )

    def _schedule_delayed_sends(self) -> None:
        if self._delay_handle is None and self.node.pacer.is_delaying:
            self._delay_handle = self._loop.call_later(DELAY_CHECK_S, self.failure.guard, self._send_overdue)

    def _send_overdue(self) -> None:
        self._delay_handle = None
        if self.node.pacer.send_overdue(time.monotonic()):
            self.wake()
        self._schedule_delayed_sends()

    def _perform(self, effect: Effect) -> None:
        match effect:
            case Send(messages):
                self._send(messages)
            case Write(persist):
                self._write(persist)
            case Apply():
                self.applying.apply(effect)
            case Report(events, soft_state):
                if soft_state is not None:
                    self._requests.leadership(soft_state.leader_id, self._loop.time())
                self._report(events)

    def _report(self, events: tuple[Event, ...]) -> None:
        for event in events:
            log.debug("%s", event)
            if isinstance(event, LeaderChanged):
                if event.leader_id:
                    # Don't count a leader that returns during an early election, or alerts would count
                    # one outage twice.
                    if event.term != self._led_term or not self.node.grace_ticks:
                        self._stats.leader_changes += 1
                    self._led_term = event.term
                    log.info("member %x leads term %d", event.leader_id, event.term)
                else:
                    log.warning("no leader is known in term %d", event.term)
        # The clients of a lost node need time to move, so leases keep the time that an early election saves.
        extend_s = self._election_timeout_ms / 1000.0 + self.grace_s
        self.replica.update_lease_clocks(events, self._loop.time(), extend_s)
        if any(isinstance(event, LeaderChanged) for event in events):
            for callback in list(self._leader_callbacks):
                try:
                    callback()
                except Exception as error:
                    unexpected(error, "a callback for a new leader")

    def _send(self, messages: tuple[Message, ...]) -> None:
        for message in messages:
            if type(message) is InstallSnapshot:
                self._callbacks.send_snapshot(message)
        self._transport.send(m for m in messages if type(m) is not InstallSnapshot)

    # Disk writes.

    def _write(self, persist: Persist) -> None:
        generation = None
        if persist.snapshot is not None:
            if self._staged_state is None:
                # Fail before writing: after a restart, the log would start at a snapshot that has no state.
                raise RuntimeError(f"the state of {persist.snapshot} was never received")
            generation = self._staged_state.generation
        save = self.replica.begin_write(persist, state_generation=generation)
        stats = self._stats
        stats.log_bytes += sum(len(entry.data) for entry in persist.entries)

        def write() -> None:
            # Measured in the disk's thread, so that only the disk's time counts.
            begun_s = time.perf_counter()
            save.write()
            stats.wal_fsync_s.observe(time.perf_counter() - begun_s)

        def done(result: object) -> None:
            if isinstance(result, BaseException):
                self.failure.report_unexpected(result)
            elif self._is_running:
                self.failure.guard(lambda: self._on_log_saved(persist, save))

        self.log_thread.submit(write, done, is_write=True, then=save.write_sync_marker)

    def _on_log_saved(self, persist: Persist, save: PreparedSave) -> None:
        if persist.snapshot is None or self._staged_state is None:
            self._finish_write(persist, save, None)
        else:
            self._staged_state.load(partial(self._on_state_loaded, persist, save))

    def _on_state_loaded(self, persist: Persist, save: PreparedSave, result: object) -> None:
        if isinstance(result, BaseException):
            self.failure.report_unexpected(result)
        elif self._is_running:
            self.failure.guard(partial(self._finish_write, persist, save, cast(Applier, result)))

    def _finish_write(self, persist: Persist, save: PreparedSave, applier: Applier | None) -> None:
        self.finished_writes += 1
        messages = self.replica.written(persist, save)
        if persist.snapshot is not None:
            # Before the core hands out the entries after the snapshot.
            self._install(persist.snapshot, applier)
        if messages:
            self._send(messages)
        if self.applying.has_postponed:
            self.wake()  # in the next turn, so that sockets are written first
        else:
            # Now, not in the next turn: the write may have committed entries whose clients wait.
            self._take_turn()

    def _install(self, metadata: SnapshotMetadata, applier: Applier | None) -> None:
        """Switch to the staged state, because the log now starts at its snapshot."""
        staged, self._staged_state = self._staged_state, None
        if staged is None or applier is None or self.node.is_leader:
            raise RuntimeError(f"the core installed {metadata}, but this member leads or has no state for it")
        self.replica.restored(metadata, applier)
        self._state.replaced()
        self._callbacks.snapshot_installed(staged)
        self._callbacks.cluster_changed()
        self._requests.skipped(metadata)
        if applier.store.is_compacting:
            self._callbacks.compacted()
