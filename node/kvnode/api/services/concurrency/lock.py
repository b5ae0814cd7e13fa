"""The Lock service: callers queue under a name, and the first one owns the lock."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from kvnode.api.gate import Gate
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import Call, RpcError
from kvnode.api.services.concurrency.queueing import Queueing
from kvnode.pb.lock_pb2 import LockRequest, LockResponse, UnlockRequest, UnlockResponse
from kvnode.status import StatusCode

__all__ = ["LockService"]


class LockService:
    """v3lockpb.Lock."""

    def __init__(self, gate: Gate, queueing: Queueing) -> None:
        self._gate = gate
        self._queueing = queueing

    def rpcs(self) -> Sequence[Rpc]:
        unary = partial(self._gate.unary, is_cancellable=True)
        return (
            unary("/v3lockpb.Lock/Lock", self.lock, Policy(Access.BY_KEYS, Token.LOCAL, audit="name lease")),
            unary("/v3lockpb.Lock/Unlock", self.unlock, Policy(Access.BY_KEYS, Token.LOCAL, audit="key")),
        )

    async def lock(self, request: LockRequest, call: Call) -> LockResponse:
        """Wait for the lock.  Its key lasts as long as the lease; deleting the key unlocks it."""
        lease_id = await self._queueing.lease(request.lease, call)
        place = await self._queueing.enqueue(request.name + b"/", lease_id, None, call)
        if not await self._queueing.wait(place, call):
            raise RpcError(StatusCode.UNKNOWN, "mutex: session is expired")
        return LockResponse(header=place.response.header if place.is_alone else None, key=place.key)

    async def unlock(self, request: UnlockRequest, call: Call) -> UnlockResponse:
        """Unlock: delete a key that ``lock`` returned."""
        return UnlockResponse(header=(await self._queueing.delete(request.key, call)).header)
