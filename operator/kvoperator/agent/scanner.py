"""Searches the backup target for abandoned archives, and for clusters that have replaced this one.

After a restore or a rollback, another archive may hold writes that this cluster lacks, or another cluster may
take writes in its place. So the archiver periodically lists the folders beside its own, and compares their
histories (a cluster's sequence of revisions) with its own history. It also records there how the cluster is
protected, for the cluster that will be restored from it.
"""

import asyncio
import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from kvclient._services.client import Client
from kvclient.history import Ancestry, Position, ancestry
from kvnode.backoff import Backoff
from kvnode.pb.history_pb2 import Lineage
from kvtools.backup.jobs import retry
from kvtools.backup.listing import History
from kvtools.backup.names import Snapshot
from kvtools.backup.plan import conflict
from kvtools.backup.status import Status
from kvtools.backup.succession import Archives
from kvtools.changes.continuity import history_of
from kvtools.changes.errors import BackupError, ForeignArchiveError
from kvtools.changes.threads import in_thread
from kvtools.stores import StoreError, StoreOptions, open_store

from kvoperator.agent.takeovers import TakeoverMarks
from kvoperator.model.backup_status import ArchiverReport

__all__ = ["ArchiveScanner"]

_MIN_PAUSE_S: Final = 30.0
_MAX_PAUSE_S: Final = 3600.0
"""The pause between scans grows to this limit, because a scan costs one request per 1,000 files."""
_SILENCE_S: Final = 33.0
"""A gap this long between two uploads triggers a new scan.

Even an idle cluster uploads every 28 s. After 35 s without an upload, an automatic restore elsewhere
considers this cluster lost, and may replace it.
"""
_POLL_S: Final = 0.2
_MAX_REPORTED: Final = 10


class ArchiveScanner:
    """Scans the folders beside a cluster's archive, for the archiver's report."""

    def __init__(
        self,
        client: Client,
        cluster_id: int,
        target: str,
        options: StoreOptions,
        ignored: Collection[str],
        protection: Collection[str] | None,
    ) -> None:
        self._protection = protection
        self._client = client
        self._cluster_id = cluster_id
        self._options = options
        self._ignored = ignored
        self._parent, _, self._folder = target.rpartition("/")
        self.marks = TakeoverMarks(self._parent, options)
        self.report: ArchiverReport | None = None
        """Only the generation and the fields about other histories are set."""
        self.earlier_snapshots: list[Snapshot] = []
        """Those of the cluster's predecessors."""

    async def run(self, status: Status) -> None:
        """Scan until cancelled. Start over after a gap in the uploads, in which a restore may have begun."""
        backoff = Backoff(_MIN_PAUSE_S, _MAX_PAUSE_S)
        stored_ms = status.stored_ms
        stored_s = time.time()
        due_s = 0.0
        while True:
            if status.stored_ms != stored_ms:
                # Use the wall clock, because the monotonic clock stops while the node is suspended.
                if time.time() - stored_s >= _SILENCE_S:
                    backoff.reset()
                    due_s = 0.0
                stored_ms, stored_s = status.stored_ms, time.time()
            # An archive numbers its histories as generations. The current generation can be compared with the
            # others only after its first snapshot is stored. Until then, use 0.
            generation = status.generation if status.snapshot else 0
            if self.report and self.report.generation != generation:
                backoff.reset()
                due_s = 0.0
            if time.monotonic() >= due_s:
                scan_started_s = time.time()
                await retry(
                    status, "listing of other archives", partial(self._scan, generation), _MIN_PAUSE_S
                )
                stored_s += time.time() - scan_started_s  # the scan's duration is not a pause in the uploads
                due_s = time.monotonic() + backoff.take_s()
            await asyncio.sleep(_POLL_S)

    async def watch_standbys(self) -> None:
        """Poll for promoted standbys. That takes one request, so it needn't wait for the next scan."""
        while True:
            await asyncio.sleep(_MIN_PAUSE_S)
            with suppress(StoreError):  # the next scan reports it
                if self.report is not None:
                    standbys = await self._standbys(self.report)
                    self.report = replace(self.report, standbys=standbys)

    async def _standbys(self, report: ArchiverReport) -> list[str]:
        return await in_thread(lambda: self.marks.standbys_of({self._cluster_id, *report.predecessors}))

    async def _scan(self, generation: int) -> None:
        status = await history_of(self._client)
        try:
            report = await in_thread(
                lambda: self._compare_archives(status.lineage if status else Lineage(), generation)
            )
        except ForeignArchiveError as error:
            # The error is about another cluster's folder, so it must not stop this cluster's backups.
            raise BackupError(str(error)) from error
        self.report = replace(report, standbys=await self._standbys(report))

    def _compare_archives(self, lineage: Lineage, generation: int) -> ArchiverReport:
        archives = Archives(open_store(self._parent, self._options))
        own_id = self._cluster_id
        listing = archives.listing
        self._mark_parent(archives, lineage)
        unreplaced = listing.unreplaced(self._ignored, self._folder)
        other_histories = [history for history in unreplaced if history.catalog.cluster_id != own_id]
        own_histories = [history for history in listing.of_cluster(own_id) if history.has_data]
        current_history = next(
            (history for history in own_histories if history.catalog.generation == generation), None
        )
        abandoned = [
            history
            for history in own_histories
            if current_history is not None
            and history is not current_history
            and not history.is_named(self._ignored)
            if history is own_histories[0]
            or conflict(listing, current_history, history)
            or _has_diverged(history, lineage)
        ]
        if own_histories and self._protection is not None:
            archives.record_protection(self._folder, self._protection)
        predecessors = listing.predecessors(own_id)
        self.earlier_snapshots = [
            snapshot
            for history in listing.histories
            if history.catalog.cluster_id in predecessors
            for snapshot in history.catalog.with_manifest
        ]
        reported = (abandoned + other_histories)[:_MAX_REPORTED]
        begin_ms = current_history.begin_ms if current_history else 0
        return ArchiverReport(
            generation=generation,
            other_archives={history.name: str(history) for history in reported},
            concurrent=[history.name for history in reported if history.end_ms > begin_ms],
            is_restored=lineage.parent_id != 0 or bool(abandoned),
            predecessors=sorted(predecessors),
            successors=[
                other.name
                for other in other_histories
                if own_id in listing.predecessors(other.catalog.cluster_id)
            ],
        )

    def _mark_parent(self, archives: Archives, lineage: Lineage) -> None:
        """If the cluster was restored from the end of another archive, mark that archive as replaced.

        The evidence is the cluster's lineage (its parent history), which a later recovery would change.
        """
        for history in archives.listing.unreplaced(self._ignored, self._folder):
            catalog = history.catalog
            is_parent = catalog.cluster_id != self._cluster_id and lineage.parent_id in catalog.history_ids
            is_last = history is archives.listing.of_cluster(catalog.cluster_id)[0]
            if is_parent and is_last and lineage.branch_revision >= catalog.last_revision:
                archives.mark_replaced(catalog.cluster_id or 0, self._folder)


def _has_diverged(history: History, lineage: Lineage) -> bool:
    """Whether the archive ends with writes that the cluster has lost, as after a rollback of its volumes."""
    revision, _, history_id, term_id = history.catalog.end
    return history_id != 0 and ancestry(Position(history_id, term_id, revision), lineage) is Ancestry.DIVERGED
