"""Says which clients a member refuses: before its removal, or while it has stepped aside.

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
_LEAVING: Final = "this member is about to be removed"


class Departure:
    """Knows whether clients are refused.  Sends and handles the leader's notice before a removal."""

    def __init__(
        self, config: NodeConfig, consensus: Consensus, transport: PeerTransport, calls: Calls
    ) -> None:
        self._removal_timeout_s = config.request_timeout_s
        self._now_s = asyncio.get_running_loop().time
        self._leaving_until_s = self._aside_until_s = 0.0
        self._problem = ""
        self._can_renew = False
        self._consensus = consensus
        self._transport = transport
        #: Set by the code that serves the clients.  Drains their connections, with a timeout in seconds.
        self.drain_clients: Callable[[float], Awaitable[None]] | None = None
        #: Set by that code too.  Ends what ``refusal`` refuses.  It is told whether the refusal is new.
        self.turn_clients_away: Callable[[bool], None] = lambda _is_new: None
        calls.serve(_METHOD, self._handle_notice, needs_leader=False)

    def refusal(self, *, is_local: bool = False, is_renewal: bool = False) -> str:
        """Return why a client is refused, or an empty string if it is served.

        Args:
            is_local: It runs on this host, and so has nowhere else to go.
            is_renewal: It renews a lease, which needs only the leader's answer.
        """
        if self._now_s() < self._leaving_until_s:
            return _LEAVING
        is_spared = is_local or (is_renewal and self._can_renew)
        return self._problem if self.is_aside and not is_spared else ""

    @property
    def is_aside(self) -> bool:
        return self._now_s() < self._aside_until_s

    def step_aside(self, problem: str, until_s: float, *, can_renew: bool) -> None:
        is_new = not self.is_aside
        self._problem, self._aside_until_s, self._can_renew = problem, until_s, can_renew
        self.turn_clients_away(is_new)

    def step_back(self) -> None:
        self._aside_until_s = 0.0

    async def announce(self, member_id: MemberId) -> None:
        """Wait until the member has drained its clients.  Give up if it is down or its version is too old."""
        if member_id == self._consensus.node.member_id:
            await self._handle_notice(b"")
        elif self._transport.connected(member_id):
            try:
                await self._transport.call(member_id, _METHOD, b"", DRAIN_TIMEOUT_S + _ROUND_TRIP_S)
            except KvError as error:
                log.info(
                    "member %x has not disconnected its clients before its removal: %s", member_id, error
                )

    async def _handle_notice(self, _payload: bytes) -> bytes:
        log.info("%s: disconnecting its clients", _LEAVING)
        self._leaving_until_s = self._now_s() + self._removal_timeout_s  # the removal may fail
        if self.drain_clients is not None:
            await self.drain_clients(DRAIN_TIMEOUT_S)
        return b""
