"""Streams a snapshot from a cluster into its archive."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, suppress
from typing import Final

from kvclient.client import Client
from kvclient.errors import CompactedError, KvClientError
from kvclient.maintenance import SnapshotChunk
from kvnode.backup.changes import Hash
from kvnode.storage.errors import SnapshotError
from kvnode.storage.snapshots import SnapshotReader

from kvtools.backup.archive import Archive, Progress
from kvtools.backup.catalog import Snapshot
from kvtools.backup.clock import steady
from kvtools.backup.history import check_history, fingerprint_at
from kvtools.changes.errors import BackupError, ForeignArchiveError
from kvtools.changes.reader import current, now_ms
from kvtools.changes.threads import in_thread

__all__ = ["ask_hash", "take_snapshot"]

_PIECE_BYTES: Final = 1 << 20
#: For a hash, the member reads all its data.
_HASH_TIMEOUT_S: Final = 3600.0


async def take_snapshot(client: Client, archive: Archive, on_progress: Progress = None) -> Snapshot:
    """Add a snapshot to the archive, with the hash that the member has at its revision.

    Raises:
        BackupError, KvClientError, StoreError: The archive has no new snapshot.
    """
    before = await current(client)
    catalog = await in_thread(lambda: archive.catalog(before.cluster_id))
    await check_history(client, archive, catalog)
    revision = (await current(client)).revision
    number = max((each.number for each in (*catalog.snapshots, *catalog.snapshot_data)), default=0) + 1
    former_ms = max((each.time_ms for each in catalog.snapshots[-1:]), default=0)
    async with aclosing(client.maintenance.snapshot()) as chunks:
        first, reader = await anext(chunks), SnapshotReader(allows_digest=True)
        try:
            reader.feed(first.data)
        except SnapshotError:
            raise ForeignArchiveError(f"{first.endpoint} is not kvcluster, so it can't be archived") from None
        header = reader.header
        if header is None or header.cluster_id != before.cluster_id or header.revision < revision:
            raise BackupError(f"the snapshot of {first.endpoint} is behind the cluster; try again")
        snapshot = Snapshot(header.revision, number, catalog.last_number, steady(now_ms(), former_ms))
        queue: asyncio.Queue[bytes | Exception] = asyncio.Queue(4)
        loop = asyncio.get_running_loop()

        def pieces() -> Iterator[bytes]:
            while piece := asyncio.run_coroutine_threadsafe(queue.get(), loop).result():
                if isinstance(piece, Exception):
                    raise piece
                yield piece

        # The hash is asked for at once, before a compaction passes the revision.
        hashing = asyncio.create_task(_identify(client, first.endpoint, header.revision))
        feeding = asyncio.create_task(_feed(first, chunks, queue, on_progress))
        try:
            manifest = await in_thread(
                lambda: archive.put_snapshot_data(
                    header.cluster_id, snapshot, pieces(), first.remaining_bytes
                )
            )
            found, fingerprint = await hashing
        finally:
            hashing.cancel()
            feeding.cancel()
            while not queue.empty():
                queue.get_nowait()
            queue.put_nowait(BackupError("the snapshot was cancelled"))
            await asyncio.gather(hashing, feeding, return_exceptions=True)
    manifest = manifest._replace(hash=found, fingerprint=fingerprint)
    return await in_thread(lambda: archive.put_manifest(snapshot, manifest))


async def ask_hash(client: Client, endpoint: str | None, revision: int) -> Hash | None:
    """Return the cluster's hash at a revision, or None if that is compacted."""
    try:
        answer = await client.maintenance.hash_kv(endpoint, revision=revision, timeout_s=_HASH_TIMEOUT_S)
    except CompactedError:
        return None
    return Hash(revision, answer.compact_revision, answer.hash)


async def _identify(client: Client, endpoint: str, revision: int) -> tuple[Hash | None, int]:
    """Return the hash and the fingerprint of a revision.  A snapshot is worth having without the second."""
    found, fingerprint = await ask_hash(client, endpoint, revision), 0
    with suppress(BackupError, KvClientError):
        fingerprint = await fingerprint_at(client, revision)
    return found, fingerprint


async def _feed(
    first: SnapshotChunk,
    chunks: AsyncIterator[SnapshotChunk],
    queue: "asyncio.Queue[bytes | Exception]",
    on_progress: Progress,
) -> None:
    """Put the snapshot into the queue, and then empty bytes or the error."""
    pending, done, sent = [first.data], len(first.data), 0
    try:
        async for chunk in chunks:
            pending.append(chunk.data)
            done += len(chunk.data)
            if done - sent >= _PIECE_BYTES or chunk.is_digest:
                await queue.put(b"".join(pending))
                pending, sent = [], done
                if on_progress is not None:
                    on_progress(done, chunk.remaining_bytes)
        await queue.put(b"")
    except Exception as error:
        await queue.put(error)
