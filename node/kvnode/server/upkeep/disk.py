"""What a member does when its disk stalls or is slow, its data are deleted, or its disk or its quota is full.

A reader (a non-voting member that serves clients) raises no NOSPACE alarm, because that would stop the writes
of the whole cluster.  Over its quota, it refuses the writes of its own clients.  If its disk fills up, it
ends like any member whose disk fails.
"""

import asyncio
import logging
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from kvnode.apply.commands import CommandKind
from kvnode.apply.errors import NoSpaceError
from kvnode.auth.caller import MEMBER
from kvnode.base.beat import align_to_tick
from kvnode.config.node import NodeConfig
from kvnode.pb.rpc_pb2 import AlarmRequest, AlarmType
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State
from kvnode.server.jobs import Jobs
from kvnode.server.stats import MemberStats
from kvnode.server.upkeep.disk_stalls import StallDetector
from kvnode.server.upkeep.slow_leader import LATE_WRITES, SlowLeaderDetector
from kvnode.status import KvError
from kvnode.storage.directory.layout import DataPaths
from kvnode.storage.directory.reserve import default_reserve_bytes
from kvnode.storage.leveldb.engine import MERGE_BYTES

__all__ = ["Disk", "free_and_reserve_bytes"]

#: How often to measure free space, and to raise or clear the alarm.
SPACE_CHECK_S = 1.0

#: The alarm is cleared only when the state is below this fraction of the quota and free space is above this
#: multiple of the reserve.  The margins keep the alarm from flapping.
DISARM_QUOTA_FRACTION = 0.9
DISARM_RESERVE_FACTOR = 1.5

log = logging.getLogger(__name__)


def free_and_reserve_bytes(path: Path, config: NodeConfig) -> tuple[int, int]:
    """Return how much of a volume is free, and how much to keep free for deletions and compactions."""
    usage = shutil.disk_usage(path)
    configured_bytes = config.disk_reserve_bytes
    return usage.free, default_reserve_bytes(usage.total) if configured_bytes is None else configured_bytes


class Disk:
    """Watches one member's disk for stalls and free space."""

    def __init__(
        self,
        config: NodeConfig,
        paths: DataPaths,
        check_data: Callable[[], None],
        consensus: Consensus,
        state: State,
        jobs: Jobs,
        stats: MemberStats,
    ) -> None:
        self._config = config
        self._consensus = consensus
        self._state = state
        self._jobs = jobs
        self._stats = stats
        self._own_id = consensus.node.member_id
        self._loop = asyncio.get_running_loop()
        self._threads = (consensus.log_thread, state.thread)
        self._stalls = StallDetector(config.disk_stall_timeout_s, 2 * config.heartbeat_interval_ms / 1000.0)
        # The late writes together may take as long as one that stalls.
        self._slowness = SlowLeaderDetector(
            1000 * config.disk_stall_timeout_s / LATE_WRITES / config.heartbeat_interval_ms
        )
        self._paths = paths
        self._check_data = check_data
        self._volumes = {paths.home, config.wal_dir or paths.home}
        #: Returns a hint on freeing space, for the end of the messages about a full disk.
        self.space_advice: Callable[[], str] = lambda: ""
        self._next_alarm_s = 0.0
        #: The revision to which the state was compacted when it was last rewritten to free space.
        self._rewritten_revision = 0
        self._is_low_on_space = False
        #: This member is a reader, and has refused a write because of its quota.
        self._is_reader_over_quota = False
        #: Callbacks of over-quota writes, whose refusal waits until the NOSPACE alarm is raised.
        self._over_quota_callbacks: list[Callable[[KvError], None]] = []
        stats.disk_free_bytes = min(free for free, _ in self._measure_room())

    # Stalls.

    @property
    def stalled_s(self) -> float:
        """How long the write that the disk stalls on has taken so far, or 0 if the disk is not stalled."""
        return self._stalls.waited_s if self._stalls.is_stalled else 0.0

    def tick(self, elapsed_s: float) -> None:
        """Check for a stall and for slowness; called every heartbeat interval or later."""
        self._check_stall(elapsed_s)
        self._check_slowness()
        self._consensus.node.report_fitness(is_fit=not (self._stalls.is_stalled or self._slowness.is_slow))

    def _check_slowness(self) -> None:
        slowness, node = self._slowness, self._consensus.node
        was_slow = slowness.is_slow
        slowness.tick(
            is_leader=node.is_leader,
            finished_writes=self._consensus.finished_writes,
            is_writing=node.is_writing,
            last_index=node.last_index,
            commit_index=node.commit_index,
        )
        if slowness.is_slow and not was_slow:
            log.warning(
                "the disk is slow: %d writes in a row took at least %.1f s longer than on the followers;"
                " this member hands over leadership",
                LATE_WRITES,
                self._config.disk_stall_timeout_s / LATE_WRITES,
            )

    def _check_stall(self, elapsed_s: float) -> None:
        stalls, node = self._stalls, self._consensus.node
        waited_s = stalls.waited_s
        if not stalls.update([thread.current_write for thread in self._threads], elapsed_s):
            return
        if stalls.is_stalled:
            self._stats.disk_stalls += 1
            log.error(
                "the disk has stalled: a write has been under way for %.1f s, --disk-stall-timeout is %.1f s;"
                " this member hands over leadership, and does not lead until the disk answers again",
                stalls.waited_s,
                self._config.disk_stall_timeout_s,
            )
        else:
            log.warning("the disk answers again, after %.1f s", waited_s)
        self._stats.is_disk_stalled = stalls.is_stalled
        # A cluster of one has no other member that could serve its clients, so they wait.
        self._consensus.is_stalled = stalls.is_stalled and (
            len(node.conf_state.voters) > 1 or self._state.is_reader
        )

    # Free space.

    async def keep_room(self) -> None:
        """Raise the NOSPACE alarm while the disk is nearly full, and clear it when there is room again.

        Raises:
            DataDirectoryLostError: The data are gone, so the member must end.
        """
        while True:
            await asyncio.sleep(align_to_tick(SPACE_CHECK_S))
            try:
                # In a thread, because a file system that hangs must not block the event loop.
                has_second_state, volume_spaces = await asyncio.to_thread(self._inspect_data_and_volumes)
            except OSError as error:
                log.warning("cannot check the free disk space: %s", error)
                continue
            self._check_room(volume_spaces, has_second_state)

    def alarms_changed(self) -> None:
        """If NOSPACE was disarmed while the disk is still nearly full, raise it again at once.

        Otherwise writes could use up the reserve before the next periodic check.
        """
        if self._is_low_on_space and not self._has_alarm:
            self._next_alarm_s = 0.0
            with suppress(OSError):  # ``keep_room`` reports it
                has_second_state, volume_spaces = self._inspect_volumes()
                self._check_room(volume_spaces, has_second_state)

    def _inspect_data_and_volumes(self) -> tuple[bool, list[tuple[int, int]]]:
        # `kubeadm reset` deletes the files of a removed member, which may still have to hand over leadership.
        if self._own_id not in self._state.applier.membership.removed:
            self._check_data()
        return self._inspect_volumes()

    def _inspect_volumes(self) -> tuple[bool, list[tuple[int, int]]]:
        """Return ``_has_second_state``, and the free and the reserved bytes of each volume."""
        volume_spaces = self._measure_room()
        if all(free >= reserve for free, reserve in volume_spaces):
            return False, volume_spaces  # skip the directory listing, the costliest part of this check
        # Measure again after the listing.  If a second state was deleted just before the listing, the first
        # measurement still includes it, and would raise a false alarm.
        return self._has_second_state(), self._measure_room()

    def _has_second_state(self) -> bool:
        """Return whether a received snapshot is on disk beside the current state.

        One of the two will soon be deleted, so low space raises no alarm then.  An alarm would stop all
        writes to the cluster, and this member could not clear it while it is behind.
        """
        return len(self._paths.states()) > 1

    def _measure_room(self) -> list[tuple[int, int]]:
        return [free_and_reserve_bytes(path, self._config) for path in self._volumes]

    def _check_room(self, volume_spaces: list[tuple[int, int]], has_second_state: bool) -> None:
        free, reserve = min(volume_spaces, key=lambda room: room[0] - room[1])
        stats = self._stats
        stats.disk_free_bytes = free
        stats.disk_reserve_bytes = reserve
        if free < reserve and not has_second_state:
            if not self._is_low_on_space:
                text = "the disk has %d bytes free, less than the reserve of %d bytes%s"
                log.warning(text, free, reserve, self.space_advice())
            self._is_low_on_space = True
            if not self._may_be_reader and not self._has_alarm:
                reason = f"the disk is nearly full{self.space_advice()}"
                self._propose(AlarmRequest.ACTIVATE, self._own_id, reason)
        elif free >= reserve * DISARM_RESERVE_FACTOR:
            self._is_low_on_space = False
        if self._consensus.node.is_leader:
            self._clear_alarms_of_removed()
        if not self._config.nospace_auto_disarm:
            return
        if self._has_alarm or (
            self._state.is_reader and (self._is_low_on_space or self._is_reader_over_quota)
        ):
            self._make_room(free)

    @property
    def _may_be_reader(self) -> bool:
        """Whether this member is a reader, or can't tell because it hasn't applied its own addition."""
        own = self._state.applier.membership.get(self._own_id)
        return own is None or own.is_reader

    @property
    def _has_alarm(self) -> bool:
        return (self._own_id, AlarmType.NOSPACE) in self._state.applier.alarms.raised(AlarmType.NOSPACE)

    def _make_room(self, free_bytes: int) -> None:
        """Clear this member's alarm, or rewrite the state if a compaction has left space to free."""
        quota = self._state.quota_bytes
        store = self._state.applier.store
        is_within_quota = quota is None or self._state.db_size_bytes < quota * DISARM_QUOTA_FRACTION
        if is_within_quota and not self._is_low_on_space:
            self._is_reader_over_quota = False
            if self._has_alarm:
                self._propose(AlarmRequest.DEACTIVATE, self._own_id, "there is enough space again")
        elif (
            store.compacted_revision > self._rewritten_revision
            and not store.is_compacting
            and not self._stats.is_defragmenting
            and free_bytes > min(self._state.db_size_bytes, MERGE_BYTES)
        ):
            self._rewritten_revision = store.compacted_revision
            log.info("defragmenting, to free disk space after compactions")
            self._jobs.start("defragmentation", self._state.defragment)

    def over_quota(self, refuse: Callable[[KvError], None]) -> None:
        """Raise the NOSPACE alarm, then refuse the write.  As in etcd, its client must see the alarm."""
        if self._state.applier.alarms.has_no_space:  # one member's alarm is enough
            refuse(NoSpaceError())
            return
        if self._may_be_reader:
            if not self._is_reader_over_quota:
                log.warning(
                    "the state has reached --quota-backend-bytes=%s: this reader refuses to add data",
                    self._state.quota_bytes,
                )
            self._is_reader_over_quota = True
            refuse(NoSpaceError())
            return
        self._over_quota_callbacks.append(refuse)
        if len(self._over_quota_callbacks) == 1:
            reason = f"the state has reached --quota-backend-bytes={self._state.quota_bytes}"
            self._propose_now(
                AlarmRequest.ACTIVATE, self._own_id, reason, AlarmType.NOSPACE, self._refuse_all
            )

    def _refuse_all(self, _: object) -> None:
        waiting, self._over_quota_callbacks = self._over_quota_callbacks, []
        for refuse in waiting:
            self._loop.call_soon(refuse, NoSpaceError())  # separately, so that one failure stops no other

    def _clear_alarms_of_removed(self) -> None:
        for member_id, alarm in self._state.applier.alarms:
            is_manual = alarm == AlarmType.NOSPACE and not self._config.nospace_auto_disarm
            if member_id in self._state.applier.membership.removed and not is_manual:
                self._propose(AlarmRequest.DEACTIVATE, member_id, "the member was removed", alarm)

    def _propose(
        self,
        action: AlarmRequest.AlarmAction.ValueType,
        member_id: int,
        reason: str,
        alarm: int = AlarmType.NOSPACE,
    ) -> None:
        if self._loop.time() < self._next_alarm_s:
            return
        self._propose_now(action, member_id, reason, alarm, lambda _: None)

    def _propose_now(
        self,
        action: AlarmRequest.AlarmAction.ValueType,
        member_id: int,
        reason: str,
        alarm: int,
        done: Callable[[object], None],
    ) -> None:
        self._next_alarm_s = self._loop.time() + SPACE_CHECK_S / 2
        kind = AlarmType.ValueType(alarm)
        verb = "raising" if action == AlarmRequest.ACTIVATE else "clearing"
        log.warning("%s: %s the %s alarm of member %x", reason, verb, AlarmType.Name(kind), member_id)
        request = AlarmRequest(action=action, memberID=member_id, alarm=kind)
        self._consensus.propose(CommandKind.ALARM, request.SerializeToString(), done, MEMBER)
