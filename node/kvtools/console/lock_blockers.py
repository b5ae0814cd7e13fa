"""Finds the key for which the first in a lock's queue still waits.

Every key under ``NAME/`` counts as a place in the queue, even plain data, or the key of the lock ``NAME/x``.
"""

from kvclient._services.client import Client
from kvclient.keys import prefix
from kvnode.pb import kv_pb2, rpc_pb2

__all__ = ["LockBlockers"]


class LockBlockers:
    """Remembers its answers, because the page asks each second, and a search reads the whole prefix."""

    def __init__(self) -> None:
        self._known: dict[tuple[bytes, int], kv_pb2.KeyValue | None] = {}

    async def of(self, client: Client, firsts: dict[bytes, int], *, has_quorum: bool) -> dict[bytes, bytes]:
        """Given each queue's first create revision, return the oldest key of each that has an older one."""
        known = self._known = {first: self._known[first] for first in firsts.items() if first in self._known}
        for first in firsts.items():
            if blocker := known.get(first):
                again = await client.range(blocker.key, keys_only=True, is_serializable=not has_quorum)
                if [record.create_revision for record in again.kvs] != [blocker.create_revision]:
                    known.pop(first, None)
            if first not in known:
                older = await client.range(
                    prefix(first[0] + b"/"),
                    limit=1,
                    keys_only=True,
                    sort_order=rpc_pb2.RangeRequest.ASCEND,
                    sort_target=rpc_pb2.RangeRequest.CREATE,
                    max_create_revision=first[1] - 1,
                    is_serializable=not has_quorum,
                )
                known[first] = older.kvs[0] if older.kvs else None
        return {name: blocker.key for (name, _), blocker in known.items() if blocker}
