"""Keeps ``member/snap/db`` either current or unreadable, so that no job silently saves old data.

The member needs nothing in that file.  So it gives way when space is short, and its errors are not fatal.
"""

import asyncio
import logging
import os
from contextlib import suppress
from functools import partial
from typing import Final

from kvnode.backoff import Backoff
from kvnode.base.beat import on_beat
from kvnode.config.node import NodeConfig
from kvnode.config.settings import DbFileMode
from kvnode.etcd_scripts.feed import Feed, InTheWayError
from kvnode.etcd_scripts.mirror import NO_SPACE, Mirror, needed_bytes
from kvnode.etcd_scripts.ownership import refuse_put_in
from kvnode.etcd_scripts.run_count import Run, next_run, note_run
from kvnode.server.core.state import State
from kvnode.server.core.storage_thread import StorageThread
from kvnode.server.jobs import Jobs
from kvnode.server.polling import wait_for_event
from kvnode.server.stats import MemberStats
from kvnode.server.upkeep.disk import free_and_reserve_bytes
from kvnode.server.upkeep.snapshots import Snapshots
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.directory.identity import Identity
from kvnode.storage.directory.member_folder import (
    DATABASE,
    IMPORT_NOTE,
    has_content,
    has_own_folder,
    is_placeholder,
    put_placeholder,
)
from kvnode.storage.durable import TEMPORARY_SUFFIX
from kvnode.storage.errors import StorageError

__all__ = ["DbFile", "check_db_file"]

#: Between two transactions, as in etcd.
PAUSE_S: Final = 0.1
#: How often an idle member looks at the file and its disk.
CHECK_S: Final = 1.0
#: If a transaction takes longer, the file is not current.
LATE_S: Final = 10.0
#: How long a start and a stop wait for the file.
WAIT_S: Final = 5.0
#: The file has no checksums, so it is written anew this long after a restart, and then once a day.
FIRST_RENEWAL_S: Final = 600.0
RENEWAL_S: Final = 86_400.0
#: The file leaves twice the disk's reserve free, and at least this much.
LEAST_FREE_BYTES: Final = 64 << 20

log = logging.getLogger(__name__)


class _ObstacleError(Exception):
    """The file can't be kept for now.  It is cheap to look again."""


def check_db_file(config: NodeConfig, data: DataDirectory) -> None:
    """Refuse a file that was put in, and free its space if need be.  Call this before opening the data."""
    path = data.path
    is_own_folder = has_own_folder(path) and not os.path.exists(path / IMPORT_NOTE)
    with suppress(OSError):
        (path / DATABASE).with_suffix(TEMPORARY_SUFFIX).unlink()
    if is_own_folder and has_content(path / DATABASE) and (identity := data.check()):
        refuse_put_in(path, identity)
        if _spare_bytes(config) < 0:
            put_placeholder(path / DATABASE)


class DbFile:
    """Does nothing until ``start``."""

    def __init__(
        self,
        config: NodeConfig,
        identity: Identity,
        state: State,
        snapshots: Snapshots,
        jobs: Jobs,
        stats: MemberStats,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._config = config
        self._path = config.data_dir / DATABASE
        self._identity = identity
        self._state = state
        self._snapshots = snapshots
        self._jobs = jobs
        self._stats = stats
        #: How long ``finish`` may take.
        self.stop_s = 0.0
        #: The file that has the name, and the one that will replace it.
        self._current: Feed | None = None
        self._next: tuple[Feed, asyncio.Task[None]] | None = None
        self._run = Run()
        #: The earliest and the latest time for a new file.
        self._not_before_s, self._renewal_s = 0.0, self._loop.time() + FIRST_RENEWAL_S
        self._backoff = Backoff(CHECK_S, 120.0)
        #: Why the file is unreadable, as it was last logged.
        self._problem = ""
        self._stopping = asyncio.Event()
        self._wakeup, self._has_begun, self._has_ended = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._deadline = asyncio.timeout(None)
        self._stop_by_s: float | None = None

    def start(self) -> None:
        self.stop_s = WAIT_S
        self._state.wakeups.append(self._wakeup)
        self._jobs.start("keeping member/snap/db", self._work)

    async def ready(self) -> None:
        """Wait a little for the file, because a script may copy it as soon as the member serves."""
        if self.stop_s:
            await wait_for_event(self._has_begun, WAIT_S)

    async def finish(self) -> None:
        """Write the last changes.  If that takes too long, make the file unreadable."""
        if self.stop_s:
            self._stopping.set()
            self._wakeup.set()
            self._stop_by_s = self._loop.time() + WAIT_S
            with suppress(RuntimeError):  # The job is between two attempts, or has not begun.
                self._deadline.reschedule(self._stop_by_s)
            await self._has_ended.wait()

    async def _work(self) -> None:
        self._thread = StorageThread(self._loop, "kvnode-db-file")
        try:
            while True:
                try:
                    async with asyncio.timeout_at(self._stop_by_s) as self._deadline:
                        await self._keep()
                    return
                except Exception as error:
                    await self._give_way(error)
                    pause_s = CHECK_S if isinstance(error, _ObstacleError) else self._backoff.take_s()
                if self._stopping.is_set():
                    return
                await wait_for_event(self._stopping, on_beat(pause_s))
        finally:
            self._has_ended.set()
            await self._close_files()
            await asyncio.to_thread(self._thread.close)

    async def _keep(self) -> None:
        """Return when the member stops, and the file has all changes."""
        if not self._run.number:
            await self._resume()
        while True:
            self._wakeup.clear()
            await self._update()
            if self._current is not None:
                self._has_begun.set()
                if self._stopping.is_set():
                    await self._count_run()
                    return
                await wait_for_event(self._stopping, PAUSE_S)
                await wait_for_event(self._wakeup, on_beat(CHECK_S))
            elif self._next is not None:
                await asyncio.wait([self._next[1]], timeout=CHECK_S)

    async def _resume(self) -> None:
        self._current = self._new_feed()
        mirror = self._current.mirror
        if not (await self._thread.run(mirror.resume) and mirror.is_past_of(self._state.applier.engine)):
            await self._close_files()
            await self._thread.run(self._withdraw)
        await self._count_run()

    async def _count_run(self) -> None:
        run = next_run(self._config.data_dir)
        if self._current is not None:
            await self._current.write_run(run, LATE_S)
        await self._thread.run(partial(note_run, self._config.data_dir, run))
        self._run = run

    async def _update(self) -> None:
        spare_bytes = await self._check()
        if self._next is not None and self._next[1].done():
            await self._take_next(*self._next)
        if (current := self._current) is not None:
            await current.update(LATE_S)
            now_s = self._loop.time()
            if now_s < self._not_before_s or not (current.needs_new_file or now_s > self._renewal_s):
                return
        if self._next is None:
            store = self._state.applier.store
            if spare_bytes > needed_bytes(store.retained_bytes, len(store)):
                feed = self._new_feed()
                self._next = feed, asyncio.create_task(feed.build(LATE_S))
                self._next[1].add_done_callback(lambda _: self._wakeup.set())
            elif current is None:
                raise _ObstacleError(NO_SPACE)

    async def _check(self) -> int:
        """Raise if the file can't be kept.  Return the space that it may still take."""
        if self._config.etcd_db_file is DbFileMode.NEVER:
            raise _ObstacleError("--etcd-db-file is never")
        if self._snapshots.is_receiving or not self._state.applier.following.is_whole:
            raise _ObstacleError("this member is receiving its data")
        if (spare_bytes := await self._thread.run(self._look)) < 0:
            raise _ObstacleError(NO_SPACE)
        return spare_bytes

    def _new_feed(self) -> Feed:
        mirror = Mirror(self._path, self._identity, partial(_spare_bytes, self._config))
        mirror.set_run(self._run)
        return Feed(mirror, self._state, self._thread)

    async def _take_next(self, feed: Feed, build: asyncio.Task[None]) -> None:
        current = self._current
        if error := build.exception():
            # The old file can go on, but must not grow without a bound.
            if current is None or current.mirror.is_wasteful(3 * self._state.applier.store.retained_bytes):
                raise error
            log.info("%s will be written anew later: %s", self._path, _describe(error))
            feed.close()
            self._next, self._not_before_s = None, self._loop.time() + self._backoff.take_s()
            return
        await feed.update(LATE_S)
        await self._thread.run(partial(self._publish, feed.mirror))
        if current is not None:
            current.close()
        self._current, self._next, self._renewal_s = feed, None, self._loop.time() + RENEWAL_S
        self._backoff.reset()
        self._stats.is_db_file_withdrawn = False
        if self._problem:
            self._problem = ""
            log.info("%s is current again", self._path)

    async def _give_way(self, error: Exception) -> None:
        await self._close_files()
        problem = _describe(error)
        try:
            await self._thread.run(self._withdraw)
            if not self._run.number or self._stopping.is_set():
                await self._count_run()
        except (OSError, StorageError) as failure:
            problem = str(failure)
        if problem != self._problem:
            self._problem = problem
            is_expected = isinstance(error, OSError | StorageError | InTheWayError | _ObstacleError)
            text = "%s is no backup for now, so use `snapshot save`: %s"
            log.warning(text, self._path, problem, exc_info=None if is_expected else error)
        self._has_begun.set()

    async def _close_files(self) -> None:
        self._stats.is_db_file_withdrawn = True
        current, building, self._current, self._next = self._current, self._next, None, None
        if current is not None:
            current.close()
        if building is not None:
            feed, task = building
            task.cancel()
            feed.close()
            await asyncio.gather(task, return_exceptions=True)

    # In the thread.

    def _look(self) -> int:
        if (current := self._current) is None:
            refuse_put_in(self._config.data_dir, self._identity)
        else:
            current.mirror.check()
        return _spare_bytes(self._config)

    def _publish(self, mirror: Mirror) -> None:
        refuse_put_in(self._config.data_dir, self._identity)
        mirror.publish()

    def _withdraw(self) -> None:
        refuse_put_in(self._config.data_dir, self._identity)
        if not is_placeholder(self._path):
            put_placeholder(self._path)


def _spare_bytes(config: NodeConfig) -> int:
    free, reserve = free_and_reserve_bytes((config.data_dir / DATABASE).parent, config)
    return free - max(2 * reserve, LEAST_FREE_BYTES)


def _describe(error: BaseException) -> str:
    return "it can't keep up with the writes" if isinstance(error, TimeoutError) else str(error)
