"""Copies that arrive in unusual ways, and clusters that must not be taken for one."""

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, PODS, STATEFUL_SETS
from kvoperator.model import names
from kvtest.operator.copies import become_copy
from kvtest.operator.world import NAME, NAMESPACE, World


async def run(world: World, passes: int) -> str:
    """Return the reason of Ready after some passes."""
    for _ in range(passes):
        world.now_s += 3
        world.run_controllers()
        await world.operator_pass()
    return world.condition("Ready")["reason"]


async def running(image: str = "node:1") -> World:
    world = World(1, spec={})
    world.default_image = image
    world.restart_operator()
    await world.settle()
    await run(world, 4)
    world.commit(50)
    return world


def annotate(world: World, name: str, value: str) -> None:
    cluster = world.kube.find(CLUSTERS, NAMESPACE, NAME)
    world.kube.update(CLUSTERS, cluster, lambda one: one["metadata"]["annotations"].update({name: value}))


def lose_pods(world: World, *, restores_from: str | None = None) -> None:
    for pod in list(world.kube.all(PODS, NAMESPACE)):
        world.kube.remove(PODS, pod)
        if restores_from is not None:
            metadata = {key: pod["metadata"][key] for key in ("name", "namespace", "labels")}
            metadata["annotations"] = {
                key: value.replace(f".{NAMESPACE}.svc", f".{restores_from}.svc")
                for key, value in pod["metadata"]["annotations"].items()
            }
            world.kube.put(PODS, {**pod, "metadata": metadata, "status": {"phase": "Pending"}})
    world.processes.clear()


def forget_homes(world: World) -> None:
    for claim in list(world.kube.all(CLAIMS, NAMESPACE)):
        world.kube.update(
            CLAIMS, claim, lambda one: one["metadata"]["annotations"].pop(names.ANNOTATION_HOME)
        )


@pytest.mark.parametrize("pods_from", [None, "live"])
async def test_files_that_are_restored_into_existing_volumes_can_be_detached(pods_from: str | None) -> None:
    world = await running()
    lose_pods(world, restores_from=pods_from)
    world.cluster = None
    for disk in world.disks.values():
        disk.is_copy = True
    assert await run(world, 30) == "Copy"
    annotate(world, names.ANNOTATION_DETACH_FROM, "demo-1")
    await world.settle()
    assert len(world.voters()) == 3
    assert world.cluster.committed > 50


async def test_one_overwritten_volume_does_not_make_a_copy() -> None:
    world = await running()
    cluster_id = world.cluster.id
    lose_pods(world)
    next(iter(world.disks.values())).is_copy = True
    assert "Copy" not in [await run(world, 1) for _ in range(10)]
    await world.settle()
    assert world.cluster.id == cluster_id


async def test_copied_pods_on_the_clusters_own_volumes_are_replaced() -> None:
    world = await running()
    lose_pods(world, restores_from="live")
    for _ in range(4):
        await world.operator_pass()
    assert "Copy" not in [await run(world, 1) for _ in range(10)]
    await world.settle()
    assert ".live.svc" not in str(list(world.kube.all(PODS, NAMESPACE)))


async def test_an_upgraded_cluster_that_has_lost_its_pods_is_no_copy() -> None:
    world = await running()
    forget_homes(world)
    world.kube.remove(STATEFUL_SETS, world.kube.find(STATEFUL_SETS, NAMESPACE, NAME))
    lose_pods(world)
    assert "Copy" not in [await run(world, 1) for _ in range(10)]
    await world.settle()


async def test_a_mistyped_request_leaves_unmarked_volumes_as_they_are() -> None:
    world = await running()
    become_copy(world, has_homes=False, has_identity=False)
    annotate(world, names.ANNOTATION_DETACH_FROM, "true")
    assert await run(world, 6) == "ForeignVolume"
    message = world.condition("Ready")["message"]
    assert message.index("could disturb the original") < message.index("kubectl")


async def test_a_paused_copy_says_that_it_is_one() -> None:
    world = await running()
    world.change_spec({"paused": True})
    become_copy(world, has_workload=True, has_pods=True)
    await run(world, 2)
    assert "This is a copy" in world.condition("Ready")["message"]
