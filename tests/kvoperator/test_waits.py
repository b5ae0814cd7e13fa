"""Every wait ends, and the status tells the truth about it. Each deadline also lets a slow cloud through."""

from dataclasses import replace

import pytest
from kvoperator.clients.kube import CLAIMS, PODS
from kvoperator.clients.pod_state import PodState
from kvoperator.model import names
from kvoperator.model.observed import Ailment
from kvoperator.model.pod_life import REPEATS, judged
from kvoperator.model.status import to_timestamp
from kvtest.operator import advice
from kvtest.operator.archiver import BACKUP
from kvtest.operator.cloud import severity, slow_down
from kvtest.operator.gitops import is_ready_for_flux
from kvtest.operator.mistakes import annotate, identities, pod_uids, settled, the_cluster, turns
from kvtest.operator.pace import SLOW
from kvtest.operator.restores import RestoringWorld
from kvtest.operator.waits.cell import CELLS, Cell
from kvtest.operator.waits.flows import FLOWS
from kvtest.operator.waits.obstacles import Obstacle
from kvtest.operator.world import CRASHING_VERSION, NAMESPACE, Disk, FakeMembers

SAMPLE = (
    "create/no-sandbox/all",
    "recover/unstoppable/all",
    "restore/evicted/all",
    "auto-restore/unstoppable/all",
    "scale-out/unpulled/older",
    "wake/unscheduled/most",
    "wake/evicted/most",
    "restore/unstoppable/most",
    "snapshot/native-sidecar/all",
)


@pytest.mark.parametrize(
    "name", [name if name in SAMPLE else pytest.param(name, marks=pytest.mark.nightly) for name in CELLS]
)
async def test_a_flow_meets_a_failure_that_lasts(name):
    await Cell(name).play()


async def until(world, is_done, *, step_s=2, limit_s=1800):
    began_s = world.now_s
    while not is_done():
        assert world.now_s - began_s < limit_s, world.describe()
        await turns(world, 1, seconds=step_s)
    return world.now_s - began_s


def message(world):
    return world.condition("Ready")["message"]


def commands(world):
    return [remedy["command"] for remedy in advice.remedies(world)]


def show(world, name, status):
    world.kube.update(PODS, world.kube.find(PODS, NAMESPACE, name), lambda live: live.update(status=status))


# -- pods that stop late ---------------------------------------------------------


async def test_a_pod_whose_process_has_ended_gets_minutes_to_release_its_volume():
    world = await settled()
    slow_down(world, pace=replace(SLOW, stop_s=(280, 280), new_node_odds=0, hiccup_odds=0))
    old = world.kube.find(PODS, NAMESPACE, "demo-1")["metadata"]["uid"]
    annotate(world, names.ANNOTATION_REPLACE_MEMBER, "demo-1")
    assert (
        await until(world, lambda: old not in pod_uids(world) or severity(world).is_problem, step_s=10) > 280
    )


async def test_a_member_that_cannot_stop_counts_as_lost_after_the_timeout():
    world = await settled(repair={"lostNodeTimeoutSeconds": 300})
    before = identities(world)
    Obstacle(world, "unstoppable", "demo-1".__eq__).begin()
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, "demo-1"))
    assert 300 <= await until(world, lambda: identities(world) != before, step_s=20) < 420


# -- restores --------------------------------------------------------------------


async def test_a_restore_outlasts_two_evictions():
    world = await RestoringWorld.founded(1, spec={"backup": BACKUP})
    obstacle, seen = Obstacle(world, "evicted", bool), set(pod_uids(world))
    obstacle.begin()
    world.ask_for_restore()
    await until(world, lambda: seen.update(pod_uids(world)) or len(seen) == 3 + REPEATS, step_s=10)
    obstacle.end()
    await until(world, lambda: world.swaps, limit_s=120)


async def test_earlier_evictions_hide_no_later_cause():
    world = await settled(3)
    (evictions := Obstacle(world, "evicted", "demo-1".__eq__)).begin()
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, "demo-1"))
    await until(world, lambda: "keep being evicted" in message(world), step_s=10)
    evictions.kind = "unattached"
    await until(world, lambda: commands(world), step_s=30)
    assert world.condition("Ready")["reason"] == "MountFailed"
    assert "replace-member=demo-1" in commands(world)[0]


async def test_the_start_after_a_failed_restore_is_no_lost_quorum():
    world = await RestoringWorld.founded(1, spec={"backup": BACKUP})
    world.agent_error = "the archive has no such point"
    world.ask_for_restore()
    await until(world, lambda: world.status().get("restore", {}).get("phase") == "Failed")
    Obstacle(world, "unattached", "demo-2".__ne__).begin()
    for _ in range(20):
        await turns(world, 1, seconds=12)
        assert (world.condition("Available")["reason"], commands(world)) == ("Waking", [])


async def lost_volumes():
    world = await RestoringWorld.founded(1, spec=FLOWS["auto-restore"].spec)
    FLOWS["auto-restore"].begin(world)
    return world


@pytest.mark.parametrize(("also", "is_kept"), [("", False), (", 1 Insufficient cpu", True)])
async def test_an_automatic_restore_gets_a_volume_in_the_zone_of_the_backups(also, is_kept):
    """If a node of that zone is only full, another may come."""
    world = await lost_volumes()
    await until(world, lambda: world.status().get("restore", {}).get("phase") == "Preparing", step_s=5)
    first, node_s = world.kube.find(CLAIMS, NAMESPACE, "data-demo-0")["metadata"]["uid"], world.now_s + 200

    def has_first():
        return (world.kube.find(CLAIMS, NAMESPACE, "data-demo-0") or {}).get("metadata", {}).get(
            "uid"
        ) == first

    def is_pinned(pod):
        is_waiting = (
            has_first() and "backups" in str(pod["spec"]["volumes"]) and (not also or world.now_s < node_s)
        )
        if is_waiting := is_waiting and "deletionTimestamp" not in pod["metadata"]:
            why = {
                "type": "PodScheduled",
                "status": "False",
                "message": f"2 volume node affinity conflict{also}",
            }
            show(world, pod["metadata"]["name"], {"phase": "Pending", "conditions": [why]})
        return is_waiting

    world.lifecycle.obstacle = is_pinned
    while not world.swaps:
        assert world.now_s < node_s + 120, world.describe()
        world.restart_operator()
        await turns(world, 1, seconds=5)
    await world.settle()
    assert (has_first(), world.status()["restore"]["phase"]) == (is_kept, "Restored")


async def test_a_volume_that_comes_after_the_check_is_checked_too():
    world = await lost_volumes()
    await until(world, lambda: world.status().get("restore", {}).get("phase") == "Preparing", step_s=5)
    await until(world, lambda: not world.kube.find(PODS, NAMESPACE, "demo-2"), step_s=1)
    claim = world.kube.find(CLAIMS, NAMESPACE, "data-demo-2")
    world.disks[world.kube.put(CLAIMS, claim)["metadata"]["uid"]] = Disk(
        member_id=next(iter(world.cluster.members))
    )
    await until(world, lambda: world.status()["restore"]["phase"] == "Failed")
    assert (world.status()["restore"]["code"], world.swaps) == ("HasData", 0)


async def test_backups_that_no_key_opens_are_not_all_good():
    world = await settled(1, backup=BACKUP)
    world.archiver.overrides["unproven"] = [(1, 7, "OtherKey")]
    await turns(world, 2)
    assert (world.condition("Ready")["reason"], world.condition("BackupReady")["status"]) == (
        "ProofFailed",
        "True",
    )
    assert "up to revision 7" in message(world)


# -- what a pod's status says ----------------------------------------------------


@pytest.mark.parametrize("restarts", [1, REPEATS])
def test_an_init_container_that_runs_again_has_failed_only_if_that_repeats(restarts):
    init = {"name": "restore", "state": {"running": {}}, "lastState": {"terminated": {"exitCode": 1}}}
    life = PodState(
        {"status": {"initContainerStatuses": [{**init, "restartCount": restarts}]}}, "main"
    ).life()
    assert judged(life, 1200, deadline_s=600, failing_since_s=0).is_stuck == (restarts == REPEATS)


@pytest.mark.parametrize(
    ("run_s", "reason", "is_loop"), [(5, "Error", True), (86400, "Unknown", False), (900, "OOMKilled", True)]
)
def test_reboots_over_a_pods_life_are_no_crash_loop(run_s, reason, is_loop):
    ended = {
        "exitCode": 255,
        "reason": reason,
        "startedAt": to_timestamp(1e9 - run_s),
        "finishedAt": to_timestamp(1e9),
    }
    main = {"name": "main", "state": {"running": {}}, "lastState": {"terminated": ended}, "restartCount": 5}
    assert bool(PodState({"status": {"containerStatuses": [main]}}, "main").life().crash_loop(0)) == is_loop


async def test_a_volume_that_was_reported_as_in_use_once_never_counts_against_a_version():
    world = await settled(1)
    slow_down(world, pace=replace(SLOW, new_node_odds=0, hiccup_odds=0, attach_s=(1e6, 1e6)))
    world.change_spec({"version": "2"})
    await until(world, lambda: "ContainerCreating" in str(list(world.kube.all(PODS, NAMESPACE))), step_s=10)
    world._warn(world.kube.find(PODS, NAMESPACE, "demo-0"), "FailedAttachVolume", "Multi-Attach error")
    await turns(world, 10, seconds=300)
    assert world.status()["upgrade"]["phase"] == "RollingOut"
    assert "Multi-Attach" in message(world)


async def test_a_missing_pod_is_explained_even_if_events_are_refused_too():
    world = await settled()
    world.run_stateful_set, world.forbidden["create", "events"] = lambda: None, 500
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, "demo-1"))
    await turns(world, 8, seconds=5)
    assert "its pod doesn't exist" in message(world)
    assert "a policy refuses to create events" in message(world)


async def test_a_hanging_init_container_gets_a_corrected_spec_on_a_persons_word():
    world = RestoringWorld(1, replicas=1)
    old = pod_uids(world)
    await until(world, lambda: pod_uids(world) - old, step_s=1)
    (uid,) = pod_uids(world) - old
    world.lifecycle.obstacle = lambda pod: (
        pod["metadata"]["uid"] == uid and "deletionTimestamp" not in pod["metadata"]
    )
    show(
        world,
        "demo-0",
        {"phase": "Pending", "initContainerStatuses": [{"name": "vault", "state": {"running": {}}}]},
    )
    world.change_spec({"podTemplate": {"metadata": {"annotations": {"vault": "off"}}}})
    await until(world, lambda: commands(world), step_s=30)
    advice.run(world, advice.remedies(world)[0])
    await world.settle()


# -- disks -----------------------------------------------------------------------


@pytest.mark.parametrize("is_data_small", [True, False])
async def test_a_full_disk_is_told_from_a_full_quota(monkeypatch, is_data_small):
    world, observe = await settled(), FakeMembers.observe
    full_id, world.data_bytes = identities(world)["data-demo-1"], 2**20 if is_data_small else 2**29

    async def with_alarm(*arguments):
        report, is_on = await observe(*arguments), full_id in world.cluster.members
        statuses = {
            n: replace(one, is_out_of_space=is_on, has_raised_nospace=one.member_id == full_id)
            for n, one in report.statuses.items()
        }
        return replace(report, statuses=statuses)

    monkeypatch.setattr(FakeMembers, "observe", with_alarm)
    await turns(world, 2)
    assert "disk of demo-1" in message(world)
    assert ("compact" in message(world)) != is_data_small
    assert len(commands(world)) == is_data_small
    for remedy in advice.remedies(world):
        await advice.follow_to_outcome(world, remedy)


async def test_a_member_with_a_stalled_disk_keeps_its_pod():
    world = await settled()
    before, world.ailments[2] = pod_uids(world), Ailment(why="its disk has stalled", is_disk_stalled=True)
    await turns(world, 20, seconds=30)
    assert pod_uids(world) == before
    assert ["replace-member=demo-2" in command for command in commands(world)] == [True]


async def test_a_member_that_crashes_alone_may_need_its_volume_mounted_again():
    world = await settled()
    uid, start = world.kube.find(PODS, NAMESPACE, "demo-1")["metadata"]["uid"], world._start_member
    world._start_member = lambda pod, claim: 1 if pod["metadata"]["uid"] == uid else start(pod, claim)
    world._stop(uid)
    first, second = await advice.await_advice(world, "CrashLoop")
    assert "replace-member=demo-1" in second["command"]
    before = identities(world)
    await advice.follow_to_outcome(world, first)
    assert identities(world) == before


# -- edits -----------------------------------------------------------------------


@pytest.mark.parametrize("field", ["hibernated", "paused"])
async def test_a_refused_edit_that_resumes_a_cluster_is_not_ready(field):
    world = await settled()
    world.change_spec({field: True})
    await turns(world, 12)
    world.change_spec({field: False, "config": {"quota": "2Gi"}})
    await turns(world, 4, seconds=60)
    assert world.condition("Ready")["reason"] == "SpecInvalid"
    assert not is_ready_for_flux(the_cluster(world))
    world.change_spec({"config": {}})
    await until(world, lambda: world.is_settled() or world.condition("Ready")["reason"] == "QuorumLost")
    assert is_ready_for_flux(the_cluster(world))


async def test_a_rolled_back_version_does_not_excuse_the_next_one():
    world = await settled()
    for repository in "first", "second":
        world.change_spec({"version": CRASHING_VERSION, "image": {"repository": repository}})
        for _ in range(24):
            await turns(world, 1, seconds=10)
            assert not is_ready_for_flux(the_cluster(world))
        assert world.condition("Ready")["reason"] == "UpgradeRolledBack"


async def test_a_skipped_command_does_not_hold_the_version_that_fixes_it():
    world = await settled()
    world.change_spec({"version": "2"})
    await until(
        world, lambda: ":2" in str([pod["spec"]["containers"] for pod in world.kube.all(PODS, NAMESPACE)])
    )
    world.skips_s = {one.id: int(world.now_s) for one in world.voters()}
    await turns(world, 10, seconds=10)
    assert world.status()["version"] == "1, 2"
    world.change_spec({"version": "3"})
    await until(world, lambda: world.status()["version"] == "3", limit_s=200)
