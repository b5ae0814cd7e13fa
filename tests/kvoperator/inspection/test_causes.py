"""`kubectl get` shows the reason of Ready, which must say why members don't run."""

from dataclasses import replace

import pytest
from kvoperator.clients.kube import PODS, STATEFUL_SETS
from kvoperator.clients.pod_state import PodState
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.model import names
from kvoperator.model.conditions import Condition, Reason
from kvoperator.model.observed import ObservedPod
from kvtest.operator.cloud import severity
from kvtest.operator.mistakes import annotate, lose_node, settled, turns
from kvtest.operator.world import NAME, NAMESPACE, World


def waiting(reason: str, **more: object) -> dict[str, object]:
    container = {"name": names.CONTAINER, "image": "node:typo", "state": {"waiting": {"reason": reason}}}
    return {"containerStatuses": [container | more]}


def crashed(**ended: object) -> dict[str, object]:
    return waiting("CrashLoopBackOff", lastState={"terminated": ended})


def unscheduled(message: str) -> dict[str, object]:
    return {"conditions": [{"type": "PodScheduled", "status": "False", "message": message}]}


FAILED_INIT = {"name": "vault", "state": {"terminated": {"exitCode": 1, "message": "no such key"}}}
NO_SECRET = 'MountVolume.SetUp failed for volume "extra" : secret "typo" not found'
#: By reason: the pod's status, the kubelet's warning, and words that the message must have.
STUCK = {
    "ImagePullFailed": (waiting("ImagePullBackOff"), "", "node:typo"),
    "CrashLoop": (crashed(exitCode=2, message="unknown flag"), "", "unknown flag"),
    "OutOfMemory": (crashed(exitCode=137, reason="OOMKilled"), "", "OOMKilled"),
    "ContainerFailed": (waiting("CreateContainerConfigError"), "", "CreateContainerConfigError"),
    "InitFailed": ({"initContainerStatuses": [FAILED_INIT]}, "", "no such key"),
    "Unschedulable": (unscheduled("3 Insufficient cpu"), "", "Insufficient cpu"),
    "VolumePending": (unscheduled("pod has unbound immediate PersistentVolumeClaims"), "", "unbound"),
    "SecretMissing": (waiting("ContainerCreating"), NO_SECRET, '"typo"'),
    "MountFailed": (waiting("ContainerCreating"), "AttachVolume.Attach failed", "Attach failed"),
}


def shown(world: World) -> tuple[str, str]:
    return world.condition("Ready")["status"], world.condition("Ready")["reason"]


@pytest.mark.parametrize("when", ["new", "scaled", "restarted"])
@pytest.mark.parametrize("reason", STUCK)
@pytest.mark.costly
async def test_a_pod_that_is_stuck(reason: str, when: str) -> None:
    status, warning, words = STUCK[reason]
    world = World(5, replicas=1, spec={}) if when == "new" else await settled(1 if when == "scaled" else 3)
    run_kubelet = world.run_kubelet

    def stick(pod) -> None:
        if pod["metadata"]["uid"] in world.processes or "deletionTimestamp" in pod["metadata"]:
            run_kubelet(pod)
            return
        world.kube.update(PODS, pod, lambda one: one.update(status={"phase": "Pending", **status}))
        if warning:
            world._warn(pod, "FailedMount", warning)

    world.run_kubelet = stick
    if when == "scaled":
        world.set_replicas(3)
    elif when == "restarted":
        annotate(world, names.ANNOTATION_RESTARTED_AT, "now")
    await turns(world, 16, seconds=3)
    assert words in world.condition("Ready")["message"]
    assert not severity(world).is_problem, "it may still pass"
    await turns(world, 4, seconds=30)
    assert shown(world) == ("False", reason)
    assert words in world.condition("Ready")["message"]


async def test_an_unknown_storage_class() -> None:
    world = World(5, spec={"storage": {"size": "1Gi", "storageClassName": "fst"}})
    world.missing_classes.add("fst")
    await turns(world, 12, seconds=3)
    assert shown(world) == ("False", "StorageClassMissing")


async def test_a_quota() -> None:
    world = World(5, spec={})
    world.max_claims = 0
    await turns(world, 12, seconds=3)
    assert "exceeded quota" in world.condition("Ready")["message"]
    await turns(world, 4, seconds=30)
    assert shown(world) == ("False", "QuotaExceeded")


@pytest.mark.parametrize("name", ["quota", "storageclass"])
async def test_a_policy_that_refuses_pods(name: str) -> None:
    refusal = f"create Pod {name}-0 in StatefulSet {name} failed error: violates PodSecurity"
    world = World(5, spec={})
    world.run_stateful_set = lambda: None
    await turns(world, 8)
    world._warn(world.kube.find(STATEFUL_SETS, NAMESPACE, NAME), "FailedCreate", refusal)
    await turns(world, 6, seconds=25)
    assert shown(world) == ("False", "Refused")
    assert world.condition("StorageReady")["message"] == refusal, "no advice fits"


@pytest.mark.parametrize(
    ("status", "cause"),
    [
        (crashed(exitCode=2, message="unknown flag --ImagePull"), Reason.CRASH_LOOP),
        (crashed(exitCode=2, message="no file /OOMKilled"), Reason.CRASH_LOOP),
        (crashed(exitCode=137, reason="OOMKilled", message="the end of the log"), Reason.OUT_OF_MEMORY),
        ({"initContainerStatuses": [{"name": "mount-keys", "state": {"running": {}}}]}, None),
    ],
)
def test_names_and_logs_do_not_change_the_cause(status: dict[str, object], cause: Reason | None) -> None:
    assert PodState({"status": status}, names.CONTAINER).life().cause is cause


@pytest.mark.parametrize(
    ("main", "cause"),
    [
        (crashed(exitCode=137, reason="OOMKilled"), Reason.OUT_OF_MEMORY),
        (waiting("PodInitializing"), None),
        ({"containerStatuses": [{"name": names.CONTAINER, "state": {"running": {}}}]}, None),
    ],
)
def test_a_native_sidecar_that_runs_again_hides_no_cause(
    main: dict[str, object], cause: Reason | None
) -> None:
    proxy = {
        "name": "proxy",
        "state": {"running": {}},
        "lastState": {"terminated": {"exitCode": 255}},
        "started": True,
    }
    spec = {"initContainers": [{"name": "proxy", "restartPolicy": "Always"}]}
    life = PodState(
        {"spec": spec, "status": {**main, "initContainerStatuses": [proxy]}}, names.CONTAINER
    ).life()
    assert (life.cause, life.is_initializing) == (cause, False)


def test_a_pod_that_is_being_stopped_has_not_failed() -> None:
    pod = ObservedPod(name="demo-0", uid="1", ordinal=0, cause=Reason.INIT_FAILED, is_stuck=True)
    assert pod.is_failing
    assert not replace(pod, is_terminating=True).is_failing


async def test_a_snapshot_that_does_not_exist() -> None:
    world = World(5, spec={"bootstrap": {"restore": {"snapshotRef": {"name": "typo"}}}})
    await turns(world, 3)
    assert shown(world) == ("False", "SnapshotMissing")


async def test_a_lost_node() -> None:
    world = await settled()
    lose_node(world, "demo-2")
    await turns(world, 3)
    assert shown(world) == ("False", "NodeLost")


async def test_a_normal_start_shows_no_fault() -> None:
    world, seen = World(21, replicas=1, spec={}), set()
    for _ in range(30):
        await turns(world, 1)
        seen.add(world.condition("Ready").get("reason"))
    assert seen <= {None, "Bootstrapping", "Reconciling", "PodsNotReady", "AllGood"}


@pytest.mark.parametrize(("kind", "status"), [("Watered", "False"), ("CertificatesFresh", "True")])
async def test_a_false_condition_of_any_lane_is_shown(kind: str, status: str) -> None:
    async def propose(_context, _kube) -> Proposal:
        dry = Condition(type=kind, status="False", reason="Dry", message="no rain", observed_generation=1)
        return Proposal(conditions=(dry,))

    world = await settled(1)
    lanes: dict[str, Lane] = world.reconciler._lanes
    lanes["garden"] = replace(lanes["children"], propose=propose)
    await turns(world, 1)
    assert (shown(world), world.condition("Ready")["message"]) == ((status, "Dry"), "no rain")
