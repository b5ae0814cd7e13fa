"""Volumes that were deleted, or that Kubernetes can't make or grow."""

import json
from math import inf

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, STATEFUL_SETS, Manifest
from kvoperator.model import names
from kvtest.operator.archiver import BACKUP
from kvtest.operator.mistakes import (
    annotate,
    forget_storage,
    identities,
    pod_uids,
    scale_stateful_set,
    settled,
    size_of_new_volumes,
    the_cluster,
    turns,
)
from kvtest.operator.surveys import run_survey_job
from kvtest.operator.world import NAME, NAMESPACE, World


async def test_a_replaced_member_gets_a_volume_of_the_new_size() -> None:
    world = await settled()
    world.change_spec({"storage": {"size": "100Gi"}})
    pods = pod_uids(world)
    await turns(world, 3)
    await world.settle()
    assert pod_uids(world) == pods, "a larger volume restarts no pod"
    annotate(world, names.ANNOTATION_REPLACE_MEMBER, "demo-1")
    sizes = []
    make_claim = world._make_claim

    def make_and_note(workload: Manifest, ordinal: int) -> bool:
        sizes.append(size_of_new_volumes(workload))
        return make_claim(workload, ordinal)

    world._make_claim = make_and_note  # type: ignore[method-assign]
    await turns(world, 5)
    await world.settle()
    assert sizes == ["100Gi"]


@pytest.mark.parametrize("is_new", [False, True], ids=["voter", "new learner"])
async def test_a_pod_that_can_not_start_and_whose_claim_was_deleted_is_replaced(is_new: bool) -> None:
    world = await settled()
    before = identities(world)
    stuck, claim = (
        world.kube.find(resource, NAMESPACE, name)
        for resource, name in ((PODS, "demo-1"), (CLAIMS, "data-demo-1"))
    )
    assert stuck is not None
    assert claim is not None
    world._stop(stuck["metadata"]["uid"])
    world.backoff_until[stuck["metadata"]["uid"]] = inf
    if is_new:
        assert world.cluster is not None
        member = world.cluster.members[before["data-demo-1"]]
        member.is_learner, member.name = True, ""
        world.disks[claim["metadata"]["uid"]] = None
    waiting = {"name": names.CONTAINER, "state": {"waiting": {"reason": "ImagePullBackOff"}}}

    def break_image(pod: Manifest) -> None:
        pod["metadata"]["annotations"][names.ANNOTATION_SPEC_HASH] = "outdated"
        pod["status"] = {"phase": "Pending", "containerStatuses": [waiting]}

    world.kube.update(PODS, stuck, break_image)
    world.kube.mark_deleted(CLAIMS, claim)
    await turns(world, 3)
    await world.settle()
    after = identities(world)
    changed = {name for name in before if before[name] != after[name]}
    assert changed == (set() if is_new else {"data-demo-1"})


async def test_advice_about_a_missing_storage_class_never_costs_data() -> None:
    world = await settled(1, storage={"size": "1Gi", "storageClassName": "fast"})
    world.missing_classes = {"fast"}
    world.set_replicas(3)
    await turns(world, 30)
    message = world.condition("StorageReady")["message"]
    assert '"fast" not found. Create the class' in message
    assert "delete" not in message


async def test_an_unknown_storage_class_is_named() -> None:
    world = World(5, spec={"storage": {"size": "1Gi", "storageClassName": "fst"}})
    world.missing_classes = {"fst"}
    await turns(world, 30)
    expected = 'data-demo-0 is Pending: storageclass.storage.k8s.io "fst" not found'
    assert expected in world.condition("StorageReady")["message"]
    assert 'storageclass.storage.k8s.io "fst" not found' in world.condition("Ready")["message"]
    ours = (
        one for one in world.kube.all(EVENTS, NAMESPACE) if one["involvedObject"].get("kind") == "KVCluster"
    )
    [warning] = (one for one in ours if one["type"] == "Warning")
    assert warning["message"].endswith("kubectl get storageclass")
    world.missing_classes.clear()
    await world.settle()


async def test_a_claim_that_was_never_bound_is_not_called_data() -> None:
    world = World(5, spec={"storage": {"size": "1Gi", "storageClassName": "fst"}})
    world.missing_classes = {"fst"}
    await turns(world, 10)
    old = the_cluster(world)
    world.kube.remove(CLUSTERS, old)
    again = {key: old[key] for key in ("apiVersion", "kind", "spec")}
    world.kube.put(CLUSTERS, again | {"metadata": {"name": NAME, "namespace": NAMESPACE}})
    await turns(world, 10)
    await turns(world, 20)
    assert world.condition("Ready")["reason"] == "StorageClassMissing"


async def test_a_quota_that_refuses_the_third_volume_is_named() -> None:
    world = World(5, spec={})
    world.max_claims = 2
    await turns(world, 60)
    assert 'claims "data-demo-2" is forbidden: exceeded quota' in world.condition("Ready")["message"]
    assert "kubectl edit resourcequota -n apps" in world.condition("StorageReady")["message"]
    world.max_claims = 3
    await world.settle()
    assert world.condition("StorageReady")["status"] == "True"


@pytest.mark.parametrize("config", [{}, {"quota": "8Gi"}], ids=["alone", "with a larger quota"])
async def test_a_volume_size_that_is_not_available_is_named_and_can_be_reverted(config: Manifest) -> None:
    world = await settled()
    before, pods = identities(world), pod_uids(world)
    world.max_bytes = 2**40
    world.change_spec({"storage": {"size": "100Ti"}, "config": config})
    await turns(world, 30)
    message = world.condition("StorageReady")["message"]
    assert "can't grow from 1Gi to 100Ti: 100Ti is more than the disk array has" in message
    patch = json.loads(message.partition(" -p ")[2].strip("'"))["spec"]
    assert patch == {"storage": {"size": "1Gi"}} | ({"config": {"quota": "1Gi"}} if config else {})
    world.change_spec(patch)
    await turns(world, 30)
    assert world.condition("StorageReady")["status"] == "True"
    workload = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    assert workload is not None
    assert size_of_new_volumes(workload) == "1Gi"
    assert identities(world) == before
    assert config or pod_uids(world) == pods


async def test_a_refused_growth_is_forgotten_with_the_cluster() -> None:
    world = await settled()
    world.allows_growth = False
    world.change_spec({"storage": {"size": "2Gi"}})
    await turns(world, 10)
    assert world.reconciler._histories[NAMESPACE, NAME].refused_resizes
    world.kube.remove(CLUSTERS, the_cluster(world))
    assert await world.operator_pass() is None


async def test_a_warning_of_an_earlier_problem_is_not_given_as_the_cause_of_a_new_one() -> None:
    world = World(5, spec={})
    world.max_claims = 2
    await turns(world, 60)
    assert "exceeded quota" in world.condition("StorageReady")["message"]
    world.max_claims = 3
    await world.settle()
    await turns(world, 2, seconds=60)
    pod = world.kube.find(PODS, NAMESPACE, "demo-1")
    assert pod is not None
    world._stop(pod["metadata"]["uid"])
    world.kube.remove(PODS, pod)
    for _ in range(30):  # Kubernetes' controllers are down, so no new pod appears.
        world.now_s += 1
        await world.operator_pass()
    assert "exceeded quota" not in world.condition("StorageReady")["message"]


async def test_a_smaller_size_from_before_this_operator_leaves_the_volumes_as_they_are() -> None:
    world = await settled(storage={"size": "4Gi"})
    before, pods = identities(world), pod_uids(world)
    world.change_spec({"storage": {"size": "2Gi"}})
    forget_storage(world)
    await world.settle()
    storage = world.condition("StorageReady")
    assert (storage["status"], storage["message"]) == (
        "True",
        "3 volumes are bound; each keeps 4Gi",
    )
    assert (identities(world), pod_uids(world)) == (before, pods)
    # A new member needs as much space as the others.
    world.set_replicas(5)
    await world.settle()
    claim = world.kube.find(CLAIMS, NAMESPACE, "data-demo-4")
    assert claim is not None
    assert claim["status"]["capacity"] == {"storage": "4Gi"}


async def test_volumes_that_were_deleted_while_in_use_are_replaced_one_by_one() -> None:
    """Kubernetes keeps a deleted volume while a pod uses it, so `kubectl delete pvc --all` loses no write."""
    world = await settled()
    before, committed = identities(world), world.cluster.committed if world.cluster else 0
    for claim in list(world.kube.all(CLAIMS, NAMESPACE)):
        world.kube.mark_deleted(CLAIMS, claim)
    # A new spec would restart the pods, and the volumes would go with them.
    world.change_spec({"resources": {"requests": {"cpu": "1"}}})
    await turns(world, 3)
    await world.settle()
    assert world.cluster is not None
    assert world.cluster.committed >= committed
    assert not set(identities(world).values()) & set(before.values())


async def test_scaling_out_saves_the_data_when_the_only_volume_was_deleted() -> None:
    world = await settled(1)
    (claim,) = world.kube.all(CLAIMS, NAMESPACE)
    world.kube.mark_deleted(CLAIMS, claim)
    await turns(world, 5)
    assert world.condition("Degraded")["reason"] == "DataLost"
    assert "data-demo-0 was deleted" in world.condition("Degraded")["message"]
    assert """--type=merge -p '{"spec": {"replicas": 3}}'""" in world.condition("Ready")["message"]
    world.set_replicas(3)
    await world.settle()
    assert len(world.healthy_ids()) == 3


async def test_a_pod_whose_volume_is_being_deleted_does_not_keep_others_from_starting() -> None:
    world = await settled()
    pod, claim = world.kube.find(PODS, NAMESPACE, "demo-0"), world.kube.find(CLAIMS, NAMESPACE, "data-demo-0")
    assert pod is not None
    assert claim is not None
    world.kube.mark_deleted(CLAIMS, claim)
    world.backoff_until[pod["metadata"]["uid"]] = inf
    world._stop(pod["metadata"]["uid"])
    waiting = {"name": names.CONTAINER, "state": {"waiting": {"reason": "CrashLoopBackOff"}}}
    world.kube.update(PODS, pod, lambda one: one["status"].update(containerStatuses=[waiting]))
    scale_stateful_set(world, 1)
    world.run_stateful_set()
    world.change_spec({"resources": {"requests": {"cpu": "1"}}})
    await turns(world, 5)
    await world.settle()


async def test_a_volume_claim_that_something_else_uses_is_named_with_a_command_that_shows_it() -> None:
    world = await settled()
    world.run_claim_controller = lambda: None  # type: ignore[method-assign]
    annotate(world, names.ANNOTATION_REPLACE_MEMBER, "demo-1")
    await turns(world, 20)
    assert "kubectl describe pvc data-demo-1 -n apps" in world.condition("Progressing")["message"]


async def test_a_scale_out_that_a_quota_holds_up_can_be_taken_back() -> None:
    world = await settled()
    world.max_claims, make_claim = 4, world._make_claim

    def serve_the_last_first(workload: Manifest, ordinal: int) -> bool:
        if ordinal == 3 and workload["spec"]["replicas"] == 5 and len(world.disks) == 3:
            make_claim(workload, 4)
        return make_claim(workload, ordinal)

    world._make_claim = serve_the_last_first  # type: ignore[method-assign]
    before = identities(world)
    world.set_replicas(5)
    await turns(world, 30)
    assert world.kube.find(PODS, NAMESPACE, "demo-4") is not None
    assert world.kube.find(CLAIMS, NAMESPACE, "data-demo-3") is None
    world.set_replicas(3)
    await world.settle()
    assert identities(world) == before
    assert len(pod_uids(world)) == 3


async def test_a_new_cluster_gets_all_its_volumes_and_pods_at_once() -> None:
    world = World(5, spec={})
    while not pod_uids(world):
        await world.operator_pass()
        world.run_stateful_set()
    assert len(pod_uids(world)) == len(list(world.kube.all(CLAIMS, NAMESPACE))) == 3
    # As if somebody had deleted it: the other volumes must not pass for those of a founded cluster.
    world.now_s += 5
    world.run_claim_controller()
    world.kube.remove(STATEFUL_SETS, world.kube.find(STATEFUL_SETS, NAMESPACE, NAME))
    await world.settle()
    assert not [line for line in world.log if "exited" in line]


async def test_the_first_pod_starts_alone_if_the_others_could_not_wait() -> None:
    world = World(5, spec={"backup": BACKUP | {"autoRestore": True}})
    while not pod_uids(world):
        await world.operator_pass()
        run_survey_job(world, NAMESPACE)
        world.run_stateful_set()
    assert len(pod_uids(world)) == 1
