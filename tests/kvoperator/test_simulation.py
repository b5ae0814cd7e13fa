"""Simulated clusters under faults. The operator must break no safety rule, and every cluster must recover.

`kvtest.operator.world` checks the rules whenever the operator requests a change. ``KVOPERATOR_SEEDS=500``
runs more seeds.
"""

import copy
import os
from collections import Counter
from typing import Any

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, SNAPSHOTS, STATEFUL_SETS
from kvoperator.model.names import LABEL_ROLE
from kvoperator.model.status import to_timestamp
from kvtest.operator.cloud import slow_down
from kvtest.operator.gitops import kubectl_annotate
from kvtest.operator.pace import pace_of_seed
from kvtest.operator.seeds import sampled
from kvtest.operator.world import NAME, NAMESPACE, InvariantError, World

SEEDS = int(os.environ.get("KVOPERATOR_SEEDS", "40"))


def pod_names(world: World) -> list[str]:
    return [pod["metadata"]["name"] for pod in world.kube.all(PODS, NAMESPACE)]


def claim_names(world: World) -> list[str]:
    return [claim["metadata"]["name"] for claim in world.kube.all(CLAIMS, NAMESPACE)]


async def run_with_faults(world: World, steps: int, sizes: list[int]) -> None:
    for count in range(steps):
        await world.step()
        if count and count % 40 == 0:
            world.set_replicas(world.random.choice(sizes))
        if world.random.random() < 0.04:
            world.break_something()


@pytest.mark.parametrize("seed", sampled(range(SEEDS), every=1 if "KVOPERATOR_SEEDS" in os.environ else 28))
@pytest.mark.slow
@pytest.mark.costly
async def test_no_rule_is_broken_and_the_cluster_settles(seed: int, seed_offset: int) -> None:
    seed += seed_offset
    world = World(seed, replicas=3)
    slow_down(world, seed, pace_of_seed(seed))
    world.fault_rate = 0.03
    try:
        await run_with_faults(world, 300, [1, 3, 5, 7])
        wanted = world.random.choice([1, 3, 5])
        world.set_replicas(wanted)
        await world.settle()
        assert len(world.voters()) == wanted
        assert pod_names(world) == [f"{NAME}-{n}" for n in range(wanted)]
        assert claim_names(world) == [f"data-{NAME}-{n}" for n in range(wanted)]
        assert world.healthy_ids() == {one.id for one in world.voters()}
    except (InvariantError, AssertionError) as error:
        tail = "\n".join(world.log[-80:])
        raise AssertionError(f"seed {seed}: {error}\n{tail}") from error


@pytest.mark.parametrize("policy", [True, False], ids=["with a NetworkPolicy", "without"])
async def test_an_idle_cluster_costs_the_api_server_three_requests_in_five_minutes(policy: bool) -> None:
    world = World(1, replicas=3, spec={"networkPolicy": {"enabled": policy}})
    await world.settle()
    for _ in range(3):
        world.run_controllers()
        await world.operator_pass()
    requests = []
    world.kube.before = lambda verb, plural, obj: requests.append(f"{verb} {plural}")
    for _ in range(20):
        world.now_s += 15
        await world.operator_pass()
    # The peers' authority and certificate, which are not watched, and a new checkTime.
    assert sorted(requests) == ["get secrets", "get secrets", "patchstatus kvclusters"]


async def test_the_operator_does_not_keep_asking_for_the_pods_of_a_hibernated_cluster() -> None:
    world = World(1, replicas=3)
    await world.settle()
    world.change_spec({"hibernated": True})
    for _ in range(200):
        world.run_controllers()
        await world.operator_pass()
        if world.condition("Hibernated").get("status") == "True":
            break
    else:
        pytest.fail("the cluster doesn't hibernate")
    requests = []
    world.kube.before = lambda verb, plural, obj: requests.append(plural)
    for _ in range(20):
        world.now_s += 15
        await world.operator_pass()
    assert "pods" not in requests


async def test_a_new_cluster_costs_the_api_server_few_reads() -> None:
    world = World(1, replicas=3, spec={})
    world.random.random = lambda: 0.5  # no new member fails by chance, which would cost more reads
    reads = []
    world.kube.before = lambda verb, plural, obj: reads.append(plural) if verb in ("get", "list") else None
    await world.settle()
    secrets = reads.count("secrets")
    assert secrets <= 30, Counter(reads)
    assert len(reads) - secrets <= 35, Counter(reads)


async def test_a_restarted_operator_restarts_no_pod() -> None:
    world = World(2, replicas=3)
    await world.settle()
    before = {pod["metadata"]["uid"] for pod in world.kube.all(PODS, NAMESPACE)}
    writes = world.kube.writes
    world.restart_operator()
    for _ in range(5):
        world.run_controllers()
        await world.operator_pass()
    assert {pod["metadata"]["uid"] for pod in world.kube.all(PODS, NAMESPACE)} == before
    assert world.kube.writes == writes


async def test_a_lost_majority_is_never_replaced_automatically() -> None:
    world = await World.founded(17)
    members = dict(world.cluster.members) if world.cluster else {}
    for name in ("demo-0", "demo-1"):
        claim = world.kube.find(CLAIMS, NAMESPACE, f"data-{name}")
        pod = world.kube.find(PODS, NAMESPACE, name)
        assert claim is not None
        assert pod is not None
        world._stop(pod["metadata"]["uid"])
        world.disks[claim["metadata"]["uid"]] = None
        world.kube.remove(PODS, pod)
    for _ in range(60):
        world.now_s += 5
        world.run_controllers()
        await world.operator_pass()
    assert world.cluster is not None
    assert world.cluster.members == members
    available = world.condition("Available")
    assert (available["status"], available["reason"]) == ("False", "QuorumLost")


async def test_the_status_after_a_lost_majority_names_what_is_left_and_how_to_recover() -> None:
    world = await World.founded(17)
    for name in ("demo-0", "demo-1"):
        pod = world.kube.find(PODS, NAMESPACE, name)
        assert pod is not None
        world.backoff_until[pod["metadata"]["uid"]] = float("inf")
        world._stop(pod["metadata"]["uid"])
        world.kube.update(PODS, pod, lambda one: one.update(status={"phase": "Running"}))
    await world.operator_pass()
    message = world.condition("Available")["message"]
    assert message == "1 of 3 members run; 2 are needed"
    world.now_s += 60
    await world.operator_pass()
    message = world.condition("Available")["message"]
    assert f"{world.cluster.committed if world.cluster else 0} on demo-2" in message
    assert "kubectl annotate kvcluster demo kvcluster.dev/recover-from=demo-2 -n apps" in message


def refusals(world: World) -> list[str]:
    """The messages of the warnings that say why a request was refused."""
    events = [one for one in world.kube.all(EVENTS, NAMESPACE) if one["reason"] == "RequestRefused"]
    assert all(one["type"] == "Warning" and one["involvedObject"]["name"] == NAME for one in events)
    return [one["message"] for one in events]


async def test_a_recovery_begins_though_a_lost_member_starts_and_crashes_again_and_again() -> None:
    world = await World.founded(17)
    world.now_s += 300
    cluster, pod = world.kube.find(CLUSTERS, NAMESPACE, NAME), world.kube.find(PODS, NAMESPACE, "demo-1")
    assert cluster is not None
    assert pod is not None
    world.processes.clear()
    for name in ("demo-0", "demo-1"):
        lost = world.kube.find(PODS, NAMESPACE, name)
        assert lost is not None
        world.kube.update(PODS, lost, lambda one: one.update(status={"phase": "Running"}))
    request = {"kvcluster.dev/recover-from": "demo-2"}
    world.kube.update(CLUSTERS, cluster, lambda one: one["metadata"]["annotations"].update(request))
    seen = set()
    for count in range(10):
        running = {"running": {"startedAt": to_timestamp(world.now_s)}}
        state = running if count % 2 else {"waiting": {"reason": "CrashLoopBackOff"}}
        status = {"phase": "Running", "containerStatuses": [{"name": "kvnode", "state": state}]}
        world.kube.update(PODS, pod, lambda one, status=status: one.update(status=status))
        world.now_s += 10
        await world.operator_pass()
        seen.add(world.condition("Available")["status"])
    assert seen == {"False", "Unknown"}
    assert world.status()["operation"]["type"] == "Recover"


async def test_a_recovery_waits_for_members_that_have_just_come_back_after_a_long_outage() -> None:
    world = await World.founded(17)
    world.processes.clear()

    async def report(state: dict[str, Any]) -> None:
        status = {"phase": "Running", "containerStatuses": [{"name": "kvnode", "state": state}]}
        for pod in list(world.kube.all(PODS, NAMESPACE)):
            world.kube.update(PODS, pod, lambda one: one.update(status=status))
        await world.operator_pass()

    # No kubelet reports that the nodes are down. After ten minutes, they start again.
    await report({"running": {"startedAt": to_timestamp(world.now_s)}})
    world.now_s += 600
    await report({"terminated": {"exitCode": 255}})
    world.now_s += 1
    await report({"running": {"startedAt": to_timestamp(world.now_s)}})
    cluster = world.kube.find(CLUSTERS, NAMESPACE, NAME)
    assert cluster is not None
    request = {"kvcluster.dev/recover-from": "demo-2"}
    world.kube.update(CLUSTERS, cluster, lambda one: one["metadata"]["annotations"].update(request))
    world.now_s += 30
    await world.operator_pass()
    assert "operation" not in world.status()
    world.now_s += 30
    await world.operator_pass()
    assert world.status()["operation"]["type"] == "Recover"


async def test_a_wiped_first_member_never_founds_a_second_cluster() -> None:
    world = await World.founded(17)
    pod, claim = world.kube.find(PODS, NAMESPACE, "demo-0"), world.kube.find(CLAIMS, NAMESPACE, "data-demo-0")
    assert pod is not None
    assert claim is not None
    # Restart only the container, so that the pod keeps the settings with which it founded the cluster.
    world._stop(pod["metadata"]["uid"])
    world.disks[claim["metadata"]["uid"]] = None
    world.run_controllers()
    await world.operator_pass()
    await world.settle()
    assert len(world.voters()) == 3


async def test_new_resources_restart_followers_first_and_the_leader_last() -> None:
    world = await World.founded(17)
    assert world.cluster is not None
    leader = world.cluster.members[world.cluster.leader or 0].name
    world.log.clear()
    world.change_spec({"resources": {"requests": {"cpu": "1"}}})
    world.run_controllers()
    await world.operator_pass()
    await world.settle()
    deleted = [line.split()[-1] for line in world.log if "operator: delete pods" in line]
    assert sorted(deleted) == ["demo-0", "demo-1", "demo-2"]
    assert deleted[-1] == leader
    assert any("move leader" in line for line in world.log)


async def test_a_broken_image_stops_at_the_first_pod() -> None:
    world = await World.founded(17)
    run_kubelet = world.run_kubelet

    def kubelet_without_the_image(pod: dict[str, object]) -> None:
        spec_hash = pod["metadata"]["annotations"]["kvcluster.dev/spec-hash"]  # type: ignore[index]
        if spec_hash != good and "deletionTimestamp" not in pod["metadata"]:  # type: ignore[operator]
            waiting = {"waiting": {"reason": "ImagePullBackOff"}}
            world.kube.update(
                PODS,
                pod,
                lambda one: one.update(
                    status={
                        "phase": "Pending",
                        "containerStatuses": [{"name": "kvnode", "state": waiting}],
                    }
                ),
            )
        else:
            run_kubelet(pod)

    pod = world.kube.find(PODS, NAMESPACE, "demo-0")
    assert pod is not None
    good = pod["metadata"]["annotations"]["kvcluster.dev/spec-hash"]
    world.run_kubelet = kubelet_without_the_image  # type: ignore[method-assign,assignment]
    world.change_spec({"version": "no-such"})
    for _ in range(10):  # later, the old version would come back
        world.now_s += 5
        world.run_controllers()
        await world.operator_pass()
    assert len(world.healthy_ids()) == 2
    world.change_spec({"version": "1"})
    world.run_kubelet = run_kubelet  # type: ignore[method-assign]
    await world.settle()
    assert len(world.healthy_ids()) == 3


async def test_a_paused_cluster_is_left_alone_but_reported() -> None:
    world = await World.founded(17)
    world.change_spec({"paused": True, "replicas": 5})
    workload = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    assert workload is not None
    version = workload["metadata"]["resourceVersion"]
    for _ in range(10):
        world.now_s += 5
        world.run_controllers()
        await world.operator_pass()
    after = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    assert after is not None
    assert after["metadata"]["resourceVersion"] == version
    assert world.condition("Paused")["status"] == "True"
    assert world.condition("Available")["status"] == "True"
    world.change_spec({"paused": False})
    await world.settle()
    assert len(world.voters()) == 5


async def test_a_mistake_in_the_spec_changes_nothing_and_is_named() -> None:
    world = await World.founded(17)
    world.change_spec({"replicas": 2})
    for _ in range(5):
        world.now_s += 5
        world.run_controllers()
        await world.operator_pass()
    invalid = world.condition("SpecInvalid")
    assert invalid["status"] == "True"
    assert "spec.replicas is 2" in invalid["message"]
    assert len(world.healthy_ids()) == 3
    assert world.status()["clusterID"]
    world.change_spec({"replicas": 3})
    await world.settle()
    assert world.condition("SpecInvalid")["status"] == "False"


async def test_a_volume_of_an_earlier_cluster_is_not_adopted() -> None:
    world = World(12, replicas=3)
    world.kube.put(
        CLAIMS,
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {
                "name": "data-demo-1",
                "namespace": NAMESPACE,
                "labels": {"kvcluster.dev/cluster": NAME, "kvcluster.dev/cluster-uid": "older"},
            },
            "spec": {"resources": {"requests": {"storage": "1Gi"}}},
            "status": {"phase": "Bound"},
        },
    )
    for _ in range(5):
        await world.operator_pass()
    assert world.condition("StorageReady")["reason"] == "ForeignVolume"
    assert world.kube.find(STATEFUL_SETS, NAMESPACE, NAME) is None


async def test_no_cluster_is_founded_on_a_volume_that_the_watch_has_not_reported_yet() -> None:
    world = World(12)
    await world.fill_cache()
    world.kube.delay = lambda events: events
    # Made by hand from a VolumeSnapshot, so it has no labels.
    claim = {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data-demo-0", "namespace": NAMESPACE},
        "spec": {"resources": {"requests": {"storage": "1Gi"}}},
        "status": {"phase": "Bound"},
    }
    world.kube.put(CLAIMS, claim)
    for _ in range(10):
        await world.operator_pass()
    assert world.kube.find(STATEFUL_SETS, NAMESPACE, NAME) is None


async def test_no_cluster_is_restored_from_a_snapshot_that_was_just_replaced() -> None:
    restore = {"snapshotRef": {"name": "backup"}}
    world = World(12, spec={"bootstrap": {"restore": restore}})
    snapshot = {
        "apiVersion": SNAPSHOTS.api_version,
        "kind": SNAPSHOTS.kind,
        "metadata": {"name": "backup", "namespace": NAMESPACE},
        "spec": {"clusterRef": {"name": "other"}, "target": {"pvc": {"claimName": "backups"}}},
    }
    ended = {"phase": "Succeeded", "artifact": {"uri": "pvc://backups/old.snapshot", "sha256": "00"}}
    former = world.kube.put(SNAPSHOTS, {**snapshot, "status": ended})
    await world.fill_cache()
    world.kube.delay = lambda events: events
    world.kube.remove(SNAPSHOTS, former)
    world.kube.put(SNAPSHOTS, snapshot)
    for _ in range(10):
        await world.operator_pass()
    assert world.kube.find(STATEFUL_SETS, NAMESPACE, NAME) is None


async def test_a_cluster_continues_if_its_snapshot_is_deleted_while_it_is_restored() -> None:
    world = World(12, spec={"bootstrap": {"restore": {"snapshotRef": {"name": "backup"}}}})
    snapshot = world.kube.put(
        SNAPSHOTS,
        {
            "apiVersion": SNAPSHOTS.api_version,
            "kind": SNAPSHOTS.kind,
            "metadata": {"name": "backup", "namespace": NAMESPACE},
            "spec": {"clusterRef": {"name": "other"}, "target": {"pvc": {"claimName": "backups"}}},
            "status": {"phase": "Succeeded", "artifact": {"uri": "pvc://backups/a.snapshot", "sha256": "00"}},
        },
    )
    while (workload := world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)) is None:
        await world.operator_pass()
    world.kube.remove(SNAPSHOTS, snapshot)
    for _ in range(5):
        await world.operator_pass()
    # Without the init container that restores the data, the first member would found an empty cluster.
    assert world.kube.find(STATEFUL_SETS, NAMESPACE, NAME) == workload
    await world.settle()
    # The volume with the snapshot is free again. Otherwise the next snapshot could not run on another node.
    volumes = [one for pod in world.kube.all(PODS, NAMESPACE) for one in pod["spec"]["volumes"]]
    assert {"backups"}.isdisjoint(
        one["persistentVolumeClaim"]["claimName"] for one in volumes if "persistentVolumeClaim" in one
    )


@pytest.mark.parametrize("away_s", [0, 3600], ids=["with an operator", "after an hour without one"])
@pytest.mark.parametrize(("policy", "left"), [("Retain", 3), ("Delete", 0)])
async def test_a_cluster_without_running_members_can_be_deleted_and_keeps_its_volumes_by_default(
    policy: str, left: int, away_s: float
) -> None:
    world = World(13, replicas=3, spec={"storage": {"size": "1Gi", "retention": {"whenDeleted": policy}}})
    await world.settle()
    world.processes.clear()
    live = world.kube.find(CLUSTERS, NAMESPACE, NAME)
    assert live is not None
    world.kube.mark_deleted(CLUSTERS, live)
    # The deletion waits for the operator only if it has to delete volumes.
    assert (world.kube.find(CLUSTERS, NAMESPACE, NAME) is None) == (policy == "Retain")
    world.now_s += away_s
    passes = 0
    while await world.operator_pass() is not None:
        passes += 1
        assert passes < 20
    claims = [one for one in world.kube.all(CLAIMS, NAMESPACE) if "deletionTimestamp" not in one["metadata"]]
    assert len(claims) == left


async def test_a_replacement_that_the_quorum_does_not_allow_in_time_is_refused() -> None:
    world = await World.founded(17)
    pod, live = world.kube.find(PODS, NAMESPACE, "demo-2"), world.kube.find(CLUSTERS, NAMESPACE, NAME)
    assert pod is not None
    assert live is not None
    world.backoff_until[pod["metadata"]["uid"]] = float("inf")
    world._stop(pod["metadata"]["uid"])
    request = {"kvcluster.dev/replace-member": "demo-1"}
    world.kube.update(CLUSTERS, live, lambda one: one["metadata"]["annotations"].update(request))
    for _ in range(70):
        world.now_s += 10
        world.run_controllers()
        await world.operator_pass()
    assert refusals(world) == [
        "kvcluster.dev/replace-member=demo-1 timed out: for 600 s, too few other members were healthy"
    ]


async def test_a_requested_replacement_does_not_hold_up_the_repair_that_it_waits_for() -> None:
    world = await World.founded(17)
    pod, live = world.kube.find(PODS, NAMESPACE, "demo-2"), world.kube.find(CLUSTERS, NAMESPACE, NAME)
    world._stop(pod["metadata"]["uid"])
    world.disks[world.claim_of(pod)["metadata"]["uid"]] = None
    request = {"kvcluster.dev/replace-member": "demo-1"}
    world.kube.update(CLUSTERS, live, lambda one: one["metadata"]["annotations"].update(request))
    begun_s = world.now_s
    await world.settle()
    assert world.now_s - begun_s < 200
    assert refusals(world) == [
        "kvcluster.dev/replace-member=demo-1 is refused: demo-2 has to be replaced first"
    ]


async def test_a_refused_replacement_is_reported_once_for_each_request() -> None:
    world = World(19, replicas=1)
    await world.settle()
    for count in (1, 2):
        kubectl_annotate(world, "kvcluster.dev/replace-member", f"demo-0/{count}")
        for _ in range(5):
            world.now_s += 1
            world.run_controllers()
            await world.operator_pass()
        assert (
            refusals(world)
            == ["kvcluster.dev/replace-member=demo-0 is refused: it is the only voter"] * count
        )
    assert world.is_settled()


async def test_an_object_that_the_api_server_normalises_blocks_nothing() -> None:
    world = World(16, replicas=1)
    await world.settle()
    apply = world.kube.apply

    async def apply_its_own_way(manifest: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
        if manifest["kind"] == "StatefulSet":
            affinity = manifest["spec"]["template"]["spec"]["affinity"]
            if "nodeAffinity" in affinity:
                manifest = copy.deepcopy(manifest)
                manifest["spec"]["template"]["spec"]["affinity"]["nodeAffinity"] = {"normalised": True}
        return await apply(manifest, **kwargs)

    world.kube.apply = apply_its_own_way  # type: ignore[method-assign]
    world.change_spec({"podTemplate": {"spec": {"affinity": {"nodeAffinity": {"x": "y"}}}}, "replicas": 3})
    await world.settle()
    assert len(world.voters()) == 3
    writes = world.kube.writes
    for _ in range(10):
        world.now_s += 15
        await world.operator_pass()
    assert world.kube.writes == writes


async def test_members_listen_on_ipv6_though_a_policy_changes_their_service() -> None:
    world = World(16, replicas=1, spec={})
    apply = world.kube.apply

    async def apply_its_own_way(manifest: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
        if manifest["kind"] == "Service":
            single = {"ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv6"]}
            manifest = {**manifest, "spec": {**manifest["spec"], **single}}
        return await apply(manifest, **kwargs)

    world.kube.apply = apply_its_own_way  # type: ignore[method-assign]
    await world.settle()
    workload = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    assert workload is not None
    arguments = workload["spec"]["template"]["spec"]["containers"][0]["args"]
    assert "--listen-client-urls=http://[::]:2379" in arguments


async def test_a_policy_that_refuses_a_label_of_pods_blocks_nothing() -> None:
    world = World(17, replicas=1)

    def remove_role(verb: str, plural: str, patch: Any) -> None:
        if verb == "patch" and plural == "pods":
            patch["metadata"]["labels"].pop(LABEL_ROLE, None)

    world.kube.before = remove_role
    await world.settle()
    world.set_replicas(3)
    await world.settle()
    assert len(world.voters()) == 3
