"""Deletes old revisions: when a client or the policy asks for it, in slices between requests.

A *slice* is a group of records that is processed without yielding to the event loop.  The job normally sleeps
between slices to leave time for clients.  If puts add records faster than the job examines them, it stops
sleeping and runs at a higher priority.
"""

import asyncio
import logging
import time

from kvnode.apply.commands import CommandKind
from kvnode.auth.caller import MEMBER
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import RECORDS_PER_STEP
from kvnode.config.node import NodeConfig
from kvnode.mvcc.errors import CompactedError
from kvnode.pb.rpc_pb2 import CompactionRequest
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State
from kvnode.server.jobs import Jobs
from kvnode.server.stats import MemberStats
from kvnode.server.upkeep.auto_compaction import CompactionPlan
from kvnode.server.upkeep.saved_index import SavedIndex
from kvnode.status import KvError

__all__ = ["Compaction"]

#: Slices get smaller while they take longer than this, for example because each record waits for the disk.
SLICE_S = 0.01
MIN_SLICE_RECORDS = 16
#: A compaction pauses only after it has examined this many records for each new put.  Otherwise a busy member
#: would write faster than it deletes, and fill its disk.
RECORDS_PER_PUT = 1.2
#: Replaces RECORDS_PER_PUT when the next compaction is already waiting.
LATE_RECORDS_PER_PUT = 2
#: While no other compaction is waiting, each put lengthens the next pause by this much, up to BUSY_PAUSE_S.
#: So a busy member spreads the work over the time between two compactions, and clients see a steady rate.
PAUSE_PER_PUT_S = 0.0001
BUSY_PAUSE_S = 0.02

log = logging.getLogger(__name__)


class Compaction:
    """Compacts the revisions of one member."""

    def __init__(
        self,
        config: NodeConfig,
        consensus: Consensus,
        state: State,
        saved_index: SavedIndex,
        jobs: Jobs,
        stats: MemberStats,
    ) -> None:
        self._config = config
        self._consensus = consensus
        self._state = state
        self._saved_index = saved_index
        self._jobs = jobs
        self._stats = stats
        self._slice_records = min(RECORDS_PER_STEP, config.compaction_batch_limit)

    def start(self) -> None:
        """Delete compacted revisions in the background, if there are any."""
        if self._state.applier.store.is_compacting:
            self._jobs.start("compaction", self._delete)

    async def _delete(self) -> None:
        # The next compaction may be applied while the index is saved.
        while self._state.applier.store.is_compacting:
            await self._delete_compacted()

    async def _delete_compacted(self) -> None:
        stats, config = self._stats, self._config
        stats.compaction_begun_s = time.time()
        record_pause_s = config.compaction_sleep_interval_s / config.compaction_batch_limit
        target = self._state.applier.store.compact_revision
        await self._saved_index.save_if_outdated()
        counted_puts = paused_at_puts = stats.operations.puts
        # How many more records must be examined to keep up with the puts since this compaction began.
        backlog_records = 0.0
        priority = Priority.UPKEEP
        while self._state.applier.store.is_compacting:
            await this_scheduler().pause(priority)
            await self._state.written()
            records, took_s = self._delete_slice()
            store = self._state.applier.store
            puts = stats.operations.puts
            is_late = store.compact_revision > target
            backlog_records += (puts - counted_puts) * (LATE_RECORDS_PER_PUT if is_late else RECORDS_PER_PUT)
            backlog_records -= records
            counted_puts = puts
            if records and backlog_records > 0:
                priority = Priority.APPLY if is_late else Priority.CLIENT
            elif store.is_compacting:
                busy_s = 0.0 if is_late else min((puts - paused_at_puts) * PAUSE_PER_PUT_S, BUSY_PAUSE_S)
                priority, paused_at_puts = Priority.UPKEEP, puts
                await asyncio.sleep(max(self._slice_records * record_pause_s, took_s) + busy_s)
        # A newer compaction may have made the saved index unusable, and a restart would then be slow.
        await self._saved_index.save_if_outdated()
        self._state.space_released.set()
        stats.compaction_ms.observe((time.time() - stats.compaction_begun_s) * 1000)

    def _delete_slice(self) -> tuple[int, float]:
        """Compact a slice, and size the next one.  Return how many records it examined, and its duration."""
        store = self._state.applier.store
        records = self._slice_records
        begun_s = time.perf_counter()
        store.compact_step(records)
        took_s = time.perf_counter() - begun_s
        self._stats.compaction_slice_ms.observe(took_s * 1000)
        if store.compacted_revision == store.compactor.intact_revision:
            return 0, took_s  # the compaction is done, or waits for reads in progress
        # Aim at SLICE_S, but at most double the slice.
        next_slice_records = max(int(records * SLICE_S / max(took_s, SLICE_S / 2)), MIN_SLICE_RECORDS)
        self._slice_records = min(next_slice_records, RECORDS_PER_STEP, self._config.compaction_batch_limit)
        return records, took_s

    async def follow_policy(self) -> None:
        """As leader: compact as ``--auto-compaction-mode`` and ``--auto-compaction-retention`` say."""
        policy = self._config.auto_compaction
        now_s = asyncio.get_running_loop().time
        if policy is None:
            return
        plan = CompactionPlan(policy, now_s(), self._state.applier.store.current_revision)
        while True:
            await asyncio.sleep(plan.pause_s)
            target = plan.poll(now_s(), self._state.applier.store.current_revision)
            # A standby gets its compactions from its source cluster.
            if target is None or not self._consensus.node.is_leader or self._state.applier.following.is_on:
                continue
            try:
                request = CompactionRequest(revision=target)
                await self._consensus.propose_and_wait(
                    CommandKind.COMPACT, request.SerializeToString(), MEMBER
                )
                log.info("auto-compaction up to revision %d is done", target)
            except CompactedError:
                pass  # a client has compacted more already
            except KvError as error:
                log.warning("auto-compaction to %d failed: %s", target, error)
                continue
            plan.compacted(now_s(), target)
