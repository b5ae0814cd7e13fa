"""Keeps an archive up to date: snapshots on a schedule, the changes between them, proofs and retention.

Each job is a task of its own, so a long snapshot doesn't delay the changes.  If the store is slow, the
archiver stops reading its watch.  The cluster then sends the rest from its history later.
"""

import asyncio
import logging
import zlib
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, TypeVar

from kvnode.backup.changes import Change, Hash, Kind

from kvclient.backup.archive import Archive, Progress
from kvclient.backup.catalog import Catalog, Segment, Snapshot
from kvclient.backup.errors import BackupError, ForeignArchiveError
from kvclient.backup.proving import prove
from kvclient.backup.reader import ChangeReader, current, events_at, now_ms
from kvclient.backup.retention import Retention
from kvclient.backup.schedule import Schedule
from kvclient.backup.segments import SegmentWriter
from kvclient.backup.snapshots import ask_hash, take_snapshot
from kvclient.backup.threads import in_thread
from kvclient.client import Client
from kvclient.errors import CompactedError, KvClientError
from kvclient.stores import StoreError

__all__ = ["Archiver", "Settings", "Status"]

logger = logging.getLogger(__name__)

T = TypeVar("T")

_FAILURES: Final = (BackupError, KvClientError, StoreError, OSError)
_FIRST_RETRY_S: Final = 0.2
#: A failed snapshot costs the cluster much, so it is repeated less often than the other jobs.
_MAX_SNAPSHOT_RETRY_S: Final = 300.0
_MAX_RETRY_S: Final = 2.0
_LAST_FLUSH_S: Final = 5.0
#: The wall clock can jump, for example after a suspend, so a schedule is checked at least this often.
_CLOCK_CHECK_S: Final = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """What an archiver does."""

    schedule: Schedule = field(default_factory=lambda: Schedule("0 0 * * *"))
    is_continuous: bool = False
    retention: Retention = field(default_factory=Retention)
    #: Prove the archive after each snapshot, and delete nothing unless that succeeds.
    proves: bool = False
    scratch: Path | None = None
    #: Time between segments, and between polls for leases and users.
    interval_s: float = 4.0
    #: Time between the hashes that proofs compare with.
    hash_interval_s: float = 3600.0


@dataclass(slots=True)
class Status:
    """How an archiver is doing.  Times are since 1970; 0 means never."""

    snapshot: Snapshot | None = None
    proven_ms: int = 0
    #: The last revision in a stored segment.
    revision: int = 0
    #: The store has all changes up to this time, so the time since then is the archive's lag.
    complete_ms: int = 0
    #: How often a compaction has outrun the archiver.
    gaps: int = 0
    #: The last error of each job that is failing.
    errors: dict[str, str] = field(default_factory=dict)


class Archiver:
    """Backs up the client's cluster.  With authentication, the client needs the role root."""

    def __init__(self, client: Client, archive: Archive, settings: Settings) -> None:
        self._client, self._archive, self._settings = client, archive, settings
        self.status = Status()
        self._needs_snapshot = asyncio.Event()
        self._hash: Hash | None = None
        self._progress_ms = 0

    async def run_once(self, on_progress: Progress = None) -> Snapshot:
        """Take one snapshot, prove it if the settings say so, and apply the retention."""
        snapshot = await self._snapshot(on_progress)
        await self._prove_and_prune()
        return snapshot

    async def run(self) -> None:
        """Work until cancelled.  Whatever fails is logged and tried again.

        Raises:
            ForeignArchiveError: The archive is not this cluster's.
        """
        cluster_id = (await self._persist("start", lambda: current(self._client))).cluster_id
        catalog = await self._persist("start", lambda: in_thread(lambda: self._archive.catalog(cluster_id)))
        self.status.snapshot = catalog.snapshots[-1] if catalog.snapshots else None
        jobs = []
        if self._settings.is_continuous:
            writer = SegmentWriter(
                self._archive, cluster_id, await self._persist("start", lambda: self._end(catalog))
            )
            follow = self._persist("watch", lambda: self._follow(cluster_id, writer))
            jobs = [follow, self._upload(writer), self._ask_hashes(writer)]
        tasks = [asyncio.create_task(job) for job in (*jobs, self._take_snapshots())]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
            done.pop().result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            if jobs:
                with suppress(*_FAILURES):
                    await asyncio.wait_for(writer.flush(), _LAST_FLUSH_S)

    async def _persist(
        self, job: str, work: Callable[[], Awaitable[T]], max_wait_s: float = _MAX_RETRY_S
    ) -> T:
        wait_s = _FIRST_RETRY_S
        while True:
            try:
                result = await work()
            except ForeignArchiveError:
                raise
            except _FAILURES as error:
                self._failed(job, error)
            else:
                self._succeeded(job)
                return result
            await asyncio.sleep(wait_s)
            wait_s = min(2 * wait_s, max_wait_s)

    def _failed(self, job: str, error: Exception) -> None:
        if job not in self.status.errors:
            logger.warning("%s failed: %s", job, error)
        self.status.errors[job] = str(error)

    def _succeeded(self, job: str) -> None:
        if self.status.errors.pop(job, None) is not None:
            logger.info("%s works again", job)

    # Snapshots.

    async def _take_snapshots(self) -> None:
        while True:
            last = self.status.snapshot
            wait_s = 0 if last is None else (self._settings.schedule.due_ms(last.time_ms) - now_ms()) / 1000
            if wait_s > 0 and not self._needs_snapshot.is_set():
                await _wait(self._needs_snapshot, min(wait_s, _CLOCK_CHECK_S))
                continue
            self._needs_snapshot.clear()
            await self._persist("snapshot", self._snapshot, _MAX_SNAPSHOT_RETRY_S)
            try:
                await self._prove_and_prune()
            except _FAILURES as error:
                self.status.errors["upkeep"] = str(error)
                logger.warning("old backups are kept, because the proof or their deletion failed: %s", error)
            else:
                self.status.errors.pop("upkeep", None)

    async def _snapshot(self, on_progress: Progress = None) -> Snapshot:
        snapshot = self.status.snapshot = await take_snapshot(self._client, self._archive, on_progress)
        logger.info("saved a snapshot of revision %d in %s", snapshot.revision, self._archive.store)
        return snapshot

    async def _prove_and_prune(self) -> None:
        if self._settings.proves:
            proof = await in_thread(lambda: prove(self._archive, scratch=self._settings.scratch))
            self.status.proven_ms = now_ms()
            logger.info("restored revision %d, and its hash is the cluster's", proof.restored_revision)
        if deleted := await in_thread(lambda: self._archive.prune(self._settings.retention, now_ms())):
            logger.info("deleted %d old files", len(deleted))

    # Changes.

    async def _end(self, catalog: Catalog) -> Segment:
        """Return the segment to go on from.  Ask for a snapshot unless one leads up to it."""
        newest = self.status.snapshot
        if newest is None or catalog.window(newest).problem:
            self._needs_snapshot.set()
        if not catalog.segments:
            revision = newest.revision if newest else (await current(self._client)).revision
            return Segment(0, revision, revision, 0, 0, "")
        last = catalog.segments[-1]
        events = await events_at(self._client, last.last) if last.fingerprint else None
        if events is not None and zlib.crc32(events) != last.fingerprint:
            raise ForeignArchiveError(
                f"revision {last.last} of the cluster is not the one in {self._archive.store}:"
                " the cluster was recreated or has lost data, and needs a new archive"
            )
        return last

    async def _follow(self, cluster_id: int, writer: SegmentWriter) -> None:
        while True:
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
        self._succeeded("watch")
        self._progress_ms = progress.time_ms
        found, self._hash = self._hash, None
        if found is not None:
            await writer.add(progress._replace(kind=Kind.HASH, data=found.encode()))

    async def _upload(self, writer: SegmentWriter) -> None:
        while True:
            await _wait(writer.is_full, self._settings.interval_s)
            progress_ms = self._progress_ms
            await self._persist("upload", writer.flush)
            self.status.revision, self.status.complete_ms = writer.stored.last, progress_ms

    async def _ask_hashes(self, writer: SegmentWriter) -> None:
        hashed = 0
        while True:
            await asyncio.sleep(self._settings.hash_interval_s)
            if writer.open.last != hashed:
                hashed = writer.open.last
                with suppress(KvClientError):  # proofs use an earlier hash until the next one
                    self._hash = await ask_hash(self._client, None, hashed)


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
