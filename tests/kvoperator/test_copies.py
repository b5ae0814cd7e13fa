"""A cluster's objects and volumes are restored in another namespace, or under another name."""

import copy
import re
from typing import Any

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, STATEFUL_SETS, Manifest
from kvoperator.model import names
from kvtest.operator.copies import become_copy
from kvtest.operator.seeds import sampled
from kvtest.operator.world import NAME, NAMESPACE, World

pytestmark = pytest.mark.costly

EVERYTHING = {"has_status": True, "has_workload": True, "has_pods": True}
_originals: dict[str, World] = {}


async def original(image: str = "node:1") -> World:
    if image not in _originals:
        world = _originals[image] = World(1, spec={})
        world.default_image = image
        world.restart_operator()
        await world.settle()
        await run(world, 4)
        world.commit(50)
        del world.reconciler, world.users, world.cache  # their metrics can't be copied
    world = copy.deepcopy(_originals[image])
    world.default_image = "node:2"
    world.restart_operator()
    return world


async def run(world: World, passes: int = 25) -> str:
    """Return the message of Ready after some passes."""
    for _ in range(passes):
        world.now_s += 3
        world.run_controllers()
        await world.operator_pass()
    return world.condition("Ready")["message"]


def the_cluster(world: World) -> Manifest:
    return world.kube.find(CLUSTERS, NAMESPACE, NAME)


def claim(world: World, ordinal: int) -> Manifest:
    return world.kube.find(CLAIMS, NAMESPACE, names.claim_name(NAME, ordinal))


def annotate(world: World, name: str, value: str) -> None:
    world.kube.update(
        CLUSTERS, the_cluster(world), lambda one: one["metadata"]["annotations"].update({name: value})
    )


def follow(world: World, message: str) -> None:
    annotate(
        world, *re.search(rf"kubectl annotate kvcluster demo (\S+)=(\S+) -n {NAMESPACE}", message).groups()
    )


def refusals(world: World) -> list[str]:
    return [one["message"] for one in world.kube.all(EVENTS, NAMESPACE) if one["reason"] == "RequestRefused"]


async def check_independent(world: World, original_id: int) -> None:
    await world.settle()
    await run(world, 2)
    assert world.cluster.id != original_id
    assert world.cluster.committed > 50, "it has the data"
    assert len(world.voters()) == 3
    assert not any(disk.is_copy for disk in world.disks.values())
    annotations = the_cluster(world)["metadata"]["annotations"]
    assert annotations[names.ANNOTATION_IDENTITY] == f"{NAMESPACE}/{world.cluster.id:x}"
    assert names.ANNOTATION_DETACH_FROM not in annotations
    assert not any(pod["spec"]["initContainers"] for pod in world.kube.all(PODS, NAMESPACE))


@pytest.mark.parametrize(
    "backup",
    [
        {},
        EVERYTHING,
        {"has_identity": False},
        {"has_homes": False},
        {"has_homes": False, "has_status": True},
        {"has_homes": False, "has_identity": False, "has_workload": True},
        {"has_homes": False, "has_identity": False, "has_pods": True, "has_status": True},
    ],
    ids=str,
)
async def test_a_copy_stops_until_the_advised_command_makes_it_independent(backup: dict[str, Any]) -> None:
    world = await original()
    original_id = world.cluster.id
    become_copy(world, **backup)
    message = await run(world, 15)
    assert world.condition("Ready")["reason"] == "Copy"
    assert not world.intruders
    assert not list(world.kube.all(PODS, NAMESPACE))
    assert "clusterID" not in world.status()
    follow(world, message)
    await check_independent(world, original_id)
    assert world.status()["version"] == "1"
    assert not refusals(world)


@pytest.mark.parametrize("seed", sampled(range(60), every=20))
async def test_a_copy_is_detached_despite_crashes_and_lost_answers(seed: int) -> None:
    world = await original()
    original_id = world.cluster.id
    world.random.seed(seed)
    become_copy(world, **{name: world.random.random() < 0.5 for name in (*EVERYTHING, "has_homes")})
    annotate(world, names.ANNOTATION_DETACH_FROM, f"demo-{seed % 3}")
    world.fault_rate = 0.03
    for _ in range(150):
        await world.step()
    await check_independent(world, original_id)


async def test_members_never_run_on_a_copy_even_without_an_operator() -> None:
    world = await original()
    become_copy(world, **EVERYTHING)
    world.run_controllers()
    assert not world.intruders


async def test_adopted_volumes_that_turn_out_to_be_copies_can_be_detached() -> None:
    world = await original()
    original_id = world.cluster.id
    become_copy(world, has_homes=False, has_identity=False)
    await run(world, 3)
    annotate(world, names.ANNOTATION_ADOPT_VOLUMES, f"{original_id:x}")
    follow(world, await run(world))
    await check_independent(world, original_id)


async def test_volumes_without_any_evidence_can_be_detached() -> None:
    world = await original()
    original_id = world.cluster.id
    become_copy(world, has_homes=False, has_identity=False, has_status=True)
    annotate(world, names.ANNOTATION_DETACH_FROM, "demo-1")
    await check_independent(world, original_id)


async def test_volumes_of_a_cluster_with_another_name_are_a_copy() -> None:
    world = await original()
    original_id = world.cluster.id
    become_copy(world, has_homes=False)
    annotate(world, names.ANNOTATION_IDENTITY, f"{NAMESPACE}/{original_id:x}")
    for one in list(world.kube.all(CLAIMS, NAMESPACE)):
        world.kube.update(
            CLAIMS, one, lambda live: live["metadata"]["labels"].update({names.LABEL_CLUSTER: "other"})
        )
    follow(world, await run(world, 8))
    await check_independent(world, original_id)


async def test_other_requests_are_refused_on_a_copy() -> None:
    world = await original()
    original_id = world.cluster.id
    become_copy(world, has_status=True)
    annotate(world, names.ANNOTATION_ADOPT_VOLUMES, f"{original_id:x}")
    annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-0")
    annotate(world, names.ANNOTATION_DETACH_FROM, "true")
    assert f"{names.ANNOTATION_DETACH_FROM}=demo-0" in await run(world, 8)
    assert len(refusals(world)) == 3
    assert world.kube.find(STATEFUL_SETS, NAMESPACE, NAME) is None


async def test_the_original_refuses_to_be_detached() -> None:
    world = await original()
    before = dict(world.processes)
    annotate(world, names.ANNOTATION_DETACH_FROM, "demo-0")
    await run(world, 3)
    assert refusals(world) == [
        f"{names.ANNOTATION_DETACH_FROM}=demo-0 is refused: this cluster is not a copy"
    ]
    assert world.processes == before


async def test_a_pod_that_restores_its_volume_stays_but_its_member_never_starts() -> None:
    world = await original()
    original_id = world.cluster.id
    become_copy(world, **EVERYTHING)
    for pod in list(world.kube.all(PODS, NAMESPACE)):
        world.kube.update(
            PODS, pod, lambda one: one["spec"].update(initContainers=[{"name": "restore-wait"}])
        )
        world.restoring.add(pod["metadata"]["uid"])
    follow(world, await run(world, 8))
    assert "may be restoring its volume" in await run(world, 3)
    world.restoring.clear()
    world.run_controllers()
    assert not world.intruders
    await check_independent(world, original_id)


async def test_no_volume_is_deleted_until_the_chosen_member_serves() -> None:
    world = await original()
    original_id = world.cluster.id
    become_copy(world)
    world.disks[claim(world, 0)["metadata"]["uid"]].is_damaged = True
    annotate(world, names.ANNOTATION_DETACH_FROM, "demo-0")
    assert "To use another member's data" in await run(world, 18)
    assert len(world.disks) == 3
    annotate(world, names.ANNOTATION_DETACH_FROM, "demo-1")
    await check_independent(world, original_id)


async def test_a_full_volume_is_known_by_the_agents_code() -> None:
    world = await original()
    become_copy(world)
    await run(world, 12)
    ended = {"terminated": {"exitCode": 1, "message": '{"error": "any words", "code": "NoSpace"}'}}
    status = {"phase": "Pending", "initContainerStatuses": [{"name": names.DETACH_CONTAINER, "state": ended}]}
    world.run_kubelet = lambda pod: world.kube.update(PODS, pod, lambda one: one.update(status=status))
    annotate(world, names.ANNOTATION_DETACH_FROM, "demo-0")
    assert "kubectl edit pvc data-demo-0" in await run(world, 12)


async def test_a_copied_manifest_without_volumes_makes_a_new_cluster() -> None:
    world = await original()
    become_copy(world)
    for one in list(world.kube.all(CLAIMS, NAMESPACE)):
        world.kube.remove(CLAIMS, one)
    world.disks.clear()
    await world.settle()


async def test_a_copied_status_waits_for_the_volumes() -> None:
    world = await original()
    become_copy(world, has_status=True)
    for one in list(world.kube.all(CLAIMS, NAMESPACE)):
        world.kube.remove(CLAIMS, one)
    assert "Restore its volumes" in await run(world, 5)
    assert world.kube.find(STATEFUL_SETS, NAMESPACE, NAME) is None


async def test_a_copied_volume_does_not_stop_a_cluster_with_data_of_its_own() -> None:
    world = await original()
    before = dict(world.processes)
    metadata = {
        "name": "data-demo-3",
        "namespace": NAMESPACE,
        "annotations": {names.ANNOTATION_HOME: "other"},
    }
    world.kube.put(CLAIMS, {**claim(world, 0), "metadata": metadata})
    await run(world, 5)
    assert world.is_settled()
    assert world.processes == before


async def test_a_pod_stays_until_its_volume_is_bound() -> None:
    world = await original()
    become_copy(world, has_pods=True)
    world.kube.update(CLAIMS, claim(world, 1), lambda one: one.update(status={"phase": "Pending"}))
    for _ in range(8):
        await world.operator_pass()
    assert ["deletionTimestamp" in pod["metadata"] for pod in world.kube.all(PODS, NAMESPACE)] == [
        True,
        False,
        True,
    ]
    await run(world, 5)
    assert not world.intruders
    assert not list(world.kube.all(PODS, NAMESPACE))


async def test_init_containers_of_a_service_mesh_do_not_hold_up_a_copy() -> None:
    world = await original()
    become_copy(world)
    annotate(world, names.ANNOTATION_DETACH_FROM, "demo-2")
    for _ in range(25):
        world.run_stateful_set()
        for pod in list(world.kube.all(PODS, NAMESPACE)):
            containers = [*pod["spec"]["initContainers"][:1], {"name": "mesh"}]
            world.kube.update(
                PODS, pod, lambda one, added=containers: one["spec"].update(initContainers=added)
            )
        await run(world, 1)
    assert names.ANNOTATION_DETACH_FROM not in the_cluster(world)["metadata"]["annotations"]


@pytest.mark.parametrize("evidence", ["has_pods", "has_workload"])
@pytest.mark.parametrize("is_identity_rewritten", [False, True])
async def test_a_copy_stays_known_if_its_volumes_cannot_be_marked(
    evidence: str, is_identity_rewritten: bool
) -> None:
    world = await original()
    original_id = world.cluster.id
    become_copy(world, has_homes=False, has_identity=False, **{evidence: True})
    if is_identity_rewritten:
        annotate(world, names.ANNOTATION_IDENTITY, f"{NAMESPACE}/{original_id:x}")
    world.forbidden["patch", CLAIMS.plural] = 403
    await run(world, 8)
    assert not list(world.kube.all(PODS, NAMESPACE))
    await run(world)
    world.forbidden.clear()
    message = await run(world)
    assert world.condition("Ready")["reason"] == "Copy"
    assert not world.intruders
    follow(world, message)
    await check_independent(world, original_id)
    assert names.ANNOTATION_HOME not in the_cluster(world)["metadata"]["annotations"]


@pytest.mark.parametrize("evidence", ["has_pods", "has_workload"])
async def test_the_last_evidence_of_a_copy_stays_while_nothing_can_be_marked(evidence: str) -> None:
    world = await original()
    original_id = world.cluster.id
    become_copy(world, has_homes=False, **{evidence: True})
    annotate(world, names.ANNOTATION_IDENTITY, f"{NAMESPACE}/{original_id:x}")
    world.forbidden |= {("patch", CLAIMS.plural): 403, ("patch", CLUSTERS.plural): 403}
    for _ in range(25):
        world.now_s += 3
        await world.operator_pass()
    assert list(world.kube.all(PODS if evidence == "has_pods" else STATEFUL_SETS, NAMESPACE))
    world.forbidden.clear()
    follow(world, await run(world))
    await check_independent(world, original_id)
