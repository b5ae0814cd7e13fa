"""Keeps a member that has lost its disk from voting, even if no other member answered at its start.

A member without log entries is a *newcomer*.  It can't tell a first start from a lost disk, and it can't wait
for all others, because a quorum must be enough to start a cluster.  But only a candidate or a leader can make
it vote or acknowledge entries.  So it holds their messages back, and first asks whether they know it as
started.  If one does, the member ends.

A real first start is never taken for a lost disk, because a member publishes its client URLs only after it
has stored an entry (``joining``).  ``node/README.md`` names the losses that no question can reveal.
"""

import logging
from collections import deque
from functools import partial
from typing import Final

from kvnode.config.node import NodeConfig
from kvnode.raft.messages import Heartbeat, Message, RequestVote, RequestVoteResponse
from kvnode.raft.storage import GENESIS_INDEX
from kvnode.server.cluster.bootstrap import lost_disk_error
from kvnode.server.core.consensus import Consensus
from kvnode.server.jobs import Jobs
from kvnode.server.ports import PeerTransport
from kvnode.status import KvError

__all__ = ["Newcomer"]

#: The number of messages that wait for each peer's answer.  Raft repeats the older ones.
_MAX_HELD: Final = 8

log = logging.getLogger(__name__)


class Newcomer:
    """Checks the senders of one member's messages, until the member has a log entry."""

    def __init__(
        self, config: NodeConfig, cluster_id: int, consensus: Consensus, transport: PeerTransport, jobs: Jobs
    ) -> None:
        self._config = config
        self._cluster_id = cluster_id
        self._consensus = consensus
        self._transport = transport
        self._jobs = jobs
        #: The ``_position`` at which each peer was asked.  It may learn more before it campaigns again.
        self._asked_at: dict[int, tuple[int, int]] = {}
        self._held: dict[int, deque[Message]] = {}

    @property
    def _has_entries(self) -> bool:
        return self._consensus.node.last_index > GENESIS_INDEX

    def admits(self, message: Message) -> bool:
        """Return whether the message may be handled without a question to its sender."""
        if self._has_entries or _position(message) <= self._asked_at.get(message.from_id, (-1, 0)):
            return True
        # A member without entries knows of nobody's start, and only such a member votes for a newcomer.
        if type(message) is RequestVote:
            return message.last_index <= GENESIS_INDEX
        return type(message) is RequestVoteResponse

    def step(self, message: Message) -> None:
        """Handle a message, if necessary after its sender has answered."""
        sender = message.from_id
        if self.admits(message):
            self._consensus.step(message)
            return
        if type(message) is Heartbeat and not self._transport.connected(sender):
            # No response can leave, and the transport looks for a moved leader only once it is known to lead.
            self._consensus.step(message)
        self._held.setdefault(sender, deque(maxlen=_MAX_HELD)).append(message)
        self._jobs.start(f"asking {sender:x} whether it knows this member", partial(self._ask, sender))

    async def _ask(self, peer: int) -> None:
        """Raise ``StartError`` if the peer knows this member as started."""
        own_id = self._consensus.node.member_id
        position = max(map(_position, self._held[peer]))
        try:
            answer = await self._transport.ask_member(peer)
        except KvError as error:
            log.debug("member %x doesn't say whether it knows this member: %s", peer, error)
            return
        finally:
            held = self._held.pop(peer)
        if answer["cluster_id"] != self._cluster_id:
            return
        if own_id in answer["started"] and not self._has_entries:
            is_reader = any(each["id"] == own_id and each.get("is_reader") for each in answer["members"])
            raise lost_disk_error(self._config, own_id, self._cluster_id, is_reader=is_reader, has_files=True)
        self._asked_at[peer] = position
        for message in filter(self.admits, held):
            self._consensus.step(message)


def _position(message: Message) -> tuple[int, int]:
    """Return the sender's term, and for a candidate the length of its log."""
    return message.term, message.last_index if type(message) is RequestVote else 0
