"""A KVCluster that is deleted in an unusual way, or at a bad moment."""

import pytest
from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    NETWORK_POLICIES,
    PODS,
    SERVICE_ACCOUNTS,
    SERVICES,
    STATEFUL_SETS,
)
from kvtest.operator.mistakes import (
    identities,
    mark_volumes_as_restored,
    pod_uids,
    settled,
    the_cluster,
    turns,
)
from kvtest.operator.world import NAME, NAMESPACE


@pytest.mark.parametrize("is_orphaned", [False, True], ids=["before", "after"])
async def test_a_cluster_that_is_deleted_without_its_dependents_keeps_them(is_orphaned: bool) -> None:
    """`kubectl delete --cascade=orphan`, before and after the garbage collector has removed the owners."""
    world = await settled(storage={"size": "1Gi", "retention": {"whenDeleted": "Delete"}})
    before, cluster = identities(world), the_cluster(world)
    if is_orphaned:
        for resource in (STATEFUL_SETS, SERVICES, SERVICE_ACCOUNTS, DISRUPTION_BUDGETS, NETWORK_POLICIES):
            for one in list(world.kube.all(resource, NAMESPACE)):
                world.kube.update(resource, one, lambda live: live["metadata"].pop("ownerReferences"))
    else:
        world.kube.update(CLUSTERS, cluster, lambda one: one["metadata"]["finalizers"].append("orphan"))
    world.kube.mark_deleted(CLUSTERS, the_cluster(world))
    for _ in range(10):
        await world.operator_pass()
    claims = list(world.kube.all(CLAIMS, NAMESPACE))
    assert [one["metadata"]["name"] for one in claims if "deletionTimestamp" not in one["metadata"]] == [
        *before
    ]
    assert world.kube.find(STATEFUL_SETS, NAMESPACE, NAME) is not None


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
async def test_a_cluster_deleted_while_its_stateful_set_is_replaced_leaves_no_pod(policy: str) -> None:
    storage = {"size": "1Gi", "retention": {"whenDeleted": policy}}
    world = await settled(storage=storage)
    world.change_spec({"storage": {**storage, "size": "2Gi"}})
    while world.kube.find(STATEFUL_SETS, NAMESPACE, NAME) is not None:
        await world.operator_pass()
    world.kube.mark_deleted(CLUSTERS, the_cluster(world))
    for _ in range(20):
        await world.operator_pass()
        world.run_controllers()
    assert world.kube.find(CLUSTERS, NAMESPACE, NAME) is None
    assert not pod_uids(world)
    assert len(list(world.kube.all(CLAIMS, NAMESPACE))) == (3 if policy == "Retain" else 0)


async def test_deleting_a_cluster_that_adopted_nothing_leaves_the_pods_of_the_former_one() -> None:
    """After `kubectl delete --cascade=orphan`, somebody creates a KVCluster of the same name by mistake."""
    world = await settled()
    old, pods = the_cluster(world), pod_uids(world)
    mark_volumes_as_restored(world)
    world.kube.remove(CLUSTERS, old, keeps_dependents=True)
    metadata = {"name": NAME, "namespace": NAMESPACE}
    world.kube.put(CLUSTERS, {**{k: old[k] for k in ("apiVersion", "kind", "spec")}, "metadata": metadata})
    await turns(world, 10)
    assert world.condition("Ready")["reason"] == "ForeignVolume"
    world.kube.mark_deleted(CLUSTERS, the_cluster(world))
    for _ in range(10):
        await world.operator_pass()
    assert world.kube.find(CLUSTERS, NAMESPACE, NAME) is None
    assert pods == {
        one["metadata"]["uid"]
        for one in world.kube.all(PODS, NAMESPACE)
        if "deletionTimestamp" not in one["metadata"]
    }


async def test_the_deletion_of_a_namespace_never_waits_for_the_operator() -> None:
    """Kubernetes may delete the StatefulSet first, and the operator or its Role before the KVCluster."""
    world = await settled()
    workload = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    assert workload is not None
    world.kube.remove(STATEFUL_SETS, workload)
    world.forbidden["apply", "statefulsets"] = 403
    await world.operator_pass()
    assert not the_cluster(world)["metadata"].get("finalizers")


async def test_a_deletion_needs_no_operator_while_the_stateful_set_is_replaced() -> None:
    world = await settled()
    world.change_spec({"storage": {"size": "2Gi"}})
    while world.kube.find(STATEFUL_SETS, NAMESPACE, NAME) is not None:
        await world.operator_pass()
    world.kube.mark_deleted(CLUSTERS, the_cluster(world))
    for _ in range(2):
        world.run_controllers()
    assert world.kube.find(CLUSTERS, NAMESPACE, NAME) is None
    assert not pod_uids(world)
