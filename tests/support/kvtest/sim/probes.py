"""Parts of the member that show the checks what they do. They behave as the parts that they extend."""

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from kvnode.apply.applier import AppliedBatch, Applier
from kvnode.apply.levels import HISTORY_LEVEL
from kvnode.base.steps import Steps
from kvnode.pb.rpc_pb2 import AlarmType
from kvnode.raft.config import RaftConfig
from kvnode.raft.events import BecameLeader, Event
from kvnode.raft.messages import Message
from kvnode.raft.quorum import majority
from kvnode.raft.raw_node import RawNode
from kvnode.raft.ready import Ready, Role
from kvnode.raft.types import ConfState, Entry, MemberId, SnapshotMetadata
from kvnode.server.core.long_deletions import is_long_deletion
from kvnode.server.core.proposals import Proposals
from kvnode.server.core.replica import Replica
from kvnode.server.errors import LeaderChangedError
from kvnode.status import KvError
from kvnode.storage.errors import StorageError
from kvnode.storage.log_store import LogStore
from kvtest.raft.invariants import InvariantBrokenError
from kvtest.sim.doubts import DoubtChecker
from kvtest.sim.loop import running_process
from kvtest.sim.times import EPOCH_S

if TYPE_CHECKING:
    from kvtest.sim.world import SimWorld

__all__ = ["STALL_LIMIT_S", "ErrorLog", "WatchedNode", "WatchedProposals", "WatchedReplica"]

#: The default heartbeat interval, and the default election timeout in such intervals.
TICK_S = 0.1
ELECTION_TICKS = 10
#: A disk has stalled if one write takes longer than this.
STALL_LIMIT_S = 1.0


class WatchedNode(RawNode):
    """A Raft core with small limits, so that a few entries reach them."""

    def __init__(self, config: RaftConfig, log: LogStore) -> None:
        self._process = running_process()
        world = self._process.world
        self._checker = world.checker
        log._cache_bytes = world.rng.choice([0, 2000, 1 << 20])
        small = replace(
            config,
            max_size_per_message_bytes=2000,
            max_inflight_messages=8,
            max_inflight_bytes=8000,
            max_committed_bytes_per_ready=1000,
        )
        super().__init__(small, log)
        world.logs[self.member_id] = log
        self._checker.restarted(self.member_id, self)
        self._highest_commit = 0
        #: This process's ticks, the tick in which each member was last heard, and since when this one leads.
        self._ticks = 0
        self._heard: dict[MemberId, int] = {}
        self._leads: tuple[int, ConfState | None] = (0, None)
        self._stalled_ticks = 0
        self.doubts = DoubtChecker(self, ELECTION_TICKS, world.counts)

    def report_silent(self, member_id: MemberId) -> None:
        with self.doubts.doubting():
            super().report_silent(member_id)

    def step(self, message: Message) -> None:
        self._heard[message.from_id] = self._ticks
        last_index = self.last_index
        with self.doubts.stepping(message):
            super().step(message)
        self._note_appended(last_index)
        self._checker.stepped(self)

    def propose(self, entry_data: Sequence[bytes]) -> None:
        last_index = self.last_index
        super().propose(entry_data)
        self._note_appended(last_index)

    def _note_appended(self, after: int) -> None:
        world = self._process.world
        if self.is_leader and not world.plan.jumps and self._process.applier.features.level >= HISTORY_LEVEL:
            for index in range(after + 1, self.last_index + 1):
                world.times.appended[self.term, index] = int((EPOCH_S + world.now_s) * 1000) // 1000

    def ready(self) -> Ready:
        self._checker.stepped(self)
        if self.commit_index < self._highest_commit:
            raise InvariantBrokenError(f"the commit index of {self.member_id} went back")
        self._highest_commit = self.commit_index
        ready = super().ready()
        self._checker.ready_made(self, ready)
        return ready

    def read_index(self, context: bytes) -> None:
        self._checker.read_started(self.member_id, context)
        super().read_index(context)

    def tick(self) -> None:
        self._ticks += 1
        super().tick()
        self.doubts.ticked()
        self._leads_with_quorum()
        self._hands_over()

    def _leads_with_quorum(self) -> None:
        """Check that a leader steps down when a quorum is silent: another leader may exist already."""
        conf_state = self.conf_state
        if self.role is not Role.LEADER or self._leads[1] != conf_state:
            self._leads = (self._ticks, conf_state if self.role is Role.LEADER else None)
            return
        patience = 2 * ELECTION_TICKS + 1
        if self._ticks - self._leads[0] <= patience:
            return
        since = self._ticks - patience
        near = [v for v in conf_state.voters if v == self.member_id or self._heard.get(v, 0) >= since]
        if len(near) < majority(len(conf_state.voters)):
            raise InvariantBrokenError(
                f"check-quorum: {self.member_id} still leads, but hears only {near} of {conf_state.voters}"
            )

    def _hands_over(self) -> None:
        """Check that a leader with a stalled disk hands over, if the other members could take over."""
        process = self._process
        is_held_up = process.disk.is_stalled and self.is_leader and process.consensus.log_thread.current_write
        self._stalled_ticks = self._stalled_ticks + 1 if is_held_up and self._others_are_well() else 0
        # Time to notice the stall, and for two attempts that fail because messages are lost.
        if self._stalled_ticks > STALL_LIMIT_S / TICK_S + 4 * ELECTION_TICKS + 5:
            raise InvariantBrokenError(f"member {self.member_id} still leads although its disk has stalled")

    def _others_are_well(self) -> bool:
        world = self._process.world
        others = [world.serving(voter) for voter in self.conf_state.voters if voter != self.member_id]
        return (
            len(others) > 1
            and not world.network.severed
            and all(other is not None and other.is_well and other.node.term <= self.term for other in others)
        )


class WatchedReplica(Replica):
    """Compares what a member applies with the history."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._process = running_process()
        self._world = self._process.world
        self._highest_revision = 0
        self._first_index = self.log.first_index()
        if self.applied_index:
            self._check_state()

    def apply(self, entries: tuple[Entry, ...]) -> Steps[AppliedBatch]:
        first = self.applied_index + 1
        batch = yield from self._slowed(super().apply(entries), entries)
        if batch.fault is not None:
            raise batch.fault  # a member would continue, but a simulation must fail
        process, world = self._process, self._world
        applied = [entry for entry in entries if entry.index <= batch.last_index]
        world.history.applied(process.member_id, applied, first)
        if not self.applier.following.has_filled:  # a snapshot lacks the compacted changes
            world.history.changed(process.member_id, batch.changes)
        with process.disk.without_damage():
            world.times.applied(self.applier, applied, batch)
        world.quotas.check(process.member_id, self.applier)
        if world.follower is not None:
            world.follower.source.check(process.member_id, self.applier)
        self._revision_goes_on()
        if self.node.conf_state != self.applier.conf_state:
            raise InvariantBrokenError(
                f"{process.member_id} counts {self.node.conf_state}, but applied {self.applier.conf_state}"
            )
        if world.rng.random() < 0.05 or batch.membership_changed:  # because it is expensive
            self._check_state()
        if batch.membership_changed or batch.alarms_changed:
            self._readers_hold_up_nothing()
        if batch.membership_changed:
            world.faults.start_newcomers(self.applier.membership.members)
        if self.log.first_index() > self._first_index:
            self._first_index = self.log.first_index()
            world.note("trim", process.member_id, self._first_index)
        world.clients.check_leases(process)
        process.may_crash()
        return batch

    def update_lease_clocks(self, events: Sequence[Event], now_s: float, extend_s: float) -> None:
        if any(isinstance(event, BecameLeader) for event in events):
            assert isinstance(self.node, WatchedNode)
            self.node.doubts.check_lease_extension(extend_s / TICK_S)
        super().update_lease_clocks(events, now_s, extend_s)

    def _slowed(self, steps: Steps[AppliedBatch], entries: tuple[Entry, ...]) -> Steps[AppliedBatch]:
        """Make deletions take long, and a different time on each member."""
        world = self._world
        if world.plan.deletion_s and any(is_long_deletion(entry, self.applier) for entry in entries):
            try:
                yield next(steps)
            except StopIteration as done:
                batch: AppliedBatch = done.value
                return batch
            until_s = world.now_s + world.rng.uniform(0.3, 1) * world.plan.deletion_s
            for _ in range(1000):  # no time passes if the member takes all steps at once
                if world.now_s < until_s:
                    yield lambda: None
        return (yield from steps)

    def restored(self, metadata: SnapshotMetadata, applier: Applier) -> None:
        self._process.may_crash()
        super().restored(metadata, applier)
        self._world.note("snapshot installed", self._process.member_id, metadata.index)
        self._world.faults.start_newcomers(applier.membership.members)
        self._first_index = self.log.first_index()
        self._revision_goes_on()
        self._check_state()

    def _readers_hold_up_nothing(self) -> None:
        """Check that no reader votes, and that none stops the cluster's writes for lack of space."""
        readers, applier = self._world.readers, self.applier
        readers.update(record.id for record in applier.membership.readers)
        if voting := readers.intersection(applier.conf_state.voters):
            raise InvariantBrokenError(f"readers have become voters: {voting}")
        if full := readers.intersection(member for member, _ in applier.alarms.raised(AlarmType.NOSPACE)):
            raise InvariantBrokenError(f"readers have raised the NOSPACE alarm: {full}")

    def _check_state(self) -> None:
        with self._process.disk.without_damage():
            self._world.history.state(self._process.member_id, self.applier)
            self._world.times.state(self._process.member_id, self.applier)
        self._world.quotas.check(self._process.member_id, self.applier)

    def _revision_goes_on(self) -> None:
        revision = self.applier.store.current_revision
        if revision < self._highest_revision:
            raise InvariantBrokenError(
                f"the revision of {self.node.member_id} went back from {self._highest_revision} to {revision}"
            )
        self._highest_revision = revision


class WatchedProposals(Proposals):
    """Records the membership changes that were reported as certainly lost."""

    def expect(self, done: Any, term: int, now_s: float) -> int:
        history = running_process().world.history

        def told(result: object) -> None:
            if isinstance(result, LeaderChangedError):
                history.refused_changes.add(request_id)
            done(result)

        request_id = super().expect(told, term, now_s)
        return request_id


class ErrorLog(logging.Handler):
    """Adds the members' warnings to the trace, and fails the run if one reports a bug.

    A member survives most exceptions, including those of the checks, and only logs them.
    """

    def __init__(self, world: "SimWorld") -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        process = getattr(asyncio._get_running_loop(), "process", None)
        if process is None or not process.is_alive:
            return
        self._world.note("log", process.member_id, record.getMessage())
        if record.exc_info:
            error = record.exc_info[1] or AssertionError(record.getMessage())
            if not (isinstance(error, StorageError) and process.disk.has_failed):
                self._world.fail(error)
            return
        for error in record.args or ():
            if isinstance(error, Exception) and not isinstance(error, KvError | StorageError | OSError):
                self._world.fail(error)
