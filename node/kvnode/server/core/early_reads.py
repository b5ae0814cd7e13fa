"""Answers linearizable reads from the state before a long command, such as a large deletion.

Such reads would normally wait until the command is applied.  But a committed command takes effect for clients
only once some member has applied it.  So while this member is busy, it asks *all* others, including learners
and read replicas, how far they have applied the log.  If none is ahead, the reads that arrived before the
question can't miss anything that a client has seen.  Otherwise the reads keep waiting, even those of
unrelated keys: clients rely on the revision in the response header.

Three kinds of members could have exposed more to clients than these answers say:

- One that lost its latest applied entries in a restart.  It refuses to answer until it has caught up.
- One that was added later.  Its entries come from a leader that has applied the addition, and so is ahead.
- One that was removed.  All members must agree on term, leader and membership, and the unapplied entries must
  be of that term.  Then only this leader can have told the removed member that they are committed, and only
  before applying the removal.  So each member reports as visible every entry that was in its log at the last
  membership change.
"""

import asyncio
import struct
from collections.abc import Callable
from typing import Final

from kvnode.server.core.calls import Calls
from kvnode.server.core.consensus import Consensus
from kvnode.server.ports import PeerTransport
from kvnode.status import KvError

__all__ = ["EarlyReads"]

#: The request is the sender's ``_cluster_view``.  The answer is the highest index that clients may have seen.
_METHOD: Final = "shown_index"
_INDEX: Final = struct.Struct(">Q")
#: How long to wait for the other members.  After a timeout, the reads just wait for the long command.
TIMEOUT_S: Final = 1.0


class EarlyReads:
    """Asks the other members how far they have applied the log, and answers the same question for them.

    Args:
        has_caught_up: Whether this process has applied all that was committed before its start.
    """

    def __init__(
        self, consensus: Consensus, transport: PeerTransport, calls: Calls, has_caught_up: Callable[[], bool]
    ) -> None:
        self._replica = consensus.replica
        self._node = consensus.node
        self._applying = consensus.applying
        self._reads = consensus.reads
        self._wake = consensus.wake
        self._transport = transport
        self._has_caught_up = has_caught_up
        calls.serve(_METHOD, self._answer, needs_leader=False)

    async def run(self) -> None:
        """Poll the members once for all waiting reads.  After a failure, retry only when more is applied."""
        failed_index = -1
        while True:
            await self._applying.delays_reads.wait()
            self._applying.delays_reads.clear()
            index = self._replica.applied_index
            blocked_reads = self._reads.blocked_on_apply()
            if index == failed_index or not blocked_reads or not self._applying.is_busy:
                continue
            if await self._is_latest_visible(index) and self._applying.has_same_access_state:
                self._reads.answer_early(blocked_reads)
                self._wake()
            else:
                failed_index = index

    async def _is_latest_visible(self, index: int) -> bool:
        """Return True only if no member had exposed a later entry when this call began."""
        node = self._node
        cluster = self._cluster_view()
        voters, learners = node.conf_state
        if self._replica.applier.applied_term != node.term or node.leader_id not in voters:
            return False
        if not self._has_caught_up() or self._applying.visible_index > index:
            return False
        others = [peer_id for peer_id in (*voters, *learners) if peer_id != node.member_id]
        return not any(
            await asyncio.gather(*(self._may_be_ahead(peer_id, cluster, index) for peer_id in others))
        )

    async def _may_be_ahead(self, member_id: int, cluster: bytes, index: int) -> bool:
        try:
            answer = await self._transport.call(member_id, _METHOD, cluster, TIMEOUT_S)
        except KvError:  # also from a release without this call
            return True
        return len(answer) != _INDEX.size or _INDEX.unpack(answer)[0] > index

    async def _answer(self, cluster: bytes) -> bytes:
        """Return the last index that this member's clients may have seen; empty if that is unknown."""
        can_tell = self._has_caught_up() and cluster == self._cluster_view()
        return _INDEX.pack(self._applying.visible_index) if can_tell else b""

    def _cluster_view(self) -> bytes:
        voters, learners = self._node.conf_state
        return b"".join(map(_INDEX.pack, (self._node.term, self._node.leader_id, *voters, *learners)))
