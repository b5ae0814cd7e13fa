"""Brings the changes of a running member into one ``Mirror``."""

import asyncio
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
from kvnode.storage.errors import StorageClosedError

__all__ = ["Feed", "InTheWayError"]

#: After this time, the thread turns to the other file.
_SLICE_S: Final = 0.02
#: An update that takes less time is short.
_SHORT_S: Final = 0.5


class InTheWayError(Exception):
    """An update keeps a compaction from freeing space that is needed."""


class Feed:
    """Until ``close``, compactions leave the revisions that the file lacks.  Only ``thread`` writes it."""

    def __init__(self, mirror: Mirror, state: State, thread: StorageThread) -> None:
        self.mirror = mirror
        self._state = state
        self._thread = thread
        self._store, self._lessor = state.applier.store, state.applier.lessor
        self._defragment_count = state.defragment_count
        self._hold = Hold()
        self._hold.oldest_revision = 0
        self._store.compactor.held.add(self._hold)
        self._leases: set[bytes] = set()
        self._lessor.on_change.append(self._leases.add)
        #: The ``_version`` of the last update.
        self._written: tuple[int, int, int] | None = None

    @property
    def is_replaced(self) -> bool:
        return self._state.applier.store is not self._store

    @property
    def is_behind(self) -> bool:
        return bool(self._leases) or self._written != self._version()

    @property
    def needs_new_file(self) -> bool:
        is_asked = self._state.defragment_count > self._defragment_count
        # It is better to wait until a compaction ends, but on a busy member it may never end.
        patience = 2 if self._store.is_compacting else 1
        return is_asked or self.mirror.is_wasteful(patience * self._store.retained_bytes)

    def _version(self) -> tuple[int, int, int]:
        store = self._store
        return self._state.applier.auth.change_count, store.current_revision, store.compact_revision

    async def build(self, within_s: float) -> None:
        """Write a new file, and then the changes made meanwhile, until it has caught up."""
        await self._thread.run(self.mirror.create)
        took_s = None
        while took_s is None or took_s > _SHORT_S:
            begun_s = time.monotonic()
            await self.update(took_s and max(took_s, within_s))
            took_s = time.monotonic() - begun_s

    async def write_run(self, run: Run, within_s: float) -> None:
        self.mirror.set_run(run)
        for _ in range(2):  # into both meta pages, in case one gets damaged
            await self.update(within_s, is_forced=True)
        await self._thread.run(self.mirror.sync)

    async def update(self, within_s: float | None, *, is_forced: bool = False) -> None:
        """Write what has changed.  After an error or a cancellation, only ``close`` may follow."""
        await self._state.written()
        if self.is_replaced or not self._state.applier.following.is_whole:
            raise StorageClosedError("the state", "is being replaced")
        if not self.is_behind and not is_forced:
            return
        before, self._written = self._written, self._version()
        view = self._store.engine.snapshot()
        self._hold.oldest_revision = self._store.current_revision
        if before is None:
            steps = self.mirror.update(view)
        else:
            steps = self.mirror.update(view, list(self._leases), has_new_users=before[0] != self._written[0])
        self._leases.clear()
        check = self._watch_quota()
        try:
            async with asyncio.timeout(within_s):
                if self.mirror.position.revision:
                    # New records are in memory.  A thread would wait for the GIL at each, and fall behind.
                    await this_scheduler().run(
                        _checked(steps, check), Priority.CLIENT, thread=self._thread.run
                    )
                else:
                    while await self._thread.run(partial(_take_slice, steps)):
                        check()
        finally:
            self._afterwards(steps.close, view.close)

    def _watch_quota(self) -> Callable[[], None]:
        """Return a check that lets a long update use up a third of the quota's free part."""
        state, compacted = self._state, self._store.compacted_revision
        long_s, size_bytes = time.monotonic() + _SHORT_S, state.db_size_bytes
        limit_bytes = size_bytes + ((state.quota_bytes or sys.maxsize) - size_bytes) // 3

        def check() -> None:
            is_awaited = self._store.compact_revision > compacted and time.monotonic() > long_s
            if is_awaited and state.db_size_bytes > limit_bytes:
                raise InTheWayError("it would delay a compaction, and the quota is nearly full")

        return check

    def close(self) -> None:
        self._store.compactor.held.discard(self._hold)
        self._lessor.on_change.remove(self._leases.add)
        self._afterwards(self.mirror.close)

    def _afterwards(self, *calls: Callable[[], object]) -> None:
        for call in calls:
            self._thread.submit(call, lambda _: None)


def _checked(steps: Steps[None], check: Callable[[], None]) -> Steps[None]:
    for step in steps:
        check()
        yield step


def _take_slice(steps: Steps[None]) -> bool:
    """Return whether steps remain."""
    until_s = time.monotonic() + _SLICE_S
    for step in steps:
        if step is not None:
            step()
        if time.monotonic() > until_s:
            return True
    return False
