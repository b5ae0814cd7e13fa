"""The queues of Lock and Election: callers create a key (a ``Place``), and wait until it is the oldest.

Each read or write needs the same permissions as if the caller sent it directly.  If one fails, the caller
gets its error message, but with the code Unknown.  etcd does the same, because there these services are
clients of their own member.

The key is named after the caller's lease, so calls with the same lease share one key, even on different
members.  A cancelled call normally deletes its key.  If the key is shared, that could release a lock that
another call holds.

To prevent this, a call that finds an existing key writes it again, and a call that gives up deletes the key
only if nobody has written it since.  That holds however late the deletion comes (``withdrawals``).  A call
that didn't create the key also leaves it if it is first in the queue, because an earlier call may hold the
lock with it.  So a key that is both shared (its version is above 1) and first is safe, and isn't written.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

from kvnode.api.errors import RequestTooLargeError
from kvnode.api.gate import Gate
from kvnode.api.port import Call, RpcError
from kvnode.api.requests.long_ranges import LongRanges
from kvnode.api.requests.writing import AwaitedWrite
from kvnode.api.services.concurrency.contenders import Contenders
from kvnode.api.services.concurrency.withdrawals import Withdrawal, Withdrawals, is_written_at
from kvnode.api.services.lease import LeaseService
from kvnode.api.wrapped_call import AwaitedCall
from kvnode.apply.checks import check_delete_range, check_range, check_txn
from kvnode.apply.commands import CommandKind
from kvnode.apply.intent import intent_of
from kvnode.apply.txn import check_comparisons
from kvnode.base.scheduler import this_scheduler
from kvnode.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from kvnode.server.unexpected import unexpected
from kvnode.status import KvError, StatusCode
from kvnode.storage.keyspace import prefix_end

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["Place", "Queueing", "is_created_at"]

ResultT = TypeVar("ResultT")

#: TTL of the lease that is created if the request names none (etcd's number).
LEASE_TTL_S = 60


class Place:
    """One caller's place in the queue under a prefix."""

    __slots__ = (
        "create_revision",
        "is_alone",
        "is_new",
        "key",
        "lease_id",
        "mod_revision",
        "prefix",
        "response",
    )

    def __init__(self, prefix: bytes, key: bytes, lease_id: int, response: TxnResponse) -> None:
        self.prefix = prefix
        self.key = key
        self.lease_id = lease_id
        #: The response to the enqueuing transaction.  If the key already existed, only the header is kept.
        self.response = response
        #: Whether the caller did not have this place before.
        self.is_new = response.succeeded
        self.create_revision: int = response.header.revision
        #: The last write of the key that this caller has made or seen.
        self.mod_revision = self.create_revision
        if not self.is_new:
            found = response.responses[0].response_range.kvs[0]
            self.create_revision, self.mod_revision = found.create_revision, found.mod_revision
        #: Whether nobody else is in the queue.
        self.is_alone: bool = response.responses[1].response_range.count == 1


class Queueing:
    """Makes the reads and writes with which a caller joins a queue, waits in it, and leaves it."""

    def __init__(self, gate: Gate, leases: LeaseService) -> None:
        self._gate = gate
        self._member: Member = gate.member
        self._leases = leases
        self.contenders = Contenders(gate.member)
        self.withdrawals = Withdrawals(gate.member)
        self._long_ranges = LongRanges(gate)
        #: By key, the tasks that make the first attempt to leave a queue after their call has ended.
        self._cleanup_tasks: dict[bytes, set[asyncio.Task[object]]] = {}
        #: By key, an event that is set once all those tasks have ended.  If each call waited for each task,
        #: memory would grow quadratically.
        self._cleanup_done: dict[bytes, asyncio.Event] = {}

    async def lease(self, lease_id: int, call: Call) -> int:
        """Return the lease that the request names, or a new one."""
        if lease_id:
            return lease_id
        return await _with_unknown_code(self._grant(call))

    async def enqueue(self, prefix: bytes, lease_id: int, value: bytes | None, call: Call) -> Place:
        """Take a place in the queue, or find the one that the lease already has.

        A ``value`` of None keeps the key's value.  If the call is cancelled meanwhile, the caller loses a new
        place, but keeps a lock that it had before.
        """
        if len(prefix) > self._member.config.max_request_bytes:
            # Refuse an oversized name early.  The transaction below contains the prefix several times, and
            # takes 34 ms to build for a prefix of 2 MB.
            raise RpcError(StatusCode.UNKNOWN, RequestTooLargeError().message)
        key = prefix + b"%x" % lease_id if lease_id >= 0 else prefix + b"-%x" % -lease_id
        put = RequestOp(request_put=PutRequest(key=key, value=value or b"", lease=lease_id))
        get = RequestOp(request_range=RangeRequest(key=key, keys_only=value is None))
        # Counting the queue's keys is cheap.  It also serves as a permission check: the transaction fails if
        # the caller may not read the queue.
        everyone = RangeRequest(key=prefix, range_end=prefix_end(prefix) or b"\0", count_only=True)
        count = RequestOp(request_range=everyone)
        request = TxnRequest(compare=[is_created_at(key, 0)], success=[put, count], failure=[get, count])
        while True:
            place = await self._take_place(prefix, key, lease_id, request, call)
            if place.is_new or await self._adopt(place, value, call):
                return place

    async def _take_place(
        self, prefix: bytes, key: bytes, lease_id: int, request: TxnRequest, call: Call
    ) -> Place:
        # A cancelled call with the same lease may be about to delete this key.  Wait for that cleanup, or
        # this call could adopt the key and then lose it.
        while key in self._cleanup_tasks:
            await self._cleanup_done[key].wait()

        def undo(response: TxnResponse) -> None:
            # If the place is older than this call, keep it: its caller may own the lock.
            if response.succeeded:
                self._give_up(Place(prefix, key, lease_id, response))

        return Place(prefix, key, lease_id, await self._write_key(key, request, call, undo))

    async def _adopt(self, place: Place, value: bytes | None, call: Call) -> bool:
        """Take over an earlier call's key.  Return False if it has changed since it was found."""
        found = place.response.responses[0].response_range.kvs[0]
        # The response contains the key's value, and this call may wait for a long time.  Keep only the
        # header, because the memory budget doesn't account for that copy of the value.
        place.response = TxnResponse(header=place.response.header)
        may_be_safe = found.version > 1 and value in (None, found.value)
        put = PutRequest(key=place.key, value=value or b"", ignore_value=value is None, lease=found.lease)
        request = TxnRequest(
            compare=[is_written_at(place.key, place.mod_revision)], success=[RequestOp(request_put=put)]
        )
        del found

        def undo(response: TxnResponse) -> None:
            if response.succeeded:
                place.mod_revision = response.header.revision
                self._give_up(place)

        try:
            if may_be_safe and await self._is_first(place, call):
                return True
            response = await self._write_key(place.key, request, call, undo)
        except (asyncio.CancelledError, RpcError):
            self._give_up(place)  # in case the key is never written
            raise
        place.mod_revision = response.header.revision
        return response.succeeded

    async def _is_first(self, place: Place, call: Call) -> bool:
        if place.is_alone:
            return True
        oldest = RangeRequest(
            key=place.prefix,
            range_end=prefix_end(place.prefix) or b"\0",
            max_create_revision=place.create_revision,
            keys_only=True,
            limit=2,
        )
        return [pair.key for pair in (await self.read(oldest, call)).kvs] == [place.key]

    async def _write_key(
        self, key: bytes, request: TxnRequest, call: Call, undo: Callable[[TxnResponse], None]
    ) -> TxnResponse:
        """Run a transaction.  ``undo`` gets its response if it is applied after the call has failed."""
        txn_task = asyncio.create_task(self.txn(request, call, undo))
        try:
            return await asyncio.shield(txn_task)
        except asyncio.CancelledError:
            self._start_cleanup(key, _undo_when_applied(txn_task, undo))
            raise

    async def wait(self, place: Place, call: Call) -> bool:
        """Wait until the place is the first.  Return False if it is lost, for example with its lease.

        The caller gives up if the call is cancelled, or if it may no longer read the key.
        """
        if place.is_alone:
            return True
        client = self._gate.flow(call).client
        try:
            if not await _with_unknown_code(
                self.contenders.turn(place.prefix, place.key, place.create_revision, client)
            ):
                return False
            found = await self.read(RangeRequest(key=place.key, keys_only=True), call)
        except (asyncio.CancelledError, RpcError):
            self._give_up(place)
            raise
        return any(pair.create_revision == place.create_revision for pair in found.kvs)

    def _give_up(self, place: Place) -> None:
        """Leave the queue in the background."""
        withdrawal = Withdrawal(
            place.prefix,
            place.key,
            place.lease_id,
            place.create_revision,
            place.mod_revision,
            not place.is_new,
        )
        self._start_cleanup(place.key, self.withdrawals.withdraw(withdrawal))

    async def leave(self, key: bytes, create_revision: int, call: Call) -> TxnResponse:
        """Delete a key if it was created at this revision."""
        delete = RequestOp(request_delete_range=DeleteRangeRequest(key=key))
        return await self.txn(
            TxnRequest(compare=[is_created_at(key, create_revision)], success=[delete]), call
        )

    async def delete(self, key: bytes, call: Call) -> DeleteRangeResponse:
        """Delete a key without a transaction, which costs each member more."""
        proposal = self._propose(DeleteRangeRequest(key=key), call, None)
        return cast(DeleteRangeResponse, await _with_unknown_code(proposal))

    async def txn(
        self, request: TxnRequest, call: Call, on_late: Callable[[TxnResponse], None] | None = None
    ) -> TxnResponse:
        """Run a transaction.  The header has only the revision.

        ``on_late`` gets the response if the transaction times out, and is applied after all.
        """
        return cast(TxnResponse, await _with_unknown_code(self._propose(request, call, on_late)))

    async def read(
        self, request: RangeRequest, call: Call, check: Callable[[], None] | None = None
    ) -> RangeResponse:
        """Read linearizably.

        ``check`` replaces the check of the call's credentials.
        """
        return await _with_unknown_code(
            self._read(request, call, check or partial(self._check_read, request, call))
        )

    async def _propose(
        self, request: TxnRequest | DeleteRangeRequest, call: Call, on_late: Callable[[Any], None] | None
    ) -> object:
        if isinstance(request, TxnRequest):
            kind = CommandKind.TXN
            check_txn(request, self._member.config.max_txn_ops)
            check_comparisons(self._member.applier.store, request)
        else:
            kind = CommandKind.DELETE_RANGE
            check_delete_range(request)
        payload = request.SerializeToString()
        if len(payload) > self._member.config.max_request_bytes:
            raise RequestTooLargeError
        intent = intent_of(kind, payload, request)
        return await AwaitedWrite(self._gate, call, intent, self._gate.caller(call)).response(on_late)

    async def _grant(self, call: Call) -> int:
        # Any user may create a lease, but this refuses anonymous callers.
        self._gate.caller(call)
        response = await self._leases.grant(LeaseGrantRequest(TTL=LEASE_TTL_S), call)
        return response.ID

    def _check_read(self, request: RangeRequest, call: Call) -> None:
        caller = self._gate.read_caller(call)
        if caller is not None:
            self._member.applier.permissions.check_range(caller, request)

    async def _read(self, request: RangeRequest, call: Call, check: Callable[[], None]) -> RangeResponse:
        check_range(request)
        await self._gate.confirm_linearizable()
        # One ReadIndex round can wake thousands of these reads at once, and each may sort a thousand keys.
        # So range reads wait in the fair queue of admission control.  Their measured CPU time goes to
        # ``correction``, which adjusts the cost estimates for this client.
        correction = None
        if request.range_end:
            correction = await self._gate.take_turn(self._gate.flow(call), Place)
            await this_scheduler().turn.next()
        check()
        # Read in steps, so as not to block the event loop.  The name of a lock or election may be a prefix of
        # every key in the store, and finding the oldest of 100,000 keys takes a second.
        reading = AwaitedCall(call)
        begun_s = time.thread_time()
        answer = self._long_ranges.read(reading, request, check)
        if correction is not None:
            correction.add(0, int((time.thread_time() - begun_s) * 1e6))
        return RangeResponse.FromString(answer or await reading.answer)

    def _start_cleanup(self, key: bytes, cleanup: Coroutine[object, object, object]) -> None:
        task = asyncio.create_task(cleanup)
        self._cleanup_tasks.setdefault(key, set()).add(task)
        self._cleanup_done.setdefault(key, asyncio.Event())
        task.add_done_callback(partial(self._on_cleanup_done, key))

    def _on_cleanup_done(self, key: bytes, task: asyncio.Task[object]) -> None:
        self._cleanup_tasks[key].remove(task)
        if not self._cleanup_tasks[key]:
            del self._cleanup_tasks[key]
            self._cleanup_done.pop(key).set()
        error = None if task.cancelled() else task.exception()
        if isinstance(error, Exception):
            unexpected(error, "leaving a lock or an election")


def is_created_at(key: bytes, create_revision: int) -> Compare:
    """Return a comparison: the key was created at this revision.  0 means that the key doesn't exist."""
    return Compare(key=key, target=Compare.CREATE, result=Compare.EQUAL, create_revision=create_revision)


async def _undo_when_applied(
    txn_task: asyncio.Task[TxnResponse], undo: Callable[[TxnResponse], None]
) -> None:
    try:
        response = await txn_task
    except RpcError as error:
        error.without_frames()
    else:
        undo(response)


async def _with_unknown_code(step: Coroutine[object, object, ResultT]) -> ResultT:
    try:
        return await step
    except KvError as error:
        raise RpcError(StatusCode.UNKNOWN, error.message) from error
