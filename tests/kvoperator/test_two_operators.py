"""Two operators that both believe they lead, with their requests mixed at random, and caches that lag."""

import asyncio
from typing import Any

import pytest
from kvoperator.base.kind import Tools
from kvoperator.clients.cache import Cache
from kvoperator.clients.events import EventRecorder
from kvoperator.clients.kube import CLAIMS, PODS
from kvoperator.cluster.reconcile import ClusterReconciler
from kvoperator.errors import KubeError
from kvoperator.model import names
from kvoperator.model.status import Images
from kvtest.operator.fake_kube import Mixed
from kvtest.operator.seeds import sampled
from kvtest.operator.world import NAME, NAMESPACE, AlwaysLeading, FakeMembers, World

pytestmark = pytest.mark.costly

SEEDS = 4


class Operator:
    def __init__(self, world: World) -> None:
        kube: Any = Mixed(world.kube, world.random)
        members: Any = Mixed(FakeMembers(world), world.random)

        async def connect(_namespace: str, _spec: object) -> Any:
            return members

        self._cache = Cache(kube)
        self._reconciler = ClusterReconciler(
            Tools(
                cache=self._cache,
                kube=kube,
                connect=connect,
                events=EventRecorder(kube, "test"),
                guard=AlwaysLeading(),
                default_images=Images(node="node:1", agent="operator:1"),
                clock=world.clock,
                metrics=world.reconciler.tools.metrics,  # the world fails if they count a bug
            )
        )

    async def one_pass(self) -> None:
        for feed in self._cache.feeds.values():
            await feed.follow()
        try:
            await self._reconciler.run_pass(NAMESPACE, NAME)
        except KubeError:
            pass


def assert_as_specified(world: World, replicas: int) -> None:
    assert sorted(one.name for one in world.voters()) == [names.pod_name(NAME, n) for n in range(replicas)]
    pods = [pod["metadata"]["name"] for pod in world.kube.all(PODS, NAMESPACE)]
    claims = [claim["metadata"]["name"] for claim in world.kube.all(CLAIMS, NAMESPACE)]
    assert pods == [names.pod_name(NAME, n) for n in range(replicas)]
    assert claims == [names.claim_name(NAME, n) for n in range(replicas)]


@pytest.mark.parametrize("seed", sampled(range(SEEDS), every=4))
async def test_two_operators_that_both_act_break_no_rule(seed: int) -> None:
    world = World(seed, replicas=3, spec={})
    await world.settle()
    both = [Operator(world), Operator(world)]
    world.kube.delay = lambda events: world.random.randint(0, events)
    world.is_operator_acting = True
    for turn in range(160):
        if turn % 25 == 0 and turn < 120:
            world.set_replicas(world.random.choice([1, 3, 5]))
        if turn % 40 == 20:
            world.break_something()
        world.now_s += 1
        world.run_controllers()
        await asyncio.gather(*(one.one_pass() for one in both))
        world.check()
    world.is_operator_acting = False
    world.kube.delay = lambda events: 0
    world.set_replicas(3)
    await world.settle()
    assert_as_specified(world, 3)
