"""The applied state of one member: its data and their size, the watches on them, and users' tokens."""

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import closing
from itertools import count, islice
from typing import Final

from kvnode.apply import checks
from kvnode.apply.applier import AppliedBatch, Applier
from kvnode.apply.commands import CommandKind
from kvnode.apply.intent import Intent
from kvnode.base.beat import align_to_tick
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import Steps
from kvnode.config.node import NodeConfig
from kvnode.mvcc.errors import UnloadedError
from kvnode.mvcc.filling import fill_cache
from kvnode.mvcc.hashing import RevisionHash, hash_state
from kvnode.mvcc.watch import WatchHub
from kvnode.server.auth.changes import AuthChanges
from kvnode.server.auth.tokens import Tokens
from kvnode.server.core.replica import Replica
from kvnode.server.core.storage_thread import StorageThread
from kvnode.server.errors import DiskFullError
from kvnode.server.memory.client_budget import MemoryBudget
from kvnode.server.stats import MemberStats
from kvnode.storage.errors import StorageClosedError, StorageFullError

__all__ = ["State"]

#: Size of the state without any keys: the membership and similar records.
METADATA_BYTES: Final = 1024

#: Pause between two passes of ``free_space``.  Each pass syncs, and a running compaction keeps creating work.
FREE_PAUSE_S = 0.1
#: Freeing space in the background skips at most this many passes for large responses, or the disk might fill.
SKIPPED_PASSES = 20
#: It skips them until this long after the last piece of a response, to cover the gap between a list's pages.
RESPONSE_GAP_S = 0.25
#: How often to try again while readers keep the space of deleted records.
READER_POLL_S = 1.0

#: After filling the cache, pause this many times as long, in case clients keep taking its memory.
FILL_PAUSE_FACTOR: Final = 10

#: How long a measured size of the state database is reused.
SIZE_CACHE_TTL_S: Final = 1.0

#: If a request leaves more than this much of the quota free, its exact cost is not computed.
QUOTA_MARGIN_BYTES: Final = 1 << 20

log = logging.getLogger(__name__)


class State:
    """What this member has applied.  Consensus changes it; services and background jobs read it."""

    def __init__(
        self,
        config: NodeConfig,
        member_id: int,
        replica: Replica,
        tokens: Tokens,
        stats: MemberStats,
        memory: MemoryBudget,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._replica = replica
        self._stats = stats
        self._member_id = member_id
        self._quota_bytes = config.quota_backend_bytes
        self._size_bytes, self._size_measured_s = 0, -SIZE_CACHE_TTL_S
        self.tokens = tokens
        #: The token of each open stream.  It is in use even if the stream is quiet.
        self.stream_tokens: dict[object, str] = {}
        self._store = replica.applier.store
        self.hub = WatchHub(self._store)
        self.auth_changes = AuthChanges(replica.applier.auth)
        self._memory = memory
        memory.state.applier = lambda: replica.applier
        #: These are set after each change, for jobs that sleep until then.
        self.wakeups: list[asyncio.Event] = []
        #: A learner refuses most requests.  A reader (read replica) serves them all, so ``is_learner`` is
        #: false for it.
        self.is_learner = self.is_reader = False
        self._read_membership()
        #: A standby cluster receives the changes of its source cluster as FOLLOW commands.  This is called
        #: whenever such commands may have been applied.
        self.on_followed: Callable[[], None] = _do_nothing
        #: Gets the log index of each command that was skipped because of a bug.
        self.on_skipped: Callable[[tuple[int, ...]], None] = lambda _: None
        #: The futures of ``until``, with their conditions.
        self._waiters: dict[asyncio.Future[None], Callable[[], bool]] = {}
        self.defragment_count = 0
        #: Set this when there may be space to free.
        self.space_released = asyncio.Event()
        #: Set this when records are missing from the cache, and would fit.
        self.has_room_for_records = asyncio.Event()
        self._responds_until_s = 0.0
        #: For work on the state's database that may take long.
        self.thread = StorageThread(self._loop, "kvnode-state")

    @property
    def applier(self) -> Applier:
        """The state machine.  An installed snapshot replaces this object, so don't keep it."""
        return self._replica.applier

    # Changes.

    async def written(self) -> None:
        """Wait until the database has all applied changes.  This holds until the caller's next ``await``."""
        while self.applier.store.is_open:
            await self.until(lambda: not self.applier.store.is_open)

    async def until_snapshot_safe(self) -> None:
        """Wait until a snapshot may be taken.  This holds until the caller's next ``await``.

        A large deletion writes tombstones ahead of its batch's commit record (``storage.seal``).  A snapshot
        must not include them without that record.
        """
        while self.applier.store.has_unsealed:
            await self.until(lambda: not self.applier.store.has_unsealed)

    async def sleep(self, pause_s: float, has_work: Callable[[], bool]) -> None:
        """Wait until ``has_work()``, then sleep for ``pause_s``.  Repeat if the work is gone by then."""
        while True:
            await self.until(has_work)
            await asyncio.sleep(align_to_tick(pause_s))
            if has_work():
                return

    def until(self, condition: Callable[[], bool]) -> "asyncio.Future[None]":
        """Wait for a condition that only applied entries and installed snapshots make true.

        It is tested after each batch, so it must be cheap.
        """
        future: asyncio.Future[None] = self._loop.create_future()
        if condition():
            future.set_result(None)
        else:
            self._waiters[future] = condition
        return future

    def _wake(self) -> None:
        for wakeup in self.wakeups:
            wakeup.set()
        for future in [future for future, condition in self._waiters.items() if condition()]:
            del self._waiters[future]
            if not future.done():
                future.set_result(None)

    def applied(self, batch: AppliedBatch) -> Steps[None]:
        """Tell watches and tokens what was applied, in steps, before any client gets its answer."""
        # Tokens come first: between the steps, a call may bring one that another member has just issued.
        if batch.auth_events:
            self.tokens.apply(batch.auth_events)
        self._wake()
        yield from self.auth_changes.tell(self.applier.auth, batch.auth_events)
        applier = self.applier
        if batch.fault is not None:
            log.error("%s; the state was read again", batch.fault, exc_info=batch.fault)
            for index in batch.skipped_indexes:
                log.error("skipped a command of entry %d; a member that applied it has other data now", index)
            self.on_skipped(batch.skipped_indexes)
            self._switch_store()
        elif applier.has_applied_follow and applier.following.has_filled:
            # A standby has written records of its source's snapshot, which produce no watch events.
            self._switch_store()
        else:
            yield from self.hub.notify_batch(batch.changes)
            if applier.has_applied_follow:
                self._after_follow_commands()
        if batch.membership_changed:
            self._read_membership()

    def replaced(self) -> None:
        """Continue with the state of an installed snapshot."""
        self._wake()
        self._switch_store()
        # The skipped entries may have changed users, so no token can be trusted any longer.
        self.tokens.clear()
        for _ in self.auth_changes.tell(self.applier.auth):
            pass
        self._read_membership()
        self._size_measured_s = -SIZE_CACHE_TTL_S

    def limit_answers(self) -> None:
        """Limit the responses of the next batch to the memory that is free now."""
        self.applier.store.answer_limit_bytes = self._memory.batch_bytes()

    def _switch_store(self) -> None:
        if self._store is not self.applier.store:
            self.applier.store.resize_cache(self._store.cache.limit_bytes)
            self._memory.has_changed.set()
            self._store.replacement = self.applier.store
            self._store = self.applier.store
        revision = self.hub.revision
        self.hub.reset(self.applier.store)
        if self.applier.following.is_filling:
            # This standby is still copying its source's snapshot, whose revisions have gaps.  Keep the
            # watches at their old revision.  They resume once the snapshot's compact revision is set.
            self.hub.revision = revision
        self._after_follow_commands()

    def _after_follow_commands(self) -> None:
        applier = self.applier
        applier.has_applied_follow = applier.following.has_filled = False
        if applier.following.is_on:
            self._replica.stop_lease_clocks()
        self.on_followed()

    def _read_membership(self) -> None:
        record = self.applier.membership.get(self._member_id)
        self.is_reader = record is not None and record.is_reader
        self.is_learner = record is not None and record.is_learner and not record.is_reader

    # Size.

    @property
    def db_size_bytes(self) -> int:
        """Bytes of the state on disk, which count against the quota.

        The size of the files may be a second old, so the size of the retained records serves as a lower
        bound.
        """
        now_s = self._loop.time()
        if now_s - self._size_measured_s >= SIZE_CACHE_TTL_S:
            self._size_bytes = self.applier.engine.approximate_size_bytes()
            self._size_measured_s = now_s
        return max(self._size_bytes, self.applier.store.retained_bytes)

    def forget_size(self) -> None:
        """Measure the size again when it is next needed."""
        self._size_measured_s = -SIZE_CACHE_TTL_S

    @property
    def db_size_in_use_bytes(self) -> int:
        """Bytes of the retained records; never 0 nor more than the size on disk, as clients expect."""
        return min(METADATA_BYTES + self.applier.store.retained_bytes, self.db_size_bytes)

    @property
    def quota_bytes(self) -> int | None:
        """The quota in force, or None if there is none."""
        file_bytes = self._stats.file_quota_bytes
        return file_bytes if file_bytes > 0 else self._quota_bytes

    def has_room_for(self, intent: Intent) -> bool:
        """Return whether a command fits into the quota.  Commands that need no space always do."""
        quota_bytes = self.quota_bytes
        if quota_bytes is None or not (intent.puts or intent.kind is CommandKind.LEASE_GRANT):
            return True
        room = quota_bytes - self.db_size_bytes
        if room > len(intent.payload) + QUOTA_MARGIN_BYTES:
            return True
        if intent.kind is CommandKind.TXN:
            return room > checks.txn_cost(intent.as_txn())
        return room > len(intent.payload) + checks.PUT_OVERHEAD_BYTES

    # Maintenance.

    async def warm_cache(self) -> None:
        """Read the state's files into the page cache, which is cold for a newly mounted volume.

        Then read the current records into memory, and again whenever some are missing and would fit.
        """
        steps = self.applier.engine.warm_cache(self._memory.free_bytes())
        await this_scheduler().run(steps, Priority.CLIENT)
        while True:
            await self.has_room_for_records.wait()
            await self.until(lambda: not self.applier.following.is_filling)
            begun_s = self._loop.time()
            await this_scheduler().run(fill_cache(self.applier.store), Priority.UPKEEP)
            self.has_room_for_records.clear()
            self._memory.has_changed.set()  # there may be room for more
            await asyncio.sleep(FILL_PAUSE_FACTOR * (self._loop.time() - begun_s))

    async def defragment(self) -> None:
        """Rewrite the state to reclaim the space of deleted records; requests are served meanwhile."""
        self._stats.is_defragmenting = True
        begun_s = self._loop.time()
        try:
            await self.free_space(values_only=True)
            await self.thread.run(self.applier.engine.compact_range)
            self.defragment_count += 1
        except StorageFullError as error:
            raise DiskFullError(f"{DiskFullError.text}: {error}") from error
        finally:
            self._stats.is_defragmenting = False
            self._stats.defragment_s.observe(self._loop.time() - begun_s)
            self._size_measured_s = -SIZE_CACHE_TTL_S

    async def keep_freeing_space(self) -> None:
        """Free space whenever some is released, and once at the start: a copied directory has no holes."""
        while True:
            self.space_released.clear()
            await self.free_space(skipped_passes=SKIPPED_PASSES)
            await self.space_released.wait()
            if self.applier.engine.has_old_readers():
                await asyncio.sleep(READER_POLL_S)

    def note_large_response(self) -> None:
        """Record that a large response is being sent.  Freeing space meanwhile would double a list's time."""
        self._responds_until_s = self._loop.time() + RESPONSE_GAP_S

    def _response_goes_first(self) -> bool:
        stats = self._stats
        is_urgent = stats.is_defragmenting or stats.disk_free_bytes < 2 * stats.disk_reserve_bytes
        return self._loop.time() < self._responds_until_s and not is_urgent

    async def free_space(self, *, values_only: bool = False, skipped_passes: int = 0) -> None:
        """Give the space of deleted records back to the disk; requests are served meanwhile.

        Without ``values_only``, this continues for as long as any compaction runs.  With it, only large
        values are freed, and files created after the call are skipped, or a busy member would never finish.
        Each of the first ``skipped_passes`` is skipped or ends early while a large response is being sent.
        """
        last_revision = self.applier.store.current_revision if values_only else 0
        for number in count():  # more may be deleted meanwhile
            # The database doesn't refer to an open batch's large values yet, so they would look like garbage.
            await self.written()
            if self.applier.engine.has_old_readers():
                self.space_released.set()  # for the space that they keep
            gives_way = number < skipped_passes
            if not (gives_way and self._response_goes_first()):
                steps = self._free_space_steps(values_only, last_revision, gives_way)
                first = list(islice(steps, 1))
                if not first:
                    return
                await this_scheduler().run(steps, Priority.UPKEEP, thread=self.thread.run, after=first[0])
            await asyncio.sleep(FREE_PAUSE_S)

    def _free_space_steps(self, values_only: bool, last_revision: int, gives_way: bool) -> Steps[None]:
        engine = self.applier.engine
        steps = engine.free_space(values_only=values_only, last_revision=last_revision)
        with closing(steps):
            for step in steps:
                if gives_way and self._response_goes_first():
                    return  # before the step, so that no finished one is repeated
                yield step
                if self.applier.engine is not engine:
                    return  # a snapshot has replaced the state

    async def hash_state(self) -> int:
        """Return a hash of everything in this member's state."""
        begun_s = time.perf_counter()
        value = await _hashed(hash_state(self.applier.store))
        self._stats.hash_s.observe(time.perf_counter() - begun_s)
        return value

    async def hash_kv(self, revision: int) -> tuple[int, int, int]:
        """Return (hash, compact revision, hashed revision).  Revision 0 means the current one."""
        begun_s = time.perf_counter()
        hashing = RevisionHash(self.applier.store, revision)
        value = await _hashed(hashing.steps())
        self._stats.hash_revision_s.observe(time.perf_counter() - begun_s)
        return value, hashing.compact_revision, hashing.revision


async def _hashed(steps: Steps[int]) -> int:
    try:
        return await this_scheduler().run(steps, Priority.CLIENT)
    except StorageClosedError:  # a snapshot has replaced the state
        raise UnloadedError from None


def _do_nothing() -> None:
    pass
