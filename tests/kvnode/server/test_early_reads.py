"""The rare cases in which a member can't prove an early read safe.  The simulation has the common ones."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from kvnode.raft.types import ConfState
from kvnode.server.core.early_reads import EarlyReads
from kvnode.server.errors import RequestTimeoutError

INDEX = 10


class Peer:
    """All that ``EarlyReads`` looks at, for one of two voters and a reader."""

    def __init__(self, member_id: int, peers: dict[int, "Peer"]) -> None:
        self.member_id, self._peers = member_id, peers
        self.term = self.applied_term = self.leader_id = 2
        self.conf_state, self.visible_index = ConfState((1, 2), (3,)), INDEX
        self.has_caught_up = self.is_reachable = True
        replica = SimpleNamespace(applier=self)
        consensus = SimpleNamespace(replica=replica, node=self, applying=self, reads=None, wake=None)
        self.early = EarlyReads(consensus, self, self, lambda: self.has_caught_up)

    def serve(self, method: str, answer: Callable[[bytes], Any], *, needs_leader: bool) -> None:
        self.answer = answer

    async def call(self, member_id: int, method: str, payload: bytes, timeout_s: float) -> bytes:
        if not self._peers[member_id].is_reachable:
            raise RequestTimeoutError
        return await self._peers[member_id].answer(payload)


@pytest.mark.parametrize(
    ("members", "name", "value", "is_safe"),
    [
        ([2], "visible_index", INDEX - 1, True),
        *(([each], "visible_index", INDEX + 1, False) for each in (1, 2, 3)),
        *(([each], "has_caught_up", False, False) for each in (1, 2, 3)),
        ([3], "is_reachable", False, False),
        ([2], "term", 3, False),
        ([2], "conf_state", ConfState((1, 2, 4), (3,)), False),
        ([1], "applied_term", 1, False),
        ([1, 2, 3], "leader_id", 4, False),
    ],
)
async def test_a_read_is_early_only_if_nobody_can_be_ahead(
    members: list[int], name: str, value: object, is_safe: bool
) -> None:
    peers: dict[int, Peer] = {}
    peers.update({each: Peer(each, peers) for each in (1, 2, 3)})
    for each in members:
        setattr(peers[each], name, value)
    assert await peers[1].early._is_latest_visible(INDEX) is is_safe
