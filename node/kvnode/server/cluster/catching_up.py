"""Makes the other members apply everything that is committed.

A member answers serializable reads, watches and snapshots from its own state.  So it would go on answering
them without a token until it has applied the entry that turns authentication on.
"""

import asyncio
from contextlib import suppress
from typing import Final

from kvnode.server.core.calls import Calls
from kvnode.server.core.consensus import Consensus
from kvnode.server.ports import PeerTransport
from kvnode.status import KvError

__all__ = ["CatchingUp"]

_METHOD: Final = "catch_up"
#: Well below the 5 s for which etcdctl waits.
_TIMEOUT_S: Final = 2.0


class CatchingUp:
    """Asks the other members to catch up, and does so for them."""

    def __init__(self, consensus: Consensus, transport: PeerTransport, calls: Calls) -> None:
        self._consensus = consensus
        self._transport = transport
        calls.serve(_METHOD, self._answer, needs_leader=False)

    async def wait_for_others(self) -> None:
        """Return once each connected member has caught up, or has had its time."""
        node = self._consensus.node
        voters, learners = node.conf_state
        others = (peer_id for peer_id in (*voters, *learners) if peer_id != node.member_id)
        await asyncio.gather(*map(self._ask, filter(self._transport.connected, others)))

    async def _ask(self, member_id: int) -> None:
        with suppress(KvError):  # also from a release without this call
            await self._transport.call(member_id, _METHOD, b"", _TIMEOUT_S)

    async def _answer(self, payload: bytes) -> bytes:
        await self._consensus.confirm_linearizable()
        return b""
