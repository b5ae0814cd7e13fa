"""Volumes that are not just as requested: grown from outside, larger than their claims, or slow to grow."""

import pytest
from kvoperator.clients.kube import CLAIMS, PODS, STATEFUL_SETS
from kvoperator.model import names
from kvtest.operator import advice
from kvtest.operator.cloud import severity
from kvtest.operator.mistakes import (
    annotate,
    forget_storage,
    grow_claim,
    identities,
    settled,
    size_of_new_volumes,
    the_cluster,
    turns,
)
from kvtest.operator.world import NAME, NAMESPACE, World

GIB = 2**30


async def cluster(storage_class: str = "slow", replicas: int = 3) -> World:
    return await settled(replicas, storage={"size": "2Gi", "storageClassName": storage_class})


def edit(world: World, **storage: str) -> None:
    world.change_spec({"storage": the_cluster(world)["spec"]["storage"] | storage})


def requests(world: World) -> list[str]:
    return [claim["spec"]["resources"]["requests"]["storage"] for claim in world.kube.all(CLAIMS, NAMESPACE)]


def quotas(world: World) -> set[int]:
    running = (pod for pod in world.kube.all(PODS, NAMESPACE) if pod["metadata"]["uid"] in world.processes)
    return {int(pod["metadata"]["annotations"][names.ANNOTATION_QUOTA]) for pod in running}


async def grow(world: World, size: str, count: int = 3) -> None:
    for claim in list(world.kube.all(CLAIMS, NAMESPACE))[:count]:
        grow_claim(world, claim, size)
    await turns(world, 20)


async def test_a_whole_disk_inflates_no_claim() -> None:
    world = await cluster("static", 1)
    world.change_spec({"commonMetadata": {"labels": {"team": "a"}}})
    await world.settle()
    assert size_of_new_volumes(world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)) == "2Gi"
    edit(world, storageClassName="fast")
    await world.settle()
    assert requests(world) == ["2Gi"]


@pytest.mark.parametrize("replicas", [1, pytest.param(3, marks=pytest.mark.nightly)])
async def test_a_spare_that_is_too_large_inflates_no_claim(replicas: int) -> None:
    world = await cluster(replicas=replicas)
    edit(world, storageClassName="fast")
    await turns(world, 14)
    grow_claim(world, world.kube.find(CLAIMS, NAMESPACE, f"data-demo-{replicas}"), "1800Gi")
    await world.settle()
    assert requests(world) == ["2Gi"] * replicas


async def test_on_a_whole_disk_the_quota_follows_the_spec_but_not_below_the_data() -> None:
    world = await cluster("static", 1)
    before = identities(world)
    edit(world, size="18Gi")
    await world.settle()
    assert quotas(world) == {6 * GIB}
    world.data_bytes = GIB
    edit(world, size="2Gi")
    await turns(world, 10)
    assert (world.condition("Ready")["reason"], quotas(world)) == ("ResizeFailed", {6 * GIB})
    world.data_bytes = GIB // 10
    await world.settle()
    assert (quotas(world), identities(world)) == ({2 * GIB // 3}, before)


@pytest.mark.parametrize("is_ordered_small", [False, True], ids=["", "ordered from an old template"])
async def test_a_replacement_keeps_the_quota_of_grown_volumes(is_ordered_small: bool) -> None:
    world = await cluster()
    await grow(world, "20Gi")
    if is_ordered_small:
        make_claim, (template,) = world._make_claim, (await cluster()).kube.all(STATEFUL_SETS, NAMESPACE)
        world._make_claim = lambda _, ordinal: make_claim(template, ordinal)
    before = identities(world)
    annotate(world, names.ANNOTATION_REPLACE_MEMBER, "demo-2")
    for _ in range(30):
        await turns(world, 1)
        assert quotas(world) == {20 * GIB // 3}
    assert identities(world) != before
    assert requests(world) == ["20Gi"] * 3


@pytest.mark.parametrize(("size", "count"), [("4Gi", 3), ("8Gi", 3), ("8Gi", 1), ("10Gi", 3)])
async def test_a_revert_does_not_shrink_what_somebody_else_has_grown(size: str, count: int) -> None:
    world = await cluster()
    before = identities(world)
    await grow(world, "8Gi", count)
    for step in (size, "2Gi"):
        edit(world, size=step)
        await world.settle()
        await turns(world, 2)
    assert identities(world) == before


async def test_grown_volumes_can_shrink_on_purpose() -> None:
    world = await cluster(replicas=1)
    await grow(world, "8Gi")
    for step in ("8Gi", "3Gi"):
        edit(world, size=step)
        await world.settle()
    assert (requests(world)[0], quotas(world)) == ("3Gi", {GIB})


async def test_volumes_that_differ_from_each_other_are_named() -> None:
    world = await settled()
    await grow(world, "8Gi", 1)
    assert "data-demo-0 has 8Gi, data-demo-1 has 1Gi" in world.condition("StorageReady")["message"]
    claim = world.kube.find(CLAIMS, NAMESPACE, "data-demo-2")
    world.kube.update(CLAIMS, claim, lambda live: live["spec"].update(storageClassName="fast"))
    await turns(world, 2)
    ready = world.condition("Ready")
    assert (ready["status"], ready["reason"]) == ("True", "OtherStorageClass")
    assert "data-demo-1 has none, data-demo-2 has fast" in ready["message"]


@pytest.mark.parametrize("name", ["fast", "gone"])
async def test_an_edit_of_the_size_replaces_nothing_for_its_class(name: str) -> None:
    world = await cluster()
    world.missing_classes, before = {"gone"}, identities(world)
    edit(world, storageClassName=name)
    forget_storage(world)
    await world.settle()
    edit(world, size="4Gi")
    await world.settle()
    assert (requests(world), identities(world)) == (["4Gi"] * 3, before)


async def test_timeouts_and_unknown_conditions_fail_no_growth() -> None:
    world = await cluster("throttled", 1)
    edit(world, size="4Gi")
    for _ in range(25):
        await turns(world, 1, seconds=5)
        assert not severity(world).is_problem
        assert "referencing" not in str(world.status())
    assert world.is_settled()


async def test_an_unrelated_refusal_only_delays_a_growth() -> None:
    world = await cluster()
    before = identities(world)
    world.forbidden["patch", CLAIMS.plural] = 403
    edit(world, size="4Gi")
    await turns(world, 15)
    assert "a policy refuses" in world.condition("Ready")["message"]
    world.forbidden.clear()
    await world.settle(45)
    assert (requests(world), identities(world)) == (["4Gi"] * 3, before)


async def test_the_advice_for_a_driver_without_a_resizer_helps() -> None:
    world = await cluster("no-resizer")
    edit(world, size="6Gi")
    await turns(world, 15, seconds=30)
    assert world.condition("Ready")["reason"] == "Resizing"
    await turns(world, 2, seconds=300)
    for _ in range(3):
        advice.run(world, advice.remedies(world)[0])
        await turns(world, 30)
    await world.settle()
    assert quotas(world) == {2 * GIB}
