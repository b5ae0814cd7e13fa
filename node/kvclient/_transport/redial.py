"""Leaves a member that is connected but doesn't serve, although the client knows only one address.

Behind a Service or a load balancer, a new connection may reach another member.  The client moves only once
that member has answered a linearizable read.  So without a quorum, it keeps its connection and its streams.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from grpc import aio
from kvnode.pb import rpc_pb2

from kvclient._transport.channel import Connection, call_once
from kvclient._transport.grpc_errors import blames_endpoint, error_from_rpc
from kvclient.errors import ClientClosedError, KvClientError
from kvclient.methods import MEMBER_LIST

__all__ = ["DIALS", "leave_if_sick"]

#: With one bad member of three, fewer than 1 in 200 searches find only that one.
DIALS: Final = 5
_PROBE_S: Final = 1.0
#: The pause after a search in vain, so that clients don't flood an overloaded cluster with handshakes.
_PAUSE_S: Final = 4.0


async def leave_if_sick(connection: Connection, token: str) -> None:
    serves = partial(_serves, token=token)
    with suppress(KvClientError, ClientClosedError):
        if await connection.passes(serves):
            return
        for _ in range(DIALS):
            if await connection.replace_if(serves):
                return
            await asyncio.sleep(_PROBE_S / DIALS)
        await asyncio.sleep(_PAUSE_S)


async def _serves(channel: aio.Channel, token: str) -> bool:
    request = rpc_pb2.MemberListRequest(linearizable=True)
    try:
        # A member without a leader says so at once, and before it asks for a login.
        await call_once(channel, MEMBER_LIST, request, _PROBE_S, token, ("hasleader", "true"))
    except aio.AioRpcError as error:
        return not blames_endpoint(error_from_rpc(error, ""))
    return True
