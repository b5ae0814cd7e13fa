"""The Lease service: grants, renews, revokes and lists leases."""

from __future__ import annotations

import random
from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from typing import cast

from google.protobuf.message import DecodeError

from kvnode.api.errors import malformed_message
from kvnode.api.gate import Gate
from kvnode.api.load.cost import KEY_US, REQUEST_US
from kvnode.api.load.usage import OTHER
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import Call, UnaryCall
from kvnode.api.requests.writing import AwaitedWrite
from kvnode.api.slots import slot_in
from kvnode.api.streams import Streams
from kvnode.apply.commands import CommandKind
from kvnode.apply.intent import Intent
from kvnode.auth.caller import ANONYMOUS
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import ITEMS_PER_STEP, RECORDS_PER_STEP, Steps
from kvnode.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    LeaseLeasesResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    LeaseStatus,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
)
from kvnode.server.leases import check_keys_fit
from kvnode.status import KvError

__all__ = ["LeaseService"]

_PATH = "/etcdserverpb.Lease/"


class LeaseService:
    """etcdserverpb.Lease."""

    def __init__(self, gate: Gate, streams: Streams) -> None:
        self._gate = gate
        self._member = gate.member
        self._streams = streams

    def rpcs(self) -> Sequence[Rpc]:
        unary = self._gate.unary
        user = partial(Policy, Access.ANY_USER, Token.LOCAL)
        return (
            unary(f"{_PATH}LeaseGrant", self.grant, user(audit="ID TTL")),
            unary(f"{_PATH}LeaseRevoke", self.revoke, Policy(Access.ANY_USER, Token.CONFIRMED, audit="ID")),
            self._streams.per_message(
                f"{_PATH}LeaseKeepAlive", self.keep_alive, Policy(Access.BY_KEYS, Token.LOCAL, audit="")
            ),
            unary(f"{_PATH}LeaseTimeToLive", self.time_to_live, user(audit="ID")),
            unary(f"{_PATH}LeaseLeases", self.leases, user(audit=""), is_cancellable=True),
        )

    async def grant(self, request: LeaseGrantRequest, call: Call) -> LeaseGrantResponse:
        """Create a lease.  Its ID and TTL are fixed before it enters the log, so that all members agree."""
        request.TTL = max(request.TTL, self._member.config.min_lease_ttl_s)
        if request.ID == 0:
            request.ID = random.getrandbits(63) or 1  # two leases practically never get the same ID
        intent = Intent(CommandKind.LEASE_GRANT, request.SerializeToString(), [])
        write = AwaitedWrite(self._gate, call, intent, None)
        return cast(LeaseGrantResponse, await write.response())

    async def revoke(self, request: LeaseRevokeRequest, call: Call) -> LeaseRevokeResponse:
        """Revoke a lease and delete its keys, in one revision."""
        gate = self._gate
        payload = request.SerializeToString()
        write = AwaitedWrite(gate, call, Intent(CommandKind.LEASE_REVOKE, payload, []), gate.caller(call))
        if (lease := self._member.applier.lessor.get(request.ID)) is not None:
            write.cost_us += len(lease.keys) * KEY_US
        return cast(LeaseRevokeResponse, await write.response())

    def keep_alive(self, payload: bytes, call: UnaryCall) -> None:
        """Renew a lease; TTL 0 means that it no longer exists."""
        gate = self._gate
        try:
            request = LeaseKeepAliveRequest.FromString(payload)
        except DecodeError as error:
            raise malformed_message(error) from error
        response = LeaseKeepAliveResponse(ID=request.ID)
        # Set the revision before renewing: clients may rely on the lease being alive at that revision.
        gate.fill(response.header)
        caller = gate.caller(call)
        if caller is not None:
            gate.member.applier.permissions.check_lease_write(caller, request.ID)

        def done(outcome: int | KvError) -> None:
            if isinstance(outcome, KvError):
                call.fail(outcome.code, outcome.message)
            else:
                response.TTL = outcome
                call.reply(response.SerializeToString())

        flow = gate.flow(call)
        flow.cost_us += REQUEST_US
        gate.meter.count(flow.client, None, OTHER, REQUEST_US, len(payload))
        member = gate.member
        # A standby cluster forwards renewals to its source.
        (member.forwarder if member.applier.following.is_on else member.leases).renew(request.ID, done)

    async def time_to_live(self, request: LeaseTimeToLiveRequest, call: Call) -> LeaseTimeToLiveResponse:
        """Return the remaining time of a lease; TTL -1 means that there is no such lease.

        Its keys are returned only to callers who may read them all.
        """
        member = self._member
        if request.keys and not member.applier.auth.is_enabled:
            # The leader answers with its own keys, and may know that auth has been turned on.
            await member.consensus.confirm_linearizable(may_be_early=True)
        caller = self._gate.caller(call) or ANONYMOUS
        auth_revision = member.applier.auth.revision
        if request.keys:
            member.applier.permissions.check_lease_read(caller, [request.ID])
        self._gate.check_data_complete()
        leases = member.forwarder if member.applier.following.is_on else member.leases
        lease = member.applier.lessor.get(request.ID)
        is_long = request.keys and lease is not None and len(lease.keys) > RECORDS_PER_STEP
        async with (
            slot_in(self._gate.admission.lease_keys, self._gate.flow(call)) if is_long else nullcontext()
        ):
            if request.keys and lease is not None:
                check_keys_fit(member.memory, lease.keys)
            response = await leases.time_to_live(request.ID, request.keys)
        auth = member.applier.auth
        if request.keys and auth.is_enabled:
            if auth.revision != auth_revision:
                caller = self._gate.read_caller(call) or ANONYMOUS
            if not auth.is_root(caller):
                # The leader may have returned keys that this member did not know when it checked the lease.
                auth.check_read_keys(caller, response.keys)
        return response

    async def leases(self, request: LeaseLeasesRequest, call: Call) -> LeaseLeasesResponse:
        """List the leases that this member knows, the next to expire first.

        As in etcd, callers must be allowed to read all keys of all these leases.
        """
        self._gate.check_data_complete()
        if self._member.applier.following.is_on and (listed := await self._member.forwarder.leases()):
            return listed
        async with slot_in(self._gate.admission.reports, self._gate.flow(call)):
            return await this_scheduler().run(self._list(call), Priority.CLIENT)

    def _list(self, call: Call) -> Steps[LeaseLeasesResponse]:
        lease_ids = yield from self._member.applier.lessor.leases_in_steps()
        response = LeaseLeasesResponse()
        self._gate.fill(response.header)
        for start in range(0, len(lease_ids), ITEMS_PER_STEP):
            yield None
            batch = lease_ids[start : start + ITEMS_PER_STEP]
            if (caller := self._gate.caller(call)) is not None:
                self._member.applier.permissions.check_lease_read(caller, batch)
            response.leases.extend(LeaseStatus(ID=lease_id) for lease_id in batch)
        return response
