"""Sends a folder to the page as the file that `kvctl export` writes."""

from contextlib import aclosing

from kvclient._services.pinned import pinned
from kvclient.keys import prefix

from kvtools.console.messages import Answers, RefusedError
from kvtools.console.store import Store
from kvtools.keyfiles.export import export_keys

__all__ = ["export"]


async def export(store: Store, key: bytes, is_yaml: bool = False) -> Answers:
    """Answer with the parts of the file, which is whole only if the call ends without an error."""
    # A file with a part of the folder would look complete, and an import that prunes would delete the rest.
    if not store.sees_all(key):
        raise RefusedError("you may not read all of this folder; export a folder inside it")
    await store.get(prefix(key).key)  # finds a member that answers
    # One connection, because a cluster that is restored meanwhile may have other keys at this revision.
    async with pinned(store.client) as client:
        counted = await client.range(prefix(key), count_only=True)
        progress = {"scanned": 0, "total": counted.count, "revision": counted.header.revision}
        pieces = export_keys(
            client,
            key,
            "yaml" if is_yaml else "json",
            revision=counted.header.revision,
            on_progress=lambda count: progress.update(scanned=count),
        )
        async with aclosing(pieces):
            async for piece in pieces:
                yield {"text": piece.decode(), **progress}
