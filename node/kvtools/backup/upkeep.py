"""Verifies an archive with a test restore, called a proof, and deletes its expired files.

One task does both, so that no file is deleted while a proof reads it.
"""

import asyncio
import logging
import time
from itertools import pairwise
from typing import Final

from kvnode.backoff import Backoff

from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Catalog
from kvtools.backup.status import FAILURES, Settings, Status
from kvtools.backup.unproven import Reason, Unproven
from kvtools.backup.verify import prove
from kvtools.changes.errors import BackupError
from kvtools.changes.threads import in_thread, wait_for_event

__all__ = ["Upkeep"]

logger = logging.getLogger(__name__)

_FIRST_RETRY_S: Final = 60.0
_MAX_RETRY_S: Final = 3600.0


class Upkeep:
    """Runs proofs and applies the retention, after each snapshot or on a schedule."""

    def __init__(self, archive: Archive, settings: Settings, status: Status) -> None:
        self._archive = archive
        self._settings = settings
        self._status = status
        #: Set this after each snapshot.
        self.has_new_snapshot = asyncio.Event()
        self._has_proven = False

    async def run_once(self) -> None:
        """Prove the archive if the settings say so, and apply the retention."""
        await self._prune(await self._prove() if self._settings.proves else None)

    async def run(self) -> None:
        """Work until cancelled.  A failed deletion is retried after the next snapshot or proof."""
        settings, status = self._settings, self._status
        is_unproven = status.snapshot is not None and status.proven_ms < status.snapshot.time_ms
        retry_at_s = 0.0
        backoff = Backoff(_FIRST_RETRY_S, _MAX_RETRY_S)
        while True:
            has_new_snapshot = self.has_new_snapshot.is_set()
            self.has_new_snapshot.clear()
            is_unproven |= has_new_snapshot
            wait_s = _MAX_RETRY_S
            proven_catalog = None
            if settings.proves and status.snapshot is not None:
                if "proof" in status.errors:
                    wait_s = 0 if has_new_snapshot else retry_at_s - time.monotonic()
                elif settings.proof_schedule is not None:
                    wait_s = settings.proof_schedule.wait_s(status.proven_ms, self._status.clock.now_ms())
                elif is_unproven:
                    wait_s = 0
            if wait_s <= 0:
                try:
                    proven_catalog = await self._prove()
                except FAILURES as error:
                    status.note_failure("proof", error)
                    retry_at_s = time.monotonic() + backoff.take_s()
                else:
                    status.note_success("proof")
                    is_unproven = False
                    backoff.reset()
            if (has_new_snapshot or proven_catalog) and "proof" not in status.errors:
                try:
                    await self._prune(proven_catalog)
                except FAILURES as error:
                    status.note_failure("prune", error)
                else:
                    status.note_success("prune")
            elif wait_s > 0:
                await wait_for_event(self.has_new_snapshot, min(wait_s, _FIRST_RETRY_S / 2))

    def _list(self) -> Catalog:
        return self._archive.catalog(generation=self._status.generation)

    async def _prove(self) -> Catalog:
        """Prove only the files that retention keeps.  A damaged old file must not block its own deletion."""
        catalog = await in_thread(self._list)
        await in_thread(lambda: self._check_scratch_space(catalog))
        oldest_kept = self._settings.retention.oldest_kept(catalog, self._status.clock.now_ms())
        retained = catalog if oldest_kept is None else catalog.since(oldest_kept)
        # If files are missing, begin the proof at the next snapshot, which doesn't need them.
        lost_snapshots = retained.without_data
        for later, window in pairwise(retained.windows()):
            if window.lacks_files or window.snapshot.name in lost_snapshots:
                logger.warning(
                    "files are missing before the snapshot of revision %d", later.snapshot.revision
                )
                retained = retained.since(later.snapshot)
                break
        # A routine proof only samples the files from before the previous proof.  But that proof may have been
        # run by version 0.2.0, which didn't check for mixed histories.  So if the archive has segments of
        # that version, the first proof of this process reads everything.
        has_old_segments = any(segment.number <= retained.unclaimed for segment in retained.segments[:1])
        since_ms = None if has_old_segments and not self._has_proven else self._status.proven_ms
        scratch = self._settings.scratch
        unproven_ranges = list[Unproven]()
        proof = await in_thread(
            lambda: prove(
                self._archive,
                catalog=retained,
                scratch=scratch,
                since_ms=since_ms,
                on_unproven=unproven_ranges.append,
            )
        )
        for revisions in unproven_ranges:
            logger.warning("%s", revisions)
        self._has_proven = True
        self._status.unreadable = [
            revisions for revisions in unproven_ranges if revisions.reason is Reason.OTHER_KEY
        ]
        self._status.proven_ms = self._status.clock.now_ms()
        logger.info("restored revision %d, and its hash is the cluster's", proof.restored_revision)
        return catalog

    def _check_scratch_space(self, catalog: Catalog) -> None:
        """Refuse a proof that would exceed the pod's ephemeral storage.

        An eviction would interrupt the backup, and the next pod would begin the same proof.
        """
        if (limit := self._settings.scratch_bytes) and catalog.snapshots:
            manifest = self._archive.generation(catalog.generation).manifest(catalog.snapshots[-1])
            if (needed := 2 * max(manifest.data_bytes, manifest.size_bytes)) > limit:
                raise BackupError(
                    f"it needs up to {needed >> 20} MiB, but the pod may use only {limit >> 20} MiB of"
                    " ephemeral storage. Set spec.backup.proof.storageClassName"
                )

    async def _prune(self, proven_catalog: Catalog | None) -> None:
        if deleted := await in_thread(
            lambda: self._archive.prune(
                self._settings.retention, self._status.clock.now_ms(), proven_catalog or self._list()
            )
        ):
            logger.info("deleted %d old files", len(deleted))
            await self._status.refresh(self._archive)
