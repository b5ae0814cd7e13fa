"""Estimates the work of requests, in microseconds of a compiled member's main thread.

The numbers are rough, and only simple puts and gets rely on them.  Other requests are measured where they
run, and a ``Correction`` scales the estimates for the same client's next requests by the result.
"""

from collections.abc import Callable, Iterator
from typing import Final

from kvnode.mvcc.store import Store
from kvnode.mvcc.watch import MANY_WATCHERS, WatchHub
from kvnode.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from kvnode.read.range_read import keys_to_walk
from kvnode.read.ranges import stop_of

__all__ = [
    "CALL_US",
    "EVENT_US",
    "KEY_US",
    "READ_BYTES_PER_US",
    "REQUEST_US",
    "WRITTEN_BYTES_PER_US",
    "Correction",
    "first_key",
    "keys_cost_us",
    "operations_in",
    "walked_keys",
]

#: The cost of a get, a put or a renewal.
REQUEST_US: Final = 20
#: The cost of any call that needs a task.
CALL_US: Final = 100
#: The cost of a key that is written or deleted.
KEY_US: Final = 6
#: The cost of a message to one watcher.
EVENT_US: Final = 2
WRITTEN_BYTES_PER_US: Final = 256
READ_BYTES_PER_US: Final = 1024
#: The overhead, in bytes, of adding an event to a watch message that is sent anyway.
_SHARED_EVENT_BYTES: Final = 256
#: A ``Correction`` adds this made-up sample to its measurements.  Until there are real ones, requests
#: therefore count as 16 times their estimate, and only a few of a client's first burst start at once.
_ASSUMED_ESTIMATE_US: Final = 100.0
_ASSUMED_COST_US: Final = 1600.0
#: The lower limit of a correction, because cheap requests can turn costly: a range comparison may fail at its
#: first key a thousand times, and then succeed and scan all keys.
_MIN_FACTOR: Final = 0.25
#: The weight that measurements keep from one period to the next.
_DECAY: Final = 0.75


class Correction:
    """The ratio of measured to estimated cost, for a client's recent requests of one kind."""

    def __init__(self) -> None:
        self._estimated_us = 0.0
        self._measured_us = 0.0

    def of(self, estimate_us: int) -> int:
        factor = (self._measured_us + _ASSUMED_COST_US) / (self._estimated_us + _ASSUMED_ESTIMATE_US)
        return max(int(estimate_us * max(factor, _MIN_FACTOR)), REQUEST_US)

    def add(self, estimate_us: int, measured_us: int) -> None:
        self._estimated_us += estimate_us
        self._measured_us += measured_us

    def decay(self) -> bool:
        """Let the measurements decay by one period.  Return whether they are still worth keeping."""
        self._estimated_us *= _DECAY
        self._measured_us *= _DECAY
        return self._measured_us >= 1


def keys_cost_us(
    hub: WatchHub, keys: list[bytes], size_bytes: int, shares_messages: Callable[[bytes], bool]
) -> int:
    """Return the cost of changing keys in one revision.  Watchers are counted for at most three keys."""
    watchers = hub.count_watchers(keys[0]) if keys else 0
    if len(keys) > 1:
        watchers = max(watchers, hub.count_watchers(keys[len(keys) // 2]), hub.count_watchers(keys[-1]))
    elif watchers >= MANY_WATCHERS and shares_messages(keys[0]):
        return KEY_US + watchers * (_SHARED_EVENT_BYTES + size_bytes) // READ_BYTES_PER_US
    return len(keys) * KEY_US + watchers * (EVENT_US + size_bytes // READ_BYTES_PER_US)


def walked_keys(store: Store, request: TxnRequest | DeleteRangeRequest | RangeRequest) -> int:
    """Return how many keys a request visits in its ranges.  In a transaction, the larger branch counts."""
    if not isinstance(request, TxnRequest):
        return _count_keys(store, request) if request.range_end else 0
    keys = 0
    for ops in (request.success, request.failure):
        branch_keys = 0
        for op in ops:
            which = op.WhichOneof("request")
            if which is not None and which != "request_put":
                branch_keys += walked_keys(store, getattr(op, which))
        keys = max(keys, branch_keys)
    for compare in request.compare:
        if compare.range_end:
            keys += store.index.count(compare.key, stop_of(compare.range_end))
    return keys


def _count_keys(store: Store, request: RangeRequest | DeleteRangeRequest) -> int:
    if isinstance(request, RangeRequest):
        return keys_to_walk(store, request)
    return store.index.count(request.key, stop_of(request.range_end))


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
