"""Mistakes before, during and after a recovery from one member."""

from collections.abc import Callable
from copy import deepcopy
from math import inf

import pytest
from kvoperator.clients.kube import CLAIMS, EVENTS, PODS, STATEFUL_SETS, Manifest, ResourceType
from kvoperator.model import names
from kvtest.operator.gitops import kubectl_annotate
from kvtest.operator.mistakes import turns
from kvtest.operator.world import NAME, NAMESPACE, World, on_lost_node

#: A recovery takes fewer passes than this.
PASSES = 16


class Outage(World):
    """A cluster that loses its quorum."""

    def get(self, resource: ResourceType, name: str = NAME) -> Manifest:
        found = self.kube.find(resource, NAMESPACE, name)
        assert found is not None
        return found

    async def turns(self, count: int, seconds: int = 1) -> None:
        await turns(self, count, seconds=seconds)

    async def lose(self, *ordinals: int, is_damaged: bool = False) -> None:
        for ordinal in ordinals:
            pod = self.get(PODS, f"demo-{ordinal}")
            self.disks[self.get(CLAIMS, f"data-demo-{ordinal}")["metadata"]["uid"]].is_damaged = is_damaged
            self.backoff_until[pod["metadata"]["uid"]] = inf
            self._stop(pod["metadata"]["uid"])
            self.kube.update(PODS, pod, lambda one: one.update(status={"phase": "Running"}))
        await self.turns(9, seconds=10)

    def recover_from(self, ordinal: int) -> None:
        kubectl_annotate(self, names.ANNOTATION_RECOVER_FROM, f"demo-{ordinal}")

    def edit_stateful_set(self, **spec: object) -> None:
        self.kube.update(STATEFUL_SETS, self.get(STATEFUL_SETS), lambda one: one["spec"].update(spec))

    def remove_labels(self) -> None:
        for pod in list(self.kube.all(PODS, NAMESPACE)):
            self.kube.update(PODS, pod, lambda one: one["metadata"].update(labels={}))

    async def reach(self, step: str) -> None:
        for _ in range(PASSES):
            await self.turns(1)
            if self.status()["operation"]["step"] == step:
                return
        pytest.fail(self.describe())

    def has_forced_pod(self) -> bool:
        return any("--force-new-cluster" in str(pod["spec"]) for pod in self.kube.all(PODS, NAMESPACE))


async def healthy(replicas: int = 3) -> Outage:
    world = await Outage.founded(21, replicas=replicas)
    await world.turns(3)
    return world


MISTAKES: dict[str, Callable[[Outage], object]] = {
    "scale up": lambda world: world.edit_stateful_set(replicas=3),
    "scale down": lambda world: world.edit_stateful_set(replicas=0),
    "delete the StatefulSet": lambda world: world.kube.remove(STATEFUL_SETS, world.get(STATEFUL_SETS)),
    "remove labels": Outage.remove_labels,
    "ask again": lambda world: world.recover_from(1),
}


@pytest.mark.slow
@pytest.mark.parametrize("mistake", MISTAKES)
@pytest.mark.parametrize("every", [8, pytest.param(1, marks=pytest.mark.nightly)])
async def test_a_recovery_completes_after_a_mistake_in_any_pass(mistake: str, every: int) -> None:
    # In the sample, each mistake gets other passes.
    for passes in range(1 + list(MISTAKES).index(mistake) % every, PASSES, every):
        print(f"after {passes} passes")
        world = await healthy()
        await world.lose(0, 2, is_damaged=True)
        world.recover_from(1)
        await world.turns(passes)
        MISTAKES[mistake](world)
        await world.settle()
        assert not world.has_forced_pod()


@pytest.mark.parametrize("step", ["StopPod", "StartPod", "DiscardVolume"])
async def test_if_the_chosen_volume_is_deleted_the_others_are_kept_and_can_be_chosen(step: str) -> None:
    world = await healthy()
    await world.lose(1, 2)
    world.recover_from(0)
    await world.reach(step)
    world.kube.mark_deleted(CLAIMS, world.get(CLAIMS, "data-demo-0"))
    await world.turns(PASSES, seconds=10)
    assert "To use another member's data: kubectl kv recover demo-1" in world.condition("Degraded")["message"]
    if pod := world.kube.find(PODS, NAMESPACE, "demo-0"):
        world.kube.mark_deleted(PODS, pod)
        await world.turns(3)
    world.recover_from(1)
    await world.settle()


@pytest.mark.parametrize("restarted", ["demo-0", "demo-1"])
async def test_kubectl_rollout_undo_does_not_repeat_a_recovery(restarted: str) -> None:
    world = await healthy()
    await world.lose(1, 2)
    world.recover_from(0)
    await world.reach("DiscardVolume")
    template = deepcopy(world.get(STATEFUL_SETS)["spec"]["template"])
    await world.settle()
    world.change_spec({"paused": True})
    world.edit_stateful_set(template=template)
    world.kube.mark_deleted(PODS, world.get(PODS, restarted))
    await world.turns(5)
    assert world.has_forced_pod()
    world.change_spec({"paused": False})
    await world.settle()
    assert not world.has_forced_pod()


async def test_a_restored_stateful_set_does_not_repeat_a_recovery_during_an_election() -> None:
    world = await healthy()
    await world.lose(1, 2)
    world.recover_from(0)
    await world.reach("DiscardVolume")
    saved = deepcopy(world.get(STATEFUL_SETS))
    await world.settle()
    members = set(world.cluster.members)
    world.edit_stateful_set(template=saved["spec"]["template"])
    annotations = saved["metadata"]["annotations"]
    world.kube.update(
        STATEFUL_SETS, world.get(STATEFUL_SETS), lambda one: one["metadata"].update(annotations=annotations)
    )
    world.cluster.leader, world.elect = None, lambda: None
    await world.turns(PASSES)
    del world.elect
    await world.settle()
    assert set(world.cluster.members) == members


async def test_a_member_is_refused_if_another_one_has_applied_more() -> None:
    world = await healthy(5)
    world._stop(world.get(PODS, "demo-0")["metadata"]["uid"])
    world.commit(500)
    await world.lose(2, 3, 4)
    world.recover_from(0)
    await world.turns(3)
    assert any("could lose writes" in event["message"] for event in world.kube.all(EVENTS, NAMESPACE))
    assert "operation" not in world.status()


async def test_in_a_partition_the_status_points_to_the_network() -> None:
    world = await healthy()
    world.cluster.leader, world.elect = None, lambda: None
    await world.lose()
    assert "port 2380" in world.condition("Available")["message"]
    assert "recover-from" not in world.condition("Available")["message"]


async def test_if_the_last_copy_is_on_a_deleted_claim_the_status_says_how_to_keep_it() -> None:
    world = await healthy()
    await world.lose(1, 2)
    world.kube.mark_deleted(CLAIMS, world.get(CLAIMS, "data-demo-0"))
    await world.turns(3, seconds=10)
    assert world.condition("Available")["message"].endswith("PersistentVolume to Retain")
    [event] = (event for event in world.kube.all(EVENTS, NAMESPACE) if event["reason"] == "Terminating")
    assert event["type"] == "Warning"


async def test_a_member_is_refused_if_one_on_a_deleted_claim_has_applied_more() -> None:
    world = await healthy(5)
    world._stop(world.get(PODS, "demo-0")["metadata"]["uid"])
    world.commit(500)
    world.kube.mark_deleted(CLAIMS, world.get(CLAIMS, "data-demo-1"))
    await world.lose(2, 3, 4)
    hint = world.condition("Available")["message"]
    world.recover_from(0)
    await world.turns(3)
    assert "operation" not in world.status()
    events = [event for event in world.kube.all(EVENTS, NAMESPACE) if event["reason"] == "RequestRefused"]
    for message in (hint, events[0]["message"]):
        assert "The PVC of demo-1 was deleted" in message
    assert "kubectl annotate" not in hint


async def test_no_member_that_was_given_up_starts_if_the_operator_dies_after_a_second_choice() -> None:
    for passes in range(1, 5):
        world = await healthy()
        await world.lose(0, 1)
        await world.lose(2, is_damaged=True)
        world.recover_from(2)
        await world.reach("StartPod")
        await world.turns(PASSES)
        world.recover_from(1)
        await world.reach("Requested")
        for _ in range(passes):
            await world.operator_pass()
        for _ in range(3):
            world.run_controllers()
        assert not world.running_ids(), f"after {passes} passes"
        await world.settle()


@pytest.mark.parametrize("has_ended", [False, True], ids=["stuck and outdated", "ended"])
async def test_a_recovery_keeps_the_pod_that_holds_the_chosen_members_deleted_claim(has_ended: bool) -> None:
    world = await healthy()
    await world.lose(1, 2)
    world.recover_from(0)
    await world.reach("StartPod")
    for _ in range(3):
        await world.operator_pass()
    world.run_stateful_set()
    pod = world.get(PODS, "demo-0")
    world.kube.mark_deleted(CLAIMS, world.get(CLAIMS, "data-demo-0"))
    if has_ended:
        world.kube.update(PODS, pod, lambda one: one.update(status={"phase": "Failed"}))
    else:
        world._show_exit(pod, 1)
        world.change_spec({"resources": {"requests": {"cpu": "1"}}})
    for _ in range(PASSES):
        await world.operator_pass()
    assert "deletionTimestamp" not in world.get(PODS, "demo-0")["metadata"]
    assert "Retain" in world.condition("Degraded")["message"]


async def test_a_member_that_is_evicted_while_another_one_restarts_degrades_the_cluster() -> None:
    world = await healthy(5)
    world.change_spec({"resources": {"requests": {"cpu": "1"}}})
    for _ in range(3):
        await world.operator_pass()
    assert "deletionTimestamp" in world.get(PODS, "demo-4")["metadata"]
    for name in ("demo-4", "demo-1"):
        pod = world.get(PODS, name)
        world._stop(pod["metadata"]["uid"])
        world.kube.remove(PODS, pod)
    for _ in range(2):
        await world.operator_pass()
        assert world.condition("Degraded")["message"] in (
            "demo-1 is Unhealthy",
            "demo-1 is Unhealthy: its pod doesn't exist",
        )


@pytest.mark.parametrize("why", ["its node is unreachable", "it doesn't answer"])
async def test_a_silent_member_is_refused_while_another_one_answers(why: str) -> None:
    world = await healthy()
    await world.lose(0, 1)
    status = {"phase": "Running", "conditions": on_lost_node(world.now_s) if "node" in why else []}
    world.kube.update(PODS, world.get(PODS, "demo-1"), lambda one: one.update(status=status))
    world.recover_from(1)
    await world.turns(3)
    assert "operation" not in world.status()
    [event] = (event for event in world.kube.all(EVENTS, NAMESPACE) if event["reason"] == "RequestRefused")
    assert why in event["message"]


async def test_an_event_and_the_status_tell_that_a_recovery_has_begun() -> None:
    world = await healthy()
    await world.lose(0, 1)
    world.recover_from(2)
    await world.reach("StopPod")
    assert "RequestAccepted" in [event["reason"] for event in world.kube.all(EVENTS, NAMESPACE)]
    assert world.condition("Ready")["message"].endswith("A recovery from demo-2 is under way")


@pytest.mark.parametrize("gets_room", [False, True], ids=["to the end", "until the operator deletes a claim"])
@pytest.mark.parametrize("node", ["its own", "another"])
async def test_a_recovery_finishes_if_only_one_pod_fits_on_the_last_node(gets_room: bool, node: str) -> None:
    world = await healthy()
    survivor = world.kube.find(PODS, NAMESPACE, "demo-2")
    world.kube.update(PODS, survivor, lambda one: one["spec"].update(nodeName="its own"))
    await world.lose(0, 1)
    world.recover_from(2)
    await world.reach("StartPod")
    run_kubelet = world.run_kubelet
    unscheduled = {"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False"}]}
    #: Oldest first. The first one that still exists has the node.
    queue: list[str] = []

    def run_first_pod(pod: Manifest) -> None:
        pods = sorted(world.kube.all(PODS, NAMESPACE), key=lambda one: one["metadata"]["name"])
        uids = [one["metadata"]["uid"] for one in pods]
        queue[:] = dict.fromkeys(uid for uid in queue + uids if uid in uids)
        if gets_room and any(
            "deletionTimestamp" in one["metadata"] for one in world.kube.all(CLAIMS, NAMESPACE)
        ):
            world.run_kubelet = run_kubelet  # type: ignore[method-assign]
        if pod["metadata"]["uid"] == queue[0] or "deletionTimestamp" in pod["metadata"]:
            world.kube.update(PODS, pod, lambda one: one["spec"].update(nodeName=node))
            run_kubelet(world.kube.find(PODS, NAMESPACE, pod["metadata"]["name"]))
        else:
            world.kube.update(PODS, pod, lambda one: one.update(status=unscheduled))

    world.run_kubelet = run_first_pod  # type: ignore[method-assign]
    # Without evidence that the survivor needs this node, the operator first waits for a new one.
    await world.turns(6 * PASSES, seconds=3 if node == "its own" else 8)
    assert world.status().get("operation", {}).get("type") != "Recover", world.describe()
    world.run_kubelet = run_kubelet  # type: ignore[method-assign]
    await world.settle()
