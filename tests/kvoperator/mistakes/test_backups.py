"""A KVCluster that is created again, or restored from a backup of its objects."""

import pytest
from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    EVENTS,
    NETWORK_POLICIES,
    PODS,
    SERVICE_ACCOUNTS,
    SERVICES,
    STATEFUL_SETS,
)
from kvoperator.model import names
from kvtest.operator.drills import apply_again
from kvtest.operator.mistakes import (
    annotate,
    identities,
    mark_volumes_as_restored,
    pod_uids,
    scale_stateful_set,
    settled,
    the_cluster,
    turns,
)
from kvtest.operator.world import NAME, NAMESPACE, World


@pytest.mark.parametrize("has_request", [False, True])
async def test_a_recreated_cluster_waits_for_a_late_collector_and_takes_its_volumes(
    has_request: bool,
) -> None:
    world = await settled()
    before, old = identities(world), the_cluster(world)
    world.collector_delay = 1
    apply_again(world)
    if has_request:
        annotate(world, names.ANNOTATION_ADOPT_VOLUMES, old["status"]["clusterID"])
    await turns(world, 10)
    assert world.condition("Ready")["reason"] == "Bootstrapping"
    assert "StatefulSet demo" in world.condition("Ready")["message"]
    await turns(world, 3, seconds=300)
    assert "kubectl delete serviceaccount/demo" in world.condition("Ready")["message"]
    world.collector_delay = 0
    await world.settle()
    assert (identities(world), world.status()["clusterID"]) == (before, old["status"]["clusterID"])
    reasons = {one["reason"] for one in world.kube.all(EVENTS, NAMESPACE)}
    assert reasons & {"VolumeAdopted", "RequestRefused", "QuorumLost"} == {"VolumeAdopted"}


async def test_a_recreated_cluster_names_the_command_that_adopts_restored_volumes() -> None:
    world = await settled()
    mark_volumes_as_restored(world)
    before, old = identities(world), the_cluster(world)
    identity = world.cluster.id if world.cluster is not None else 0
    world.kube.remove(CLUSTERS, old)
    metadata = {"name": NAME, "namespace": NAMESPACE}
    spec = {**old["spec"], "replicas": 1}
    world.kube.put(
        CLUSTERS, {"apiVersion": old["apiVersion"], "kind": "KVCluster", "metadata": metadata, "spec": spec}
    )
    await turns(world, 10)
    ready = world.condition("Ready")
    command = f"kubectl annotate kvcluster demo {names.ANNOTATION_ADOPT_VOLUMES}={identity:x} -n apps"
    assert ready["reason"] == "ForeignVolume"
    assert command in ready["message"]
    assert identities(world) == before
    annotate(world, names.ANNOTATION_ADOPT_VOLUMES, f"{identity:x}")
    # All three volumes are needed for a quorum, whatever the new manifest says.
    await world.settle()
    assert world.cluster is not None
    assert world.cluster.id == identity
    assert identities(world) == {"data-demo-0": before["data-demo-0"]}


@pytest.mark.parametrize("keeps_pods", [True, False], ids=["with its pods", "volumes only"])
async def test_a_cluster_restored_from_a_backup_of_its_objects_keeps_its_data(keeps_pods: bool) -> None:
    """A backup has no status and no owners, and every object gets a new uid when it is restored."""
    world = await settled()
    before, pods, old = identities(world), pod_uids(world), the_cluster(world)
    restored = {key: old["metadata"][key] for key in ("name", "namespace", "annotations")}
    world.kube.remove(CLUSTERS, old)
    for resource in (STATEFUL_SETS, SERVICES, SERVICE_ACCOUNTS, DISRUPTION_BUDGETS, NETWORK_POLICIES, PODS):
        for one in list(world.kube.all(resource, NAMESPACE)):
            if keeps_pods:
                world.kube.update(resource, one, lambda live: live["metadata"].pop("ownerReferences", None))
            else:
                world.kube.remove(resource, one)
    if not keeps_pods:
        world.processes.clear()
    world.kube.put(CLUSTERS, {**{k: old[k] for k in ("apiVersion", "kind", "spec")}, "metadata": restored})
    world.default_image = "node:2"
    world.restart_operator()
    await world.settle()
    assert identities(world) == before
    assert (pod_uids(world) == pods) is keeps_pods
    assert world.status()["version"] == "1", "the members keep their image"


async def test_volumes_that_are_restored_late_are_adopted_too() -> None:
    world = await settled()
    before, old = identities(world), the_cluster(world)
    restored = {key: old["metadata"][key] for key in ("name", "namespace", "annotations")}
    for resource in (CLUSTERS, STATEFUL_SETS, PODS):
        for one in list(world.kube.all(resource, NAMESPACE)):
            world.kube.remove(resource, one)
    world.processes.clear()
    late = [
        one for one in list(world.kube.all(CLAIMS, NAMESPACE)) if one["metadata"]["name"] != "data-demo-0"
    ]
    for one in late:
        world.kube.remove(CLAIMS, one)
    world.kube.put(CLUSTERS, {**{k: old[k] for k in ("apiVersion", "kind", "spec")}, "metadata": restored})
    await turns(world, 20)
    world.kube.load((CLAIMS, one) for one in late)
    await world.settle()
    assert identities(world) == before


async def test_a_cluster_whose_volumes_are_gone_starts_empty_only_on_request() -> None:
    world = await settled(storage={"size": "1Gi", "retention": {"whenDeleted": "Delete"}})
    assert world.cluster is not None
    former, old = world.cluster.id, the_cluster(world)
    exported = {key: old["metadata"][key] for key in ("name", "namespace", "annotations")}
    world.kube.mark_deleted(CLUSTERS, old)
    while world.kube.find(CLUSTERS, NAMESPACE, NAME) is not None:
        await world.operator_pass()
    assert identities(world), "the volumes are still being deleted"
    world.kube.put(CLUSTERS, {**{k: old[k] for k in ("apiVersion", "kind", "spec")}, "metadata": exported})
    await turns(world, 20)
    assert world.condition("Ready")["reason"] == "VolumesMissing"
    assert (
        f"kubectl annotate kvcluster demo {names.ANNOTATION_IDENTITY}-" in world.condition("Ready")["message"]
    )
    world.kube.update(
        CLUSTERS,
        the_cluster(world),
        lambda one: one["metadata"]["annotations"].pop(names.ANNOTATION_IDENTITY),
    )
    await world.settle()
    assert world.cluster.id != former


async def test_a_cluster_with_data_adopts_no_other_volumes() -> None:
    world = await settled(1)
    annotate(world, names.ANNOTATION_ADOPT_VOLUMES, "abc")
    await turns(world, 2)
    events = [
        one["message"] for one in world.kube.all(EVENTS, NAMESPACE) if one["reason"] == "RequestRefused"
    ]
    assert events == ["kvcluster.dev/adopt-volumes=abc is refused: this cluster has data of its own"]
    assert world.is_settled()


async def test_a_restore_that_waits_for_its_image_goes_on_though_the_stateful_set_is_scaled() -> None:
    """A new pod would not restore: with volumes of later members, the cluster no longer counts as new."""
    source = {"pvc": {"claimName": "backups", "path": "demo.snapshot"}}
    world = World(21, spec={"bootstrap": {"restore": {"source": source}}})
    pull = {"waiting": {"reason": "ImagePullBackOff"}}
    status = {
        "phase": "Pending",
        "containerStatuses": [{"name": names.CONTAINER, "image": "x:1", "state": pull}],
    }
    while world.kube.find(STATEFUL_SETS, NAMESPACE, NAME) is None:
        await world.operator_pass()
    scale_stateful_set(world, 3)
    world.run_stateful_set()
    for pod in list(world.kube.all(PODS, NAMESPACE)):
        world.kube.update(PODS, pod, lambda one: one.update(status=status))
    for _ in range(5):
        await world.operator_pass()
    assert "ImagePullBackOff: x:1" in world.condition("Ready")["message"]
    await world.settle()
