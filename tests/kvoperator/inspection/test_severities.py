"""Nothing that needs a person is silent, and nothing planned is red, even at a cloud's pace."""

from collections.abc import Callable
from dataclasses import replace

import pytest
from kvoperator.clients.kube import PODS
from kvoperator.model import names
from kvoperator.model.reasons import Severity
from kvtest.operator.archiver import BACKUP
from kvtest.operator.cloud import severity, slow_down
from kvtest.operator.mistakes import annotate, pod_uids, settled, turns
from kvtest.operator.pace import SLOW
from kvtest.operator.world import NAMESPACE, World


async def stays_calm(world: World, is_done: Callable[[], bool]) -> set[str]:
    """Run until the work is done. Return the reasons that Ready has shown."""
    seen = set()
    for _ in range(400):
        await turns(world, 1, seconds=15)
        ready, backups = world.condition("Ready"), world.condition("BackupReady")
        assert not severity(world).is_problem, world.describe()
        assert backups.get("status") != "False", backups
        seen.add(ready.get("reason"))
        if world.is_settled() and is_done():
            return seen
    raise AssertionError(world.describe())


@pytest.mark.costly
async def test_a_new_cluster_and_its_archiver_start_slowly() -> None:
    world = World(5, spec={"backup": BACKUP, "storage": {"size": "1Gi", "storageClassName": "standard"}})
    slow_down(world, pace=replace(SLOW, hiccup_odds=1, new_node_odds=1))
    seen = await stays_calm(world, lambda: world.condition("BackupReady")["reason"] == "BackedUp")
    assert {"ProvisioningFailed", "Unschedulable"} <= seen, "Ready names what it waits for"


@pytest.mark.parametrize("replicas", [1, pytest.param(3, marks=pytest.mark.costly)])
async def test_a_slow_rollout(replicas: int) -> None:
    world = await settled(replicas)
    before = pod_uids(world)
    slow_down(world)
    annotate(world, names.ANNOTATION_RESTARTED_AT, "now")
    assert "RollingOut" in await stays_calm(world, lambda: not before & pod_uids(world))


@pytest.mark.costly
@pytest.mark.parametrize("change", [{"replicas": 5}, {"version": "2"}, {"storage": {"size": "2Gi"}}], ids=str)
async def test_a_slow_change(change: dict) -> None:
    world = await settled()
    slow_down(world)
    world.change_spec(change)
    await stays_calm(world, lambda: True)


async def test_a_new_member_may_give_up_waiting_for_its_turn() -> None:
    world = await settled()
    run_kubelet = world.run_kubelet

    def kubelet(pod: dict) -> None:
        if pod["metadata"]["name"] == "demo-4":
            world._show_exit(pod, 1)
        elif pod["metadata"]["name"] != "demo-3":
            run_kubelet(pod)

    world.run_kubelet = kubelet
    world.set_replicas(5)
    await turns(world, 12, seconds=15)
    assert "demo-4" in {pod["metadata"]["name"] for pod in world.kube.all(PODS, NAMESPACE)}
    assert severity(world) is Severity.IN_PROGRESS


async def test_waking_slowly_with_one_member_last() -> None:
    world = await settled()
    world.change_spec({"hibernated": True})
    await turns(world, 6)
    assert (world.condition("Ready")["reason"], severity(world)) == ("Hibernated", Severity.FINE)
    slow_down(world)
    world.lifecycle.times_s["node", "demo-2"] = world.now_s + 450
    world.change_spec({"hibernated": False})
    assert "Waking" in await stays_calm(world, lambda: True)


@pytest.mark.parametrize("when", ["new", "alone", "restarted", "woken"])
async def test_a_pod_that_never_starts_needs_a_person_after_the_deadline(when: str) -> None:
    world = World(5, spec={}) if when == "new" else await settled(1 if when == "alone" else 3)
    if when == "woken":
        world.change_spec({"hibernated": True})
        await turns(world, 6)
        world.change_spec({"hibernated": False})
    run_kubelet = world.run_kubelet
    world.run_kubelet = lambda pod: run_kubelet(pod) if "deletionTimestamp" in pod["metadata"] else None
    annotate(world, names.ANNOTATION_RESTARTED_AT, "now")
    await turns(world, 12, seconds=20)
    assert severity(world) is Severity.IN_PROGRESS
    await turns(world, 4, seconds=200)
    assert severity(world).is_problem


async def test_a_restore_may_take_longer_than_the_deadline() -> None:
    world = World(5, spec={"backup": {**BACKUP, "autoRestore": True}})
    status = {
        "phase": "Pending",
        "initContainerStatuses": [{"name": "restore", "state": {"running": {}}}],
        "containerStatuses": [{"name": names.CONTAINER, "state": {"waiting": {"reason": "PodInitializing"}}}],
    }
    world.run_kubelet = lambda pod: world.kube.update(PODS, pod, lambda one: one.update(status=status))
    await turns(world, 12)
    await turns(world, 3, seconds=600)
    assert severity(world) is Severity.IN_PROGRESS


async def test_a_rollout_that_cannot_work_is_red_after_some_crashes() -> None:
    world = await settled(1)
    world.change_spec({"version": "crashes"})
    seen = set()
    for _ in range(12):
        await turns(world, 1, seconds=12)
        seen.add(severity(world))
    assert Severity.BROKEN in seen


async def test_an_archiver_that_never_starts_is_reported_after_the_deadline() -> None:
    world = await settled(1)
    world.archiver.is_kubelet_gone = True
    world.change_spec({"backup": BACKUP})
    await turns(world, 6, seconds=60)
    assert world.condition("Ready")["reason"] == "BackupPending"
    await turns(world, 3, seconds=200)
    assert (world.condition("Ready")["reason"], severity(world)) == ("BackupPodFailed", Severity.BROKEN)


async def test_a_size_that_is_not_reached_is_not_ready() -> None:
    world = await settled()
    world.max_bytes = 2**30
    world.change_spec({"storage": {"size": "2Gi"}})
    for _ in range(20):
        await turns(world, 1, seconds=5)
        assert world.condition("Ready")["status"] == "False"
    await turns(world, 4, seconds=300)
    assert severity(world).is_problem


async def test_a_newer_archive_needs_a_person() -> None:
    world = await settled(1, backup=BACKUP)
    assert severity(world) is Severity.FINE
    world.archiver.overrides = {"other_archives": {"a/1": "a/1 ends later"}, "is_restored": True}
    await turns(world, 2)
    assert (world.condition("Ready")["reason"], severity(world)) == ("NewerArchive", Severity.NEEDS_PERSON)
