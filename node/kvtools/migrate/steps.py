"""Sends steps to a standby cluster: the requests that fill, update and promote it through its Raft log."""

from typing import Final

from kvclient._services.client import Client
from kvclient._services.follow.control import step
from kvclient._services.follow.errors import SwitchedError
from kvnode.pb.follow_pb2 import FollowRequest, FollowResponse, FollowState

__all__ = ["PART_BYTES", "Steps"]

#: Every member accepts a request of this size, whatever its --max-request-bytes.
PART_BYTES: Final = 384 << 10


class Steps:
    """Sends the steps of one attempt to follow a source.  The standby refuses steps of older attempts.

    After any error the attempt is over, because the step may or may not have been applied.
    """

    def __init__(self, target: Client, attempt: int) -> None:
        self.target = target
        self.attempt = attempt

    async def send(self, request: FollowRequest) -> FollowResponse:
        """Apply a request of any size.  Only one large request may be under way.

        Raises:
            SwitchedError: The standby was promoted, by this step or before it.
        """
        if request.ByteSize() <= PART_BYTES:
            return await self._send(request)
        data = request.SerializeToString()
        for start in range(0, len(data), PART_BYTES):
            end = start + PART_BYTES
            part = FollowRequest(step=FollowRequest.PART, data=data[start:end], is_last=end >= len(data))
            response = await self._send(part)
        return response

    async def _send(self, request: FollowRequest) -> FollowResponse:
        request.attempt = self.attempt
        response = await step(self.target, request)
        if response.state.phase == FollowState.SWITCHED:
            raise SwitchedError(response.state)
        return response
