"""Calls from a member to its leader on behalf of a client."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest
from kvnode.pb.rpc_pb2 import LeaseTimeToLiveResponse
from kvnode.server.core.calls import Calls
from kvnode.server.errors import NoLeaderError
from kvnode.server.leases import Leases
from kvnode.server.memory.client_budget import MemoryBudget
from kvnode.server.stats import MemberStats
from kvnode.status import KvError
from kvtest.members.local_member import local_config
from kvtest.waiting import DEADLINE_S

OLD, NEW = 1, 2


class FollowerOfASilentLeader:
    """A member whose first leader never answers."""

    def __init__(self) -> None:
        self.node = self
        self.is_leader = False
        self.leader_id = OLD
        self.was_asked = asyncio.Event()
        self._callbacks: list[Callable[[], None]] = []

    def on_leader_change(self, callback: Callable[[], None]) -> Callable[[], None]:
        self._callbacks.append(callback)
        return lambda: self._callbacks.remove(callback)

    def connected(self, member_id: int) -> bool:
        return member_id in (OLD, NEW)

    def feature_level(self, member_id: int) -> int:
        return 2

    async def call(self, member_id: int, method: str, payload: bytes, timeout_s: float) -> bytes:
        if member_id == OLD:
            self.was_asked.set()
            await asyncio.sleep(timeout_s)
        answer = LeaseTimeToLiveResponse(TTL=7).SerializeToString()
        return (7).to_bytes(8, "big") if method == "lease_renew" else answer

    async def elect(self) -> None:
        """Elect another leader once the first one was asked."""
        await self.was_asked.wait()
        for leader_id in (0, NEW):
            self.leader_id = leader_id
            for callback in list(self._callbacks):
                callback()

    def has_subscribers(self) -> bool:
        return bool(self._callbacks)


def leases(member: FollowerOfASilentLeader, timeout_s: float = 60.0) -> Leases:
    part = cast(Any, member)
    calls = Calls(cast(Any, SimpleNamespace(request_timeout_s=timeout_s)), part, part)
    return Leases(local_config(), part, part, calls, MemberStats(), MemoryBudget())


async def test_an_unanswered_renewal_is_sent_to_the_new_leader() -> None:
    member = FollowerOfASilentLeader()
    renewed: asyncio.Future[int | KvError] = asyncio.get_running_loop().create_future()
    leases(member).renew(1, renewed.set_result)
    await member.elect()
    async with asyncio.timeout(DEADLINE_S):
        assert await renewed == 7
    assert not member.has_subscribers()


async def test_an_unanswered_time_to_live_is_sent_to_the_new_leader() -> None:
    member = FollowerOfASilentLeader()
    asked = asyncio.create_task(leases(member).time_to_live(1, keys=False))
    await member.elect()
    async with asyncio.timeout(DEADLINE_S):
        assert (await asked).TTL == 7
    assert not member.has_subscribers()


async def test_a_call_fails_if_no_leader_is_elected_in_time() -> None:
    member = FollowerOfASilentLeader()
    member.leader_id = 0
    with pytest.raises(NoLeaderError):
        await leases(member, timeout_s=0.01).time_to_live(1, keys=False)
