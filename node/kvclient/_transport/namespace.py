"""Translates between the keys of a client that lives under a prefix and those of the store.

Everything above the transport sees only relative keys.  Permissions, quotas and load reports describe the
whole store, so they keep their full keys.
"""

from collections.abc import Iterable, Iterator
from copy import deepcopy
from typing import TypeAlias

from kvnode.pb import kv_pb2
from kvnode.pb import rpc_pb2 as pb

from kvclient.keys import prefix_end
from kvclient.methods import Req, Resp

__all__ = ["KeyedPart", "absolute", "keyed_parts", "relative"]

KeyedPart: TypeAlias = (
    pb.RangeRequest | pb.PutRequest | pb.DeleteRangeRequest | pb.Compare | pb.WatchCreateRequest
)


def absolute(request: Req, prefix: bytes) -> Req:
    """Return the request with the store's keys.  The caller's message stays as it is."""
    if not prefix:
        return request
    request = deepcopy(request)
    for part in keyed_parts(request):
        # Servers take an empty key for the first one in a watch, and refuse it everywhere else.
        if part.key or isinstance(part, pb.WatchCreateRequest):
            part.key = prefix + (part.key or b"\0")
            if not isinstance(part, pb.PutRequest) and part.range_end:
                part.range_end = prefix_end(prefix) if part.range_end == b"\0" else prefix + part.range_end
    return request


def relative(response: Resp, prefix: bytes) -> Resp:
    """Remove the prefix from the keys of a response, and return it."""
    if prefix:
        for pair in _pairs(response):
            if pair.key:  # An assignment would create a prev_kv that the response doesn't have.
                pair.key = pair.key[len(prefix) :]
        if isinstance(response, pb.LeaseTimeToLiveResponse):  # Other clients may share the lease.
            inside = [key for key in response.keys if key.startswith(prefix) and key != prefix]
            response.keys[:] = [key[len(prefix) :] for key in inside]
    return response


def keyed_parts(request: object) -> Iterator[KeyedPart]:
    """Yield each part of a request that names a key or a range."""
    if isinstance(request, KeyedPart):
        yield request
    elif isinstance(request, pb.TxnRequest):
        yield from request.compare
        for operation in (*request.success, *request.failure):
            if kind := operation.WhichOneof("request"):
                yield from keyed_parts(getattr(operation, kind))


def _pairs(response: object) -> Iterable[kv_pb2.KeyValue]:
    match response:
        case pb.RangeResponse():
            yield from response.kvs
        case pb.PutResponse():
            yield response.prev_kv
        case pb.DeleteRangeResponse():
            yield from response.prev_kvs
        case pb.WatchResponse():
            for event in response.events:
                yield from (event.kv, event.prev_kv)
        case pb.TxnResponse():
            for part in response.responses:
                if kind := part.WhichOneof("response"):
                    yield from _pairs(getattr(part, kind))
