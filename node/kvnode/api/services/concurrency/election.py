"""The Election service: candidates queue under a name, and the first one leads and proclaims values."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from kvnode.api.auth.stream_permissions import StreamPermissions
from kvnode.api.gate import REQUEST_COPIES, Gate
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import Call, RpcError, StreamCall
from kvnode.api.services.concurrency.queueing import Queueing, is_created_at
from kvnode.api.streams import Streams, parse
from kvnode.api.watches.budget import STREAM_BYTES
from kvnode.api.watches.catch_up import CatchUp
from kvnode.api.watches.key_changes import KeyChanges
from kvnode.base.scheduler import this_scheduler
from kvnode.mvcc.watch import WatchSpec
from kvnode.pb.election_pb2 import (
    CampaignRequest,
    CampaignResponse,
    LeaderKey,
    LeaderRequest,
    LeaderResponse,
    ProclaimRequest,
    ProclaimResponse,
    ResignRequest,
    ResignResponse,
)
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.pb.rpc_pb2 import PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse
from kvnode.status import StatusCode
from kvnode.storage.keyspace import prefix_end

__all__ = ["ElectionService"]

_PATH = "/v3electionpb.Election/"


class ElectionService:
    """v3electionpb.Election."""

    def __init__(self, gate: Gate, streams: Streams, queueing: Queueing) -> None:
        self._gate = gate
        self._streams = streams
        self._queueing = queueing
        self._catch_up = CatchUp(gate.member)
        self._turn = this_scheduler().turn

    def rpcs(self) -> Sequence[Rpc]:
        unary = partial(self._gate.unary, is_cancellable=True)
        by_keys = partial(Policy, Access.BY_KEYS, Token.LOCAL)
        return (
            unary(f"{_PATH}Campaign", self.campaign, by_keys(audit="name lease")),
            unary(f"{_PATH}Proclaim", self.proclaim, by_keys(audit="leader name key lease")),
            unary(f"{_PATH}Leader", self.leader, by_keys(audit="name")),
            self._streams.rpc(f"{_PATH}Observe", self.observe, by_keys(audit="name")),
            unary(f"{_PATH}Resign", self.resign, by_keys(audit="leader name key lease")),
        )

    async def campaign(self, request: CampaignRequest, call: Call) -> CampaignResponse:
        """Wait until the candidate leads; return the key by which it identifies itself from then on."""
        lease_id = await self._queueing.lease(request.lease, call)
        place = await self._queueing.enqueue(request.name + b"/", lease_id, request.value, call)
        leader = LeaderKey(name=request.name, key=place.key, rev=place.create_revision, lease=lease_id)
        if not await self._queueing.wait(place, call):
            raise _not_leader()
        # The header has the revision at which the candidate began to campaign, even if it had to wait.
        return CampaignResponse(header=place.response.header, leader=leader)

    async def proclaim(self, request: ProclaimRequest, call: Call) -> ProclaimResponse:
        """Change the leader's value."""
        if not request.HasField("leader"):
            raise _missing_leader()
        leader = LeaderKey()
        leader.CopyFrom(request.leader)
        leader.lease = await self._queueing.lease(leader.lease, call)
        txn_response = await self._proclaim(leader, request.value, call)
        return ProclaimResponse(header=txn_response.header)

    async def leader(self, request: LeaderRequest, call: Call) -> LeaderResponse:
        """Return the current leader."""
        found = await self._read_oldest_key(request.name + b"/", call)
        if not found.kvs:
            raise RpcError(StatusCode.UNKNOWN, "election: no leader")
        return self._leader_response(found.kvs[0], found.header.revision)

    async def resign(self, request: ResignRequest, call: Call) -> ResignResponse:
        """Give up leadership; this has no effect if the caller doesn't lead any more."""
        if not request.HasField("leader"):
            raise _missing_leader()
        txn_response = await self._queueing.leave(request.leader.key, request.leader.rev, call)
        return ResignResponse(header=txn_response.header)

    async def observe(self, call: StreamCall) -> None:
        """Send each leader and each value that it proclaims; a short-lived leader may be missed."""
        async for payload in call:
            prefix = parse(LeaderRequest, payload).name + b"/"
            watches = self._gate.member.memory.watches
            size_bytes = STREAM_BYTES + 2 * REQUEST_COPIES * len(prefix)
            watches.take(size_bytes)
            try:
                await self._observe(prefix, call)
            finally:
                watches.add(-size_bytes)

    async def _observe(self, prefix: bytes, call: StreamCall) -> None:
        permissions = StreamPermissions(self._gate, call)
        with permissions.guarding(prefix, prefix_end(prefix) or b"\0", self._streams.end_callback()) as check:
            while True:
                leader, revision = await self._next_leader(prefix, call, check)
                check()
                key = leader.key
                sending = call.write(self._leader_response(leader, revision).SerializeToString())
                del leader  # a value may be large, and the memory budget doesn't count it here
                await sending
                await self._send_values(key, revision, call, check)

    async def _next_leader(
        self, prefix: bytes, call: StreamCall, check: Callable[[], None]
    ) -> tuple[KeyValue, int]:
        """Wait for a leader; return its key and value, and a revision at which it leads."""
        while True:
            found = await self._read_oldest_key(prefix, call, check)
            if found.kvs:
                return found.kvs[0], found.header.revision
            spec = WatchSpec(
                prefix,
                prefix_end(prefix) or b"\0",
                start_revision=found.header.revision + 1,
                no_delete=True,
            )
            with KeyChanges(self._gate.member, self._catch_up, spec) as changes:
                for event in await changes.next():
                    await self._turn.next()
                    return KeyValue.FromString(event.record), event.mod_revision

    async def _send_values(
        self, key: bytes, revision: int, call: StreamCall, check: Callable[[], None]
    ) -> None:
        """Send the values that the leader's key gets after ``revision``, until the key is deleted."""
        spec = WatchSpec(key, start_revision=revision + 1)
        with KeyChanges(self._gate.member, self._catch_up, spec) as changes:
            while events := await changes.next():
                for event in events:
                    if event.is_deletion:
                        return
                    # One event wakes all observers, and each copies the value.  Yield to the event loop when
                    # needed, so that many observers don't block it.
                    await self._turn.next()
                    check()
                    await call.write(
                        self._leader_response(
                            KeyValue.FromString(event.record), event.mod_revision
                        ).SerializeToString()
                    )
                del event, events

    async def _read_oldest_key(
        self, prefix: bytes, call: Call, check: Callable[[], None] | None = None
    ) -> RangeResponse:
        request = RangeRequest(
            key=prefix,
            range_end=prefix_end(prefix) or b"\0",
            limit=1,
            sort_target=RangeRequest.CREATE,
            sort_order=RangeRequest.ASCEND,
        )
        return await self._queueing.read(request, call, check)

    async def _proclaim(self, leader: LeaderKey, value: bytes, call: Call) -> TxnResponse:
        put = RequestOp(request_put=PutRequest(key=leader.key, value=value, lease=leader.lease))
        txn_response = await self._queueing.txn(
            TxnRequest(compare=[is_created_at(leader.key, leader.rev)], success=[put]), call
        )
        if not txn_response.succeeded:
            raise _not_leader()
        return txn_response

    def _leader_response(self, pair: KeyValue, revision: int) -> LeaderResponse:
        response = LeaderResponse(kv=pair)
        response.header.revision = revision
        self._gate.fill(response.header)
        return response


def _not_leader() -> RpcError:
    return RpcError(StatusCode.UNKNOWN, "election: not leader")


def _missing_leader() -> RpcError:
    return RpcError(StatusCode.UNKNOWN, '"leader" field must be provided')
