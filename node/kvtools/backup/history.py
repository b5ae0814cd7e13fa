"""Keeps the public API of version 0.2.0.  New code uses `generations` and `changes.continuity`."""

from kvclient._services.client import Client

from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Catalog
from kvtools.backup.generations import check_end
from kvtools.changes.continuity import Mark, OtherHistoryError, fingerprint_at, require
from kvtools.changes.reader import current

__all__ = ["check_history", "check_revision", "fingerprint_at"]


async def check_revision(client: Client, archive: Archive, revision: int, fingerprint: int) -> None:
    """Raise ForeignArchiveError unless the cluster has an archived revision."""

    async def accept(_: int) -> bool:
        return True

    mark = Mark((await current(client)).cluster_id, revision, fingerprint=fingerprint)
    await require(client, mark, None if fingerprint else accept)


async def check_history(client: Client, archive: Archive, catalog: Catalog) -> None:
    """Raise ForeignArchiveError unless the cluster continues the archive."""
    if found := await check_end(client, archive, catalog):
        raise OtherHistoryError(found)
