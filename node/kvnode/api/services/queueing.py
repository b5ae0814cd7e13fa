"""The queues of Lock and Election: callers take a place, wait until it is the first, and leave.

Each step needs the permissions that callers would need to take it themselves.  If a step fails, they get the
text of its error, but with the code Unknown.  etcd does the same, because these services are clients of their
own member there.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, TypeVar, cast

from kvnode.api.errors import RequestTooLargeError
from kvnode.api.gate import Gate
from kvnode.api.load.cost import first_key
from kvnode.api.port import Call, RpcError
from kvnode.api.services.contenders import Contenders
from kvnode.api.services.lease import LeaseService
from kvnode.api.services.long_ranges import LongRanges
from kvnode.api.services.writing import AwaitedWrite
from kvnode.api.wrapped_call import AwaitedCall
from kvnode.apply.checks import check_range, check_txn
from kvnode.apply.commands import CommandKind
from kvnode.auth.caller import MEMBER
from kvnode.base.scheduler import this_scheduler
from kvnode.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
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
    from kvnode.api.member_port import MemberPort

__all__ = ["Place", "Queueing", "is_created_at"]

ResultT = TypeVar("ResultT")

#: TTL of the lease that is created if the request names none (etcd's number).
LEASE_TTL_S = 60

log = logging.getLogger(__name__)


class Place:
    """One caller's place in the queue under a prefix."""

    __slots__ = ("create_revision", "is_alone", "is_new", "key", "prefix", "response")

    def __init__(self, prefix: bytes, key: bytes, response: TxnResponse) -> None:
        self.prefix = prefix
        self.key = key
        #: Response to the transaction that took or found the place.
        self.response = response
        #: Whether the caller did not have this place before.
        self.is_new = response.succeeded
        self.create_revision: int = response.header.revision
        if not self.is_new:
            self.create_revision = response.responses[0].response_range.kvs[0].create_revision
        #: Whether nobody else is in the queue.
        self.is_alone: bool = response.responses[1].response_range.count == 1


class Queueing:
    """Takes the steps for the callers of one member."""

    def __init__(self, gate: Gate, leases: LeaseService) -> None:
        self._gate = gate
        self._member: MemberPort = gate.member
        self._leases = leases
        self.contenders = Contenders(gate.member)
        self._long_ranges = LongRanges(gate)
        #: By key, the tasks that leave a queue after their call has ended.
        self._remaining: dict[bytes, set[asyncio.Task[object]]] = {}

    async def lease(self, lease_id: int, call: Call) -> int:
        """Return the lease that the request names, or a new one."""
        if lease_id:
            return lease_id
        return await _step(self._grant(call))

    async def enqueue(self, prefix: bytes, lease_id: int, value: bytes, call: Call) -> Place:
        """Take a place in the queue, or find the one that the lease already has.

        If the call is cancelled meanwhile, the caller loses a new place, but keeps one that it had before.
        """
        if len(prefix) > self._member.config.max_request_bytes:
            # The transaction below repeats the prefix.  Building it only to refuse it took 34 ms for 2 MB.
            raise RpcError(StatusCode.UNKNOWN, RequestTooLargeError().message)
        key = prefix + b"%x" % lease_id if lease_id >= 0 else prefix + b"-%x" % -lease_id
        put = RequestOp(request_put=PutRequest(key=key, value=value, lease=lease_id))
        get = RequestOp(request_range=RangeRequest(key=key))
        # The count costs nothing, and fails if the caller may not read the queue.
        everyone = RangeRequest(key=prefix, range_end=prefix_end(prefix) or b"\0", count_only=True)
        count = RequestOp(request_range=everyone)
        request = TxnRequest(compare=[is_created_at(key, 0)], success=[put, count], failure=[get, count])
        # Otherwise this call could find the place of a cancelled one, and own a lock that is then deleted.
        while leaving := self._remaining.get(key):
            await asyncio.wait(leaving)
        taking = asyncio.create_task(self.txn(request, call))
        try:
            return Place(prefix, key, await asyncio.shield(taking))
        except asyncio.CancelledError:
            self._begin(key, self._leave_when_taken(prefix, key, taking))
            raise

    async def wait(self, place: Place, call: Call) -> bool:
        """Wait until the place is the first.  Return False if it is lost, for example with its lease.

        The caller loses the place if the call is cancelled, or if the caller may no longer read the key.
        """
        if place.is_alone:
            return True
        try:
            if not await self.contenders.turn(place.prefix, place.key, place.create_revision):
                return False
            found = await self.read(RangeRequest(key=place.key, keys_only=True), call)
        except (asyncio.CancelledError, RpcError):
            self.give_up(place)
            raise
        return any(pair.create_revision == place.create_revision for pair in found.kvs)

    def give_up(self, place: Place) -> None:
        """Leave the queue in the background, as the member itself: the caller's token may have expired."""
        self._begin(place.key, self.leave(place.key, place.create_revision, None))

    async def leave(self, key: bytes, create_revision: int, call: Call | None) -> TxnResponse:
        """Delete a key if it was created at this revision, as the member itself if ``call`` is None."""
        delete = RequestOp(request_delete_range=DeleteRangeRequest(key=key))
        return await self.txn(
            TxnRequest(compare=[is_created_at(key, create_revision)], success=[delete]), call
        )

    async def txn(self, request: TxnRequest, call: Call | None) -> TxnResponse:
        """Run a transaction, as the member itself if ``call`` is None.  The header has only the revision."""
        return cast(TxnResponse, await _step(self._propose(request, call)))

    async def read(
        self, request: RangeRequest, call: Call, check: Callable[[], None] | None = None
    ) -> RangeResponse:
        """Read linearizably.

        ``check`` replaces the check of the call's credentials.
        """
        return await _step(self._read(request, call, check or partial(self._check_read, request, call)))

    async def _propose(self, request: TxnRequest, call: Call | None) -> object:
        check_txn(request, self._member.config.max_txn_ops)
        payload = request.SerializeToString()
        if len(payload) > self._member.config.max_request_bytes:
            raise RequestTooLargeError
        if call is None:
            return await self._member.consensus.propose_and_wait(CommandKind.TXN, payload, MEMBER)
        gate, keys = self._gate, [first_key(request)]
        return await AwaitedWrite(gate, call, CommandKind.TXN, payload, gate.caller(call), keys).response()

    async def _grant(self, call: Call) -> int:
        # Any user may create a lease, but this refuses anonymous callers.
        self._gate.caller(call)
        response = await self._leases.grant(LeaseGrantRequest(TTL=LEASE_TTL_S), call)
        return response.ID

    def _check_read(self, request: RangeRequest, call: Call) -> None:
        caller = self._gate.reader(call)
        if caller is not None:
            self._member.applier.permissions.check_range(caller, request)

    async def _read(self, request: RangeRequest, call: Call, check: Callable[[], None]) -> RangeResponse:
        check_range(request)
        await self._gate.confirm_linearizable()
        if request.range_end:
            # One round confirms thousands of reads, and each may sort a thousand keys.
            await this_scheduler().turn.next()
        check()
        # The name may be a prefix of all keys, and finding the oldest of 100,000 takes a second.
        reading = AwaitedCall(call)
        return RangeResponse.FromString(
            self._long_ranges.read(reading, request, check) or await reading.answer
        )

    async def _leave_when_taken(self, prefix: bytes, key: bytes, taking: asyncio.Task[TxnResponse]) -> None:
        try:
            place = Place(prefix, key, await taking)
        except RpcError:
            return  # if the key was written after all, it ends with its lease
        # If the place is older than this call, keep it: its caller may own the lock.
        if place.is_new:
            self.give_up(place)

    def _begin(self, key: bytes, leaving: Coroutine[object, object, object]) -> None:
        task = asyncio.create_task(leaving)
        self._remaining.setdefault(key, set()).add(task)
        task.add_done_callback(partial(self._ended, key))

    def _ended(self, key: bytes, task: asyncio.Task[object]) -> None:
        self._remaining[key].remove(task)
        if not self._remaining[key]:
            del self._remaining[key]
        error = None if task.cancelled() else task.exception()
        if isinstance(error, RpcError):
            log.warning("an abandoned lock or election key may stay until its lease ends: %s", error.message)
        elif isinstance(error, Exception):
            unexpected(error, "leaving a lock or an election")


def is_created_at(key: bytes, create_revision: int) -> Compare:
    """Return a comparison: the key was created at this revision.  0 means that the key doesn't exist."""
    return Compare(key=key, target=Compare.CREATE, result=Compare.EQUAL, create_revision=create_revision)


async def _step(step: Coroutine[object, object, ResultT]) -> ResultT:
    try:
        return await step
    except KvError as error:
        raise RpcError(StatusCode.UNKNOWN, error.message) from error
