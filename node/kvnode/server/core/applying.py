"""Applies committed entries, and tells everyone who waits for them.

Usually both happen in one turn of the event loop.  A long command, such as a large deletion, runs in steps
over several turns, and later entries wait for it.  Applying also pauses while the state's database is behind
with its background work.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from functools import partial

from kvnode.apply.applier import AppliedBatch
from kvnode.base.scheduler import Priority, Work, this_scheduler
from kvnode.base.steps import Steps, finish
from kvnode.config.node import NodeConfig
from kvnode.server.core.effects import Apply
from kvnode.server.core.failure import Failure
from kvnode.server.core.reactions import ConsensusCallbacks
from kvnode.server.core.replica import Replica, Requests
from kvnode.server.core.state import State
from kvnode.server.core.storage_thread import StorageThread
from kvnode.server.stats import MemberStats

__all__ = ["Applying"]

#: After applying this many bytes, check whether the state's database can take more writes.  If not, apply
#: nothing and ask again every ROOM_CHECK_S.  Otherwise a burst of large values would block the event loop,
#: and with it the heartbeats, while the disk makes room.
ROOM_CHECK_BYTES = 256 * 1024
ROOM_CHECK_S = 0.005

#: A removed member keeps running this long, so that the others learn from it that the removal is committed.
REMOVED_LINGER_S = 1.0

log = logging.getLogger(__name__)


class Applying:
    """Applies the committed entries of one member, one ``Apply`` after another.

    Args:
        config: Sets the duration above which an apply is logged as slow.
        replica: Holds the state machine.
        requests: The requests that wait for the entries.
        state: Gets what was applied.
        disk_thread: Does the parts of long commands that wait for the disk.
        failure: Ends the member if an entry can't be applied.
        wake: Schedules a turn, because there may be more to do.
        stats: The counters.
    """

    def __init__(
        self,
        config: NodeConfig,
        replica: Replica,
        requests: Requests,
        state: State,
        disk_thread: StorageThread,
        failure: Failure,
        wake: Callable[[], None],
        stats: MemberStats,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._slow_s = config.warning_apply_duration_s
        self._replica = replica
        self._requests = requests
        self._state = state
        self._write = partial(disk_thread.run, is_write=True)
        self._failure = failure
        self._wake = wake
        self._stats = stats
        self._callbacks: ConsensusCallbacks
        self._is_stopped = False
        #: Set while entries are being applied that take several steps.
        self._work: Work | None = None
        self._work_ended = asyncio.Event()
        #: Set whenever a long apply may be blocking new linearizable reads.  This wakes ``EarlyReads``, which
        #: tries to serve them before the apply ends.
        self.delays_reads = asyncio.Event()
        #: The log's last index when the membership last changed.
        self._reconfigured_index = 0
        #: ``_access_state()`` before the batch that is being applied.
        self._access_state_before: object = None
        #: Entries to apply at the start of the next turn.
        self._postponed: Apply | None = None
        self._unchecked_bytes = 0
        self._backlog_timer: asyncio.TimerHandle | None = None

    def start(self, reactions: ConsensusCallbacks) -> None:
        """Set the functions to call in other parts of the member.  Call this before anything is applied."""
        self._callbacks = reactions

    def stop(self) -> None:
        self._is_stopped = True
        if self._work is not None:
            self._work.cancel()
        if self._backlog_timer is not None:
            self._backlog_timer.cancel()

    @property
    def is_busy(self) -> bool:
        """Whether entries are being applied that take several turns."""
        return self._work is not None

    @property
    def visible_index(self) -> int:
        """The index of the last entry whose effect clients may have seen.

        This is normally the applied index.  But a removed member may have applied later entries and served
        them to its clients, and it can no longer be asked.  So every entry that was in the log at the last
        membership change counts as visible too; see ``early_reads``.
        """
        return max(self._replica.applied_index, self._reconfigured_index)

    @property
    def has_same_access_state(self) -> bool:
        """Whether the current batch has left auth and alarms unchanged, and this cluster is not a standby.

        ``EarlyReads`` serves reads from the state before the batch.  That works for keys, whose changes stay
        hidden until the batch ends.  Changes to auth and alarms are visible at once, so after such a change
        the reads must wait for the batch.
        """
        return self._access_state() == self._access_state_before and not self._replica.applier.following.is_on

    def _access_state(self) -> object:
        applier = self._replica.applier
        return (
            applier.auth.revision,
            applier.auth.is_enabled,
            applier.following.is_on,
            applier.alarms.changes,
        )

    async def idle(self) -> None:
        """Wait until ``is_busy`` is false.  It stays false until the caller's next ``await``."""
        while self.is_busy:
            await self._work_ended.wait()

    def postpone(self, effect: Apply) -> None:
        """Apply entries at the next ``apply_postponed``."""
        self._postponed = effect

    @property
    def has_postponed(self) -> bool:
        return self._postponed is not None

    def apply_postponed(self, *, at_once: bool = False) -> None:
        """Apply what was postponed, if anything.  With ``at_once``, finish within this call."""
        postponed, self._postponed = self._postponed, None
        if postponed is not None:
            self.apply(postponed, at_once=at_once)

    def apply(self, effect: Apply, *, at_once: bool = False) -> None:
        """Apply entries, then answer the requests that waited for them."""
        # The loop's own clock does not advance within a turn.
        begun_s = time.perf_counter()
        if self.is_busy:
            self.delays_reads.set()
        elif effect.entries:
            self._access_state_before = self._access_state()
            self._state.limit_answers()
        steps = self._requests.apply(effect, self._applied)
        if at_once:
            self._finished(effect, begun_s, finish(steps))
            return
        try:
            step = next(steps)
        except StopIteration as done:
            self._finished(effect, begun_s, done.value)
            return
        self._replica.node.hold_committed(on=True)
        self.delays_reads.set()
        ended = partial(self._on_work_ended, effect, begun_s)
        self._work = this_scheduler().start(steps, Priority.APPLY, ended, thread=self._write, after=step)
        if self._is_stopped:
            self._work.cancel()

    def _on_work_ended(self, effect: Apply, begun_s: float, result: object) -> None:
        """Handle the result of an apply that took several steps."""
        if isinstance(result, BaseException):
            self._failure.report_unexpected(result)
            return
        self._work = None
        self._work_ended.set()
        self._work_ended.clear()
        self._failure.guard(self._check_backlog)
        self._failure.guard(partial(self._finished, effect, begun_s, True))

    def _applied(self, batch: AppliedBatch) -> Steps[None]:
        """Let the rest of the member know what was applied.  Clients that wait for it are answered next."""
        if batch.conf_changes:
            self._reconfigured_index = self._replica.node.last_index
        self._access_state_before = self._access_state()
        if self.is_busy:
            self.delays_reads.set()
        yield from self._state.applied(batch)
        if batch.membership_changed or batch.alarms_changed:
            self._callbacks.cluster_changed()
        if batch.is_removed:
            log.warning("this member was removed from the cluster")
            self._loop.call_later(REMOVED_LINGER_S, self._callbacks.removed)
        if self._replica.applier.store.is_compacting:
            self._callbacks.compacted()

    def _finished(self, effect: Apply, begun_s: float, needs_turn: bool) -> None:
        if needs_turn:
            self._wake()
        entries = effect.entries
        if not entries:
            return
        self._measure(effect, time.perf_counter() - begun_s)
        self._replica.start_lease_clocks(self._loop.time())
        size_bytes = sum(len(entry.data) for entry in entries)
        self._callbacks.applied(entries[-1].index, size_bytes)
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes >= ROOM_CHECK_BYTES:
            self._unchecked_bytes = 0
            self._check_backlog()

    def _measure(self, effect: Apply, took_s: float) -> None:
        self._stats.apply_s.observe(took_s)
        if took_s > self._slow_s > 0:
            self._stats.slow_applies += 1
            log.warning(
                "apply request took too long",
                extra={
                    "took_s": round(took_s, 3),
                    "limit_s": self._slow_s,
                    "entries": len(effect.entries),
                    "index": effect.entries[-1].index,
                },
            )

    def _check_backlog(self) -> None:
        """Stop applying entries until the state's engine can take them without waiting for the disk."""
        if self.is_busy:
            return
        if self._backlog_timer is not None:
            self._backlog_timer.cancel()
        is_behind = self._replica.applier.engine.is_behind()
        self._replica.node.hold_committed(on=is_behind)
        self._backlog_timer = (
            self._loop.call_later(ROOM_CHECK_S, self._on_backlog_timer) if is_behind else None
        )

    def _on_backlog_timer(self) -> None:
        self._failure.guard(self._check_backlog)
        if self._backlog_timer is None:
            self._wake()
