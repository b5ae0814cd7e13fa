"""Compacts old revisions when the storage quota or the memory is nearly full (``--quota-compaction``).

Each member checks its own database size, because file sizes differ between members.  A compaction takes a
while to free space, so a write that doesn't fit is queued.  It is refused only if there is nothing left to
free.

The newest ``--quota-compaction-min-revisions`` revisions are normally kept.  But deleting keys from a full
store frees nothing until the deletions are compacted.  So if a write would be refused, and compacting recent
deletions would make room for it, those revisions are compacted as far as needed.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from enum import Enum
from typing import Final, NamedTuple

from kvnode.apply.commands import CommandKind
from kvnode.apply.footprint import KEY_BYTES
from kvnode.apply.intent import Intent
from kvnode.auth.caller import MEMBER
from kvnode.base.beat import align_to_tick
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import RECORDS_PER_STEP, Steps
from kvnode.config.node import NodeConfig
from kvnode.mvcc.errors import CompactedError
from kvnode.mvcc.records import key_of_record
from kvnode.mvcc.revision import MAIN_SHIFT, is_tombstone, key_of, parse_key
from kvnode.mvcc.store import Store
from kvnode.pb.rpc_pb2 import CompactionRequest
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State
from kvnode.server.errors import RequestTimeoutError
from kvnode.server.memory.data_budget import StateBudget
from kvnode.server.memory.ledger import LIGHT_OWNER_DIVISOR
from kvnode.server.polling import wait_until
from kvnode.server.stats import MemberStats
from kvnode.server.upkeep.disk import DISARM_QUOTA_FRACTION, Disk
from kvnode.status import KvError
from kvnode.storage.keyspace import is_seal_key, revision_key
from kvnode.storage.leveldb.engine import MERGE_BYTES

__all__ = ["QuotaCompaction", "Shortage"]

POLL_INTERVAL_S: Final = 0.1
#: Start making room above this fraction of the quota or of the memory for data.  The rest is for writes that
#: arrive meanwhile.
THRESHOLD_SHARE: Final = 0.7
#: Rewrite the state if the files exceed the records by this fraction of the quota.
GARBAGE_SHARE: Final = 0.15

log = logging.getLogger(__name__)


class Shortage(Enum):
    """The resource that has no room for a write."""

    QUOTA = "quota"
    MEMORY = "memory"


class _WaitingWrite(NamedTuple):
    intent: Intent
    done: Callable[[KvError | None], None]
    timeout: asyncio.TimerHandle


class QuotaCompaction:
    """Makes room in one member's quota and memory."""

    def __init__(
        self,
        config: NodeConfig,
        consensus: Consensus,
        state: State,
        disk: Disk,
        stats: MemberStats,
        budget: StateBudget,
    ) -> None:
        self._config = config
        self._consensus = consensus
        self._state = state
        self._disk = disk
        self._stats = stats
        self._budget = budget
        #: The writes that wait for room, oldest first.
        self._waiting: dict[Shortage, dict[object, _WaitingWrite]] = {shortage: {} for shortage in Shortage}
        self._has_work = asyncio.Event()
        if config.quota_compaction:
            state.wakeups.append(self._has_work)
        #: The size from which to make room in the quota.
        self._threshold_bytes = 0.0
        #: The revision to which the state was compacted when it was last rewritten.
        self._rewritten_revision = 0
        #: Identifies the state in which ``_search_deletions`` last found too little to free.  The search is
        #: skipped until the state changes.
        self._failed_searches: dict[Shortage, tuple[int, int]] = {}

    @property
    def _quota_bytes(self) -> int:
        """The quota to keep room in, or 0."""
        return (self._state.quota_bytes or 0) if self._config.quota_compaction else 0

    def wait_for_room(
        self, shortage: Shortage, intent: Intent, arrived_s: float, done: Callable[[KvError | None], None]
    ) -> None:
        """Queue a write that doesn't fit.  ``done`` gets its error, or None if it should try again."""
        loop = asyncio.get_running_loop()
        key = object()
        if shortage is Shortage.QUOTA and (not self._quota_bytes or self._state.applier.alarms.has_no_space):
            self._disk.over_quota(done)
            return
        timer = loop.call_at(arrived_s + self._config.request_timeout_s, self._time_out, shortage, key)
        self._waiting[shortage][key] = _WaitingWrite(intent, done, timer)
        self._has_work.set()

    def _time_out(self, shortage: Shortage, key: object) -> None:
        self._budget.measure()
        # If the write waited for a slow compaction, report the lack of memory.  A timeout error would tell
        # the client neither the cause nor that nothing was written.
        is_refused = shortage is Shortage.MEMORY and self._awaits_compaction
        self._waiting[shortage].pop(key).done(self._budget.refusal() if is_refused else RequestTimeoutError())

    async def keep_room(self) -> None:
        """Make room whenever the data nears its quota or memory limit.  Sleep while nothing changes."""
        while True:
            self._has_work.clear()
            made_progress = await self._serve(Shortage.QUOTA, self._free_quota)
            made_progress |= await self._serve(Shortage.MEMORY, self._free_memory)
            await asyncio.sleep(0 if any(self._waiting.values()) else align_to_tick(POLL_INTERVAL_S))
            if not (made_progress or self._state.applier.alarms.has_no_space):
                await self._has_work.wait()

    async def _serve(self, shortage: Shortage, free: Callable[[], Awaitable[bool]]) -> bool:
        """Try to make room.  Waiting writes then try again, or are refused if nothing was left to do."""
        loop = asyncio.get_running_loop()
        waiting = self._waiting[shortage]
        was_urgent = bool(waiting)
        made_progress = await free()
        for intent, done, timer in waiting.values():
            timer.cancel()
            fits = (
                self._state.has_room_for(intent) if shortage is Shortage.QUOTA else not self._budget.is_full
            )
            if fits or made_progress or not was_urgent:
                loop.call_soon(done, None)
            elif shortage is Shortage.QUOTA:
                loop.call_soon(self._disk.over_quota, done)
            else:
                loop.call_soon(done, self._budget.refusal())
        waiting.clear()
        return made_progress

    async def _free_memory(self) -> bool:
        budget = self._budget
        is_urgent = bool(self._waiting[Shortage.MEMORY])
        if self._state.applier.store.is_compacting:
            if is_urgent:  # a client's compaction counts too
                await wait_until(lambda: not self._awaits_compaction, math.inf)
                budget.measure()
            return is_urgent
        if is_urgent:
            budget.measure()
            if not budget.is_full:
                return True
        # The data takes the same memory on all members, so the leader alone compacts in advance.
        elif (
            not self._consensus.node.is_leader or budget.needed_bytes < budget.plan.capacity * THRESHOLD_SHARE
        ):
            return False
        if not self._config.quota_compaction:
            return False
        target = self._revision_for_memory() or (await self._deletions_for_memory() if is_urgent else 0)
        return await self._compact(target, "memory is short")

    @property
    def _awaits_compaction(self) -> bool:
        """Whether writes wait for a running compaction to free memory.  They may fit before it ends."""
        is_needed = bool(self._waiting[Shortage.MEMORY]) and self._budget.is_full
        return is_needed and self._state.applier.store.is_compacting

    def _revision_for_memory(self) -> int:
        """Return the revision to compact to, or 0 if that would free too little memory.

        Only the older half of the history is compacted, because watchers may need the newer half.
        """
        budget = self._budget
        store = self._state.applier.store
        budget.measure()
        oldest = max(store.compact_revision, 1)
        target = self._middle_revision()
        history_bytes = budget.footprint.old_versions + budget.footprint.deleted_keys
        freed_bytes = history_bytes * (target - oldest) // max(store.current_revision - oldest, 1)
        # Compact only if the gain is significant compared with the remaining room.  When memory is full, the
        # threshold is very low: even a few old versions can use up a client's allowance and block its writes.
        room_bytes = max(budget.plan.data - budget.needed_bytes, budget.room_bytes // LIGHT_OWNER_DIVISOR**2)
        return target if freed_bytes * LIGHT_OWNER_DIVISOR > room_bytes else 0

    async def _deletions_for_memory(self) -> int:
        budget = self._budget
        footprint = self._budget.footprint
        min_bytes = budget.needed_bytes - budget.plan.data
        if not footprint.deleted_keys or footprint.deleted_keys + footprint.old_versions < min_bytes:
            return 0
        fingerprint = footprint.deleted_keys, budget.plan.data
        return await self._search_deletions(
            Shortage.MEMORY, fingerprint, min_bytes, min_bytes + budget.plan.spare
        )

    async def _free_quota(self) -> bool:
        state = self._state
        quota_bytes = self._quota_bytes
        waiting = self._waiting[Shortage.QUOTA]
        if not quota_bytes:
            return bool(waiting)
        default_threshold = quota_bytes * THRESHOLD_SHARE
        threshold_bytes = max(self._threshold_bytes, default_threshold)
        is_urgent = bool(waiting) or state.applier.alarms.has_no_space
        made_progress = False
        if waiting or state.db_size_bytes >= (default_threshold if is_urgent else threshold_bytes):
            made_progress = await self._make_room(is_urgent=is_urgent)
            threshold_bytes = math.inf
        # If live data takes most of the quota, don't retry every few writes: wait until a quarter of the
        # remaining room is used.
        self._threshold_bytes = min(threshold_bytes, (3 * state.db_size_bytes + quota_bytes) / 4)
        return made_progress

    async def _make_room(self, *, is_urgent: bool) -> bool:
        """Free garbage, or else the older half of the history.  Return False if there was neither."""
        state = self._state
        await self._wait_for_maintenance()
        # A client's compaction, or another member's, may have been enough.
        if await self._rewrite(self._quota_bytes * GARBAGE_SHARE):
            return True
        if not self._waiting[Shortage.QUOTA] and state.db_size_bytes < self._quota_bytes * THRESHOLD_SHARE:
            return True
        reason = f"the data takes {state.db_size_bytes} of the quota's {self._quota_bytes} bytes"
        has_compacted = await self._compact(self._middle_revision(), reason)
        if has_compacted:
            await self._wait_for_maintenance()
            await state.free_space()
        is_last_resort = is_urgent and not has_compacted
        if await self._rewrite(0 if is_last_resort else self._quota_bytes * GARBAGE_SHARE) or has_compacted:
            return True
        return is_urgent and await self._compact(await self._deletions_for_quota(), reason)

    async def _wait_for_maintenance(self) -> None:
        state, stats = self._state, self._stats
        await wait_until(lambda: not (state.applier.store.is_compacting or stats.is_defragmenting), math.inf)

    def _middle_revision(self) -> int:
        store = self._state.applier.store
        oldest = max(store.compact_revision, 1)
        current = store.current_revision
        return min((oldest + current + 1) // 2, current - self._config.quota_compaction_min_revisions)

    async def _deletions_for_quota(self) -> int:
        store = self._state.applier.store
        quota_bytes = self._quota_bytes
        if (
            not self._waiting[Shortage.QUOTA]
            and self._state.db_size_bytes < quota_bytes * DISARM_QUOTA_FRACTION
        ):
            return 0
        min_bytes = store.retained_bytes - quota_bytes * DISARM_QUOTA_FRACTION
        target_bytes = store.retained_bytes - quota_bytes * THRESHOLD_SHARE
        return await self._search_deletions(
            Shortage.QUOTA, (store.current_revision, quota_bytes), min_bytes, target_bytes
        )

    async def _search_deletions(
        self, shortage: Shortage, fingerprint: tuple[int, int], min_bytes: float, target_bytes: float
    ) -> int:
        """Return how far to compact so that deleted keys make room for writes, or 0 if they can't.

        A full store creates no new revisions, so its deletions would never age out of the protected range.
        """
        if fingerprint == self._failed_searches.get(shortage) or not self._may_compact:
            return 0
        steps = _freed_by_deletions(self._state.applier.store, shortage, target_bytes)
        revision, freed_bytes = await this_scheduler().run(steps, Priority.UPKEEP)
        if revision and freed_bytes > min_bytes:
            return revision
        self._failed_searches[shortage] = fingerprint
        return 0

    @property
    def _may_compact(self) -> bool:
        own = self._state.applier.membership.get(self._consensus.node.member_id)
        is_voter = own is not None and not own.is_learner  # a new member doesn't know its role yet
        return is_voter and not self._state.applier.following.is_on

    async def _compact(self, target: int, reason: str) -> bool:
        store = self._state.applier.store
        if target <= max(store.compact_revision, 1) or not self._may_compact:
            return False
        request = CompactionRequest(revision=target)
        try:
            await self._consensus.propose_and_wait(CommandKind.COMPACT, request.SerializeToString(), MEMBER)
        except CompactedError:
            return True  # another member was faster
        self._stats.quota_compactions += 1
        log.warning(
            "%s: compacted the history before revision %d, and kept %d revisions (--quota-compaction)",
            reason,
            target,
            store.current_revision - target,
        )
        return True

    async def _rewrite(self, min_bytes: float) -> bool:
        """Rewrite the state if compactions may have left that much garbage.  Return whether it did."""
        state = self._state
        store = self._state.applier.store
        state.forget_size()
        if (
            store.compacted_revision <= self._rewritten_revision
            or state.db_size_bytes - store.retained_bytes <= min_bytes
            or self._stats.disk_free_bytes <= min(state.db_size_bytes, MERGE_BYTES)
        ):
            return False
        self._rewritten_revision = store.compacted_revision
        await state.defragment()
        return True


def _freed_by_deletions(store: Store, shortage: Shortage, target_bytes: float) -> Steps[tuple[int, int]]:
    """Sum what compacting deleted keys would free, up to ``target_bytes``.  Return (revision, sum)."""
    start, stop = (revision_key(bound + 1, 0) for bound in (store.compact_revision, store.current_revision))
    revision = freed_bytes = 0
    # A stub is a record without its large value, so no value file is read here.
    for seen, (db_key, record, _) in enumerate(store.engine.stubs(start, stop), 1):
        if not is_seal_key(db_key):
            key = key_of_record(record)
            packed = parse_key(db_key)
            if revision and freed_bytes >= target_bytes:
                break
            is_deleted = is_tombstone(packed) or not store.index.latest(key)
            if is_deleted and (previous := store.index.previous(key, packed)):
                revision = packed >> MAIN_SHIFT
                if shortage is Shortage.QUOTA:
                    freed_bytes += len(key_of(previous)) + store.engine.stub(key_of(previous))[1]
                elif is_tombstone(packed) and not store.index.next_change(key, revision + 1):
                    freed_bytes += KEY_BYTES + len(key) + store.index.history_bytes_of(key, revision)
        if seen % RECORDS_PER_STEP == 0:
            yield None
    return revision, freed_bytes
