"""Lists leases, and the locks and elections that are built on them."""

import asyncio
import heapq
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Final

from kvclient.errors import KvClientError, PermissionDeniedError
from kvclient.keys import KeyRange
from kvclient.txn import compare_lease
from kvnode.pb import kv_pb2, rpc_pb2
from kvnode.status import StatusCode

from kvtools.console.lock_times import Place
from kvtools.console.messages import Answers, Json, from_wire, hex_id, to_wire
from kvtools.console.store import Store
from kvtools.console.values import MASK, is_secret

__all__ = ["leases", "locks", "time_left"]

_PAGE_LEASES: Final = 50
_SHOWN_KEYS: Final = 5
#: For a lease whose whole ID was entered.
_SHOWN_KEYS_OF_ONE: Final = 10_000
_PARALLEL_CALLS: Final = 10
# Each lease costs a request.  With more leases than this, it is cheaper to read the names of all keys.
_MAX_LEASE_LOOKUPS: Final = 1000
_MAX_QUEUE_KEYS: Final = 1000
_SHOWN_VALUE_BYTES: Final = 200


async def _lease_ids(store: Store) -> list[int] | None:
    """Return None if the user may not list the leases."""
    try:
        return [lease.ID for lease in (await store.client.lease.list()).leases]
    except PermissionDeniedError:
        return None


async def _hides_leases(store: Store, page: Sequence[kv_pb2.KeyValue]) -> bool:
    """Return whether the server may have omitted the lease IDs from a keys-only page, as etcd 3.7 does.

    A page without lease IDs is ambiguous, because its keys may really have no leases.  A transaction that
    compares their leases with 0 tells the two cases apart.  Without a quorum, assume that IDs were omitted.
    """
    if any(record.lease for record in page):
        return False
    has_none = compare_lease(KeyRange(page[0].key, page[-1].key + b"\x00"), "=", 0)
    return not store.has_quorum or not (await store.client.txn([has_none])).succeeded


async def _leased_keys(store: Store) -> AsyncIterator[tuple[bytes, int]]:
    """Yield the readable keys that have a lease.  Values are read only if the server makes that necessary."""
    pages = store.pages(b"", keys_only=True)
    shows_lease_ids = False
    while page := await anext(pages, None):
        if not shows_lease_ids and await _hides_leases(store, page):
            pages = store.pages(b"", page[0].key, keys_only=False)
            shows_lease_ids = True
            continue
        for record in page:
            if record.lease:
                shows_lease_ids = True
                yield record.key, record.lease


def _parsed_id(text: str) -> int:
    """Return 0 if ``text`` is not a lease ID."""
    return int(text, 16) if re.fullmatch(r"-?[0-7]?[0-9a-f]{1,15}", text) else 0


async def _own_lease_ids(store: Store, query: str) -> set[int]:
    """Return the leases of the user's keys.  If ``query`` is a complete ID, skip the scan."""
    if (exact := _parsed_id(query)) and (await _lease(store, exact))[0].keys:
        return {exact}
    return {lease_id async for _, lease_id in _leased_keys(store)}


async def time_left(store: Store, lease: str) -> Answers:
    found = await store.client.lease.time_to_live(_parsed_id(lease))
    yield {"left_s": max(found.TTL, 0), "granted_s": found.grantedTTL}


async def _lease(store: Store, lease_id: int) -> tuple[rpc_pb2.LeaseTimeToLiveResponse, bool]:
    """Return a lease, and whether the response lists its keys.

    If the user may not read the keys, or the list is too large for a response, retry without the keys.
    """
    try:
        return await store.client.lease.time_to_live(lease_id, keys=True), True
    except KvClientError as error:
        if error.code not in (StatusCode.PERMISSION_DENIED, StatusCode.RESOURCE_EXHAUSTED):
            raise
    return await store.client.lease.time_to_live(lease_id), False


async def _each_lease(
    store: Store, ids: Sequence[int]
) -> AsyncIterator[tuple[rpc_pb2.LeaseTimeToLiveResponse, bool]]:
    for first in range(0, len(ids), _PARALLEL_CALLS):
        for found in await asyncio.gather(
            *(_lease(store, lease_id) for lease_id in ids[first:][:_PARALLEL_CALLS])
        ):
            # A granted TTL of 0 means that the lease has expired since it was listed.
            if found[0].grantedTTL:
                yield found


async def leases(store: Store, page: int = 0, text: str = "") -> Answers:
    """Answer with one page of the leases whose ID contains ``text``, or is ``text`` in decimal."""
    query = text.strip().lower().lstrip("0")
    listed = await _lease_ids(store)
    known = await _own_lease_ids(store, query) if listed is None else listed
    named = {lease_id for lease_id in known if query in (str(lease_id), hex_id(lease_id).lstrip("0"))}
    ids = sorted(lease_id for lease_id in known if query in hex_id(lease_id) or lease_id in named)
    pages = max(-(-len(ids) // _PAGE_LEASES), 1)
    page = min(max(page, 0), pages - 1)
    rows = [
        {
            "id": hex_id(lease.ID),
            "left_s": max(lease.TTL, 0),
            "granted_s": lease.grantedTTL,
            "keys": [
                to_wire(key)
                for key in heapq.nsmallest(
                    _SHOWN_KEYS_OF_ONE if lease.ID in named else _SHOWN_KEYS, lease.keys
                )
            ],
            "count": len(lease.keys) if has_keys else None,
        }
        async for lease, has_keys in _each_lease(store, ids[page * _PAGE_LEASES :][:_PAGE_LEASES])
    ]
    yield {"leases": rows, "total": len(ids), "page": page, "pages": pages, "is_own": listed is None}


def _is_queue_key(key: bytes, lease_id: int) -> bool:
    """Return whether the key is a place in the queue of a lock or election: ``<name>/<lease ID>``."""
    return lease_id != 0 and key.endswith(b"/%x" % lease_id)


async def _queue_keys(store: Store, seconds_left: dict[int, int]) -> AsyncIterator[bytes]:
    """Yield the keys.  Add the leases that are looked up on the way to ``seconds_left``."""
    ids = await _lease_ids(store)
    if ids is None:
        async for key, lease_id in _leased_keys(store):
            if _is_queue_key(key, lease_id):
                yield key
        return
    if len(ids) <= _MAX_LEASE_LOOKUPS:
        keys: list[bytes] = []
        async for lease, has_keys in _each_lease(store, ids):
            if not has_keys:
                break
            seconds_left[lease.ID] = lease.TTL
            keys += [key for key in lease.keys if _is_queue_key(key, lease.ID)]
        else:
            for key in sorted(keys):
                yield key
            return
    # Match by the keys' names, because etcd 3.7 leaves out the leases in a keys-only range.
    endings = {b"%x" % lease_id for lease_id in ids}
    async for page in store.pages(b"", keys_only=True):
        for record in page:
            if record.key.rpartition(b"/")[2] in endings:
                yield record.key


async def _queue_records(store: Store, seconds_left: dict[int, int]) -> AsyncIterator[kv_pb2.KeyValue]:
    async for key in _queue_keys(store, seconds_left):
        for record in (await store.get(key)).kvs:
            if _is_queue_key(key, record.lease):
                yield record


async def _add_time_left(store: Store, places: Sequence[Json], seconds_left: dict[int, int]) -> None:
    """Add ``left_s``, which shows whether the owner still renews its lease.  Only a leader knows it."""
    ids = [int(place["lease"], 16) for place in places]
    missing = sorted(set(ids) - seconds_left.keys()) if store.has_quorum else []
    with suppress(KvClientError):  # The next poll asks again.
        for first in range(0, len(missing), _PARALLEL_CALLS):
            batch = missing[first:][:_PARALLEL_CALLS]
            for lease in await asyncio.gather(*map(store.client.lease.time_to_live, batch)):
                seconds_left[lease.ID] = lease.TTL
    for place, lease_id in zip(places, ids, strict=True):
        if lease_id in seconds_left:
            place["left_s"] = max(seconds_left[lease_id], 0)


async def locks(store: Store) -> Answers:
    """Answer with each queue in the order of arrival.

    The first in a queue holds the lock, or leads, unless it ``waits_for`` an older key of another kind.
    """
    seconds_left: dict[int, int] = {}
    queues: defaultdict[bytes, list[Json]] = defaultdict(list)
    count = 0
    is_cut = False
    async for record in _queue_records(store, seconds_left):
        name = record.key.rpartition(b"/")[0]
        count += 1
        if is_cut := count > _MAX_QUEUE_KEYS:
            # Drop the queue that was only partly read.  The lock's holder may be among the unread keys, and
            # the page would then show a waiter as the holder.
            queues.pop(name, None)
            break
        preview = MASK.encode() if is_secret(record.key, record.value) else record.value[:_SHOWN_VALUE_BYTES]
        queues[name].append(
            {
                "key": to_wire(record.key),
                "lease": hex_id(record.lease),
                "since": record.create_revision,
                "value": to_wire(preview),
            }
        )
    rows: list[Json] = [
        {
            "name": to_wire(name),
            "queue": sorted(queue, key=lambda place: place["since"]),
            "is_whole": store.sees_all(name + b"/"),
        }
        for name, queue in queues.items()
    ]
    firsts = {from_wire(row["name"]): row["queue"][0]["since"] for row in rows if row["is_whole"]}
    blockers = await store.lock_blockers.of(store.client, firsts, has_quorum=store.has_quorum)
    await _add_time_left(store, [row["queue"][0] for row in rows], seconds_left)
    places = []
    for row in rows:
        if blocker := blockers.get(from_wire(row["name"])):
            row["waits_for"] = to_wire(blocker)
        for position, place in enumerate(row["queue"]):
            is_holder = position == 0 and row["is_whole"] and not blocker
            places.append((place, Place(from_wire(row["name"]), place["since"], is_holder)))
    times = await store.lock_times.of(store.client, [key for _, key in places], may_ask=store.has_quorum)
    for place, key in places:
        place |= times.get(key, {})
    yield {"locks": rows, "is_cut": is_cut}
