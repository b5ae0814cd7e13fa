"""Sends a folder to the page as the file that `kvctl export` writes."""

from contextlib import aclosing

from kvclient._services.pinned import pinned
from kvclient.keys import prefix
from kvnode.pb.kv_pb2 import KeyValue

from kvtools.console.messages import Answers, RefusedError
from kvtools.console.store import Store
from kvtools.keyfiles.export import export_keys

__all__ = ["export"]


async def export(store: Store, key: bytes, is_yaml: bool = False) -> Answers:
    """Answer with the parts of the file, which is whole only if the call ends without an error."""
    # If the user may read only some keys, the file would still look complete.  Importing it with pruning
    # would then delete all the other keys.
    if not store.sees_all(key):
        raise RefusedError("you may not read all of this folder; export a folder inside it")
    # This read makes the client fail over to a reachable member before the connection is pinned.
    await store.get(prefix(key).key)
    # A pinned client never reconnects.  After a reconnect, the cluster might have been restored from a
    # backup, and have different keys at the same revision.
    async with pinned(store.client) as client:
        counted = await client.range(prefix(key), count_only=True)
        progress = {"scanned": 0, "total": counted.count, "revision": counted.header.revision, "leased": 0}

        def is_permanent(pair: KeyValue) -> bool:
            progress["leased"] += bool(pair.lease)
            return not pair.lease

        pieces = export_keys(
            client,
            key,
            "yaml" if is_yaml else "json",
            revision=counted.header.revision,
            on_progress=lambda count: progress.update(scanned=count),
            includes=is_permanent,
        )
        async with aclosing(pieces):
            async for piece in pieces:
                yield {"text": piece.decode(), **progress}
