"""Keeps an archive up to date: snapshots on a schedule, the changes between them, proofs and retention.

Each job is a task of its own, so a long snapshot doesn't delay the changes.  If the store is slow, the
archiver stops reading its watch.  The cluster then sends the rest from its history later.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Final, TypeVar

from kvclient.client import Client
from kvclient.errors import CompactedError, KvClientError
from kvnode.backup.changes import Change, Hash, Kind

from kvtools.backup.archive import Archive, Progress
from kvtools.backup.catalog import Catalog, Segment, Snapshot
from kvtools.backup.clock import is_ahead
from kvtools.backup.history import check_history, check_revision
from kvtools.backup.segments import SegmentWriter
from kvtools.backup.snapshots import ask_hash, take_snapshot
from kvtools.backup.status import FAILURES, Settings, Status
from kvtools.backup.upkeep import Upkeep
from kvtools.changes.errors import BackupError, ForeignArchiveError
from kvtools.changes.prefer_follower import spare_leader
from kvtools.changes.reader import ChangeReader, current, now_ms
from kvtools.changes.threads import in_thread, wait_for_event
from kvtools.stores import StoreError

__all__ = ["Archiver", "Settings", "Status"]

logger = logging.getLogger(__name__)

T = TypeVar("T")

_FIRST_RETRY_S: Final = 0.2
#: A failed snapshot costs the cluster much, so it is repeated less often than the other jobs.
_MAX_SNAPSHOT_RETRY_S: Final = 300.0
_MAX_RETRY_S: Final = 2.0
_LAST_FLUSH_S: Final = 5.0
#: The wall clock can jump, for example after a suspend, so a schedule is checked at least this often.
#: So is the newest snapshot.
_CHECK_S: Final = 30.0


class Archiver:
    """Backs up the client's cluster.  With authentication, the client needs the role root."""

    def __init__(self, client: Client, archive: Archive, settings: Settings) -> None:
        self._client, self._archive, self._settings = client, archive, settings
        self.status = Status()
        self._needs_snapshot = asyncio.Event()
        #: Callers of `snapshot_now` whose snapshot has not begun, and those whose snapshot has.
        self._asking: list[asyncio.Future[Snapshot]] = []
        self._waiting: list[asyncio.Future[Snapshot]] = []
        self._upkeep = Upkeep(archive, settings, self.status)
        self._hash: Hash | None = None
        self._progress_ms = 0

    async def run_once(self, on_progress: Progress = None) -> Snapshot:
        """Take one snapshot, prove it if the settings say so, and apply the retention."""
        snapshot = await self._snapshot(on_progress)
        await self._upkeep.run_once()
        return snapshot

    async def snapshot_now(self) -> Snapshot:
        """Have `run` take a snapshot that begins after this call.  Raises BackupError if `run` ends first."""
        future: asyncio.Future[Snapshot] = asyncio.get_running_loop().create_future()
        self._asking.append(future)
        self._needs_snapshot.set()
        return await future

    async def run(self) -> None:
        """Work until cancelled.  Whatever fails is logged and tried again.

        Raises:
            ForeignArchiveError: The archive is not this cluster's.
        """
        try:
            await self._run()
        finally:
            for future in (*self._asking, *self._waiting):
                if not future.done():
                    future.set_exception(BackupError("the archiver has stopped"))

    async def _run(self) -> None:
        cluster_id, end = await self._persist("start", self._start)
        jobs = []
        if self._settings.is_continuous:
            writer = SegmentWriter(self._archive, cluster_id, end)
            follow = self._persist("watch", lambda: self._follow(cluster_id, writer))
            jobs = [follow, self._upload(writer), self._ask_hashes(writer)]
        tasks = [asyncio.create_task(job) for job in (*jobs, self._take_snapshots(), self._upkeep.run())]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
            done.pop().result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            if jobs:
                with suppress(*FAILURES):
                    await asyncio.wait_for(writer.flush(), _LAST_FLUSH_S)

    async def _start(self) -> tuple[int, Segment]:
        """Return the cluster's ID and the segment to go on from."""
        header, status = await current(self._client), self.status
        catalog = await in_thread(lambda: self._archive.catalog(header.cluster_id))
        await check_history(self._client, self._archive, catalog)
        newest = next(catalog.windows(), None)
        status.catalog, status.snapshot = catalog, newest.snapshot if newest else None
        if newest is None or (self._settings.is_continuous and newest.problem):
            self._needs_snapshot.set()
        if not self._archive.has_key and any(each.name.endswith(".age") for each in catalog.snapshot_data):
            logger.warning(
                "%s has encrypted files, but without a key the new ones are not", self._archive.store
            )
        return header.cluster_id, self._end(catalog, newest.snapshot.revision if newest else header.revision)

    def _end(self, catalog: Catalog, revision: int) -> Segment:
        if not catalog.segments:
            return Segment(catalog.last_number, revision, revision, 0, 0)
        last = catalog.segments[-1]
        self.status.revision, self.status.stored_ms = last.last, last.time_ms
        return last._replace(number=catalog.last_number)

    async def _persist(
        self, job: str, work: Callable[[], Awaitable[T]], max_wait_s: float = _MAX_RETRY_S
    ) -> T:
        wait_s = _FIRST_RETRY_S
        while True:
            try:
                result = await work()
            except ForeignArchiveError:
                raise
            except FAILURES as error:
                self.status.note_failure(job, error)
            else:
                self.status.note_success(job)
                return result
            await asyncio.sleep(wait_s)
            wait_s = min(2 * wait_s, max_wait_s)

    # Snapshots.

    async def _take_snapshots(self) -> None:
        await self._check_snapshot(tries_key=True)
        while True:
            last = self.status.snapshot
            wait_s = self._settings.schedule.wait_s(last.time_ms if last else 0, now_ms())
            if wait_s > 0 and not self._needs_snapshot.is_set():
                await wait_for_event(self._needs_snapshot, min(wait_s, _CHECK_S))
                await self._check_snapshot(tries_key=False)
                continue
            snapshot = await self._persist("snapshot", self._snapshot, _MAX_SNAPSHOT_RETRY_S)
            with suppress(StoreError):
                self.status.catalog = await in_thread(self._archive.catalog)
            while self._waiting:
                if not (future := self._waiting.pop()).done():
                    future.set_result(snapshot)
            self._upkeep.has_new_snapshot.set()

    async def _check_snapshot(self, *, tries_key: bool) -> None:
        """Ask for a snapshot if the newest is gone or has another key.  Changes are of no use without one."""
        status = self.status

        async def find_problem() -> str:
            if (newest := status.snapshot) is None:
                return f"{self._archive.store} has no snapshot any more"
            return await in_thread(lambda: self._archive.problem_of(newest, tries_key=tries_key))

        with suppress(StoreError):
            if self._needs_snapshot.is_set() or not await find_problem():
                return
            # Another process may have replaced it.
            status.catalog = await in_thread(self._archive.catalog)
            status.snapshot = max(status.catalog.snapshots, default=None)
            if problem := await find_problem():
                logger.warning("%s; taking a new snapshot", problem)
                self._needs_snapshot.set()

    async def _snapshot(self, on_progress: Progress = None) -> Snapshot:
        self._needs_snapshot.clear()
        self._waiting, self._asking = [*self._waiting, *self._asking], []
        await spare_leader(self._client)
        snapshot = self.status.snapshot = await take_snapshot(self._client, self._archive, on_progress)
        logger.info("saved a snapshot of revision %d in %s", snapshot.revision, self._archive.store)
        return snapshot

    # Changes.

    async def _follow(self, cluster_id: int, writer: SegmentWriter) -> None:
        while True:
            await spare_leader(self._client)
            # While the cluster could not be reached, it may have gone back to older data.
            await check_revision(self._client, self._archive, writer.open.last, writer.open.fingerprint)
            reader = ChangeReader(
                self._client, cluster_id, writer.open.last, poll_s=self._settings.interval_s
            )
            try:
                async with aclosing(reader.changes()) as changes:
                    async for change in changes:
                        await writer.add(change)
                        if change.kind is Kind.PROGRESS:
                            await self._caught_up(writer, change)
            except CompactedError:
                first, revision = writer.open.last + 1, (await current(self._client)).revision
                logger.warning(
                    "revisions %d to %d are a gap in the archive, because a compaction came first;"
                    " taking a new snapshot",
                    first,
                    revision,
                )
                await writer.skip_to(revision)
                self.status.gaps += 1
                self._needs_snapshot.set()

    async def _caught_up(self, writer: SegmentWriter, progress: Change) -> None:
        self.status.note_success("watch")
        self._progress_ms = progress.time_ms
        found, self._hash = self._hash, None
        if found is not None:
            await writer.add(progress._replace(kind=Kind.HASH, data=found.encode()))

    async def _upload(self, writer: SegmentWriter) -> None:
        while True:
            await wait_for_event(writer.is_full, self._settings.interval_s)
            progress_ms, status = self._progress_ms, self.status
            await self._persist("upload", writer.flush)
            if is_ahead(status.stored_ms, writer.stored.time_ms):
                # A restore to a time can't get past the changes that have the wrong times.
                logger.warning("the clock was set back; taking a new snapshot")
                self._needs_snapshot.set()
            status.revision, status.stored_ms = writer.stored.last, writer.stored.time_ms
            status.complete_ms = progress_ms

    async def _ask_hashes(self, writer: SegmentWriter) -> None:
        hashed = 0
        while True:
            await asyncio.sleep(self._settings.hash_interval_s)
            if writer.open.last != hashed:
                hashed = writer.open.last
                with suppress(KvClientError):  # proofs use an earlier hash until the next one
                    self._hash = await ask_hash(self._client, None, hashed)
