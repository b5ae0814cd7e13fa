"""The background job that keeps ``member/snap/db`` up to date.

Backup scripts that were written for etcd copy this file, so a member keeps a copy of its data there, in
etcd's format.  The job appends each change.  From time to time it writes a new file without the compacted
revisions, and renames it over the old one.  After any error the file stays valid but outdated, and the job
tries again.  No error stops the member.

A ``Mirror`` writes one such file, and its ``Feed`` supplies the changes.  A ``Run`` counts the member's
starts and stops.  The file stores that count, so that an old copy can be recognized (``run_count``).
"""

from __future__ import annotations

import asyncio
import logging
import os
from contextlib import ExitStack, closing, suppress
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Final

from kvnode.backoff import Backoff
from kvnode.base.beat import align_to_tick
from kvnode.etcd_scripts.feed import CompactionNeededError, Feed
from kvnode.etcd_scripts.folder import is_old_placeholder, mark_pending, remove_database
from kvnode.etcd_scripts.mirror import MIN_GARBAGE_BYTES, NO_SPACE, Mirror, needed_bytes, spare_bytes
from kvnode.etcd_scripts.ownership import check_database
from kvnode.etcd_scripts.run_count import Run
from kvnode.server.core.storage_thread import StorageThread
from kvnode.server.polling import wait_for_event
from kvnode.server.upkeep.disk import free_and_reserve_bytes
from kvnode.storage.directory.identity import Identity
from kvnode.storage.directory.member_folder import DATABASE
from kvnode.storage.errors import SnapshotError, StorageError

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["DbFileJob"]

#: The pause between two transactions, as in etcd.
PAUSE_S: Final = 0.1
#: How often an idle member checks the file.
POLL_INTERVAL_S: Final = 1.0
#: If a transaction takes longer, the file counts as behind.
MAX_LAG_S: Final = 10.0
MAX_BACKOFF_S: Final = 60.0
#: The file has no checksums to reveal damage, so it is rewritten this long after a restart, and then daily.
FIRST_REWRITE_S: Final = 600.0
REWRITE_INTERVAL_S: Final = 86_400.0

log = logging.getLogger(__name__)


class FileState(Enum):
    #: The job is opening the last run's file, or writing the first one.
    STARTING = auto()
    #: The file gets each change.  A new one may be growing beside it.
    CURRENT = auto()
    #: The file lacks changes, or is missing.  A warning in the member's log gives the reason.
    BEHIND = auto()


class _BlockedError(Exception):
    """The file can't be written now.  No write has begun, so retrying is cheap."""


class DbFileJob:
    """Runs from its creation until ``close``.  Call ``catch_up`` first."""

    def __init__(self, member: Member) -> None:
        self._loop = asyncio.get_running_loop()
        self._member = member
        self._path = member.paths.root / DATABASE
        self._identity = Identity(cluster_id=member.cluster_id, member_id=member.member_id)
        self._thread = StorageThread(self._loop, "kvnode-db-file")
        self._state = FileState.STARTING
        self._reason = ""
        member.stats.is_db_file_behind = True
        self._run = Run()
        #: The result of ``catch_up``, which is pending while its caller waits.
        self._catch_up_result: asyncio.Future[bool] = self._loop.create_future()
        self._wakeup = asyncio.Event()
        member.state.wakeups.append(self._wakeup)
        #: Ends the job's pauses while ``catch_up`` waits.
        self._catch_up_requested = asyncio.Event()
        self._backoff = Backoff(POLL_INTERVAL_S, MAX_BACKOFF_S)
        self._rewrite_at_s = self._loop.time() + FIRST_REWRITE_S
        #: The highest estimate for this file.  Writes that it lacks lower the estimate, but not its garbage.
        self._garbage_bytes = 0
        self._task = self._loop.create_task(self._work(), name=f"keeping {DATABASE}")

    async def catch_up(self, run: Run, timeout_s: float) -> bool:
        """Write and sync all changes so far, and the number of the run.  Return whether that succeeded."""
        self._run = run
        self._catch_up_result = self._loop.create_future()
        self._catch_up_requested.set()
        self._wakeup.set()
        try:
            return await asyncio.wait_for(self._catch_up_result, timeout_s)
        except TimeoutError:
            self._set_state(FileState.BEHIND, f"writing it takes more than {timeout_s:g} s")
            return False

    async def close(self) -> None:
        await _cancel(self._task)
        await asyncio.to_thread(self._thread.close)

    def _set_state(self, state: FileState, reason: str = "", bug: Exception | None = None) -> None:
        if state is FileState.BEHIND and reason != self._reason:
            text = "%s is not a backup of the latest writes, so use `snapshot save`: %s"
            log.warning(text, self._path, reason, exc_info=bug)
        elif state is FileState.CURRENT and self._state is FileState.BEHIND:
            log.info("%s is current again", self._path)
        self._state = state
        self._reason = reason
        self._member.stats.is_db_file_behind = state is not FileState.CURRENT

    def _finish_catch_up(self, has_caught_up: bool) -> None:
        self._catch_up_requested.clear()
        if not self._catch_up_result.done():
            self._catch_up_result.set_result(has_caught_up)

    async def _work(self) -> None:
        while True:
            begun_s = self._loop.time()
            try:
                feed = await self._open()
                while True:
                    with closing(feed):
                        feed = await self._update_until_replaced(feed)
            except Exception as error:
                if self._state is FileState.CURRENT and self._loop.time() > begun_s + MAX_BACKOFF_S:
                    self._backoff.reset()
                is_bug = not isinstance(error, OSError | StorageError | CompactionNeededError | _BlockedError)
                self._set_state(FileState.BEHIND, str(error), error if is_bug else None)
                self._finish_catch_up(False)
                pause_s = POLL_INTERVAL_S if isinstance(error, _BlockedError) else self._backoff.take_s()
            await wait_for_event(self._catch_up_requested, align_to_tick(pause_s))

    async def _open(self) -> Feed:
        """Reopen the existing file or write a new one, and return its feed.

        At startup, an intact file is reused.  After an error, the file itself may be the cause, so it is
        reused only if the disk has no room for a new one.
        """
        self._require_data()
        is_intact = await self._check_file()
        has_room = await self._has_room_for_new_file()
        may_grow = await self._thread.run(partial(self._spare_bytes, False)) > needed_bytes(0, 0)
        should_resume = self._state is FileState.STARTING or (may_grow and not has_room)
        if is_intact and should_resume and (feed := await self._resume()):
            return feed
        try:
            return await self._rewrite(None)
        except (OSError, _BlockedError):
            await self._thread.run(self._remove_if_damaged)
            raise

    async def _resume(self) -> Feed | None:
        with ExitStack() as on_failure, suppress(SnapshotError):
            feed = on_failure.enter_context(closing(self._new_feed()))
            if await feed.resume() and not self._is_oversized(feed):
                on_failure.pop_all()
                return feed
        return None

    async def _update_until_replaced(self, feed: Feed) -> Feed:
        """Update a file until a new one has replaced it.  Return the new file's feed."""
        retry_at_s = 0.0
        backoff = Backoff(POLL_INTERVAL_S, MAX_BACKOFF_S)
        while True:
            await self._update_and_wait(feed)
            now_s = self._loop.time()
            is_due = feed.needs_new_file or now_s > self._rewrite_at_s
            if (is_due and now_s >= retry_at_s) or self._is_oversized(feed):
                try:
                    return await self._rewrite(feed)
                except (OSError, CompactionNeededError, _BlockedError) as error:
                    if feed.is_broken or self._is_oversized(feed):
                        raise
                    log.info("%s will be written anew later: %s", self._path, error)
                    retry_at_s = self._loop.time() + backoff.take_s()

    async def _rewrite(self, old: Feed | None) -> Feed:
        """Write a new file, and rename it over the old one.  Until then, keep updating the old file too."""
        if not await self._has_room_for_new_file():
            raise _BlockedError(f"{NO_SPACE} for a new file")
        new = self._new_feed()
        build = asyncio.create_task(new.build())
        build.add_done_callback(lambda _: self._wakeup.set())
        try:
            while old is not None and not build.done():
                await self._update_and_wait(old)
            await build
            await self._write(new)
            await self._check_file()
            await self._thread.run(new.mirror.publish)
        except BaseException:
            try:
                await _cancel(build)
            finally:
                new.close()
            raise
        self._rewrite_at_s = self._loop.time() + REWRITE_INTERVAL_S
        self._garbage_bytes = 0
        return new

    async def _update_and_wait(self, feed: Feed) -> None:
        self._wakeup.clear()
        request = self._catch_up_result
        await self._thread.run(feed.mirror.check)
        if await self._write(feed):
            self._set_state(FileState.CURRENT)
        # A ``catch_up`` call that came during the write needs another transaction.
        if request is self._catch_up_result:
            self._finish_catch_up(True)
        await wait_for_event(self._catch_up_requested, PAUSE_S)
        await wait_for_event(self._wakeup, align_to_tick(POLL_INTERVAL_S))

    async def _write(self, feed: Feed) -> bool:
        """Write the latest changes.  Return whether that was fast enough for the file to be current."""
        self._require_data()
        deadline_s = self._loop.time() + MAX_LAG_S
        timer = self._loop.call_at(
            deadline_s, self._set_state, FileState.BEHIND, "it can't keep up with the writes"
        )
        try:
            if self._catch_up_requested.is_set() or feed.mirror.position.run != self._run:
                await feed.write_run(self._run)
            else:
                await feed.update()
        finally:
            timer.cancel()
        return self._loop.time() < deadline_s

    def _is_oversized(self, feed: Feed) -> bool:
        """Whether the obsolete data in the file exceeds the disk's spare space.

        Such a file must be rewritten, or else no longer updated.  It is append-only, so it would grow into
        the disk space that each compaction frees, and the member soon needs that space for new writes.
        """
        stats = self._member.stats
        limit_bytes = spare_bytes(stats.disk_free_bytes, stats.disk_reserve_bytes, is_new=False)
        garbage_bytes = feed.mirror.garbage_bytes(self._member.applier.store.retained_bytes)
        self._garbage_bytes = max(self._garbage_bytes, garbage_bytes)
        return self._garbage_bytes > max(limit_bytes, MIN_GARBAGE_BYTES)

    def _require_data(self) -> None:
        if self._member.snapshots.is_receiving or not self._member.applier.following.has_complete_data:
            raise _BlockedError("this member is receiving its data")

    def _new_feed(self) -> Feed:
        mirror = Mirror(self._path, self._identity, self._spare_bytes)
        return Feed(mirror, self._member.state, self._member.memory.state, self._thread)

    async def _check_file(self) -> bool:
        return await self._thread.run(partial(check_database, self._member.paths, self._identity))

    async def _has_room_for_new_file(self) -> bool:
        store = self._member.applier.store
        size_bytes = needed_bytes(store.retained_bytes, len(store))
        return await self._thread.run(partial(self._spare_bytes, True)) > size_bytes

    # These run in the thread.

    def _spare_bytes(self, is_new: bool) -> int:
        return spare_bytes(*free_and_reserve_bytes(self._path.parent, self._member.config), is_new=is_new)

    def _remove_if_damaged(self) -> None:
        """Remove a damaged file, so that no backup job copies it over a good backup."""
        if is_old_placeholder(self._path) or check_database(self._member.paths, self._identity):
            return
        if os.path.lexists(self._path):
            remove_database(self._path)
        mark_pending(self._path)


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
