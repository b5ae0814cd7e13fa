"""Slow is not broken: each flow finishes when pods and volumes take minutes, and real faults still show."""

import json
from dataclasses import replace

import pytest
from kvoperator.clients.kube import CLAIMS, PODS
from kvoperator.model.names import ANNOTATION_RESTARTED_AT, CONTAINER
from kvoperator.model.pod_life import LASTING_S
from kvoperator.model.status import to_timestamp
from kvtest.operator.advice import remedies
from kvtest.operator.archiver import BACKUP, POD
from kvtest.operator.cloud import severity, slow_down
from kvtest.operator.follower import FOLLOW
from kvtest.operator.lifecycle import MISSING_VERSION, NODES
from kvtest.operator.mistakes import annotate, identities, pod_uids, scale_stateful_set, settled, turns
from kvtest.operator.pace import SLOW
from kvtest.operator.pod_states import SIMULATED_STATES, starting_status, states_of
from kvtest.operator.restores import RestoringWorld
from kvtest.operator.site import Site
from kvtest.operator.slow_flows import FLOWS, play
from kvtest.operator.world import NAMESPACE, World

MAIN_FLOWS = ("in-place-identity", "auto-pvc", "upgrade", "wake-upgrade", "replace", "recover-2", "detach")
WITHOUT_KEYS = {"s3": {"bucket": "backups"}}


def reason(world):
    return world.condition("Ready").get("reason")


async def seconds_until(world, is_done, *, step_s=5, limit_s=3600):
    began_s = world.now_s
    while not is_done():
        assert world.now_s - began_s < limit_s, world.describe()
        await turns(world, 1, seconds=step_s)
    return world.now_s - began_s


@pytest.mark.costly
@pytest.mark.parametrize(
    "flow", [flow if flow in MAIN_FLOWS else pytest.param(flow, marks=pytest.mark.nightly) for flow in FLOWS]
)
async def test_a_flow_finishes_calmly(flow, seed_offset):
    await play(flow, 1 + seed_offset)


async def test_the_simulation_produces_each_state_that_it_lists():
    seen = set()
    never = {"version": MISSING_VERSION, "image": {"pullPolicy": "Never"}}
    restoring, with_class = (
        {"backup": {**BACKUP, "autoRestore": True}},
        {"storage": {"storageClassName": "fast"}},
    )
    for seed, spec in enumerate((restoring, {"version": "crashes"}, never, with_class)):
        world = World(1, replicas=7, spec=spec)
        slow_down(world, seed, replace(SLOW, hiccup_odds=1, new_node_odds=0))
        for turn in range(60):
            world.now_s += 30
            world.run_controllers()
            if turn < 8 or spec is restoring:  # its survey is slow too
                await world.operator_pass()
            for resource in PODS, CLAIMS:
                seen.update(*map(states_of, world.kube.all(resource, NAMESPACE)))
            if turn in (4, 25, 45):
                for pod in list(world.kube.all(PODS, NAMESPACE)):
                    world.kube.mark_deleted(PODS, pod)
    assert seen == SIMULATED_STATES


@pytest.mark.costly
@pytest.mark.parametrize("version", [MISSING_VERSION, "crashes"])
async def test_a_bad_version_is_rolled_back_two_minutes_after_its_first_failure(version):
    world = await settled()
    slow_down(world, pace=replace(SLOW, new_node_odds=1, hiccup_odds=0))
    world.change_spec({"version": version})
    failures = {"ErrImagePull", "CrashLoopBackOff"}
    waited_s = await seconds_until(
        world, lambda: any(failures.intersection(states_of(pod)) for pod in world.kube.all(PODS, NAMESPACE))
    )
    assert waited_s > 60
    await turns(world, 1)
    assert not severity(world).is_problem
    assert ("ErrImagePull" if version == MISSING_VERSION else "is broken") in world.condition("Ready")[
        "message"
    ]
    assert await seconds_until(world, lambda: world.status()["upgrade"]["phase"] == "RolledBack") <= 120


async def test_a_pod_without_a_node_does_not_count_against_its_version():
    world = await settled(1)
    slow_down(world, pace=replace(SLOW, new_node_odds=1, node_s=(2000, 2000)))
    world.change_spec({"version": "2"})
    await turns(world, 25, seconds=60)
    assert severity(world).is_problem
    assert world.status()["upgrade"]["phase"] == "RollingOut"
    await world.settle()
    assert world.status()["version"] == "2"


async def test_a_restarted_operator_still_knows_that_a_pull_keeps_failing():
    world = World(1, replicas=1, spec={"version": MISSING_VERSION})
    await seconds_until(world, lambda: reason(world) == "ImagePullFailed")
    world.restart_operator()
    await turns(world, 6, seconds=5)
    assert reason(world) == "ImagePullFailed"


async def test_a_corrected_tag_replaces_its_pod_at_once():
    world = World(1, replicas=1, spec={"version": MISSING_VERSION})
    await seconds_until(
        world, lambda: "ErrImagePull" in world.condition("Ready").get("message", ""), step_s=1
    )
    world.change_spec({"version": "1"})
    assert await seconds_until(world, world.is_settled, step_s=1) < 60


@pytest.mark.parametrize(
    ("spec", "name", "kind", "failed"),
    [
        ({"backup": BACKUP}, POD, "BackupReady", "BackupPodFailed"),
        ({"follow": FOLLOW}, "demo-follower-0", "Following", "FollowerFailed"),
        ({"readers": 1}, "demo-reader-0", "ReadersReady", "ReadersUnhealthy"),
    ],
)
async def test_other_pods_fail_only_once_the_failure_has_lasted(spec, name, kind, failed):
    world = World(1, replicas=1, spec=spec)
    is_held_up = world.is_held_up
    world.is_held_up = lambda pod: pod["metadata"]["name"] == name or is_held_up(pod)
    await seconds_until(world, lambda: world.kube.find(PODS, NAMESPACE, name), step_s=1)
    pod = world.kube.find(PODS, NAMESPACE, name)
    await turns(world, 4, seconds=60)
    status = starting_status(pod, world.now_s, {"waiting": {"reason": "ErrImagePull", "message": "503"}})
    world.kube.update(PODS, pod, lambda live: live.update(status=status))
    await turns(world, 1)
    assert "ErrImagePull" in world.condition(kind)["message"]
    assert await seconds_until(world, lambda: world.condition(kind)["reason"] == failed) == LASTING_S


@pytest.mark.parametrize("is_repeated", [False, True])
async def test_a_warning_counts_only_while_kubernetes_repeats_it(is_repeated):
    world = World(1, replicas=1)
    slow_down(world, pace=replace(SLOW, new_node_odds=0, hiccup_odds=0, attach_s=(400, 400)))
    await seconds_until(world, lambda: "ContainerCreating" in str(list(world.kube.all(PODS, NAMESPACE))))
    for turn in range(10):
        if is_repeated or not turn:
            world._warn(world.kube.find(PODS, NAMESPACE, "demo-0"), "FailedMount", 'secret "late" not found')
        await turns(world, 1, seconds=20)
    assert '"late"' in world.condition("Ready")["message"]
    assert (reason(world) == "SecretMissing") == is_repeated


@pytest.mark.parametrize(("node_ready", "noticed_s"), [("Unknown", 60), (None, 330), ("True", None)])
async def test_a_pod_that_has_ended_but_stays(node_ready, noticed_s):
    world = await settled()
    slow_down(world, pace=replace(SLOW, stop_s=(500, 500)))
    conditions = [{"type": "Ready", "status": node_ready}] if node_ready else []
    node = world.kube.find(NODES, "", "node-of-demo-2")
    world.kube.update(NODES, node, lambda live: live.update(status={"conditions": conditions}))
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, "demo-2"))
    began_s = world.now_s
    await seconds_until(world, lambda: reason(world) == "NodeLost" or world.now_s > began_s + 450)
    assert (world.now_s - began_s - 5 if reason(world) == "NodeLost" else None) == noticed_s


@pytest.mark.parametrize("timeout_s", [None, 300])
async def test_a_deleted_node_counts_as_lost(timeout_s):
    zones = {f"node-{number}": "" for number in range(1, 5)}
    world = Site(1, zones=zones, spec={"repair": {"lostNodeTimeoutSeconds": timeout_s}} if timeout_s else {})
    await world.settle()
    before, node = identities(world), world.node_of("demo-1")
    world.delete_node(node)
    await turns(world, 8, seconds=60)
    assert identities(world) == before, "an unschedulable pod alone proves nothing"
    world.kube.remove(NODES, world.kube.find(NODES, "", node))
    await turns(world, 40, seconds=2)
    assert world.is_settled() == (identities(world) != before) == bool(timeout_s)


@pytest.mark.parametrize("how", ["evicted by the kubelet", "its node restarts"])
async def test_a_killed_agent_does_not_end_a_restore(how):
    world = await RestoringWorld.founded(1, spec={"backup": BACKUP})
    world.ask_for_restore()
    await seconds_until(world, lambda: "is running" in world.condition("Ready")["message"], step_s=1)
    world.now_s += 900
    pod = world.kube.find(PODS, NAMESPACE, "demo-0")
    killed = {"terminated": {"exitCode": 137, "finishedAt": to_timestamp(world.now_s)}}
    status = starting_status(pod, world.now_s, killed)
    status |= {"phase": "Failed", "reason": "Evicted"} if "evicted" in how else {}
    world.kube.update(PODS, pod, lambda live: live.update(status=status))
    await world.operator_pass()
    await world.settle()
    assert world.status()["restore"]["phase"] == "Restored"


@pytest.mark.parametrize(
    "edit",
    [
        {"bootstrap": {"restore": {"archive": WITHOUT_KEYS, "serviceAccountName": "right"}}},
        {"bootstrap": {"restore": {"archive": WITHOUT_KEYS, "podMetadata": {"labels": {"use": "true"}}}}},
        {
            "backup": {
                **BACKUP,
                "target": WITHOUT_KEYS,
                "podTemplate": {"spec": {"serviceAccountName": "right"}},
            }
        },
        {"podTemplate": {"spec": {"serviceAccountName": "right"}}},
        None,
    ],
    ids=json.dumps,
)
async def test_a_denied_restore_gets_a_new_pod_after_a_correction(edit):
    backup = {**BACKUP, "target": WITHOUT_KEYS, "podTemplate": {"spec": {"serviceAccountName": "wrong"}}}
    world = RestoringWorld(
        1, replicas=1, spec={"bootstrap": {"restore": {"archive": WITHOUT_KEYS}}, "backup": backup}
    )
    world.agent_error = "AccessDenied"
    await seconds_until(world, lambda: reason(world) == "RestoreFailed")
    assert [remedy["command"] for remedy in remedies(world)] == ["kubectl delete pod demo-0 -n apps"]
    before = pod_uids(world)
    world.change_spec(edit or {"commonMetadata": {"labels": {"team": "shop"}}})
    await turns(world, 12, seconds=5)
    assert (pod_uids(world) != before) == bool(edit)


@pytest.mark.parametrize("target", [WITHOUT_KEYS, BACKUP["target"]], ids=["identity", "keys"])
async def test_a_denied_archiver_without_keys_may_need_a_new_pod(target):
    world = await settled(1, backup={**BACKUP, "target": target})
    world.archiver.overrides = {"errors": {"snapshot": "AccessDenied"}}
    await turns(world, 2)
    commands = [remedy["command"] for remedy in remedies(world)]
    assert (reason(world), commands) == (
        "BackupFailing",
        [f"kubectl delete pod {POD} -n apps"] * (target is WITHOUT_KEYS),
    )


async def test_a_rollout_waits_for_a_starting_pod_instead_of_deleting_it():
    world = await settled(1)
    slow_down(world, pace=replace(SLOW, new_node_odds=0, hiccup_odds=0, attach_s=(300, 300)))
    annotate(world, ANNOTATION_RESTARTED_AT, "first")
    await seconds_until(world, lambda: "ContainerCreating" in str(list(world.kube.all(PODS, NAMESPACE))))
    starting = pod_uids(world)
    annotate(world, ANNOTATION_RESTARTED_AT, "second")
    await turns(world, 10, seconds=20)
    assert pod_uids(world) == starting
    await world.settle()
    assert not pod_uids(world) & starting


async def upgrading_pod(world):
    """Begin an upgrade. Return the first new pod, whose status is now the test's to write."""
    slow_down(world, pace=replace(SLOW, new_node_odds=0, hiccup_odds=0, attach_s=(1e6, 1e6)))
    world.change_spec({"version": "2"})
    await seconds_until(world, lambda: any("ContainerCreating" in states_of(pod) for pod in pods(world)))
    return next(pod for pod in pods(world) if "ContainerCreating" in states_of(pod))


def pods(world):
    return list(world.kube.all(PODS, NAMESPACE))


def show(world, pod, status):
    world.kube.update(PODS, pod, lambda live: live.update(status=status))


@pytest.mark.parametrize(("warning", "phase"), [("", "RolledBack"), ("Multi-Attach error", "RollingOut")])
async def test_a_pull_that_hangs_counts_against_a_version_but_a_volume_does_not(warning, phase):
    world = await settled(1)
    pod = await upgrading_pod(world)
    for _ in range(12):
        if warning:
            world._warn(pod, "FailedAttachVolume", warning)
        await turns(world, 1, seconds=60)
    assert world.status()["upgrade"]["phase"] == phase


async def test_a_reboot_does_not_count_against_a_version():
    world = await settled(1)
    pod = await upgrading_pod(world)
    killed = {"exitCode": 255, "reason": "Unknown", "finishedAt": to_timestamp(world.now_s)}
    container = {"name": CONTAINER, "state": {"terminated": killed}, "restartCount": 3}
    show(
        world, pod, starting_status(pod, world.now_s) | {"phase": "Running", "containerStatuses": [container]}
    )
    await turns(world, 10, seconds=30)
    assert world.status()["upgrade"]["phase"] == "RollingOut"


async def test_a_failed_pull_is_timed_neither_by_other_warnings_nor_by_a_failed_read_of_its_own():
    world = await settled(1)
    pod = await upgrading_pod(world)
    for _ in range(5):
        world._warn(pod, "FailedCreatePodSandBox", "no address")
        await turns(world, 1, seconds=30)
    show(world, pod, starting_status(pod, world.now_s, {"waiting": {"reason": "ErrImagePull"}}))
    await turns(world, 2, seconds=15)
    world._warn(pod, "Failed", "Error: ErrImagePull")
    await turns(world, 2, seconds=15)
    world.forbidden["list", "events"] = 503
    await turns(world, 6, seconds=30)
    assert world.status()["upgrade"]["phase"] == "RollingOut"


async def test_an_injected_init_container_that_hangs_needs_a_person():
    world = World(1, replicas=1)
    await seconds_until(world, lambda: pods(world), step_s=1)
    (pod,) = pods(world)
    world.is_held_up = lambda _: True
    show(
        world,
        pod,
        {"phase": "Pending", "initContainerStatuses": [{"name": "vault", "state": {"running": {}}}]},
    )
    await turns(world, 11, seconds=60)
    assert reason(world) == "DeadlineExceeded"
    assert "init container vault is running" in world.condition("Ready")["message"]


async def test_a_volume_stays_while_its_pod_only_lacks_room():
    world = await settled(repair={"lostNodeTimeoutSeconds": 300})
    slow_down(world, pace=replace(SLOW, new_node_odds=1, node_s=(900, 900)))
    await turns(world, 2, seconds=10)
    before = identities(world)
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, "demo-1"))
    world.kube.remove(NODES, world.kube.find(NODES, "", "node-of-demo-1"))
    await turns(world, 14, seconds=60)
    await world.settle()
    assert identities(world) == before


async def test_a_blank_pod_that_finds_nobody_to_join_says_nothing_about_a_version():
    world = await settled(1, upgrade={"snapshotTarget": BACKUP["target"]})
    world.change_spec({"hibernated": True})
    await turns(world, 8)
    world.lifecycle.times_s["node", "demo-0"] = world.now_s + 400
    world.change_spec({"hibernated": False, "version": "2"})
    await turns(world, 4)
    scale_stateful_set(world, 2)
    await turns(world, 10, seconds=30)
    assert "NotAdded" in str(world.kube.find(PODS, NAMESPACE, "demo-1")["status"])
    assert world.status()["upgrade"]["phase"] == "Checking"
