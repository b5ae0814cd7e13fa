"""A healthy simulated cluster, and ways to inspect and change it by hand."""

from typing import Any

from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    PODS,
    STATEFUL_SETS,
    Manifest,
)
from kvoperator.model.names import ANNOTATION_CLAIM_UID
from kvtest.effort import IS_THOROUGH
from kvtest.operator.world import NAME, NAMESPACE, World, on_lost_node

__all__ = [
    "annotate",
    "forget_storage",
    "grow_claim",
    "identities",
    "lose_node",
    "mark_volumes_as_restored",
    "pod_uids",
    "scale_stateful_set",
    "settled",
    "size_of_new_volumes",
    "storage_classes",
    "the_cluster",
    "turns",
]


async def settled(replicas: int = 3, **spec: Any) -> World:
    """Tests share the founding, so patch the operator only afterwards."""
    world = await World.founded(21, replicas=replicas, spec=spec)
    await turns(world, 3)
    world.log.clear()
    return world


async def turns(world: World, count: int, *, seconds: int = 1) -> None:
    """Let time pass. In a long wait, the operator runs only every 5 s while nothing happens."""
    quiet_turns, last_pass_s = 0, world.now_s
    for left in reversed(range(count)):
        before = _activity(world)
        world.now_s += seconds
        world.run_controllers()
        is_quiet = count >= 30 and quiet_turns >= 2 and _activity(world) == before and not IS_THOROUGH
        if not is_quiet or not left or world.now_s - last_pass_s >= 5:
            await world.operator_pass()
            last_pass_s = world.now_s
        quiet_turns = quiet_turns + 1 if _activity(world) == before else 0
        world.check()


def _activity(world: World) -> tuple[int, int]:
    return world.kube._version, len(world.log)


def identities(world: World) -> dict[str, int]:
    """The ID of the member on each volume."""
    claims = {one["metadata"]["name"]: one["metadata"]["uid"] for one in world.kube.all(CLAIMS, NAMESPACE)}
    disks = {name: world.disks[uid] for name, uid in claims.items()}
    return {name: disk.member_id for name, disk in disks.items() if disk is not None}


def pod_uids(world: World) -> set[str]:
    return {pod["metadata"]["uid"] for pod in world.kube.all(PODS, NAMESPACE)}


def the_cluster(world: World) -> Manifest:
    live = world.kube.find(CLUSTERS, NAMESPACE, NAME)
    assert live is not None
    return live


def annotate(world: World, name: str, value: str) -> None:
    """Set an annotation, as an unknown writer. To repeat a request, use `gitops.kubectl_annotate`."""
    world.kube.update(
        CLUSTERS,
        the_cluster(world),
        lambda one: one["metadata"].setdefault("annotations", {}).update({name: value}),
    )


def mark_volumes_as_restored(world: World) -> None:
    """A PVC that a backup tool has restored has the annotations of one with another uid."""
    mark = {ANNOTATION_CLAIM_UID: "that-of-the-original"}
    for claim in list(world.kube.all(CLAIMS, NAMESPACE)):
        world.kube.update(
            CLAIMS, claim, lambda one: one["metadata"].setdefault("annotations", {}).update(mark)
        )


def size_of_new_volumes(workload: Manifest) -> str:
    claim: Manifest = workload["spec"]["volumeClaimTemplates"][0]
    return str(claim["spec"]["resources"]["requests"]["storage"])


def grow_claim(world: World, claim: Manifest, size: str) -> None:
    """Raise the request, as an autoresizer does."""
    world.kube.update(CLAIMS, claim, lambda live: live["spec"]["resources"]["requests"].update(storage=size))


def forget_storage(world: World) -> None:
    """Lose the part of the status that describes the storage."""
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["status"].pop("storage"))


def storage_classes(world: World) -> dict[str, str | None]:
    claims = world.kube.all(CLAIMS, NAMESPACE)
    return {claim["metadata"]["name"]: claim["spec"].get("storageClassName") for claim in claims}


def scale_stateful_set(world: World, replicas: int) -> None:
    workload = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    assert workload is not None
    world.kube.update(STATEFUL_SETS, workload, lambda one: one["spec"].update(replicas=replicas))


def stop_all_pods(world: World) -> None:
    scale_stateful_set(world, 0)
    for _ in range(4):
        world.run_controllers()


def lose_node(world: World, name: str) -> None:
    """The kubelet of the pod's node reports nothing any more, and stops no pods."""
    run_kubelet = world.run_kubelet
    world.run_kubelet = lambda pod: (  # type: ignore[method-assign]
        None if pod["metadata"]["name"] == name else run_kubelet(pod)
    )
    pod = world.kube.find(PODS, NAMESPACE, name)
    assert pod is not None
    world.lifecycle.abandoned.add(pod["metadata"]["uid"])
    world._stop(pod["metadata"]["uid"])
    world.kube.update(PODS, pod, lambda one: one["status"].update(conditions=on_lost_node(world.now_s)))
