"""Summarizes a write once, for all the checks that it must pass before it is proposed."""

from kvnode.apply.commands import CommandKind
from kvnode.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest

__all__ = ["Intent", "intent_of"]


class Intent:
    """The summary of a valid command.  All branches of a transaction count, because any of them may run.

    It doesn't keep the parsed request, which would double the memory of a queued write.

    Args:
        puts: The keys that it puts.
    """

    def __init__(self, kind: CommandKind, payload: bytes, puts: list[bytes]) -> None:
        self.kind = kind
        self.payload = payload
        self.puts = puts
        #: All keys that it puts, reads or deletes.  A range counts with its first key.
        self.keys = puts
        #: Whether the fast path in ``apply.updates`` has recognized the command.  If so, it has no key above
        #: ``LONG_KEY_BYTES``, no ``copies`` and no ``deletions``.
        self.is_plain = False
        #: Whether some put has a lease.
        self.has_lease = False
        #: The keys that it puts with ``ignore_value``.
        self.copies: tuple[bytes, ...] = ()
        #: The key, ``range_end`` and ``prev_kv`` of each range that it deletes.
        self.deletions: tuple[tuple[bytes, bytes, bool], ...] = ()
        #: Whether it compares, reads or deletes a range.
        self.has_ranges = False
        #: Whether its response may contain key-value pairs.
        self.has_pairs = False

    def as_txn(self) -> TxnRequest:
        """Parse a put, a deletion or a transaction, for the few checks that need values or permissions."""
        if self.kind is CommandKind.PUT:
            return TxnRequest(success=[RequestOp(request_put=PutRequest.FromString(self.payload))])
        if self.kind is CommandKind.DELETE_RANGE:
            deletion = DeleteRangeRequest.FromString(self.payload)
            return TxnRequest(success=[RequestOp(request_delete_range=deletion)])
        return TxnRequest.FromString(self.payload)


def intent_of(
    kind: CommandKind, payload: bytes, request: PutRequest | DeleteRangeRequest | TxnRequest
) -> Intent:
    intent = Intent(kind, payload, [])
    intent.keys = []
    _add(intent, request)
    return intent


def _add(intent: Intent, request: PutRequest | DeleteRangeRequest | RangeRequest | TxnRequest) -> None:
    if isinstance(request, TxnRequest):
        for compare in request.compare:
            intent.has_ranges |= bool(compare.range_end)
        for op in (*request.success, *request.failure):
            if (which := op.WhichOneof("request")) is not None:
                _add(intent, getattr(op, which))
        return
    key = request.key
    intent.keys.append(key)
    if isinstance(request, RangeRequest):
        intent.has_pairs = True
        intent.has_ranges |= bool(request.range_end)
        return
    intent.has_pairs |= request.prev_kv
    if isinstance(request, PutRequest):
        intent.puts.append(key)
        intent.has_lease |= bool(request.lease)
        if request.ignore_value:
            intent.copies = (*intent.copies, key)
    elif request.range_end:
        intent.has_ranges = True
        intent.deletions = (*intent.deletions, (key, request.range_end, request.prev_kv))
