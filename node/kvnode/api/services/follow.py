"""The Follow service, with which this cluster becomes a live copy of another cluster, its source.

Its clients are `kvctl migrate` and the follower.  That is not a Raft follower, but the process that copies
the source's changes to this cluster, and relays this cluster's calls to the source.  A fill copies a snapshot
of the source.  In a switch, this cluster takes over, and a fence blocks the source's writes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final, cast

from kvnode.api.gate import Gate
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import Call, RpcError, StreamCall
from kvnode.api.streams import Streams, parse
from kvnode.apply.commands import CommandKind
from kvnode.apply.following import FENCE_STEPS, FollowRefusedError
from kvnode.apply.levels import SKIPPING_LEVEL, LevelTooLowError
from kvnode.pb.follow_pb2 import (
    FollowRequest,
    FollowResponse,
    FollowState,
    FollowStatusRequest,
    FollowStatusResponse,
    RelayRequest,
    RelayResponse,
)
from kvnode.server.follow.relay import Link
from kvnode.status import StatusCode

__all__ = ["FollowService"]

_PATH = "/kvcluster.Follow/"

#: Relayed calls are sent to the follower in batches of about this size.
MESSAGE_BYTES: Final = 256 << 10
_OTHER_HISTORY: Final = FollowState.Verdict.Name(FollowState.OTHER_HISTORY)
_RIVAL_MESSAGE: Final = (
    "another cluster has fenced the source to take over, so both would take writes.  If that cluster is gone"
    " for good, first run `kvctl alarm disarm --fence` at the source, or shut the source down"
)


class FollowService:
    """kvcluster.Follow."""

    def __init__(self, gate: Gate, streams: Streams) -> None:
        self._gate = gate
        self._member = gate.member
        self._streams = streams

    def rpcs(self) -> Sequence[Rpc]:
        stream = partial(self._streams.rpc, allowed_on_learner=True, is_finite=True, needs_data=False)
        return (
            self._gate.unary(f"{_PATH}Status", self.status, Policy(Access.ANY_USER, Token.LOCAL, audit="")),
            self._gate.unary(
                f"{_PATH}Step", self.step, Policy(Access.ROOT, Token.CONFIRMED, audit="revision")
            ),
            stream(f"{_PATH}Relay", self.relay, Policy(Access.ROOT, Token.LOCAL, audit="")),
        )

    async def status(self, request: FollowStatusRequest, call: Call) -> FollowStatusResponse:
        await self._member.consensus.confirm_linearizable()
        applier = self._member.applier
        response = FollowStatusResponse(
            state=applier.following.state,
            auth_revision=applier.auth.revision,
            is_auth_enabled=applier.auth.is_enabled,
            has_level_2=applier.following.has_level_2,
        )
        if applier.following.is_on:
            relay = self._member.forwarder.relay
            response.has_follower = relay.link is not None
            response.problem = relay.problem
            response.source_revision = relay.source_revision
            response.lag_s = relay.lag_s
            response.is_lag_known = bool(relay.synced_ms or response.state.synced_ms)
            # Whether the source can be fenced without an alarm, so that its health probes keep passing.
            response.spares_probes = (link := relay.link) is not None and link.spares_probes
            # Whether another cluster has fenced the source in order to take over.
            response.has_rival = link is not None and link.has_rival
        elif applier.following.state.phase == FollowState.NONE:
            response.problem = self._member.forwarder.relay.reported_problem
        return response

    async def step(self, request: FollowRequest, call: Call) -> FollowResponse:
        """Check one step of a migration, and commit it to the Raft log.  ``follow.proto`` lists the steps."""
        member = self._member
        if request.step == FollowRequest.ATTACH or member.applier.following.state.phase == FollowState.NONE:
            await member.consensus.confirm_linearizable()
        following = member.applier.following
        if request.step in FENCE_STEPS:
            # In these steps, this cluster is the source.  They need feature level 2.
            if not following.has_level_2:
                raise LevelTooLowError
        elif following.state.phase == FollowState.NONE:
            # Validate the step first.  ``allow_in_empty_cluster`` raises the cluster's feature level, which
            # can't be undone, so it must not run for a step that will be refused.
            if request.step != FollowRequest.ATTACH:
                raise FollowRefusedError("this cluster follows no source")
            following.check_empty()
            await member.leveling.allow_in_empty_cluster(CommandKind.FOLLOW)
        elif request.step == FollowRequest.ATTACH:
            # OTHER_HISTORY means that the source's history no longer matches this cluster's copy.  Attaching
            # clears the recorded problem, so the follower must confirm that the copy may be given up, by
            # sending this cluster's current revision.
            is_given_up = request.revision == member.applier.store.current_revision
            if following.state.problem.startswith(_OTHER_HISTORY) and not is_given_up:
                raise FollowRefusedError(following.state.problem)
        elif request.step in (FollowRequest.NOTE, FollowRequest.PROMOTE, FollowRequest.FORCE_SWITCH):
            relay = member.forwarder.relay
            if request.step == FollowRequest.FORCE_SWITCH and (link := relay.link) and link.has_rival:
                raise FollowRefusedError(_RIVAL_MESSAGE)
            is_ready = following.state.phase == FollowState.FOLLOWING and not following.state.is_unchecked
            if request.step == FollowRequest.FORCE_SWITCH and is_ready:
                await member.leveling.raise_in_emergency(SKIPPING_LEVEL)
            request.synced_ms = relay.synced_ms
            request.source_revision = relay.source_revision
        elif request.data:
            if following.is_filling or following.state.staged_steps:
                self._check_quota(following.state.staged_bytes)
            self._check_memory()
        caller = self._gate.caller(call)
        payload = request.SerializeToString()
        return cast(
            FollowResponse, await member.consensus.propose_and_wait(CommandKind.FOLLOW, payload, caller, call)
        )

    def _check_quota(self, staged_bytes: int) -> None:
        quota_bytes = self._member.state.quota_bytes
        if quota_bytes is not None and self._member.applier.store.retained_bytes + staged_bytes > quota_bytes:
            text = f"the source's data doesn't fit into the quota of {quota_bytes} bytes"
            raise RpcError(StatusCode.RESOURCE_EXHAUSTED, f"{text} (--quota-backend-bytes)")

    def _check_memory(self) -> None:
        budget = self._member.memory.state
        budget.measure()
        if budget.needed_bytes > budget.plan.capacity:
            text = f"the source's data doesn't fit into memory, so this cluster needs more: {budget.warning}"
            raise RpcError(StatusCode.RESOURCE_EXHAUSTED, text)

    async def relay(self, call: StreamCall) -> None:
        """Relay clients' calls to the follower, and receive its responses and status reports.

        The stream lasts until the follower leaves or this member stops.
        """
        forwarder = self._member.forwarder
        link = forwarder.relay.open()
        sending = asyncio.create_task(_send(link, call))
        try:
            async for payload in call:
                self._gate.admit(call, Access.ROOT)  # the users may have changed
                forwarder.relay.take(link, parse(RelayRequest, payload))
                if not link.answers and (link.is_leaving or (self._gate.is_stopping and forwarder.is_idle)):
                    return
        finally:
            forwarder.relay.close(link)
            sending.cancel()


async def _send(link: Link, call: StreamCall) -> None:
    while True:
        await link.has_unsent.wait()
        message = RelayResponse()
        size_bytes = 0
        while link.unsent and size_bytes < MESSAGE_BYTES:
            if (relayed := link.unsent.popleft()).id in link.answers:  # otherwise it has timed out
                message.calls.append(relayed)
                size_bytes += len(relayed.request)
        if not link.unsent:
            link.has_unsent.clear()
        await call.write(message.SerializeToString())
