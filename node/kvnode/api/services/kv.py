"""The KV service, which is the hot path.

Handlers of writes parse and check a request, then pass the original bytes to the log.  The answer returns by
callback with its revision set; the handler completes its header and sends it.  Reads go to ``reading``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, cast

from google.protobuf.message import Message

from kvnode.api.errors import RequestTooLargeError
from kvnode.api.gate import Gate
from kvnode.api.load.cost import KEY_US, copies_in, operations_in, walked_keys
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import UnaryCall, UnaryMethod
from kvnode.api.services.large_responses import LargeResponses
from kvnode.api.services.large_writes import check_write_fits
from kvnode.api.services.long_ranges import LongRanges
from kvnode.api.services.range_stream import RangeStreams
from kvnode.api.services.reading import Read
from kvnode.api.services.writing import RangingWrite, UnaryWrite
from kvnode.api.streams import Streams
from kvnode.apply.checks import (
    check_delete_range,
    check_put,
    check_range,
    check_txn,
    check_txn_size,
    guarded_puts,
    is_read_only,
)
from kvnode.apply.commands import CommandKind
from kvnode.apply.errors import TooManyOpsError
from kvnode.apply.txn import check_comparisons
from kvnode.apply.updates import read_get, read_put, read_puts
from kvnode.mvcc.key_index import LONG_KEY_BYTES
from kvnode.pb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from kvnode.status import KvError

if TYPE_CHECKING:
    from kvnode.api.member_port import MemberPort

__all__ = ["KvService"]

_PATH = "/etcdserverpb.KV/"


class KvService:
    """etcdserverpb.KV."""

    def __init__(self, gate: Gate, streams: Streams) -> None:
        self._gate = gate
        self._streams = streams
        self._member: MemberPort = gate.member
        self._max_request_bytes = gate.member.config.max_request_bytes
        self._long_ranges = LongRanges(gate)
        self._large = LargeResponses(gate)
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
            Read(self._gate, self._long_ranges, payload, key, call).submit(is_serializable)
            return
        request = RangeRequest.FromString(payload)
        self._gate.check_service(call, allowed_on_learner=request.serializable)
        check_range(request)
        Read(self._gate, self._long_ranges, payload, request, call).submit(request.serializable)

    def put(self, payload: bytes, call: UnaryCall) -> None:
        self._gate.check_service(call)
        key = read_put(payload)[0]
        if key:  # a plain put is always valid
            self._write(CommandKind.PUT, payload, call, [key]).submit_plain()
            return
        request = PutRequest.FromString(payload)
        check_put(request)
        if len(request.key) > LONG_KEY_BYTES:
            self._check_fits(TxnRequest(success=[RequestOp(request_put=request)]), call)
        write = self._write(CommandKind.PUT, payload, call, [request.key], request.prev_kv)
        write.submit(1 if request.ignore_value else 0)

    def delete_range(self, payload: bytes, call: UnaryCall) -> None:
        self._gate.check_service(call)
        request = DeleteRangeRequest.FromString(payload)
        check_delete_range(request)
        write = self._write(CommandKind.DELETE_RANGE, payload, call, [request.key], True)
        if request.range_end:
            self._weigh(write, request)
        write.submit()

    def txn(self, payload: bytes, call: UnaryCall) -> None:
        """Compare, then write or read; transactions without writes don't enter the log."""
        self._gate.check_service(call)
        update = read_puts(payload, self._max_txn_ops)
        if update is not None:
            plain = self._write(CommandKind.TXN, payload, call, update.keys)
            if update.lease:
                plain.submit()  # checking the permission for a lease may take long
            else:
                plain.submit_plain()
            return
        check_txn_size(payload, self._max_txn_ops)
        request = TxnRequest.FromString(payload)
        puts = guarded_puts(request, self._max_txn_ops)
        if puts is not None:
            if len(payload) > LONG_KEY_BYTES and any(len(put.key) > LONG_KEY_BYTES for put in puts):
                self._check_fits(request, call)
            self._write(CommandKind.TXN, payload, call, [put.key for put in puts], puts[0].prev_kv).submit()
            return
        check_txn(request, self._max_txn_ops)
        try:
            check_comparisons(self._member.applier.store, request)
        except TooManyOpsError:
            # This error reveals how many keys a range has, and so, bit by bit, their names.  Callers without
            # permission go on, to be refused in the same way and at the same time as with fewer keys.
            if self._is_permitted(request, call):
                raise
        if not is_read_only(request):
            if len(payload) > self._max_request_bytes:
                raise RequestTooLargeError
            keys = [op.key for op in operations_in(request)]
            write = RangingWrite(self._gate, call, CommandKind.TXN, payload, keys, self._reply_with_ranges)
            self._weigh(write, request)
            write.submit(copies_in(request))
            return
        Read(self._gate, self._long_ranges, payload, request, call).submit(_is_serializable(request))

    def _weigh(self, write: UnaryWrite, request: TxnRequest | DeleteRangeRequest) -> None:
        """Check the memory for a write's ranges, and add their cost."""
        self._check_fits(request, write.call)
        keys = walked_keys(self._member.applier.store, request)
        if keys and self._is_permitted(request, write.call):
            write.cost_us += keys * KEY_US

    def _check_fits(self, request: TxnRequest | DeleteRangeRequest, call: UnaryCall) -> None:
        try:
            check_write_fits(self._member.memory, self._member.applier.store, request)
        except KvError:
            # The error reveals how many keys a range has.  Callers without permission are refused later.
            if self._is_permitted(request, call):
                raise

    def _is_permitted(self, request: TxnRequest | DeleteRangeRequest, call: UnaryCall) -> bool:
        permissions = self._member.applier.permissions
        try:
            if (caller := self._gate.caller(call)) is None:
                return True
            if isinstance(request, TxnRequest):
                permissions.check_txn(caller, request)
            else:
                permissions.check_delete_range(caller, request)
        except KvError:
            return False
        return True

    def compact(self, payload: bytes, call: UnaryCall) -> None:
        """Discard old revisions; with ``physical``, wait until this member has deleted them."""
        self._gate.check_service(call)
        is_physical = CompactionRequest.FromString(payload).physical
        write = self._write(CommandKind.COMPACT, payload, call, [])
        if is_physical:
            write.reply = self._reply_when_deleted
        write.submit()

    def _write(
        self, kind: CommandKind, payload: bytes, call: UnaryCall, keys: list[bytes], has_pairs: bool = False
    ) -> UnaryWrite:
        if len(payload) > self._max_request_bytes:
            raise RequestTooLargeError
        return UnaryWrite(
            self._gate, call, kind, payload, keys, self._reply_with_pairs if has_pairs else None
        )

    def _reply_when_deleted(self, write: UnaryWrite, response: Message) -> None:
        _CompactionWaiter(self._member, partial(write.send, response)).check()

    def _reply_with_ranges(self, write: UnaryWrite, response: Message) -> None:
        late = cast(RangingWrite, write).late
        if late is None:
            self._reply_with_pairs(write, response)
        else:
            self._long_ranges.complete(write.call, late, partial(self._reply_with_pairs, write, response))

    def _reply_with_pairs(self, write: UnaryWrite, response: Message) -> None:
        self._gate.fill(cast(PutResponse, response).header)
        self._large.reply(response, write.call, write.count_answer)


def _is_serializable(request: TxnRequest) -> bool:
    """Whether a read-only transaction may be answered from local state.

    Only its ranges can ask for that.  So one with nothing but comparisons is linearizable, unlike in etcd.
    """
    ops = [*request.success, *request.failure]
    return bool(ops) and all(op.request_range.serializable for op in ops)


class _CompactionWaiter:
    """Checks regularly whether this member has deleted the compacted revisions.

    Polling keeps the store free of callbacks.  Compactions take long, and few clients wait for them.
    """

    INTERVAL_S = 0.05

    def __init__(self, member: MemberPort, done: Callable[[], None]) -> None:
        self._member = member
        self._target = member.applier.store.compact_revision
        self._done = done

    def check(self) -> None:
        """Call ``done`` if everything is deleted, otherwise check again later."""
        if self._member.applier.store.compacted_revision >= self._target:
            self._done()
        else:
            asyncio.get_running_loop().call_later(self.INTERVAL_S, self.check)
