"""Handles messages and requests from other members."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Final

from kvnode.raft.messages import InstallSnapshot, Message, Propose
from kvnode.raft.storage import GENESIS_INDEX
from kvnode.raft.types import MemberId
from kvnode.server.cluster.description import describe_cluster
from kvnode.server.cluster.newcomer import Newcomer
from kvnode.server.core.calls import Calls
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State
from kvnode.server.stats import MemberStats
from kvnode.server.upkeep.snapshots import Snapshots
from kvnode.storage.directory.identity import Identity

__all__ = ["PeerSide"]

#: Forwarded proposals are held back during a long apply, which is polled every HOLD_S.  They are released
#: anyway after MAX_POLLS polls, or once MAX_DELAYED are waiting.
HOLD_S: Final = 0.001
MAX_POLLS: Final = 500
MAX_DELAYED: Final = 256


class PeerSide:
    """``ports.PeerHandler`` for a member.

    The network needs this handler before the parts that handle messages exist, because those parts need the
    network to answer.  So ``Member`` sets them afterwards, and only then accepts connections.
    """

    consensus: Consensus
    state: State
    calls: Calls
    snapshots: Snapshots
    newcomer: Newcomer

    def __init__(self, identity: Identity, stats: MemberStats, on_removed: Callable[[], None]) -> None:
        self.cluster_id = identity.cluster_id
        self.member_id = identity.member_id
        self.stats = stats
        self.removed_by_peer = on_removed
        self._delayed_proposals: list[Message] = []

    @property
    def cluster_level(self) -> int:
        return self.state.applier.features.level

    def is_removed(self, member_id: int) -> bool:
        return member_id in self.state.applier.membership.removed

    def is_elected(self, member_id: int) -> bool:
        node = self.consensus.node
        return node.leader_id == member_id and len(node.conf_state.voters) > 1

    def step(self, message: Message) -> None:
        """Handle a message.  Forwarded writes wait while a batch takes several turns to apply.

        A follower throttles its clients' writes only by how fast it applies them itself.  A leader that
        applies more slowly, for example because it serves the watchers, would otherwise fall ever further
        behind.
        """
        if type(message) is Propose and (self._delayed_proposals or self.consensus.applying.is_busy):
            self._delayed_proposals.append(message)
            if len(self._delayed_proposals) == 1:
                self._release_proposals(self.state.applier.applied_index, MAX_POLLS)
        elif self.consensus.node.last_index <= GENESIS_INDEX:
            self.newcomer.step(message)
        else:
            self.consensus.step(message)

    def _release_proposals(self, applied_index: int, polls_left: int) -> None:
        is_busy = self.consensus.applying.is_busy and self.state.applier.applied_index == applied_index
        if is_busy and polls_left and len(self._delayed_proposals) < MAX_DELAYED:
            asyncio.get_running_loop().call_later(
                HOLD_S, self._release_proposals, applied_index, polls_left - 1
            )
            return
        proposals, self._delayed_proposals = self._delayed_proposals, []
        for message in proposals:
            self.consensus.step(message)

    def peer_unreachable(self, member_id: int) -> None:
        self.consensus.node.report_unreachable(MemberId(member_id))

    def peer_gone(self, member_id: int) -> None:
        self.consensus.node.report_gone(MemberId(member_id))
        self.consensus.wake()

    def describe_cluster(self) -> bytes:
        return describe_cluster(self.cluster_id, self.consensus.replica)

    def handle_call(self, method: str, payload: bytes) -> Coroutine[Any, Any, bytes]:
        return self.calls.answer(method, payload)

    async def receive_snapshot(self, message: InstallSnapshot, chunks: AsyncIterator[bytes]) -> None:
        if not self.newcomer.admits(message):
            raise ConnectionError(
                "this member has no log entries, and has not asked the sender about that yet"
            )
        await self.snapshots.receive(message, chunks)
