"""Which changes of the membership a member makes."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable
from itertools import combinations
from types import SimpleNamespace
from typing import Any, cast

import pytest
from kvnode.apply.errors import MemberNotFoundError
from kvnode.apply.membership import MemberRecord, Membership, decode_member_change
from kvnode.raft.quorum import majority
from kvnode.raft.types import ConfChange, MemberId
from kvnode.server.cluster.reconfiguration import HEALTHY_AFTER_S, Reconfiguration
from kvnode.server.stats import MemberStats
from kvnode.status import KvError
from kvtest.members.local_member import local_config
from kvtest.members.memory_engine import MemoryEngine

NOT_STARTED = "re-configuration failed due to not enough started members"


class LateFollower:
    """A follower that learns of a new member only with the next linearizable read."""

    def __init__(self) -> None:
        self.knows_it = False
        self.proposals = 0
        self.node = SimpleNamespace(member_id=2)
        self.applier = SimpleNamespace(membership=self)

    def serve(self, method: str, answer: object, **options: bool) -> None:
        pass

    def check_attributes(self, attributes: object) -> MemberNotFoundError | None:
        return None if self.knows_it else MemberNotFoundError()

    def sorted(self) -> list[MemberRecord]:
        return []

    async def confirm_linearizable(self) -> None:
        self.knows_it = True

    async def propose_and_wait(self, kind: object, payload: bytes) -> None:
        self.proposals += 1


async def test_a_lagging_member_can_update_a_new_member() -> None:
    member = LateFollower()
    part = cast(Any, member)
    changes = Reconfiguration(local_config(), part, part, part, part, part, part, MemberStats())
    await changes.update(1, ["http://127.0.0.1:1"])
    assert member.proposals == 1


class Leader:
    """The leader of a cluster of the voters 1 to ``voters``, and a learner that has caught up.

    It is member 1.  A change that it proposes is applied at once.
    """

    LEARNER = 9

    def __init__(
        self, voters: int, down: Iterable[int] = (), connected_s: float = HEALTHY_AFTER_S, wait_ms: int = 10
    ) -> None:
        self.down = set(down)
        self.notified: list[int] = []
        self.is_leader, self.term, self.last_index = True, 1, 1
        self.node = self.proposals = self.replica = self.applier = cast(Any, self)
        self.member_id, self.applied_index = 1, 1
        ids = [*range(1, voters + 1), self.LEARNER]
        self.progress = {i: SimpleNamespace(recent_active=i not in down, match_index=1) for i in ids}
        self.membership = Membership(
            1,
            [
                MemberRecord(MemberId(i), f"m{i}", (f"http://m{i}",), (f"http://c{i}",), i == self.LEARNER)
                for i in ids
            ],
            [],
        )
        self._since_s = asyncio.get_running_loop().time() - connected_s
        self._methods: dict[str, Callable[[bytes], Awaitable[bytes]]] = {}
        part = cast(Any, self)
        config = local_config(max_learners=2, heartbeat_interval_ms=2, election_timeout_ms=wait_ms)
        Reconfiguration(config, part, part, part, part, part, part, MemberStats())

    def serve(self, method: str, answer: Callable[[bytes], Awaitable[bytes]], **options: bool) -> None:
        self._methods[method] = answer

    async def ask(self, method: str, **request: object) -> str:
        """Request a change. Return why it is refused."""
        try:
            await self._methods[method](json.dumps(request).encode())
        except KvError as error:
            return str(error)
        return ""

    @property
    def has_quorum(self) -> bool:
        voters = {record.id for record in self.membership.voters}
        return len(voters - self.down) >= majority(len(voters))

    # The parts of a member that a change needs.

    async def call(self, member_id: int, method: str, payload: bytes, timeout_s: float) -> bytes:
        self.notified.append(member_id)
        raise KvError(f"no such call: {method}")  # as a member of an earlier version answers

    def connected(self, member_id: int) -> bool:
        return member_id not in self.down

    def connected_since_s(self, member_id: int) -> float | None:
        return self._since_s if self.connected(member_id) else None

    def status(self) -> "Leader":
        return self

    def expect(self, done: Callable[[object], None], term: int, now_s: float) -> int:
        self._done = done
        return 1

    def propose_conf_change(self, change: ConfChange) -> None:
        decoded = decode_member_change(change)
        if self.membership.get(decoded.member_id) is None:
            self.down.add(decoded.member_id)  # it has not started yet
        self.membership.apply(decoded, MemoryEngine().batch())

    def wake(self) -> None:
        self._done(None)


CHANGES = {
    "adding-a-voter": ("member_add", {"peer_urls": ["http://new"], "is_learner": False}),
    "adding-a-learner": ("member_add", {"peer_urls": ["http://new"], "is_learner": True}),
    "promoting": ("member_promote", {"id": Leader.LEARNER}),
    "removing-the-leader": ("member_remove", {"id": 1}),
    "removing-the-second": ("member_remove", {"id": 2}),
}


@pytest.mark.parametrize("change", CHANGES)
async def test_no_change_costs_the_quorum(change: str) -> None:
    method, request = CHANGES[change]
    made = 0
    for voters in range(2, 8):
        for count in range(voters - majority(voters) + 1):
            for down in combinations(range(2, voters + 1), count):
                leader = Leader(voters, down)
                refused = await leader.ask(method, **request)
                assert leader.has_quorum, f"{change} with {down} of {voters} voters down"
                made += not refused
    assert made


@pytest.mark.parametrize(
    ("voters", "down", "change", "refused"),
    [
        pytest.param(3, [3], "removing-the-second", "unhealthy cluster", id="removes-a-running-one-of-three"),
        pytest.param(
            5, [4, 5], "removing-the-second", "unhealthy cluster", id="removes-a-running-one-of-five"
        ),
        pytest.param(5, [5], "removing-the-second", "", id="five-can-spare-another-one"),
        pytest.param(3, [2], "removing-the-second", "", id="removes-the-one-that-is-down"),
        pytest.param(3, [3], "adding-a-voter", "unhealthy cluster", id="adds-a-voter-while-one-is-down"),
        pytest.param(5, [5], "adding-a-voter", "", id="five-can-take-another-one-while-one-is-down"),
        pytest.param(3, [3], "adding-a-learner", "", id="adds-a-learner-while-one-is-down"),
        pytest.param(3, [3], "promoting", "", id="promotes-a-running-learner-while-one-is-down"),
        pytest.param(1, [], "adding-a-voter", "", id="one-member-can-grow"),
        pytest.param(1, [], "removing-the-leader", NOT_STARTED, id="the-last-voter-stays"),
    ],
)
async def test_the_leader_refuses_what_etcd_refuses(
    voters: int, down: list[int], change: str, refused: str
) -> None:
    method, request = CHANGES[change]
    assert await Leader(voters, down).ask(method, **request) == refused


async def test_a_frozen_voter_does_not_count_though_it_is_connected() -> None:
    leader = Leader(3)
    leader.progress[3].recent_active = False
    assert await leader.ask("member_remove", id=2) == "unhealthy cluster"


@pytest.mark.parametrize("change", CHANGES)
async def test_a_new_leader_waits_for_the_first_responses(change: str) -> None:
    method, request = CHANGES[change]
    leader = Leader(3, wait_ms=30_000)
    for voter in (2, 3):
        leader.progress[voter].recent_active = False
        asyncio.get_running_loop().call_soon(setattr, leader.progress[voter], "recent_active", True)
    assert await leader.ask(method, **request) == ""


@pytest.mark.parametrize("change", ["adding-a-voter", "removing-the-second"])
async def test_voters_must_have_been_connected_for_a_while(change: str) -> None:
    method, request = CHANGES[change]
    assert await Leader(3, connected_s=1.0).ask(method, **request) == "unhealthy cluster"


@pytest.mark.parametrize(
    ("down", "notified"), [([], [2]), ([2], []), ([3], [])], ids=["up", "down", "refused"]
)
async def test_only_a_running_member_that_will_be_removed_gets_notice(
    down: list[int], notified: list[int]
) -> None:
    leader = Leader(3, down)
    assert bool(await leader.ask("member_remove", id=2)) == (down == [3])
    assert leader.notified == notified
