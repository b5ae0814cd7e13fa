"""Decides which generation of an archive a cluster writes to, so that two histories never mix.

A generation is the part of an archive that holds one history.  A cluster that contradicts its archive, as
after a restore, begins a new generation.  If a compaction has made the comparison impossible, the generation
continues after an `UnprovenBoundary`: a marker across which no changes are replayed.  The checks return a
`Mismatch` with the reason, or None if the cluster continues the generation.

A catalog lists a generation's files.  Its notes are metadata: an `Origin` names the history and the term that
made a revision, and `Resumed` says that a generation was continued after a later one began.
"""

import logging
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from kvclient._services.client import Client
from kvclient._services.history import NoHistoryError
from kvclient.errors import ClientClosedError, CompactedError, KvClientError, PermissionDeniedError
from kvclient.history import Ancestry, Position, ancestry
from kvclient.keys import everything

from kvtools.backup.archive import Archive, Manifest
from kvtools.backup.catalog import Catalog, Point
from kvtools.backup.clock import end_of_second
from kvtools.backup.digests import could_lead_to, digests_of
from kvtools.backup.listing import History
from kvtools.backup.notes import KeysDigest, Origin, Resumed, UnprovenBoundary
from kvtools.backup.restoring import replayed
from kvtools.changes.continuity import HASH_TIMEOUT_S, Cause, Mark, Mismatch, check, digest_at, history_of
from kvtools.changes.errors import BackupError, DamagedFileError
from kvtools.changes.reader import current
from kvtools.changes.threads import in_thread

__all__ = ["VerifiedConnection", "check_cluster", "check_end", "join"]

logger = logging.getLogger(__name__)

#: How many of the latest generations `join` compares with the cluster.  Each comparison may have to download
#: a snapshot and replay its changes.
_TRIED_GENERATIONS: Final = 4
#: How many keys are compared if the archive's end is compacted.  Each may have a large value.
_SAMPLED_KEYS: Final = 32


class VerifiedConnection(NamedTuple):
    """A pinned client (one that never reconnects) whose cluster is proven to continue a generation.

    The proof holds as long as the connection is open.  The client's owner may close it at any time.
    """

    client: Client
    generation: int


async def join(
    client: Client, archive: Archive, scratch: Path | None = None, witness: VerifiedConnection | None = None
) -> Catalog:
    """Return the generation that the cluster continues, or begin one.  The client must be pinned.

    Raises:
        ForeignArchiveError: The archive belongs to a cluster with another ID.
        BackupError: The archive is encrypted, and new files would not be.
    """
    cluster_id = (await current(client)).cluster_id
    catalogs = await in_thread(lambda: archive.catalogs(cluster_id))
    newest = catalogs[-1]
    snapshots = [file for catalog in catalogs for file in catalog.with_manifest]
    if snapshots and snapshots[-1].name.endswith(".age") and not archive.has_key:
        raise BackupError(
            f"{archive.store} is encrypted, but no key was given. To stop encrypting, use another folder"
        )

    async def add_note(catalog: Catalog, note: UnprovenBoundary | Resumed) -> Catalog:
        if note in catalog.notes(type(note)):
            return catalog
        await in_thread(partial(archive.generation(catalog.generation).put_note, cluster_id, note))
        return await in_thread(lambda: archive.catalog(generation=catalog.generation))

    async def find_mismatch(catalog: Catalog) -> Mismatch | None:
        if witness is not None and witness.generation == catalog.generation and not catalog.history_ids:
            with suppress(KvClientError, ClientClosedError):
                # The witness connection is still open, so the cluster has not been replaced and needs no full
                # comparison.  But a clone may have added files since, so check that the archive's end doesn't
                # contradict the cluster.
                manifest = await in_thread(lambda: _manifest_at(archive, catalog, catalog.last_revision))
                mismatch = await check(
                    witness.client,
                    _position_of(catalog, catalog.end, manifest)._replace(cluster_id=cluster_id),
                )
                return None if mismatch is None or mismatch.cause is Cause.UNPROVEN else mismatch
        return await check_end(client, archive, catalog, scratch)

    if (mismatch := await find_mismatch(newest)) is None:
        return newest
    if mismatch.cause is Cause.UNPROVEN:
        logger.warning("%s; backups continue from a new snapshot", mismatch.text)
        return await add_note(newest, UnprovenBoundary(newest.last_snapshot_number, newest.last_number))
    # Try the earlier generations too.  Otherwise a cluster and its clone would each begin a generation with
    # every backup.
    for earlier in reversed(catalogs[-_TRIED_GENERATIONS:-1]):
        # Revision 1 is an empty store, which every cluster would match.
        if (end := earlier.last_revision) <= 1:
            continue
        if earlier_mismatch := await find_mismatch(earlier):
            if earlier_mismatch.cause is not Cause.UNPROVEN or not await _sample_matches(
                client, archive, earlier, end, scratch
            ):
                continue
            await add_note(earlier, UnprovenBoundary(earlier.last_snapshot_number, earlier.last_number))
        text = "this cluster continues generation %d, but a copy of it has written generation %d of %s"
        logger.warning(text, earlier.generation, newest.generation, archive.store)
        if max(earlier.generation, earlier.resumed_after_generation) < newest.generation:
            files_written = 0 if await _current_term_wrote(client, earlier) else newest.files_written
            return await add_note(earlier, Resumed(newest.generation, files_written))
        return await in_thread(partial(archive.catalog, generation=earlier.generation))
    has_clone = await _current_term_wrote(client, newest) or await _diverged_before_archived(
        client, newest, mismatch
    )
    new_catalog = await in_thread(partial(archive.begin_generation, catalogs, mismatch.text))
    if has_clone:
        await add_note(newest, Resumed(new_catalog.generation, 0))
    logger.warning(
        "%s; backups continue in generation %d, and the earlier ones stay",
        mismatch.text,
        new_catalog.generation,
    )
    # Check again, because another writer may have begun the same generation concurrently.
    return await join(client, archive, scratch)


async def _current_term_wrote(client: Client, catalog: Catalog) -> bool:
    """Whether the generation has a revision from the cluster's current leader term.

    If so, the cluster has not been restored since that revision, because a restart from other disks begins a
    new term.  Any conflicting files must then come from a clone that runs at the same time.
    """
    status = await history_of(client)
    term_id = status.lineage.terms[-1].id if status else 0
    return term_id != 0 and any(origin.term_id == term_id for origin in catalog.notes(Origin))


async def _diverged_before_archived(client: Client, catalog: Catalog, mismatch: Mismatch) -> bool:
    """Whether the cluster had already diverged while the generation was still being written.

    That is the case if the cluster's own write at the generation's last revision is older than the
    generation's last file.  The two histories then ran concurrently, so one of them is a clone.
    """
    if mismatch.cause is Cause.DIFFERENT:
        with suppress(NoHistoryError):
            for stamp in await client.history.stamps(catalog.end.revision, catalog.end.revision):
                return stamp.time_ms > 0 and end_of_second(stamp.time_ms) < History(catalog).end_ms
    return False


async def check_end(
    client: Client, archive: Archive, catalog: Catalog, scratch: Path | None = None
) -> Mismatch | None:
    """Return None if the cluster is proven to have everything that a generation has."""
    if catalog.cluster_id is None:
        return None
    end = catalog.end
    if len(ids := catalog.last_history_ids) > 1:
        # Two history IDs are fine if one is the parent of the other.  Version 0.3.0 didn't record that in a
        # `Branch` note, so ask the cluster.
        status = await history_of(client)
        if status is None or ids != {status.lineage.id, status.lineage.parent_id}:
            return Mismatch(
                Cause.OTHER_HISTORY, f"two timelines were written to generation {catalog.generation}"
            )
    mismatch = await _check_revision(client, archive, catalog, end, scratch)
    if mismatch and mismatch.cause is Cause.BRANCHED:
        # A cluster forgets its earlier terms when it takes over from a source, or is recovered.  So compare
        # the keys instead.
        return await _check_revision(client, archive, catalog, end._replace(history_id=0, term_id=0), scratch)
    return mismatch


async def check_cluster(client: Client, archive: Archive, generation: int, revision: int) -> Mismatch | None:
    """Return None if an archived revision is proven to be in the cluster's history, or in its parent's."""
    catalog = await in_thread(lambda: archive.catalog_for(Point(generation=generation)))
    origins = [origin for origin in catalog.notes(Origin) if origin.history_id]
    earlier = [origin._replace(revision=revision) for origin in origins if origin.revision <= revision]
    # A cluster that has a later revision of the generation has this one too.
    later = [origin for origin in origins if origin.revision > revision]
    mismatches = []
    for origin in [*(earlier[-1:] or [Origin(revision, 0, 0, 0)]), *later[:1], *later[1:][-1:]]:
        try:
            mismatch = await _check_revision(client, archive, catalog, origin._replace(auth_revision=0), None)
        except PermissionDeniedError:
            mismatch = Mismatch(
                Cause.UNPROVEN, "this user may not read enough to compare the cluster with the archive"
            )
        if mismatch is None or mismatch.cause is Cause.BRANCHED:
            return None
        mismatches.append(mismatch)
    return mismatches[0]


async def _check_revision(
    client: Client, archive: Archive, catalog: Catalog, origin: Origin, scratch: Path | None
) -> Mismatch | None:
    """Return None if the cluster is proven to have the archive's version of ``origin.revision``."""

    async def same_keys(revision: int) -> bool | None:
        if manifest and manifest.hash:
            with suppress(CompactedError):
                answer = await client.maintenance.hash_kv(revision=revision, timeout_s=HASH_TIMEOUT_S)
                if answer.hash == manifest.hash.value:
                    return True
        if not archive.can_read:
            return await _matches_stored_digest(client, catalog, revision)
        point = Point(revision)
        if not catalog.has(point):
            return None
        if (expected := await digest_at(client, revision)) is None:
            return (
                False if await _sample_matches(client, archive, catalog, revision, scratch) is False else None
            )
        with suppress(BackupError):  # damage must not prevent the backup that replaces the file
            digests = await in_thread(
                lambda: replayed(archive, point, digests_of, catalog=catalog, scratch=scratch)
            )
            return digests.result == expected
        return None

    revision, _, history_id, term_id = origin
    manifest = await in_thread(lambda: _manifest_at(archive, catalog, revision))
    mismatch = await check(client, _position_of(catalog, origin, manifest), same_keys)
    status = await history_of(client) if mismatch and mismatch.cause is Cause.UNPROVEN else None
    if status and ancestry(Position(history_id, term_id, revision), status.lineage) is Ancestry.DIVERGED:
        text = f"another leader made the source's revision {revision}: it is a clone, or has older disks"
        return Mismatch(Cause.DIFFERENT, text)
    return mismatch


def _position_of(catalog: Catalog, origin: Origin, manifest: Manifest | None) -> Mark:
    revision, auth_revision, history_id, term_id = origin
    last = catalog.last_segment
    last_file = manifest or (last if last and last.last == revision else None)
    fingerprint = last_file.fingerprint if last_file else 0
    return Mark(catalog.cluster_id or 0, revision, history_id, term_id, fingerprint, auth_revision)


async def _sample_matches(
    client: Client, archive: Archive, catalog: Catalog, revision: int, scratch: Path | None
) -> bool | None:
    """Compare a sample of the cluster's keys with the backup.  Return None if that is impossible.

    The sample has only keys created up to ``revision``, so the backup must contain them.  This works even if
    that revision is compacted.
    """
    pairs = (await client.range(everything(), max_create_revision=revision, limit=_SAMPLED_KEYS)).kvs
    compare = partial(could_lead_to, pairs)
    with suppress(BackupError):
        if pairs:
            return await in_thread(
                lambda: replayed(archive, Point(revision), compare, catalog=catalog, scratch=scratch)
            )
    return None


async def _matches_stored_digest(client: Client, catalog: Catalog, revision: int) -> bool | None:
    """Compare the cluster's keys with the digest in a `KeysDigest` note.  Return None if impossible."""
    stored_digests = {note.digest for note in catalog.notes(KeysDigest) if note.revision == revision}
    if not stored_digests or (digest := await digest_at(client, revision)) is None:
        return None
    return stored_digests == {digest}


def _manifest_at(archive: Archive, catalog: Catalog, revision: int) -> Manifest | None:
    for snapshot in reversed(catalog.snapshots):
        if snapshot.revision == revision:
            with suppress(DamagedFileError):
                return archive.generation(catalog.generation).manifest(snapshot)
    return None
