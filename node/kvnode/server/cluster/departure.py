"""Sends the clients of a member away: before its removal, or for ``step_aside``.

Once removed, a member no longer learns the outcome of the writes that it has forwarded to the leader.  Its
clients would get an error after which they can't safely retry a write.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from kvnode.config.node import NodeConfig
from kvnode.raft.types import MemberId
from kvnode.server.core.calls import Calls
from kvnode.server.core.consensus import Consensus
from kvnode.server.ports import PeerTransport
from kvnode.status import KvError

__all__ = ["Departure"]

log = logging.getLogger(__name__)

#: Running calls get this long at most.  The whole removal must fit into the 5 s for which etcdctl waits.
DRAIN_TIMEOUT_S: Final = 2.0
_ROUND_TRIP_S: Final = 0.5
_METHOD: Final = "member_depart"


class Departure:
    """Knows whether clients are refused.  Sends and handles the leader's notice before a removal."""

    def __init__(
        self, config: NodeConfig, consensus: Consensus, transport: PeerTransport, calls: Calls
    ) -> None:
        self._removal_timeout_s = config.request_timeout_s
        self._now_s = asyncio.get_running_loop().time
        self._refused_until_s = 0.0
        self._consensus = consensus
        self._transport = transport
        #: Set by the code that serves the clients.  Drains their connections, with a timeout in seconds.
        self.drain_clients: Callable[[float], Awaitable[None]] | None = None
        calls.serve(_METHOD, self._handle_notice, needs_leader=False)

    @property
    def refuses_clients(self) -> bool:
        """Whether new gRPC connections and JSON calls are refused."""
        return self._now_s() < self._refused_until_s

    def refuse_clients(self, for_s: float) -> None:
        self._refused_until_s = self._now_s() + for_s

    def admit_clients(self) -> None:
        self._refused_until_s = 0.0

    async def drain(self) -> None:
        """End the streams of clients, and close each connection after its running calls."""
        if self.drain_clients is not None:
            await self.drain_clients(DRAIN_TIMEOUT_S)

    async def announce(self, member_id: MemberId) -> None:
        """Wait until the member has drained its clients.  Give up if it is down or its version is too old."""
        if member_id == self._consensus.node.member_id:
            await self._handle_notice(b"")
        elif self._transport.connected(member_id):
            try:
                await self._transport.call(member_id, _METHOD, b"", DRAIN_TIMEOUT_S + _ROUND_TRIP_S)
            except KvError as error:
                log.info("member %x has not sent its clients away before its removal: %s", member_id, error)

    async def _handle_notice(self, _payload: bytes) -> bytes:
        log.info("this member is about to be removed: sending its clients away")
        self.refuse_clients(self._removal_timeout_s)  # the removal may fail
        await self.drain()
        return b""
