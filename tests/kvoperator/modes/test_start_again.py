"""A recovery, a detaching and a restore in place lose each pod's node after each of their steps."""

from math import inf

import pytest
from kvoperator.clients.kube import CLAIMS, PODS, STATEFUL_SETS
from kvoperator.model import names
from kvtest.operator import drills
from kvtest.operator.advice import await_advice, follow_to_outcome, remedies, run
from kvtest.operator.copies import become_copy
from kvtest.operator.mistakes import annotate, scale_stateful_set, turns
from kvtest.operator.site import Site
from kvtest.operator.world import NAMESPACE

LOSSES = (Site.switch_off, Site.delete_node)


async def begin(operation: str) -> Site:
    world = await Site.founded(1)
    if operation == "restore":
        await drills.back_up(world)
        world.ask_for_restore()
    elif operation == "detach":
        become_copy(world)
        annotate(world, names.ANNOTATION_DETACH_FROM, "demo-1")
    else:  # voters that never start take the quorum, and all other data stays
        for number in range(3):
            world.cluster.members[world.add_learner(f"http://10.0.0.{number}:2380")].is_learner = False
        stopped = world.kube.find(PODS, NAMESPACE, "demo-2")
        world._stop(stopped["metadata"]["uid"])
        world._show_exit(stopped, 1)
        world.backoff_until[stopped["metadata"]["uid"]] = inf
        await await_advice(world, "CrashLoop")
        annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-1")
    return world


async def reach(world: Site, holds) -> None:
    """Stop before the operator has seen what holds."""
    for _ in range(80):
        await world.operator_pass()
        world.now_s += 1
        world.run_controllers()
        world.check()
        if holds():
            return
    pytest.fail(world.describe())


@pytest.mark.nightly
@pytest.mark.parametrize("node", ["node-1", "node-2", "node-3"])
@pytest.mark.parametrize("steps", range(1, 19))
@pytest.mark.parametrize("operation", ["restore", "recover", "detach"])
@pytest.mark.parametrize("lose", LOSSES)
async def test_the_cluster_serves_or_names_the_lost_node(lose, operation: str, steps: int, node: str) -> None:
    world = await begin(operation)
    await turns(world, steps)
    lose(world, node)
    await turns(world, 25, seconds=8)
    assert world.truth.serves() or "node" in world.condition("Ready")["message"]
    world.switch_all_on()
    await world.settle()
    assert len(world.healthy_ids()) == 3


@pytest.mark.parametrize("pod", ["demo-0", "demo-1", "demo-2"])
async def test_a_restore_is_given_up_as_soon_as_any_node_is_lost(pod: str) -> None:
    world = await begin("restore")
    await reach(world, lambda: "Gathering" in str(world.kube.find(CLAIMS, NAMESPACE, "data-demo-0")))
    world.switch_off(world.node_of(pod))
    await turns(world, 14, seconds=5)  # Kubernetes needs 40 s to notice
    assert world.status()["restore"]["error"] == f"the node of {pod} is unreachable"
    assert world.truth.serves()


async def test_a_restore_is_given_up_soon_if_the_bare_quorum_fails() -> None:
    world = await begin("restore")
    await reach(world, lambda: "Gathering" in str(world.kube.find(CLAIMS, NAMESPACE, "data-demo-0")))
    await turns(world, 1)
    pod = world.kube.find(PODS, NAMESPACE, "demo-1")
    world.disks[world.claim_of(pod)["metadata"]["uid"]].is_damaged = True
    world._stop(pod["metadata"]["uid"])
    await turns(world, 20, seconds=5)
    assert "demo-1: exited with 13" in world.status()["restore"]["error"]
    assert world.truth.serves()


def volumes(world: Site) -> set[str]:
    claims = (claim["metadata"] for claim in world.kube.all(CLAIMS, NAMESPACE))
    return {claim["uid"] for claim in claims if "deletionTimestamp" not in claim}


@pytest.mark.parametrize("lose", LOSSES)
@pytest.mark.parametrize("deleted", [0, 1], ids=["before any deletion", "after the first"])
@pytest.mark.parametrize("operation", ["recover", "detach"])
@pytest.mark.sample(7)
async def test_the_other_volumes_outlast_the_survivor_and_the_advice_leads_to_them(
    operation: str, deleted: int, lose
) -> None:
    world = await begin(operation)
    await reach(world, lambda: len(world.voters()) == 1 and len(volumes(world)) == 3 - deleted)
    kept = volumes(world)
    lose(world, world.node_of("demo-1"))
    await turns(world, 10, seconds=10)
    assert volumes(world) == kept
    (remedy,) = remedies(world)
    assert f"{operation}-from=demo-2" in remedy["command"]
    run(world, remedy)
    if deleted and operation == "recover":  # the deleted claim is a copy too, as long as its pod exists
        run(world, *await await_advice(world, "Terminating"))
    await world.settle()


async def test_a_volume_without_its_marks_outlasts_the_survivor_too() -> None:
    world = await begin("recover")
    await reach(world, lambda: len(world.voters()) == 1 and len(volumes(world)) == 2)
    kept, claim = volumes(world), world.kube.find(CLAIMS, NAMESPACE, "data-demo-2")
    world.kube.update(CLAIMS, claim, lambda one: one["metadata"]["annotations"].clear())
    world.switch_off(world.node_of("demo-1"))
    await turns(world, 10, seconds=10)
    assert kept <= volumes(world)
    world.delete_node(world.node_of("demo-1"))
    annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-2")
    run(world, *await await_advice(world, "Terminating"))
    await world.settle()
    assert claim["metadata"]["uid"] in volumes(world)
    assert len(world.healthy_ids()) == 3


@pytest.mark.parametrize("is_lost", [False, True], ids=["on a running node", "on a lost node"])
@pytest.mark.parametrize("is_accepted", [False, True], ids=["before the request", "after the request"])
async def test_a_recovery_leaves_the_pod_of_a_deleted_claim_to_the_user(
    is_accepted: bool, is_lost: bool
) -> None:
    world = await begin("recover")
    if is_lost:
        world.switch_off(world.node_of("demo-0"))
        world.now_s += 60  # until Kubernetes has noticed
        world.run_controllers()
    if is_accepted:
        await reach(world, lambda: "operation" in world.status())
    claim = world.kube.find(CLAIMS, NAMESPACE, "data-demo-0")
    world.kube.mark_deleted(CLAIMS, claim)
    await turns(world, 10, seconds=10)
    assert world.kube.find(CLAIMS, NAMESPACE, "data-demo-0")["metadata"]["uid"] == claim["metadata"]["uid"]
    message, (remedy,) = world.condition("Ready")["message"], remedies(world)
    assert message.index("PVC of demo-0 was deleted") < message.index("Retain") < message.index("delete pod")
    assert ("--force" in remedy["command"]) == is_lost
    await follow_to_outcome(world, remedy)
    assert len(world.healthy_ids()) == 3


async def test_another_member_can_be_chosen_while_a_recovery_waits_for_a_deleted_claim() -> None:
    world = await begin("recover")
    world.kube.mark_deleted(CLAIMS, world.kube.find(CLAIMS, NAMESPACE, "data-demo-0"))
    await await_advice(world, "Terminating")
    for pod in ("demo-0", "demo-1"):
        world.switch_off(world.node_of(pod))
    await turns(world, 10, seconds=10)
    annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-2")
    await turns(world, 10, seconds=10)
    assert world.status()["operation"]["target"] == "demo-2"
    assert "PVC of demo-0 was deleted" in world.condition("Ready")["message"]


async def test_the_members_start_again_if_the_first_claim_is_deleted_while_a_restore_is_prepared() -> None:
    world = await begin("restore")
    await reach(world, lambda: "Preparing" in str(world.kube.find(PODS, NAMESPACE, "demo-0")))
    world.kube.mark_deleted(CLAIMS, world.kube.find(CLAIMS, NAMESPACE, "data-demo-0"))
    await world.settle()
    assert world.status()["restore"]["error"] == "a PVC was deleted"
    assert len(world.healthy_ids()) == 3


@pytest.mark.parametrize("operation", ["recover", "detach"])
async def test_the_survivor_starts_again_if_0_3_0_has_stopped_it_before_the_deletions(operation: str) -> None:
    world = await begin(operation)
    await reach(world, lambda: len(world.voters()) == 1 and len(volumes(world)) == 2)
    (survivor,) = world.voters()
    if operation == "detach":
        claim, mark = world.kube.find(CLAIMS, NAMESPACE, "data-demo-1"), {names.ANNOTATION_HOME: "detached"}
        mark |= {
            names.ANNOTATION_MEMBER_ID: f"{survivor.id:x}",
            names.ANNOTATION_CLUSTER_ID: f"{world.cluster.id:x}",
        }
        world.kube.update(CLAIMS, claim, lambda one: one["metadata"]["annotations"].update(mark))
        world.kube.remove(STATEFUL_SETS, world.kube.find(STATEFUL_SETS, NAMESPACE, "demo"))
    else:
        scale_stateful_set(world, 0)
    for _ in range(3):
        world.run_controllers()
    assert not world.processes
    await world.settle()
    assert survivor.id in world.healthy_ids()


@pytest.mark.parametrize("has_answered", [False, True])
async def test_going_back_is_advised_only_until_the_restored_member_has_answered(has_answered: bool) -> None:
    world = await begin("restore")
    former_id, kept = world.status()["clusterID"], volumes(world)
    world.forbidden["delete", CLAIMS.plural] = 403
    await reach(world, lambda: world.status()["clusterID"] != former_id if has_answered else world.swaps)
    world.switch_off(world.node_of("demo-0"))
    world.forbidden.clear()
    await turns(world, 10, seconds=10)
    assert volumes(world) == kept
    advised = [remedy["outcome"] for remedy in remedies(world)]
    assert advised == ([] if has_answered else ["MayLoseWrites"])
    assert ("from the archive" in world.condition("Ready")["message"]) == has_answered


async def test_the_copy_of_a_restore_that_was_given_up_is_deleted() -> None:
    world = await begin("restore")
    world.agent_error = "the bucket is gone"
    await reach(world, lambda: world.status().get("restore", {}).get("phase") == "Failed")
    await world.settle()
    await turns(world, 3, seconds=5)
    pod = world.kube.find(PODS, NAMESPACE, "demo-0")["spec"]
    (cleaner,) = pod["initContainers"]
    assert (cleaner["name"], cleaner["image"]) == ("restore-discard", pod["containers"][0]["image"])
    assert not world.kube.find(STATEFUL_SETS, NAMESPACE, "demo")["spec"]["template"]["spec"].get(
        "initContainers"
    )
