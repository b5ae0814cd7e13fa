"""Lets one writer at a time add segments, without needing a lock from the store.

A segment is a numbered file of changes.  A claim is an empty file whose name says which process writes the
next segments.

Claims are numbered, and the highest wins.  A writer checks for a higher claim before each upload.  So after a
takeover, the former writer can finish at most the one upload that it had begun, however long it was frozen.
The store then has two segments with the same number: the former writer's last and the new writer's first.
The new claim holds the digest of the new writer's segment, so readers know which one to ignore.
"""

import asyncio
import secrets
from contextlib import suppress
from functools import partial
from typing import Final

from kvclient._services.client import Client
from kvclient.errors import KvClientError
from kvclient.history import position_of
from kvnode.pb.history_pb2 import Lineage

from kvtools.backup.archive import Archive
from kvtools.backup.names import Segment, digest_in
from kvtools.backup.notes import Claim, Origin
from kvtools.changes.continuity import history_of
from kvtools.changes.errors import BackupError
from kvtools.changes.threads import in_thread

__all__ = ["ClaimGuard", "SupersededError", "take_over"]

#: If the cluster hangs, the upload of its last changes is delayed by this long.
_STATUS_TIMEOUT_S: Final = 2.0
#: Minimum time between the status requests of `learn_term`.  It is shorter than an election, but long enough
#: to add no load to a busy cluster.
_STATUS_INTERVAL_S: Final = 0.1


class SupersededError(BackupError):
    """Another process has written to the archive, so this one must discard its buffered changes."""


def take_over(
    archive: Archive, cluster_id: int, end: Segment, previous_claim: Claim | None
) -> tuple[Claim, Segment]:
    """Become the writer after the segment ``end``.  Return the claim, and its first segment, which is empty.

    Raises:
        SupersededError: The archive has changed since it was listed.
    """
    first = Segment(end.number + 1, end.last, end.last, end.time_ms, end.fingerprint)
    name, data = archive.pack_segment(cluster_id, first, ())
    sequence = previous_claim.sequence + 1 if previous_claim else 1
    former_digest = digest_in(end.name) if end.name else 0
    claim = Claim(sequence, secrets.randbits(32), first.number, digest_in(name), former_digest)
    archive.put_note(cluster_id, claim)
    catalog = archive.catalog(generation=1)
    if catalog.last_number != end.number or catalog.notes(Claim)[-1:] != [claim]:
        raise SupersededError(f"another process is writing to {archive.store}")
    archive.store.put(name, data)
    return claim, first._replace(name=name)


class ClaimGuard:
    """Checks before each upload that the writer's claim still holds.

    It also stores the segment's `Origin`: the IDs of the history and the term that made its last revision.
    ``client`` must be pinned (never reconnect), and use the connection from which the writer reads.
    """

    def __init__(self, client: Client, archive: Archive, cluster_id: int, claim: Claim) -> None:
        self._client = client
        self._archive = archive
        self._cluster_id = cluster_id
        self._claim = claim
        self._origin = Origin(0, 0, 0, 0)
        #: The cluster's history ID, and the ID of the term that made each revision.
        self._lineage: Lineage | None = None
        self._refreshed_s = 0.0

    async def learn_term(self, revision: int) -> None:
        """Fetch the term of a new revision now, because the member may be gone by the time of the upload."""
        is_due = asyncio.get_running_loop().time() > self._refreshed_s + _STATUS_INTERVAL_S
        if (lineage := self._lineage) and revision > lineage.revision and is_due:
            with suppress(KvClientError, TimeoutError):
                await self._refresh_lineage()
            self._refreshed_s = asyncio.get_running_loop().time()

    async def admit(self, segment: Segment, auth_revision: int) -> None:
        """Store the segment's `Origin`, or raise SupersededError if the segment may not be uploaded."""
        writers = await in_thread(partial(self._archive.list_notes, self._cluster_id, "writers"))
        if writers.notes(Claim)[-1:] != [self._claim]:
            raise SupersededError(f"another process has taken over {self._archive.store}")
        with suppress(KvClientError, TimeoutError):
            await self.note_origin(segment.last, auth_revision)
            return
        # The cluster is unreachable.  Meanwhile it may have been restored to the archive's last revision, and
        # another process may have archived a snapshot of the new history.  Uploading our buffered changes
        # would then mix two histories.  Such a snapshot shows as a later `Origin` note that is not ours.
        notes = await in_thread(partial(self._archive.list_notes, self._cluster_id, "notes"))
        for origin in notes.notes(Origin):
            is_ours = origin == self._origin or 0 != origin.term_id == self._origin.term_id
            if origin.revision > segment.after and not is_ours:
                raise SupersededError(f"{self._archive.store} has a newer snapshot")
        if self._lineage is not None:
            await self._store_origin(segment.last, auth_revision)

    async def note_origin(self, revision: int, auth_revision: int) -> None:
        await self._refresh_lineage()
        await self._store_origin(revision, auth_revision)

    async def _refresh_lineage(self) -> None:
        async with asyncio.timeout(_STATUS_TIMEOUT_S):
            status = await history_of(self._client)
        if status and (self._lineage is None or status.lineage.revision >= self._lineage.revision):
            self._lineage = status.lineage

    async def _store_origin(self, revision: int, auth_revision: int) -> None:
        """Store the revision's origin, unless the previous origin note still applies."""
        lineage = self._lineage
        history_id, term_id, _ = (
            position_of(lineage, min(revision, lineage.revision)) if lineage else (0, 0, 0)
        )
        origin = Origin(revision, auth_revision or self._origin.auth_revision, history_id, term_id)
        if origin != self._origin._replace(revision=revision):
            parent_id = lineage.parent_id if lineage else 0
            await in_thread(partial(self._archive.put_origin, self._cluster_id, origin, parent_id))
            self._origin = origin
