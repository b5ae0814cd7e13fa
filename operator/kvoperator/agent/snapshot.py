"""`kvoperator agent snapshot`: stream a snapshot from the members to a volume or a bucket.

The snapshot isn't buffered on a local disk. The agent checks every byte with the checksums of the snapshot
format, so a snapshot that it reports as taken can be restored.
"""

import asyncio
import hashlib
import queue
import time
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing
from dataclasses import dataclass
from itertools import chain
from math import inf
from typing import Final

from kvclient import ConnectionFailedError, KvClientError, TlsConfig
from kvclient._services.client import Client
from kvclient._services.maintenance import SnapshotChunk
from kvclient.tokens import Credentials
from kvtools.stores import Key, pack, unpack

from kvoperator.agent.errors import AgentError
from kvoperator.agent.places import Place
from kvoperator.model.snapshot import WRITE_ONLY

__all__ = ["SnapshotResult", "take_snapshot"]

_MAX_QUEUED_CHUNKS: Final = 8
_TIMEOUT_S: Final = 10.0
_RECONNECT_S: Final = 0.5


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotResult:
    """``sha256`` is the checksum of the whole file, as ``sha256sum`` prints it."""

    bytes: int
    sha256: str
    revision: int
    cluster_id: int
    is_write_only: bool = False
    """The agent may not read the file, so it can't keep it in a second run."""

    def to_json(self) -> dict[str, object]:
        return {
            "bytes": self.bytes,
            "sha256": self.sha256,
            "revision": self.revision,
            "clusterID": f"{self.cluster_id:x}",
            **({WRITE_ONLY: True} if self.is_write_only else {}),
        }


async def take_snapshot(
    endpoint: str,
    place: Place,
    *,
    cluster_id: int | None = None,
    tls: TlsConfig | None = None,
    credentials: Credentials | None = None,
    key: Key | None = None,
    compress: bool = False,
    keeps_existing: bool = False,
    patient_until_s: float = -inf,
) -> SnapshotResult:
    """Take a snapshot and store it at ``place``.

    Args:
        endpoint: Client URLs, separated by commas.
        cluster_id: ID that the cluster must have. None accepts any cluster.
        keeps_existing: If the file exists, check and report it instead.
        patient_until_s: Until this time of `time.monotonic`, a connection that fails is tried again.
    Raises:
        AgentError: the members failed, or another cluster answered.
        StoreError: the snapshot can't be written to ``place``.
    """
    # Reads the members' snapshot format. Imported here because only this command needs it.
    from kvnode.storage.errors import SnapshotError
    from kvnode.storage.snapshots import SnapshotHeader, SnapshotReader

    if keeps_existing and await asyncio.to_thread(place.exists):
        return await asyncio.to_thread(_stored_snapshot, place, key, cluster_id)
    reader = SnapshotReader("the stream", allows_digest=True)

    async def checked() -> AsyncGenerator[SnapshotChunk]:
        try:
            async with (
                Client(endpoint.split(","), tls=tls, credentials=credentials, timeout_s=_TIMEOUT_S) as client,
                aclosing(client.maintenance.snapshot()) as chunks,
            ):
                await _reach_current_member(client, patient_until_s)
                async for chunk in chunks:
                    reader.feed(chunk.data)
                    yield chunk
            headers.append(reader.finish().header)
        except KvClientError as error:
            raise AgentError(f"the members didn't send a snapshot: {error}") from error
        except SnapshotError as error:
            raise AgentError(f"the members' snapshot is damaged: {error}") from error
        if cluster_id not in (None, actual_id := headers[0].cluster_id):
            raise AgentError(f"{endpoint} belongs to cluster {actual_id:x}, not to cluster {cluster_id:x}")

    headers: list[SnapshotHeader] = []
    size, sha256 = await _write(checked(), place, key, compress)
    return SnapshotResult(
        bytes=size,
        sha256=sha256,
        revision=headers[0].revision,
        cluster_id=headers[0].cluster_id,
        is_write_only=keeps_existing and not await asyncio.to_thread(place.exists),
    )


def _stored_snapshot(place: Place, key: Key | None, cluster_id: int | None) -> SnapshotResult:
    """Read the whole file. A store shows a file only once it is complete."""
    from kvnode.storage.errors import SnapshotError
    from kvnode.storage.snapshots import SnapshotReader

    reader, digest, size = SnapshotReader(str(place), allows_digest=True), hashlib.sha256(), 0

    def pieces() -> Iterator[bytes]:
        nonlocal size
        for piece in place.pieces():
            digest.update(piece)
            size += len(piece)
            yield piece

    try:
        for piece in unpack(pieces(), key, name=str(place)):
            reader.feed(piece)
        header = reader.finish().header
    except SnapshotError as error:
        raise AgentError(f"{place} exists and is left unchanged, but it is damaged: {error}") from error
    if cluster_id not in (None, header.cluster_id):
        raise AgentError(f"{place} exists, and is a snapshot of cluster {header.cluster_id:x}")
    sha256, expected = digest.hexdigest(), place.checksum()
    if expected is None:
        place.write_checksum(sha256)  # the earlier agent was stopped just before this
    elif expected != sha256:
        raise AgentError(f"{place} exists and is left unchanged, but it doesn't match its checksum")
    return SnapshotResult(bytes=size, sha256=sha256, revision=header.revision, cluster_id=header.cluster_id)


async def _reach_current_member(client: Client, patient_until_s: float) -> None:
    """A member that is cut off has old data. After a failed read, the client looks for another one.

    Without a quorum, any member's data is worth saving.
    """
    reads_left = 3
    while reads_left:
        try:
            await client.cluster.list_members(timeout_s=3)
            return
        except KvClientError as error:
            if isinstance(error, ConnectionFailedError) and time.monotonic() < patient_until_s:
                await asyncio.sleep(_RECONNECT_S)
            else:
                reads_left -= 1


async def _write(
    chunks: AsyncGenerator[SnapshotChunk], place: Place, key: Key | None, compress: bool
) -> tuple[int, str]:
    """Hand the chunks to a thread that writes them. If cancelled, wait until the thread has cleaned up."""
    loop = asyncio.get_running_loop()
    free_slots = asyncio.Semaphore(_MAX_QUEUED_CHUNKS)
    chunk_queue: queue.SimpleQueue[SnapshotChunk | Exception | None] = queue.SimpleQueue()

    async def receive() -> None:
        try:
            async with aclosing(chunks):
                async for chunk in chunks:
                    chunk_queue.put(chunk)
                    await free_slots.acquire()
            chunk_queue.put(None)
        except Exception as error:
            chunk_queue.put(error)

    def received() -> Iterator[SnapshotChunk]:
        while (chunk := chunk_queue.get()) is not None:
            if isinstance(chunk, Exception):
                raise chunk
            loop.call_soon_threadsafe(free_slots.release)
            yield chunk

    def write() -> tuple[int, str]:
        rest = received()
        first = next(rest)
        pieces = (chunk.data for chunk in chain([first], rest))
        return place.write(pack(pieces, key, compress=compress), first.remaining_bytes)

    receiver = asyncio.create_task(receive())
    writer = loop.run_in_executor(None, write)
    try:
        return await asyncio.shield(writer)
    finally:
        receiver.cancel()
        chunk_queue.put(AgentError("the agent was stopped"))
        await asyncio.gather(receiver, writer, return_exceptions=True)
