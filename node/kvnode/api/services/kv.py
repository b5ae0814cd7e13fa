"""The KV service, which is the hot path.

Handlers of writes parse and check a request, then pass the original bytes to the log.  The answer returns by
callback with its revision set; the handler completes its header and sends it.
Reads go to ``requests.reading``.  A "plain" request has a common, simple form that is recognized in its
bytes, without protobuf's parser.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, cast

from google.protobuf.message import Message

from kvnode.api.errors import RequestTooLargeError
from kvnode.api.gate import Gate
from kvnode.api.load.cost import KEY_US, walked_keys
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import UnaryCall, UnaryMethod
from kvnode.api.requests.cold_gets import ColdGets
from kvnode.api.requests.large_responses import LargeResponses
from kvnode.api.requests.long_ranges import LongRanges
from kvnode.api.requests.range_stream import RangeStreams
from kvnode.api.requests.reading import Read
from kvnode.api.requests.writing import UnaryWrite, is_permitted
from kvnode.api.streams import Streams
from kvnode.apply.checks import (
    check_delete_range,
    check_put,
    check_range,
    check_txn,
    check_txn_size,
    is_read_only,
)
from kvnode.apply.commands import CommandKind
from kvnode.apply.errors import TooManyOpsError
from kvnode.apply.intent import Intent, intent_of
from kvnode.apply.txn import check_comparisons
from kvnode.apply.updates import read_deletion, read_get, read_put, read_puts
from kvnode.pb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    TxnRequest,
)

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["KvService"]

_PATH = "/etcdserverpb.KV/"


class KvService:
    """etcdserverpb.KV."""

    def __init__(self, gate: Gate, streams: Streams) -> None:
        self._gate = gate
        self._streams = streams
        self._member: Member = gate.member
        self._max_request_bytes = gate.member.config.max_request_bytes
        self._long_ranges = LongRanges(gate)
        self._cold_gets = ColdGets(gate)
        self._large_responses = LargeResponses(gate)
        #: Cached, so that each write doesn't create a bound method.
        self._reply: Callable[[UnaryWrite, Message], None] = self._reply_with_ranges
        self._max_txn_ops = gate.member.config.max_txn_ops

    def rpcs(self) -> Sequence[Rpc]:
        by_keys = partial(Policy, Access.BY_KEYS, Token.LOCAL)
        reading = by_keys(audit="key range_end revision")
        txn = by_keys(
            audit="compare target success failure request_range request_put request_delete_range request_txn"
            " key range_end revision lease"
        )
        # Learners answer serializable requests, and only the request itself shows whether it is one.
        stream = partial(self._streams.rpc, allowed_on_learner=True, is_finite=True)
        return (
            Rpc(UnaryMethod(f"{_PATH}Range", self.range), reading),
            stream(f"{_PATH}RangeStream", RangeStreams(self._gate).serve, reading),
            Rpc(UnaryMethod(f"{_PATH}Put", self.put), by_keys(audit="key lease")),
            Rpc(UnaryMethod(f"{_PATH}DeleteRange", self.delete_range), by_keys(audit="key range_end")),
            Rpc(UnaryMethod(f"{_PATH}Txn", self.txn), txn),
            Rpc(
                UnaryMethod(f"{_PATH}Compact", self.compact),
                Policy(Access.BY_KEYS, Token.CONFIRMED, audit="revision physical"),
            ),
        )

    def range(self, payload: bytes, call: UnaryCall) -> None:
        """Read keys.  Unless ``serializable``, wait until local state is known to be current."""
        key, is_serializable = read_get(payload)
        if key:  # a plain get is always valid
            self._gate.check_service(call, allowed_on_learner=is_serializable)
            self._read(payload, key, call).submit(is_serializable)
            return
        request = RangeRequest.FromString(payload)
        self._gate.check_service(call, allowed_on_learner=request.serializable)
        check_range(request)
        self._read(payload, request, call).submit(request.serializable)

    def put(self, payload: bytes, call: UnaryCall) -> None:
        self._gate.check_service(call)
        key = read_put(payload)[0]
        if key:  # a plain put is always valid
            intent = Intent(CommandKind.PUT, payload, [key])
            intent.is_plain = True
        else:
            request = PutRequest.FromString(payload)
            check_put(request)
            intent = intent_of(CommandKind.PUT, payload, request)
        self._write(intent, call).submit()

    def delete_range(self, payload: bytes, call: UnaryCall) -> None:
        self._gate.check_service(call)
        request = DeleteRangeRequest.FromString(payload)
        check_delete_range(request)
        self._submit(intent_of(CommandKind.DELETE_RANGE, payload, request), request, call)

    def txn(self, payload: bytes, call: UnaryCall) -> None:
        """Compare, then write or read; transactions without writes don't enter the log."""
        self._gate.check_service(call)
        update = read_puts(payload, self._max_txn_ops) or read_deletion(payload)
        if update is not None:
            intent = Intent(CommandKind.TXN, payload, update.keys)
            intent.keys = update.keys or [update.compared_key]
            intent.is_plain = True
            intent.has_lease = update.lease != 0
            intent.has_pairs = len(update.compared_key) > 0
            self._write(intent, call).submit()
            return
        check_txn_size(payload, self._max_txn_ops)
        request = TxnRequest.FromString(payload)
        check_txn(request, self._max_txn_ops)
        intent = intent_of(CommandKind.TXN, payload, request)
        try:
            if intent.has_ranges:
                check_comparisons(self._gate.applier.store, request)
        except TooManyOpsError:
            # This error reveals that the compared ranges have many keys, so only a caller with permission for
            # them may see it.  Other requests continue, and fail the permission check later.
            if is_permitted(self._gate, call, intent):
                raise
        if not intent.puts and is_read_only(request):
            self._read(payload, request, call).submit(_is_serializable(request))
        else:
            self._submit(intent, request, call)

    def compact(self, payload: bytes, call: UnaryCall) -> None:
        """Discard old revisions; with ``physical``, wait until this member has deleted them."""
        self._gate.check_service(call)
        is_physical = CompactionRequest.FromString(payload).physical
        write = self._write(Intent(CommandKind.COMPACT, payload, []), call)
        if is_physical:
            write.reply = self._reply_when_deleted
        write.submit()

    def _read(self, payload: bytes, request: bytes | RangeRequest | TxnRequest, call: UnaryCall) -> Read:
        return Read(self._gate, self._long_ranges, self._cold_gets, payload, request, call)

    def _submit(self, intent: Intent, request: TxnRequest | DeleteRangeRequest, call: UnaryCall) -> None:
        """Submit a write with the cost of its ranges."""
        write = self._write(intent, call)
        if intent.has_ranges and is_permitted(self._gate, call, intent):
            write.cost_us += walked_keys(self._gate.applier.store, request) * KEY_US
        write.submit()

    def _write(self, intent: Intent, call: UnaryCall) -> UnaryWrite:
        if len(intent.payload) > self._max_request_bytes:
            raise RequestTooLargeError
        return UnaryWrite(self._gate, call, intent, self._reply if intent.has_pairs else None)

    def _reply_when_deleted(self, write: UnaryWrite, response: Message) -> None:
        _CompactionWaiter(self._member, partial(write.send, response)).check()

    def _reply_with_ranges(self, write: UnaryWrite, response: Message) -> None:
        """Read the long ranges that were deferred when the transaction was applied, then respond."""
        late = write.late
        if late is None:
            self._reply_with_pairs(write, response)
        else:
            self._long_ranges.complete(write.call, late, partial(self._reply_with_pairs, write, response))

    def _reply_with_pairs(self, write: UnaryWrite, response: Message) -> None:
        self._gate.fill(cast(PutResponse, response).header)
        self._large_responses.reply(response, write.call, write.count_answer)


def _is_serializable(request: TxnRequest) -> bool:
    """Whether a read-only transaction may be answered from local state.

    A transaction has no ``serializable`` flag of its own, so all of its range requests must set theirs.  A
    transaction that has only comparisons is linearizable, unlike in etcd.
    """
    ops = [*request.success, *request.failure]
    return bool(ops) and all(op.request_range.serializable for op in ops)


class _CompactionWaiter:
    """Checks regularly whether this member has deleted the compacted revisions.

    Polling keeps the store free of callbacks.  Compactions take long, and few clients wait for them.
    """

    INTERVAL_S = 0.05

    def __init__(self, member: Member, done: Callable[[], None]) -> None:
        self._member = member
        self._target = member.applier.store.compact_revision
        self._done = done

    def check(self) -> None:
        """Call ``done`` if everything is deleted, otherwise check again later."""
        if self._member.applier.store.compacted_revision >= self._target:
            self._done()
        else:
            asyncio.get_running_loop().call_later(self.INTERVAL_S, self.check)
