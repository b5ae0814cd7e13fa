"""Reads the pairs of a prefix at a revision, from an archive or from the cluster."""

import asyncio
import heapq
from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import AsyncExitStack, aclosing, suppress
from itertools import chain, groupby
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple

from grpc import aio
from kvclient._services.client import Client
from kvclient.keys import prefix as prefix_range
from kvclient.methods import RANGE, RANGE_STREAM
from kvclient.tokens import token_metadata
from kvnode.backup.replay import Replay
from kvnode.mvcc.records import key_of_record, parse_record
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.pb.rpc_pb2 import RangeRequest, RangeResponse, RangeStreamResponse
from kvnode.storage.keyspace import REVISION_PREFIX, is_seal_key, split_revision_key

from kvtools.backup.archive import Archive, Progress
from kvtools.backup.catalog import Point, Window
from kvtools.backup.plan import Plan
from kvtools.backup.restoring import replayed
from kvtools.backup.rollback.spool import ITEM_BYTES, RUN_BYTES, Spool

__all__ = ["DesiredState", "Version", "from_archive", "from_history", "latest_versions", "read_prefix"]

#: A key and its serialized pair, which is empty for a deletion.
Version = tuple[bytes, bytes]

#: A server may count all keys before it sends the first ones.
_READ_TIMEOUT_S: Final = 60.0
_MAX_PAGE_KEYS: Final = 1000
_PAGE_BYTES: Final = 4 << 20


class DesiredState(NamedTuple):
    """An earlier state of a prefix.  Its pairs are in key order, and can be read once."""

    revision: int
    pairs: Iterator[KeyValue]
    #: The archive's generation that has it; 0 for the cluster's own history.
    generation: int = 0


def from_archive(
    archive: Archive,
    point: Point | Plan,
    prefix: bytes,
    spool: Spool[Version],
    *,
    scratch: Path | None = None,
    on_progress: Progress = None,
) -> DesiredState:
    """Copy the prefix into ``spool``.  This blocks, and raises the same errors as a restore."""

    def collect(replay: Replay, window: Window) -> DesiredState:
        versions = (
            (key, b"" if split_revision_key(db_key)[2] else record)
            for db_key, record in replay.records()
            if db_key.startswith(REVISION_PREFIX)
            and not is_seal_key(db_key)
            and (key := key_of_record(record)).startswith(prefix)
        )
        return DesiredState(replay.revision, _pairs(latest_versions(versions, spool)), window.generation)

    return replayed(archive, point, collect, scratch=scratch, on_progress=on_progress)


async def from_history(client: Client, revision: int, prefix: bytes, spool: Spool[Version]) -> DesiredState:
    """Copy the prefix into ``spool``.  Raises CompactedError if the revision is gone before that is done."""
    start = spool.end
    async with aclosing(read_prefix(client, prefix, revision)) as pages:
        async for page in pages:
            # Store whole pages, because they are already sorted.
            spool.append([(page.kvs[0].key, page.SerializeToString())])
    stored = (RangeResponse.FromString(data).kvs for _, data in spool.read(start, spool.end))
    return DesiredState(revision, chain.from_iterable(stored))


def latest_versions(
    versions: Iterable[Version], spool: Spool[Version], run_bytes: int = RUN_BYTES
) -> Iterator[Version]:
    """Read all versions now, and return the last one of each key, in key order: an external merge sort."""
    runs = [spool.append_sorted(run.items(), lambda item: len(item[1])) for run in _runs(versions, run_bytes)]
    newest_first = [spool.read(*run) for run in reversed(runs)]
    return (next(same) for _, same in groupby(heapq.merge(*newest_first, key=itemgetter(0)), itemgetter(0)))


async def read_prefix(client: Client, prefix: bytes, revision: int) -> AsyncGenerator[RangeResponse, None]:
    """Yield the pairs of a prefix in key order.

    RangeStream is preferred: it limits the bytes per message, whereas each paginated Range makes the server
    count all remaining keys.  Pagination is the fallback if the server lacks RangeStream, or the stream
    fails.
    """
    keys = prefix_range(prefix)
    request = RangeRequest(key=keys.key, range_end=keys.range_end, revision=revision)
    with suppress(aio.AioRpcError, TimeoutError):
        async with aclosing(_stream(client, request)) as pages:
            async for page in pages:
                if page.kvs:
                    yield page
                    request.key = page.kvs[-1].key + b"\0"
        return
    request.limit = 1
    while (page := await client.call(RANGE, request, timeout_s=_READ_TIMEOUT_S)).kvs:
        yield page
        request.key = page.kvs[-1].key + b"\0"
        fitting = len(page.kvs) * _PAGE_BYTES // page.ByteSize() + 1
        request.limit = min(4 * request.limit, fitting, _MAX_PAGE_KEYS)


async def _stream(client: Client, request: RangeRequest) -> AsyncGenerator[RangeResponse, None]:
    metadata = aio.Metadata(*token_metadata(await client.tokens.current()))
    async with AsyncExitStack() as stack:
        channel, _ = await client._connections.channel(stack, is_download=True)
        start = channel.unary_stream(RANGE_STREAM.path, RANGE_STREAM.serialize, RANGE_STREAM.deserialize)
        call = start(request, metadata=metadata)
        try:
            while isinstance(
                part := await asyncio.wait_for(call.read(), _READ_TIMEOUT_S), RangeStreamResponse
            ):
                yield part.range_response
        finally:
            call.cancel()


def _runs(versions: Iterable[Version], run_bytes: int) -> Iterator[dict[bytes, bytes]]:
    run = {}
    size_bytes = 0
    for key, record in versions:
        run[key] = record
        size_bytes += len(key) + len(record) + ITEM_BYTES
        if size_bytes >= run_bytes:
            yield run
            run.clear()
            size_bytes = 0
    yield run


def _pairs(versions: Iterable[Version]) -> Iterator[KeyValue]:
    return (parse_record(record) for _, record in versions if record)
