"""Feeds a running member's changes to a ``Mirror``, which writes ``member/snap/db`` in etcd's format.

Each update of the file reads from a snapshot of the state database.  While it runs, it hinders compactions in
two ways.  The snapshot pins the disk space of compacted records.  And revisions after the snapshot can't be
deleted, because the next update has to copy them.  So a long update is abandoned if the member needs to
compact.
"""

import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import Steps
from kvnode.etcd_scripts.mirror import Mirror
from kvnode.etcd_scripts.run_count import Run
from kvnode.mvcc.compaction import Hold
from kvnode.server.core.state import State
from kvnode.server.core.storage_thread import StorageThread
from kvnode.server.memory.data_budget import StateBudget
from kvnode.server.upkeep.disk import DISARM_QUOTA_FRACTION
from kvnode.storage.errors import StorageClosedError

__all__ = ["CompactionNeededError", "Feed"]

#: During a rewrite, one thread writes both the old and the new file.  It builds the new file in slices of
#: this many seconds, so that updates of the old file can run in between.
_SLICE_S: Final = 0.02
#: An update is never abandoned before it has run this long.
_SHORT_S: Final = 0.5
#: Even a compaction that isn't urgent waits no longer than this.
_MAX_HOLD_S: Final = 10.0


class CompactionNeededError(Exception):
    """An update was abandoned, because it delayed a compaction."""


class Feed:
    """Updates one file, which only ``thread`` writes.

    Until ``close``, it keeps compactions from deleting the revisions that the file still lacks.
    """

    def __init__(self, mirror: Mirror, state: State, memory: StateBudget, thread: StorageThread) -> None:
        self.mirror = mirror
        self._state = state
        self._memory = memory
        self._thread = thread
        self._store = state.applier.store
        self._lessor = state.applier.lessor
        self._defragment_count = state.defragment_count
        self._compaction_hold = Hold()
        self._compaction_hold.oldest_revision = 0
        self._store.compactor.held.add(self._compaction_hold)
        self._changed_leases: set[bytes] = set()
        self._lessor.on_change.append(self._changed_leases.add)
        #: The ``_version`` of the last update.
        self._written_version: tuple[int, int, int] | None = None
        #: True during an update, and after a failed one.  After a failure, only ``close`` may be called.
        self.is_broken = False

    @property
    def needs_new_file(self) -> bool:
        was_defragmented = self._state.defragment_count > self._defragment_count
        # Tolerate more garbage during a compaction, because a rewrite is better done afterwards.  Don't
        # simply wait: on a busy member, compacting may never end.
        factor = 2 if self._store.is_compacting else 1
        return was_defragmented or self.mirror.is_wasteful(factor * self._store.retained_bytes)

    def _version(self) -> tuple[int, int, int]:
        """Return numbers that change whenever users, keys or the compact revision change."""
        store = self._store
        return self._state.applier.auth.change_count, store.current_revision, store.compact_revision

    async def resume(self) -> bool:
        """Open the existing file.  Return whether updates can continue it."""
        return await self._thread.run(self.mirror.resume) and self.mirror.is_earlier_state_of(
            self._store.engine
        )

    async def build(self) -> None:
        """Write a new file, and then the changes made meanwhile."""
        await self._thread.run(self.mirror.create)
        await self.update()
        await self.update()

    async def write_run(self, run: Run) -> None:
        """Write and sync all changes, with the number of this start or stop (see ``run_count``)."""
        self.mirror.set_run(run)
        for _ in range(2):  # into both meta pages, in case one gets damaged
            await self.update(is_forced=True)
        await self._thread.run(self.mirror.sync)

    async def update(self, *, is_forced: bool = False) -> None:
        """Write what has changed, as one transaction."""
        await self._state.written()
        if (
            self._state.applier.store is not self._store
            or not self._state.applier.following.has_complete_data
        ):
            raise StorageClosedError("the state", "is being replaced")
        previous_version, self._written_version = self._written_version, self._version()
        if previous_version == self._written_version and not self._changed_leases and not is_forced:
            return
        self.is_broken = True
        view = self._store.engine.snapshot()
        self._compaction_hold.oldest_revision = self._store.current_revision
        if previous_version is None:
            steps = self.mirror.update(view)
        else:
            steps = self.mirror.update(
                view,
                list(self._changed_leases),
                has_new_users=previous_version[0] != self._written_version[0],
            )
        self._changed_leases.clear()
        check = self._compaction_check()
        try:
            if previous_version is None:
                while await self._thread.run(partial(_run_time_slice, steps)):
                    check()
            else:
                # Run on the event loop, because recent records are in memory.  A thread would wait for the
                # GIL at each record, and fall behind.
                await this_scheduler().run(_checked(steps, check), Priority.CLIENT, thread=self._thread.run)
        finally:
            self._queue_in_thread(steps.close, view.close)
        self.is_broken = False

    def _compaction_check(self) -> Callable[[], None]:
        """Return a function that raises if the update that begins now must yield to a compaction."""
        state, store = self._state, self._store
        compacted_revision = store.compacted_revision
        begun_s = unblocked_s = time.monotonic()
        quota_bytes = state.quota_bytes or sys.maxsize
        # The database size above which this update gives way to a compaction.  It allows growth by a third of
        # the remaining quota, but never beyond the size at which a NOSPACE alarm is cleared.
        max_bytes = min((2 * state.db_size_bytes + quota_bytes) / 3, quota_bytes * DISARM_QUOTA_FRACTION)

        def check() -> None:
            nonlocal unblocked_s
            now_s = time.monotonic()
            is_blocked = store.compact_revision > self._compaction_hold.oldest_revision
            if not is_blocked:
                unblocked_s = now_s
            if now_s < begun_s + _SHORT_S:
                return
            # Even a compaction that can run frees no space that the update's snapshot still uses.
            if store.compact_revision > compacted_revision and state.db_size_bytes > max_bytes:
                raise CompactionNeededError("it would delay a compaction, and the quota is nearly full")
            if is_blocked and self._memory.is_low:
                raise CompactionNeededError("it would delay a compaction, and memory is short")
            if is_blocked and now_s > unblocked_s + _MAX_HOLD_S:
                raise CompactionNeededError("it would delay a compaction for too long")

        return check

    def close(self) -> None:
        self._store.compactor.held.discard(self._compaction_hold)
        self._lessor.on_change.remove(self._changed_leases.add)
        self._queue_in_thread(self.mirror.close)

    def _queue_in_thread(self, *calls: Callable[[], object]) -> None:
        for call in calls:
            self._thread.submit(call, lambda _: None)


def _checked(steps: Steps[None], check: Callable[[], None]) -> Steps[None]:
    for step in steps:
        check()
        yield step


def _run_time_slice(steps: Steps[None]) -> bool:
    """Run steps for ``_SLICE_S``, and return whether any remain."""
    until_s = time.monotonic() + _SLICE_S
    for step in steps:
        if step is not None:
            step()
        if time.monotonic() > until_s:
            return True
    return False
