"""Checks that a watch can continue on the standby that has taken over from its cluster."""

from typing import Final

from kvnode.pb.follow_pb2 import FollowStatusRequest, FollowStatusResponse
from kvnode.status import StatusCode

from kvclient.connection import Connections
from kvclient.errors import KvClientError, WatchCanceledError
from kvclient.methods import Method

__all__ = ["FOLLOW_STATUS", "check_takeover"]

FOLLOW_STATUS: Final = Method(
    "/kvcluster.Follow/Status", FollowStatusRequest.SerializeToString, FollowStatusResponse.FromString, True
)


async def check_takeover(connections: Connections, endpoint: str, seen_revision: int) -> None:
    """Raise WatchCanceledError if a forced switch has lost revisions that the watch has delivered."""
    try:
        state = (await connections.unary(FOLLOW_STATUS, FollowStatusRequest(), endpoint=endpoint)).state
    except KvClientError as error:
        if error.code is StatusCode.UNIMPLEMENTED:
            return  # it can't have been a standby
        raise
    if state.was_forced and state.switched_revision < seen_revision:
        raise WatchCanceledError(
            f"a standby has taken over at revision {state.switched_revision}, but this watch had reached"
            f" {seen_revision}. Read the keys again, and start a new watch",
            code=StatusCode.OUT_OF_RANGE,
            endpoint=endpoint,
        )
