"""Tells whether a cluster still has the history that its archive has.

The cluster's ID doesn't tell: it stays when a cluster is recreated with the same flags, or goes back to an
older copy of its disk.
"""

import zlib
from contextlib import suppress
from typing import Final

from kvclient.client import Client
from kvclient.errors import CompactedError

from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Catalog
from kvtools.changes.errors import DamagedFileError, ForeignArchiveError
from kvtools.changes.reader import current, events_at
from kvtools.changes.threads import in_thread

__all__ = ["check_history", "check_revision", "fingerprint_at"]

_ADVICE: Final = "the cluster was recreated or has lost data, and needs a new archive"


async def fingerprint_at(client: Client, revision: int) -> int:
    """Return the CRC-32 of a revision's events, or 0 if the cluster doesn't have them."""
    events = await events_at(client, revision) if revision > 1 else None
    return zlib.crc32(events or b"")


async def check_revision(client: Client, archive: Archive, revision: int, fingerprint: int) -> None:
    """Raise ForeignArchiveError if the cluster lacks an archived revision, or has another in its place."""
    if (now := (await current(client)).revision) < revision:
        raise ForeignArchiveError(
            f"the cluster is at revision {now}, but {archive.store} has reached {revision}: {_ADVICE}"
        )
    if fingerprint and await fingerprint_at(client, revision) not in (0, fingerprint):
        raise ForeignArchiveError(
            f"revision {revision} of the cluster is not the one in {archive.store}: {_ADVICE}"
        )


async def check_history(client: Client, archive: Archive, catalog: Catalog) -> None:
    """Compare the cluster with the archive's last segment and its newest snapshot."""
    for segment in catalog.segments[-1:]:
        await check_revision(client, archive, segment.last, segment.fingerprint)
    if catalog.snapshots:
        newest, fingerprint, mark = catalog.snapshots[-1], 0, 0
        with suppress(DamagedFileError):  # damage must not prevent the backup that replaces the file
            manifest = await in_thread(lambda: archive.manifest(newest))
            fingerprint, mark = manifest.fingerprint, manifest.hash.compact_revision if manifest.hash else 0
        await check_revision(client, archive, newest.revision, fingerprint)
        if mark > 1:
            with suppress(CompactedError):
                await client.range(b"\0", revision=mark - 1, count_only=True)
                raise ForeignArchiveError(
                    f"the cluster has revision {mark - 1}, which in {archive.store} is compacted: {_ADVICE}"
                )
