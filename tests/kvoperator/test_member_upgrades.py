"""Changes of the members' image in the simulated Kubernetes."""

from typing import Any

import pytest
import yaml
from kvnode.apply.levels import FEATURE_LEVEL
from kvoperator.clients.kube import CLUSTERS, PODS, SNAPSHOTS, STATEFUL_SETS
from kvoperator.model.names import ANNOTATION_RETRY
from kvoperator.model.upgrade import why_too_old
from kvtest.documents import ROOT
from kvtest.operator.drills import until
from kvtest.operator.mistakes import annotate, identities, lose_node, pod_uids, settled, the_cluster, turns
from kvtest.operator.world import CRASHING_VERSION, HANGING_VERSION, NAME, NAMESPACE, World

TARGET = {"pvc": {"claimName": "backups"}}


def versions(world: World) -> list[str]:
    return [
        pod["spec"]["containers"][0]["image"].partition(":")[2] for pod in world.kube.all(PODS, NAMESPACE)
    ]


async def until_reason(world: World, reason: str, *, serving: int = 0) -> str:
    for _ in range(100):
        await turns(world, 1, seconds=20)
        assert len(world.healthy_ids()) >= serving
        if world.condition("Ready")["reason"] == reason:
            await turns(world, 8)
            return str(world.condition("Ready")["message"])
    raise AssertionError(world.describe())


def end_snapshots(world: World, **status: Any) -> None:
    for snapshot in list(world.kube.all(SNAPSHOTS, NAMESPACE)):
        world.kube.update(SNAPSHOTS, snapshot, lambda one: one.setdefault("status", status))


async def test_no_pod_gets_the_new_version_before_the_snapshot_is_complete() -> None:
    world = await settled(upgrade={"snapshotTarget": TARGET}, commonMetadata={"labels": {"team": "a"}})
    world.change_spec({"version": "2"})
    await turns(world, 5)
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, "demo-1"))
    await turns(world, 8)
    (snapshot,) = world.kube.all(SNAPSHOTS, NAMESPACE)
    assert snapshot["spec"] == {"clusterRef": {"name": NAME}, "target": TARGET}
    assert snapshot["metadata"]["labels"] == {"team": "a"}
    assert f"waits for KVSnapshot {snapshot['metadata']['name']}" in world.condition("Ready")["message"]
    assert versions(world) == ["1"] * 3
    end_snapshots(world, phase="Succeeded")
    await world.settle()
    assert versions(world) == ["2"] * 3
    assert "upgrade" not in world.status()


async def test_a_failed_snapshot_stops_the_upgrade_until_the_user_tries_again() -> None:
    world = await settled(upgrade={"snapshotTarget": TARGET})
    world.change_spec({"version": "2"})
    await turns(world, 5)
    end_snapshots(world, phase="Failed", message="the disk is full")
    assert "the disk is full" in await until_reason(world, "UpgradeRefused")
    assert versions(world) == ["1"] * 3
    annotate(world, ANNOTATION_RETRY, "1")
    await turns(world, 5)
    end_snapshots(world, phase="Succeeded")
    await world.settle()
    assert versions(world) == ["2"] * 3


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("version", [CRASHING_VERSION, HANGING_VERSION])
@pytest.mark.costly
async def test_a_bad_version_reaches_one_member_goes_back_and_is_not_tried_again(
    version: str, replicas: int
) -> None:
    world = await settled(replicas)
    members, pods = identities(world), pod_uids(world)
    world.change_spec({"version": version})
    message = await until_reason(world, "UpgradeRolledBack", serving=replicas - 1)
    assert f"{ANNOTATION_RETRY}=1" in message
    assert versions(world) == ["1"] * replicas
    assert (len(world.healthy_ids()), identities(world)) == (replicas, members)
    assert len(pods - pod_uids(world)) == 1

    pods = pod_uids(world)
    world.restart_operator()
    await turns(world, 5, seconds=3600)
    assert pod_uids(world) == pods
    annotate(world, ANNOTATION_RETRY, "1")
    await turns(world, 3)
    assert f"{ANNOTATION_RETRY}=2" in await until_reason(world, "UpgradeRolledBack")
    world.change_spec({"version": "1"})
    await world.settle()


async def test_members_that_were_upgraded_already_go_back_too() -> None:
    world = await settled()
    run_kubelet = world.run_kubelet

    def third_one_crashes(pod: dict[str, Any]) -> None:
        is_new = (
            pod["spec"]["containers"][0]["image"] == "node:2" and "deletionTimestamp" not in pod["metadata"]
        )
        if is_new and versions(world) == ["2"] * 3 and pod["metadata"]["uid"] not in world.processes:
            world._show_exit(pod, 1)
        else:
            run_kubelet(pod)

    world.run_kubelet = third_one_crashes
    world.change_spec({"version": "2"})
    await until_reason(world, "UpgradeRolledBack", serving=2)
    await turns(world, 20)
    assert (versions(world), len(world.healthy_ids())) == (["1"] * 3, 3)


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("corrected", ["1", "2"])
@pytest.mark.parametrize("version", [CRASHING_VERSION, HANGING_VERSION])
@pytest.mark.sample(7)
async def test_a_correction_of_the_version_needs_no_pod_deleted_by_hand(
    version: str, corrected: str, replicas: int
) -> None:
    world = await settled(replicas)
    world.change_spec({"version": version})
    await turns(world, 10)
    assert version in versions(world)
    world.change_spec({"version": corrected})
    await world.settle()
    assert versions(world) == [corrected] * replicas


async def test_an_upgrade_can_mend_an_image_that_new_members_cannot_pull() -> None:
    world = await settled()
    run_kubelet = world.run_kubelet

    def without_old_image(pod: dict[str, Any]) -> None:
        is_old = pod["spec"]["containers"][0]["image"] == "node:1"
        if is_old and pod["metadata"]["name"] > "demo-2" and "deletionTimestamp" not in pod["metadata"]:
            world._show_exit(pod, 1)
        else:
            run_kubelet(pod)

    world.run_kubelet = without_old_image
    world.change_spec({"replicas": 5})
    await turns(world, 10)
    world.change_spec({"version": "2"})
    await world.settle()
    assert versions(world) == ["2"] * 5


@pytest.mark.parametrize("correction", [CRASHING_VERSION, "1", "2"])
async def test_a_broken_image_is_not_the_old_one_after_the_status_was_lost(correction: str) -> None:
    world = await settled()
    world.change_spec({"version": CRASHING_VERSION})
    await turns(world, 8)
    assert CRASHING_VERSION in versions(world)
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["status"].pop("upgrade"))
    world.change_spec({"version": correction})
    await turns(world, 2)
    assert correction == "1" or world.status()["upgrade"]["fromImage"] == "node:1"
    await turns(world, 25, seconds=10)
    assert versions(world) == ["2" if correction == "2" else "1"] * 3


async def test_a_learner_does_not_keep_a_broken_image_that_a_rollback_has_given_it() -> None:
    world = await settled(1)
    old = {"fromImage": f"node:{CRASHING_VERSION}", "toImage": "node:1", "phase": "RolledBack"}
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["status"].update(upgrade=old))
    world.set_replicas(3)
    await world.settle(100)
    assert versions(world) == ["1"] * 3


async def test_a_restored_status_does_not_bring_the_old_version_back() -> None:
    world = await settled()
    world.change_spec({"version": "2"})
    await world.settle()
    old = {"fromImage": "node:1", "toImage": "node:2", "phase": "Checking"}
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["status"].update(upgrade=old))
    world.log.clear()
    await turns(world, 4)
    assert world.is_settled()
    assert not [line for line in world.log if "statefulsets" in line or "delete" in line]


async def test_other_changes_go_on_after_a_rollback() -> None:
    world = await settled()
    world.change_spec({"version": CRASHING_VERSION})
    await until_reason(world, "UpgradeRolledBack")
    world.change_spec({"replicas": 5})
    await turns(world, 40)
    assert (versions(world), len(world.voters())) == (["1"] * 5, 5)


async def test_an_upgrade_waits_for_an_unhealthy_member() -> None:
    world = await settled()
    pods = pod_uids(world)
    lose_node(world, "demo-1")
    world.change_spec({"version": "2"})
    await turns(world, 10)
    assert "waits until demo-1 is healthy" in world.condition("Progressing")["message"]
    assert pod_uids(world) == pods


@pytest.mark.parametrize("version", [CRASHING_VERSION, HANGING_VERSION])
async def test_an_upgrade_can_mend_an_image_with_which_no_member_serves(version: str) -> None:
    world = await settled(upgrade={"forceVersion": version}, version="1")
    world.change_spec({"version": version})
    await turns(world, 6)
    for pod in list(world.kube.all(PODS, NAMESPACE)):
        world.kube.mark_deleted(PODS, pod)
    await turns(world, 6, seconds=300)
    assert versions(world) == [version] * 3, "a forced version doesn't go back"
    del world.status()["upgrade"]
    forced = {"forceVersion": "2"} if version == HANGING_VERSION else {}
    world.change_spec({"version": "2", "upgrade": {"snapshotTarget": TARGET, **forced}})
    await world.settle()
    assert versions(world) == ["2"] * 3


@pytest.mark.parametrize(
    ("old", "new", "level", "is_allowed"),
    [
        ("0.11.0", "0.10.0", 2, True),
        ("0.10.0", "0.9.0", 2, False),
        ("main", "v0.9.9-rc1", 2, False),
        ("0.10.0", "a700486", 2, True),
        ("0.11.0", "0.10.0", 3, False),
        ("0.12.0", "0.11.0", 99, False),
        ("0.11.1", "0.11.0", 99, True),
    ],
)
async def test_a_downgrade_needs_a_version_that_understands_the_feature_level(
    old: str, new: str, level: int, is_allowed: bool
) -> None:
    world = await settled(1, version=old)
    world.cluster.feature_level = level
    world.change_spec({"version": new})
    await turns(world, 12)
    assert versions(world) == [new if is_allowed else old]
    assert world.condition("Ready")["reason"] == ("AllGood" if is_allowed else "UpgradeRefused")


@pytest.mark.parametrize("level", [2, 3])
@pytest.mark.parametrize("way_back", ["a crash", "the spec", "under way"])
async def test_a_rollout_goes_back_only_to_a_version_that_understands_the_feature_level(way_back, level):
    old, new = "0.10.0", "0.11.0"
    world = await settled(version=old)
    run_kubelet = world.run_kubelet

    def third_one_crashes(pod: dict[str, Any]) -> None:
        is_starting = pod["metadata"]["uid"] not in world.processes
        if is_starting and versions(world) == [new] * 3 and "deletionTimestamp" not in pod["metadata"]:
            world._show_exit(pod, 1)
        else:
            run_kubelet(pod)

    def has_come_far_enough() -> bool:
        if way_back == "under way":
            return world.status().get("upgrade", {}).get("phase") == "RolledBack"
        return versions(world).count(new) == 2

    if way_back != "the spec":
        world.run_kubelet = third_one_crashes
    world.change_spec({"version": new})
    await until(world, "the rollout has come far enough", has_come_far_enough, within_s=900)
    world.cluster.feature_level = level  # as by a forced switch
    if way_back == "the spec":
        world.change_spec({"version": old})
    for _ in range(60):
        await turns(world, 1, seconds=20)
        assert level == 2 or versions(world).count(new) >= 2
    assert (versions(world) == [old] * 3) == (level == 2)
    if (way_back, level) == ("the spec", 3):
        assert (versions(world), world.condition("Ready")["reason"]) == ([new] * 3, "UpgradeRefused")


def test_the_target_of_an_upgrade_has_the_fields_of_a_snapshot() -> None:
    def fields(plural: str, *path: str) -> Any:
        crd = yaml.safe_load((ROOT / "crds" / f"{plural}.kvcluster.dev.yaml").read_text())
        schema = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
        for name in ("spec", *path):
            schema = schema["properties"][name]
        return schema["properties"], [one["rule"] for one in schema["x-kubernetes-validations"]]

    assert fields("kvclusters", "upgrade", "snapshotTarget") == fields("kvsnapshots", "target")


def test_the_operator_knows_the_members_highest_feature_level() -> None:
    assert not why_too_old("999.0.0", FEATURE_LEVEL)


async def test_an_image_that_somebody_puts_into_the_stateful_set_is_no_upgrade() -> None:
    world = await settled(upgrade={"snapshotTarget": TARGET})
    workload = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    world.kube.update(
        STATEFUL_SETS,
        workload,
        lambda one: one["spec"]["template"]["spec"]["containers"][0].update(image="x:9"),
    )
    await turns(world, 5)
    assert world.is_settled()
    assert not list(world.kube.all(SNAPSHOTS, NAMESPACE))


@pytest.mark.parametrize("way_on", ["forced", "cleared", "taken back"])
async def test_a_skipped_command_stops_an_upgrade(way_on: str) -> None:
    world = await settled()
    world.change_spec({"version": "2"})
    while "2" not in versions(world):
        await turns(world, 1)
    world.skips_s[world.voters()[-1].id] = int(world.now_s)
    await turns(world, 15, seconds=30)
    crashed = world.kube.find(PODS, NAMESPACE, f"demo-{versions(world).index('1')}")
    world._stop(crashed["metadata"]["uid"])
    world._show_exit(crashed, 137)
    await world.operator_pass()
    await turns(world, 15, seconds=30)
    assert versions(world).count("2") == 1
    assert (world.condition("Degraded")["status"], world.condition("Ready")["reason"]) == (
        "True",
        "CommandSkipped",
    )
    if way_on == "cleared":
        world.skips_s.clear()
    else:
        world.change_spec({"upgrade": {"forceVersion": "2"}} if way_on == "forced" else {"version": "1"})
    await turns(world, 40)
    assert versions(world) == ["1" if way_on == "taken back" else "2"] * 3
    assert (world.condition("Degraded")["reason"] == "CommandSkipped") == (way_on != "cleared")


async def test_an_earlier_skip_is_shown_but_does_not_stop_the_upgrade_that_may_fix_it() -> None:
    world = await settled(1)
    world.skips_s[world.voters()[0].id] = int(world.now_s)
    await turns(world, 2, seconds=10)
    assert "demo-0 skip a command" in world.condition("Degraded")["message"]
    world.change_spec({"version": "2"})
    await turns(world, 20)
    assert (versions(world), world.condition("Ready")["reason"]) == (["2"], "CommandSkipped")
    assert "upgrade" not in world.status()
