"""Keeps histories apart: a cluster that is not proven to continue its archive begins a new generation."""

import logging
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from kvclient.client import Client
from kvclient.errors import CompactedError, KvClientError, PermissionDeniedError

from kvtools.backup.archive import Archive, Manifest
from kvtools.backup.catalog import Catalog, Point
from kvtools.backup.digests import digests_of
from kvtools.backup.notes import Keys, Origin
from kvtools.backup.restoring import replayed
from kvtools.changes.continuity import HASH_TIMEOUT_S, Break, Cause, Mark, check, digest_at
from kvtools.changes.errors import BackupError, DamagedFileError
from kvtools.changes.reader import current
from kvtools.changes.threads import in_thread

__all__ = ["Witness", "check_cluster", "check_end", "join"]

logger = logging.getLogger(__name__)


class Witness(NamedTuple):
    """A pinned client that has joined a generation.  While its connection stands, the history is the same."""

    client: Client
    generation: int


async def join(
    client: Client, archive: Archive, scratch: Path | None = None, witness: Witness | None = None
) -> Catalog:
    """Return the generation that the cluster continues, or begin one.  The client must be pinned.

    Raises:
        ForeignArchiveError: The archive belongs to a cluster with another ID.
    """
    cluster_id = (await current(client)).cluster_id
    while True:
        catalog = await in_thread(lambda: archive.catalog(cluster_id))
        if witness is not None and witness.generation == catalog.generation and not catalog.history_ids:
            with suppress(KvClientError):
                await current(witness.client)
                return catalog
        if (found := await check_end(client, archive, catalog, scratch)) is None:
            return catalog
        number = catalog.generation + 1
        await in_thread(archive.mark_generations)
        await in_thread(partial(archive.generation(number).begin, found.text))
        logger.warning("%s; backups go on in generation %d, and the earlier ones stay", found.text, number)


async def check_end(
    client: Client, archive: Archive, catalog: Catalog, scratch: Path | None = None
) -> Break | None:
    """Return None if the cluster is proven to have everything that a generation has."""
    if catalog.cluster_id is None:
        return None
    if len(catalog.history_ids) > 1:
        return Break(Cause.OTHER_HISTORY, f"two histories were written to generation {catalog.generation}")
    origins = catalog.notes(Origin)
    origin = max((each for each in origins if each.history_id), default=Origin(0, 0, 0, 0))
    # An origin is noted before its snapshot or segment, which may still arrive.
    end = origin._replace(
        revision=max(origin.revision, catalog.last_revision),
        auth_revision=max((each.auth_revision for each in origins), default=0),
    )
    return await _check(client, archive, catalog, end, scratch)


async def check_cluster(client: Client, archive: Archive, generation: int, revision: int) -> Break | None:
    """Return None if an archived revision is proven to be in the cluster's history, or in its parent's."""
    catalog = await in_thread(lambda: archive.catalog_for(Point(generation=generation)))
    origins = [each for each in catalog.notes(Origin) if each.history_id]
    earlier = [each._replace(revision=revision) for each in origins if each.revision <= revision]
    # A cluster that has a later revision of the generation has this one too.
    later = [each for each in origins if each.revision > revision]
    verdicts = []
    for origin in [*(earlier[-1:] or [Origin(revision, 0, 0, 0)]), *later[:1]]:
        try:
            found = await _check(client, archive, catalog, origin._replace(auth_revision=0), None)
        except PermissionDeniedError:
            found = Break(
                Cause.UNPROVEN, "this user may not read enough to compare the cluster with the archive"
            )
        if found is None or found.cause is Cause.BRANCHED:
            return None
        verdicts.append(found)
    return verdicts[0]


async def _check(
    client: Client, archive: Archive, catalog: Catalog, origin: Origin, scratch: Path | None
) -> Break | None:
    async def same_keys(revision: int) -> bool | None:
        if manifest and manifest.hash:
            with suppress(CompactedError):
                answer = await client.maintenance.hash_kv(revision=revision, timeout_s=HASH_TIMEOUT_S)
                if answer.hash == manifest.hash.value:
                    return True
        if not archive.can_read:
            return await _has_noted_keys(client, catalog, revision)
        point = Point(revision)
        if not catalog.has(point) or (expected := await digest_at(client, revision)) is None:
            return None
        with suppress(BackupError):  # damage must not prevent the backup that replaces the file
            found = await in_thread(
                lambda: replayed(archive, point, digests_of, catalog=catalog, scratch=scratch)
            )
            return found.result == expected
        return None

    revision, auth_revision, history_id, term_id = origin
    manifest = await in_thread(lambda: _manifest_at(archive, catalog, revision))
    mark = Mark(catalog.cluster_id or 0, revision, history_id, term_id, auth_revision=auth_revision)
    return await check(client, mark, same_keys)


async def _has_noted_keys(client: Client, catalog: Catalog, revision: int) -> bool | None:
    noted = {each.digest for each in catalog.notes(Keys) if each.revision == revision}
    if not noted or (found := await digest_at(client, revision)) is None:
        return None
    return noted == {found}


def _manifest_at(archive: Archive, catalog: Catalog, revision: int) -> Manifest | None:
    for snapshot in reversed(catalog.snapshots):
        if snapshot.revision == revision:
            with suppress(DamagedFileError):
                return archive.generation(catalog.generation).manifest(snapshot)
    return None
