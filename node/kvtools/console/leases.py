"""Lists leases, and the locks and elections that are built on them."""

import asyncio
import heapq
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Final

from kvclient.errors import KvClientError, PermissionDeniedError
from kvnode.pb import kv_pb2, rpc_pb2
from kvnode.status import StatusCode

from kvtools.console.messages import Answers, Json, hex_id, to_wire
from kvtools.console.store import Store
from kvtools.console.values import MASK, is_secret

__all__ = ["leases", "locks"]

_PAGE_LEASES: Final = 50
_SHOWN_KEYS: Final = 5
_CALLS_AT_ONCE: Final = 10
# Each lease costs a request.  With more of them, it is cheaper to read the names of all keys.
_ASKED_LEASES: Final = 1000
_MAX_PLACES: Final = 1000
_SHOWN_VALUE_BYTES: Final = 200


async def _lease_ids(store: Store) -> list[int]:
    return [lease.ID for lease in (await store.client.lease.list()).leases]


async def _lease(store: Store, lease_id: int) -> tuple[rpc_pb2.LeaseTimeToLiveResponse, bool]:
    """Return a lease, and whether it comes with its keys.  They may be forbidden, or too many."""
    try:
        return await store.client.lease.time_to_live(lease_id, keys=True), True
    except KvClientError as error:
        if error.code not in (StatusCode.PERMISSION_DENIED, StatusCode.RESOURCE_EXHAUSTED):
            raise
    return await store.client.lease.time_to_live(lease_id), False


async def _each_lease(
    store: Store, ids: Sequence[int]
) -> AsyncIterator[tuple[rpc_pb2.LeaseTimeToLiveResponse, bool]]:
    for first in range(0, len(ids), _CALLS_AT_ONCE):
        for found in await asyncio.gather(*(_lease(store, each) for each in ids[first:][:_CALLS_AT_ONCE])):
            if found[0].grantedTTL:  # Otherwise it has just expired.
                yield found


async def leases(store: Store, page: int = 0, text: str = "") -> Answers:
    """Answer with one page of the leases whose ID contains ``text``."""
    wanted = text.strip().lower().lstrip("0")
    ids = sorted(each for each in await _lease_ids(store) if wanted in hex_id(each))
    pages = max(-(-len(ids) // _PAGE_LEASES), 1)
    page = min(max(page, 0), pages - 1)
    rows = [
        {
            "id": hex_id(lease.ID),
            "left_s": max(lease.TTL, 0),
            "granted_s": lease.grantedTTL,
            "keys": [to_wire(key) for key in heapq.nsmallest(_SHOWN_KEYS, lease.keys)],
            "count": len(lease.keys) if has_keys else None,
        }
        async for lease, has_keys in _each_lease(store, ids[page * _PAGE_LEASES :][:_PAGE_LEASES])
    ]
    yield {"leases": rows, "total": len(ids), "page": page, "pages": pages}


def _is_place(key: bytes, lease_id: int) -> bool:
    """Return whether the key is a place in the queue of a lock or election: ``<name>/<lease ID>``."""
    return lease_id != 0 and key.endswith(b"/%x" % lease_id)


async def _places(store: Store) -> AsyncIterator[kv_pb2.KeyValue]:
    ids = None
    with suppress(PermissionDeniedError):
        ids = await _lease_ids(store)
    keys: list[bytes] = []
    if ids is not None and len(ids) <= _ASKED_LEASES:
        async for lease, has_keys in _each_lease(store, ids):
            keys += [key for key in lease.keys if _is_place(key, lease.ID)]
            ids = ids if has_keys else None
    if ids is None or len(ids) > _ASKED_LEASES:
        keys = []
        async for page in store.pages(b"", keys_only=True):
            keys += [record.key for record in page if _is_place(record.key, record.lease)]
            if len(keys) > _MAX_PLACES:
                break
    for key in sorted(keys):
        for record in (await store.get(key)).kvs:
            yield record


async def locks(store: Store) -> Answers:
    """Answer with each queue in the order of arrival.  The first in a queue holds the lock, or leads."""
    queues: defaultdict[bytes, list[Json]] = defaultdict(list)
    count, is_cut = 0, False
    async for record in _places(store):
        name = record.key.rpartition(b"/")[0]
        count += 1
        if is_cut := count > _MAX_PLACES:
            queues.pop(name, None)  # Its holder may be among the keys that were not read.
            break
        shown = MASK.encode() if is_secret(record.key, record.value) else record.value[:_SHOWN_VALUE_BYTES]
        queues[name].append(
            {
                "key": to_wire(record.key),
                "lease": hex_id(record.lease),
                "since": record.create_revision,
                "value": to_wire(shown),
            }
        )
    rows: list[Json] = [
        {"name": to_wire(name), "queue": sorted(queue, key=lambda place: place["since"])}
        for name, queue in queues.items()
    ]
    yield {"locks": rows, "is_cut": is_cut}
