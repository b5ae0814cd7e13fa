"""Estimates the work of requests, in microseconds of a compiled member's main thread.

The numbers are rough.  ``make bench-neighbours`` prints the CPU time of its requests, to check them.
"""

from collections.abc import Iterator
from typing import Final

from kvnode.mvcc.store import Store
from kvnode.mvcc.watch import WatchHub
from kvnode.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from kvnode.read.ranges import stop_of

__all__ = [
    "CALL_US",
    "EVENT_US",
    "KEY_US",
    "READ_BYTES_PER_US",
    "REQUEST_US",
    "WRITTEN_BYTES_PER_US",
    "copies_in",
    "first_key",
    "first_step_us",
    "keys_cost_us",
    "operations_in",
    "ranges_cost_us",
]

#: A get, a put or a renewal, and any call that needs a task.
REQUEST_US: Final = 20
CALL_US: Final = 100
#: A key that is written or deleted, and a message to one watcher.
KEY_US: Final = 6
EVENT_US: Final = 2
#: The first step of a range, which may read some megabytes.
STEP_US: Final = 4000
WRITTEN_BYTES_PER_US: Final = 256
READ_BYTES_PER_US: Final = 1024


def keys_cost_us(hub: WatchHub, keys: list[bytes], size_bytes: int) -> int:
    """Return the cost of changing keys in one revision.  Three of them stand for the watchers of all."""
    watchers = hub.count_watchers(keys[0]) if keys else 0
    if len(keys) > 1:
        watchers = max(watchers, hub.count_watchers(keys[len(keys) // 2]), hub.count_watchers(keys[-1]))
    return len(keys) * KEY_US + watchers * (EVENT_US + size_bytes // READ_BYTES_PER_US)


def ranges_cost_us(store: Store, request: TxnRequest | DeleteRangeRequest) -> int:
    """Return the cost of the ranges that a request deletes or reads."""
    keys = 0
    for operation in operations_in(request):
        if not isinstance(operation, PutRequest) and operation.range_end:
            keys += _count_keys(store, operation)
    return keys * KEY_US


def first_step_us(store: Store, request: RangeRequest | TxnRequest) -> int:
    """Return the cost of a read until it is answered or joins the long ranges."""
    if isinstance(request, RangeRequest):
        cost_us = _count_keys(store, request) * KEY_US if request.range_end else 0
    else:
        cost_us = ranges_cost_us(store, request)
    return min(cost_us, STEP_US)


def _count_keys(store: Store, request: RangeRequest | DeleteRangeRequest) -> int:
    count = store.index.count(request.key, stop_of(request.range_end))
    if isinstance(request, RangeRequest):
        return 0 if request.count_only else min(count, max(request.limit, 0) or count)
    return count


def copies_in(request: TxnRequest) -> int:
    """Count the puts with ``ignore_value`` in all branches."""
    return len(
        [each for each in operations_in(request) if isinstance(each, PutRequest) and each.ignore_value]
    )


def operations_in(
    request: TxnRequest | DeleteRangeRequest,
) -> Iterator[PutRequest | DeleteRangeRequest | RangeRequest]:
    """Yield the operations of all branches."""
    if isinstance(request, DeleteRangeRequest):
        yield request
        return
    for op in (*request.success, *request.failure):
        which = op.WhichOneof("request")
        if which == "request_txn":
            yield from operations_in(op.request_txn)
        elif which is not None:
            yield getattr(op, which)


def first_key(request: RangeRequest | TxnRequest) -> bytes:
    if isinstance(request, RangeRequest):
        return request.key
    for operation in operations_in(request):
        return operation.key
    return request.compare[0].key if request.compare else b""
