"""The grpc.health.v1 service: whether this member serves requests."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from kvnode.api.gate import Gate
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import Call, RpcError, StreamCall
from kvnode.api.streams import Streams, parse
from kvnode.pb.health_pb2 import HealthCheckRequest, HealthCheckResponse
from kvnode.status import StatusCode

__all__ = ["HealthService"]

#: On a reader (a member that never votes), a stream checks this often whether it lags or has caught up.
CHECK_INTERVAL_S = 0.5


class HealthService:
    """Knows only the service "", which stands for the whole server."""

    def __init__(self, gate: Gate, streams: Streams) -> None:
        self._gate = gate
        self._streams = streams

    def rpcs(self) -> Sequence[Rpc]:
        # Not audited: probes call all the time, and touch no data.
        policy = Policy(Access.ANYBODY, Token.LOCAL, audit=None)
        return (
            self._gate.unary("/grpc.health.v1.Health/Check", self.check, policy, has_header=False),
            self._streams.rpc("/grpc.health.v1.Health/Watch", self.watch, policy),
        )

    async def check(self, request: HealthCheckRequest, call: Call) -> HealthCheckResponse:
        if request.service:
            raise RpcError(StatusCode.NOT_FOUND, "unknown service")
        return HealthCheckResponse(status=self._status())

    async def watch(self, call: StreamCall) -> None:
        """Send the status and its changes.

        A voter's status changes only when it stops or sends its clients away, which ends the stream.
        """
        async for payload in call:
            request = parse(HealthCheckRequest, payload)
            status = HealthCheckResponse.SERVICE_UNKNOWN if request.service else self._status(call.is_local)
            await call.write(HealthCheckResponse(status=status).SerializeToString())
            while self._gate.member.state.is_reader and not request.service:
                await asyncio.sleep(CHECK_INTERVAL_S)
                if status != (status := self._status(call.is_local)):
                    await call.write(HealthCheckResponse(status=status).SerializeToString())
            await asyncio.Event().wait()

    def _status(self, is_local: bool = False) -> HealthCheckResponse.ServingStatus.ValueType:
        member = self._gate.member
        is_leaving = self._gate.is_stopping or member.departure.refusal(is_local=is_local)
        if is_leaving or (member.state.is_reader and member.readers.problem):
            return HealthCheckResponse.NOT_SERVING
        return HealthCheckResponse.SERVING
