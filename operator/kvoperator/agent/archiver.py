"""`kvoperator agent archive`: run the archiver of `kvctl backup`, and serve a report for the operator.

The HTTP port is read-only. A request for a snapshot arrives as a pod annotation that is mounted as a file, so
Kubernetes' RBAC decides who may make one.
"""

import asyncio
import logging
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Final

from aiohttp import web
from kvclient import KvClientError
from kvclient._services.client import Client
from kvtools.backup.archive import Archive
from kvtools.backup.archiver import Archiver, Settings
from kvtools.backup.catalog import Catalog
from kvtools.backup.names import Snapshot
from kvtools.backup.unproven import Unproven
from kvtools.backup.verify import remove_leftovers
from kvtools.changes.errors import BackupError
from kvtools.changes.reader import current, now_ms
from kvtools.changes.threads import in_thread, until_one_fails
from kvtools.stores import Key, StoreError, StoreOptions, open_store

from kvoperator.agent.errors import AgentError
from kvoperator.agent.scanner import ArchiveScanner
from kvoperator.agent.takeovers import record_takeover
from kvoperator.model.backup_status import PROOF_JOB, ArchiverReport

__all__ = ["ArchiverService"]

logger = logging.getLogger(__name__)

_POLL_S: Final = 0.5
_RETRY_S: Final = 2.0
_REPORT_ERRORS_AFTER_S: Final = 10.0
"""Report a job's error only after it has lasted this long.

A leader election or a member's restart causes shorter failures, which need no attention.
"""
_CATCH_UP_S: Final = 15.0
"""How long to archive the last writes at shutdown. With the preStop hook and the last upload, this fits into
the pod's grace period of 30 s."""
_MAX_ERROR_LENGTH: Final = 1024


class ArchiverService:
    """Backs up one cluster into the folder ``target``.

    If the cluster's history no longer continues the archive, as after a rollback, a new generation of
    backups begins within that folder. Archives of 0.2.0 go on in the folders ``target-2``, ``target-3`` and
    so on instead. If they exist, backups continue in the last one.
    """

    def __init__(
        self,
        client: Client,
        cluster_id: int,
        target: str,
        settings: Settings,
        *,
        options: StoreOptions,
        key: Key | None,
        request_file: Path,
        proven_ms: int = 0,
        ignored: Collection[str] = (),
        protection: Collection[str] | None = None,
    ) -> None:
        self._client = client
        self._cluster_id = cluster_id
        self._target = target
        self._settings = settings
        self._options = options
        self._key = key
        self._request_file = request_file
        #: The time of the last successful test restore ("proof") before this process started.
        self._proven_ms = proven_ms
        self._archiver: Archiver | None = None
        self._location = self._request = self._start_error = ""
        self._started_ms = now_ms()
        self._scanner = ArchiveScanner(client, cluster_id, target, options, ignored, protection)
        self._failing_since_s: dict[str, float] = {}
        self._window_cache: tuple[Catalog, ArchiverReport, int | None] | None = None
        """A cache: the last catalog, its `_window`, and its count of gaps (None if a restore would fail)."""

    async def run(self, host: str | None, port: int) -> None:
        """Work until cancelled, and then archive the last writes."""

        async def answer(_request: web.BaseRequest) -> web.Response:
            return web.json_response(asdict(self.report()))

        runner = web.ServerRunner(web.Server(answer, access_log=None), shutdown_timeout=1)
        await runner.setup()
        await web.TCPSite(runner, host, port).start()
        watching = asyncio.create_task(self._watch_errors())
        archiving = asyncio.create_task(self._archive())
        try:
            await asyncio.shield(archiving)
        finally:
            with suppress(KvClientError, TimeoutError):
                if self._archiver is not None:
                    await asyncio.wait_for(self._archiver.catch_up(), _CATCH_UP_S)
            watching.cancel()
            archiving.cancel()
            await asyncio.wait([archiving])
            await runner.cleanup()

    async def _archive(self) -> None:
        if (scratch := self._settings.scratch) is not None:
            # Delete the files of an interrupted test restore.  The scratch volume survives a container
            # restart, and may be too small for both those files and the next test restore.
            await in_thread(partial(remove_leftovers, scratch))
        while True:
            try:
                self._location = await self._prepare()
                await self._run_archiver()
            except (KvClientError, StoreError, AgentError, BackupError) as error:
                if not self._start_error:
                    logger.warning("start failed: %s", error)
                self._start_error = str(error)
                self._archiver = None
            await asyncio.sleep(_RETRY_S)

    async def _run_archiver(self) -> None:
        archive = Archive(open_store(self._location, self._options), self._key)
        archiver = self._archiver = Archiver(self._client, archive, self._settings)
        archiver.status.proven_ms, self._proven_ms = self._proven_ms, 0
        jobs = [archiver.run(), self._poll_snapshot_requests(archiver), self._scanner.run(archiver.status)]
        jobs.append(self._scanner.watch_standbys())
        jobs.append(record_takeover(self._client, self._cluster_id, self._scanner.marks))
        await until_one_fails(*jobs)

    async def _prepare(self) -> str:
        """Check that the right cluster answers, and return the last folder in use."""
        if (actual_id := (await current(self._client)).cluster_id) != self._cluster_id:
            raise AgentError(f"cluster {actual_id:x} answers instead of cluster {self._cluster_id:x}")
        parent, _, name = self._target.rpartition("/")
        number = 1
        while await in_thread(partial(open_store(parent, self._options).list, f"{name}-{number + 1}")):
            number += 1
        return self._target if number == 1 else f"{self._target}-{number}"

    async def _poll_snapshot_requests(self, archiver: Archiver) -> None:
        """Poll the request file, and take a snapshot for each new value."""
        while True:
            await asyncio.sleep(_POLL_S)
            with suppress(OSError):
                request = self._request_file.read_text().strip()
                if request not in ("", self._request):
                    await archiver.snapshot_now()
                    self._request = request

    def _errors(self) -> dict[str, str]:
        if self._archiver is not None and self._archiver.status.catalog is not None:
            self._start_error = ""
        errors = self._archiver.status.errors if self._archiver else {}
        return ({"start": self._start_error} if self._start_error else {}) | errors

    async def _watch_errors(self) -> None:
        while True:
            known = self._failing_since_s
            now_s = time.monotonic()
            self._failing_since_s = {job: known.get(job, now_s) for job in self._errors()}
            await asyncio.sleep(_POLL_S)

    def _with_predecessors(self, window: ArchiverReport) -> ArchiverReport:
        """Begin the range with the earliest backup of the clusters that this one continues."""
        has_key = self._key is not None
        usable = (file for file in self._scanner.earlier_snapshots if file.name.endswith(".age") == has_key)
        first = min(usable, key=lambda file: file.time_ms, default=None)
        if first is None or first.time_ms >= window.earliest_ms:
            return window
        return replace(window, earliest_ms=first.time_ms, earliest_revision=first.revision)

    def report(self) -> ArchiverReport:
        now_s = time.monotonic()
        errors = {
            job: text[:_MAX_ERROR_LENGTH]
            for job, text in self._errors().items()
            # A failed test restore (proof) is reported at once.
            if job == PROOF_JOB or now_s - self._failing_since_s.get(job, now_s) >= _REPORT_ERRORS_AFTER_S
        }
        if self._archiver is None or (catalog := self._archiver.status.catalog) is None:
            return ArchiverReport(errors=errors)
        status = self._archiver.status
        is_continuous = self._settings.is_continuous
        scan_report = self._scanner.report or ArchiverReport(generation=-1)
        if scan_report.generation != (status.generation if status.snapshot else 0) and not errors:
            # The scanner has not yet compared this generation with the other archives in the target.  One of
            # them may have newer data, so report nothing until that is known.
            return ArchiverReport()
        if self._window_cache is None or self._window_cache[0] is not catalog:
            self._window_cache = (
                catalog,
                _window(catalog, is_continuous),
                status.gaps if status.plan else None,
            )
        _, window, gaps = self._window_cache
        window = _without_unreadable(window, catalog, status.unreadable, has_key=self._key is not None)
        if (newest := status.snapshot) is not None:
            # Changes after a gap can be restored only once the snapshot that follows the gap is stored.
            is_gapless = is_continuous and status.revision >= newest.revision and status.gaps == gaps
            window = replace(
                window,
                snapshot_ms=newest.time_ms,
                snapshot_revision=newest.revision,
                latest_ms=max(window.latest_ms, status.stored_ms if is_gapless else 0),
                latest_revision=max(window.latest_revision, status.revision if is_gapless else 0),
                due_ms=self._settings.schedule.due_ms(newest.time_ms),
            )
        if window.snapshots:
            window = self._with_predecessors(window)
        synced_ms = catalog.synced_ms(window.latest_ms)
        lag_ms = status.clock.now_ms() - synced_ms if window.snapshots else now_ms() - self._started_ms
        return replace(
            window,
            generation=catalog.generation,
            location=self._location,
            proven_ms=status.proven_ms,
            unproven=[(first, last, reason.value) for first, last, reason in status.unproven],
            lag_ms=max(0, lag_ms) if is_continuous else 0,
            source_lag_ms=window.latest_ms - synced_ms,
            refusal=status.refusal[:_MAX_ERROR_LENGTH] if catalog.snapshots else "",
            request=self._request if window.snapshots else "",
            other_archives=scan_report.other_archives,
            concurrent=scan_report.concurrent,
            is_restored=scan_report.is_restored,
            predecessors=scan_report.predecessors,
            successors=scan_report.successors,
            standbys=scan_report.standbys,
            errors=errors,
        )


def _without_unreadable(
    window: ArchiverReport, catalog: Catalog, unreadable: Sequence[Unproven], *, has_key: bool
) -> ArchiverReport:
    """Begin the range after the last snapshot that a restore with the present keys would refuse."""
    last = max((revisions.last_revision for revisions in unreadable), default=0)

    def is_usable(file: Snapshot) -> bool:
        return file.revision > last and (file.name.endswith(".age") or not has_key)

    snapshots = catalog.with_manifest
    usable = list(takewhile(is_usable, reversed(snapshots)))
    if len(usable) in (0, len(snapshots)) or usable[-1].time_ms <= window.earliest_ms:
        return window
    return replace(window, earliest_ms=usable[-1].time_ms, earliest_revision=usable[-1].revision)


def _window(catalog: Catalog, is_continuous: bool) -> ArchiverReport:
    """Report the range of times and revisions that can be restored, and its gaps."""
    windows = list(catalog.windows(catalog.without_data))[::-1]
    if not windows:
        return ArchiverReport()
    newest = windows[-1]
    gaps = [
        list(gap)
        for gap in catalog.gaps(catalog.without_data)
        if is_continuous and gap[1] <= newest.last_time_ms
    ]
    if len(windows) > 1 and not (newest.segments or windows[-2].problem) and windows[-2].segments:
        # The segment that leads to the newest snapshot is still to be uploaded, so this is not a real gap.
        gaps = [gap for gap in gaps if gap[0] != windows[-2].last_time_ms]
    return ArchiverReport(
        snapshots=len(windows),
        earliest_ms=windows[0].first_time_ms,
        earliest_revision=windows[0].snapshot.revision,
        latest_ms=windows[-1].last_time_ms,
        latest_revision=windows[-1].last_revision,
        gaps=gaps,
    )
