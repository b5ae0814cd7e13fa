"""`spec.backup` and restores from an archive, in the simulated Kubernetes."""

import copy
from typing import Any

import pytest
from kvoperator.clients.kube import (
    CLUSTERS,
    LIMIT_RANGES,
    NETWORK_POLICIES,
    PODS,
    SERVICES,
    STATEFUL_SETS,
    Manifest,
)
from kvoperator.model.names import ANNOTATION_BACKUP_NOW, ANNOTATION_LAST_PROOF
from kvoperator.model.network import policies_for
from kvoperator.model.status import to_timestamp
from kvtest.operator import advice
from kvtest.operator.accounts import set_secret
from kvtest.operator.archiver import BACKUP, POD, WORKLOAD
from kvtest.operator.surveys import run_survey_job
from kvtest.operator.world import NAME, NAMESPACE, World


async def run(world: World, passes: int = 8, step_s: float = 3) -> None:
    for _ in range(passes):
        world.now_s += step_s
        world.run_controllers()
        await world.operator_pass()


async def backed_up(backup: dict[str, Any] | None = None, **spec: Any) -> World:
    world = World(1, replicas=1, spec={"backup": {**copy.deepcopy(BACKUP), **(backup or {})}, **spec})
    set_secret(world, "backup", {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "first"})
    await world.settle()
    await run(world)
    assert reasons(world) == ("AllGood", "BackedUp")
    return world


def reasons(world: World) -> tuple[str, str | None]:
    """The column STATUS of `kubectl get`, and the reason of BackupReady."""
    return world.condition("Ready")["reason"], world.condition("BackupReady").get("reason")


def metric(world: World, name: str) -> float | None:
    registry = world.reconciler.tools.metrics.registry
    return registry.get_sample_value(
        f"kvoperator_cluster_backup_{name}", {"namespace": NAMESPACE, "name": NAME}
    )


def container(world: World) -> Manifest:
    return world.archiver.pod(world)["spec"]["containers"][0]


def member_pods(world: World) -> list[str]:
    return [pod["metadata"]["uid"] for pod in world.kube.all(PODS, NAMESPACE)]


async def test_status_and_metrics_show_the_window() -> None:
    world = await backed_up()
    shown, folder = world.status()["backup"], f"apps/demo/{world.status()['clusterID']}"
    assert (shown["location"], shown["folder"], shown["snapshots"]) == (f"s3://backups/{folder}", folder, 1)
    assert shown["lastSuccessTime"] == shown["lastProofTime"] == shown["earliestTime"] <= shown["latestTime"]
    assert to_timestamp(metric(world, "last_success_seconds") or 0) == shown["lastSuccessTime"]
    assert to_timestamp(metric(world, "next_seconds") or 0) == shown["nextTime"]
    world.archiver.overrides["gaps"] = [[1000, 5000]]
    world.archiver.overrides["unproven"] = [[4, 9, "Unchecked"]]
    await run(world, 1)
    assert world.status()["backup"]["unproven"] == [
        {"firstRevision": 4, "lastRevision": 9, "reason": "Unchecked"}
    ]
    assert "revisions 4 to 9 are unverified" in world.condition("BackupReady")["message"]
    assert world.status()["backup"]["gaps"] == [{"from": to_timestamp(1), "to": to_timestamp(5)}]
    assert metric(world, "gaps") == 1


@pytest.mark.parametrize(("commits", "most"), [(0, 2), (1, 10)], ids=["idle", "busy"])
async def test_ten_minutes_cause_few_writes(commits: int, most: int) -> None:
    world = await backed_up()
    before = world.kube.writes
    for _ in range(40):
        world.commit(commits)
        await run(world, 1, 15)
    assert 1 <= world.kube.writes - before <= most


async def test_the_status_is_only_confirmed_between_snapshots_without_continuous_backups() -> None:
    world = await backed_up({"continuous": False})
    world.archiver.overrides = {"latest_ms": int(1000 * world.now_s)}
    await run(world, 1, 4000)
    before = world.kube.writes
    await run(world, 6, 100)
    assert (world.kube.writes - before, world.status()["writesAtRisk"]) == (2, "<3h")


async def test_each_request_gets_one_snapshot_and_the_cluster_stays_ready() -> None:
    world = await backed_up()
    for number in (2, 3):
        world.archiver.ask_for_snapshot(world, f"request {number}")
        for _ in range(8):
            await run(world, 1)
            assert reasons(world) == ("AllGood", "BackedUp")
        shown = world.status()["backup"]
        assert (shown["lastRequest"], shown["snapshots"]) == (f"request {number}", number)
        assert ANNOTATION_BACKUP_NOW not in world.archiver.pod(world)["metadata"]["annotations"]
    assert world.archiver.starts == 1
    world.kube.mark_deleted(PODS, world.archiver.pod(world))
    await run(world)
    assert world.status()["backup"]["snapshots"] == 3
    assert (
        world.archiver.pod(world)["metadata"]["annotations"][ANNOTATION_LAST_PROOF] == shown["lastProofTime"]
    )


@pytest.mark.parametrize(
    ("overrides", "reason", "text"),
    [
        ({"errors": {"upload": "access denied"}}, "BackupFailing", "upload failed: access denied"),
        ({"errors": {"start": "no such bucket"}, "location": ""}, "BackupFailing", "no such bucket"),
        ({"lag_ms": 61_000}, "BackupLagging", "behind"),
        ({"due_ms": 1}, "BackupOverdue", "due"),
    ],
)
async def test_a_failing_backup_shows_in_kubectl_get(
    overrides: dict[str, object], reason: str, text: str
) -> None:
    """https://github.com/cloudnative-pg/cloudnative-pg/issues/6137: healthy, although nothing is archived."""
    world = await backed_up()
    world.archiver.overrides = overrides
    await run(world, 1, 3601)
    assert reasons(world) == (reason, reason)
    assert text in world.condition("Ready")["message"]
    assert world.condition("Ready")["status"] == "True"
    world.archiver.overrides = {}
    await run(world, 1)
    assert reasons(world) == ("AllGood", "BackedUp")


async def test_writes_are_at_risk_while_a_restore_would_fail() -> None:
    world = await backed_up()
    for refusal, expected in (("a file is missing", ("BackupFailing", "Unknown")), ("", ("AllGood", "<30s"))):
        world.archiver.overrides = {"refusal": refusal}
        await run(world, 1)
        assert (reasons(world)[0], world.status()["writesAtRisk"]) == expected


async def test_a_claim_counts_only_if_it_outlives_the_namespace() -> None:
    world = await backed_up()
    world.change_spec({"backup": {**BACKUP, "autoRestore": True, "target": {"pvc": {"claimName": "disk"}}}})
    await run(world)
    assert (reasons(world)[0], world.status()["writesAtRisk"]) == ("BackupInNamespace", "Unknown")
    advice.run(world, *advice.remedies(world))
    await run(world, 1)
    assert (reasons(world)[0], world.status()["writesAtRisk"]) == ("AllGood", "<30s")


async def test_the_lag_grows_while_the_archiver_tells_nothing() -> None:
    world = await backed_up()
    world.archiver.overrides = {"location": ""}
    for lag_s in (100, 200):
        await run(world, 1, 100)
        assert world.status()["backup"]["lagSeconds"] >= lag_s


async def test_a_failed_proof_shows_until_one_succeeds() -> None:
    world = await backed_up()
    world.archiver.overrides = {"errors": {"proof": "a file is damaged"}}
    await run(world, 1)
    world.archiver.overrides = {"proven_ms": 0}  # a new archiver knows nothing of it
    world.kube.mark_deleted(PODS, world.archiver.pod(world))
    for _ in range(6):
        await run(world, 1)
        assert reasons(world) == ("ProofFailed", "ProofFailed")
    assert "lastProofTime" in world.status()["backup"]
    assert (world.status()["writesAtRisk"], metric(world, "at_risk_seconds")) == ("Unknown", None)
    world.archiver.overrides = {"proven_ms": int(1000 * world.now_s)}
    await run(world, 1)
    assert reasons(world) == ("AllGood", "BackedUp")
    assert "proofError" not in world.status()["backup"]


NO_SECRET = {"reason": "CreateContainerConfigError", "message": 'secret "backup" not found'}
BAD_KEY = {"terminated": {"exitCode": 1, "message": '{"error": "the encryption key is empty"}'}}
NO_MEMORY = {"terminated": {"exitCode": 137, "reason": "OOMKilled", "finishedAt": "2100-01-01T00:00:00Z"}}


@pytest.mark.parametrize(
    ("status", "text"),
    [
        ({"state": {"waiting": NO_SECRET}}, 'secret "backup" not found'),
        (
            {"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": BAD_KEY},
            "1: the encryption key",
        ),
        (
            {"state": {"running": {}}, "lastState": NO_MEMORY, "restartCount": 3},
            "Raise spec.backup.resources",
        ),
        ({"state": {"waiting": {"reason": "ContainerCreating"}}}, "doesn't start"),
    ],
)
@pytest.mark.costly
async def test_a_pod_that_does_not_run_says_why(status: Manifest, text: str) -> None:
    world = await backed_up()
    world.archiver.show(world, status)
    await run(world, 6, 120 if text == "doesn't start" else 25)
    assert reasons(world) == ("BackupPodFailed", "BackupPodFailed")
    assert text in world.condition("Ready")["message"]


async def test_a_silent_archiver_is_reported_after_a_minute_and_its_lag_grows() -> None:
    world = await backed_up()
    world.archiver.is_reachable = False
    await run(world, 3, 15)
    assert reasons(world) == ("BackupPending", "Pending")
    await run(world, 3, 15)
    assert reasons(world) == ("BackupUnreachable", "BackupUnreachable")
    assert (metric(world, "lag_seconds") or 0) >= 90


async def test_an_archiver_that_no_kubelet_stops_is_deleted_by_force() -> None:
    world = await backed_up()
    world.archiver.is_kubelet_gone = True
    world.kube.mark_deleted(PODS, world.archiver.pod(world))
    await run(world, 2, 15 + world.archiver.pod(world)["spec"].get("terminationGracePeriodSeconds", 30) // 2)
    assert "deletionTimestamp" in world.archiver.pod(world)["metadata"]
    await run(world, 1)
    assert world.kube.find(PODS, NAMESPACE, POD) is None
    world.archiver.is_kubelet_gone = False
    await run(world)
    assert world.archiver.starts == 2
    assert reasons(world) == ("AllGood", "BackedUp")


async def test_hibernation_suspends_backups_without_an_alarm() -> None:
    """https://github.com/cloudnative-pg/cloudnative-pg/issues/8508: backups of a sleeping cluster fail."""
    world = await backed_up()
    world.change_spec({"hibernated": True})
    for _ in range(12):
        await run(world, 1)
        has_archiver = world.kube.find(STATEFUL_SETS, NAMESPACE, WORKLOAD)["spec"]["replicas"]
        assert has_archiver or not world.kube.find(PODS, NAMESPACE, "demo-0")
    await run(world, 2, 7200)
    assert reasons(world) == ("Hibernated", "Suspended")
    assert world.kube.find(PODS, NAMESPACE, POD) is None
    assert metric(world, "lag_seconds") is metric(world, "next_seconds") is None
    assert "latestTime" in world.status()["backup"]
    world.change_spec({"hibernated": False})
    for _ in range(12):
        await run(world, 1)
        assert world.condition("BackupReady")["status"] != "False"
    assert reasons(world) == ("AllGood", "BackedUp")


@pytest.mark.parametrize(
    ("secret", "content"),
    [("backup", {"AWS_SECRET_ACCESS_KEY": "second"}), ("demo-root", {"password": "new"})],
)
async def test_new_credentials_restart_the_archiver_and_no_member(
    secret: str, content: dict[str, str]
) -> None:
    """https://github.com/gardener/etcd-backup-restore/issues/422: rotated credentials cost a downtime."""
    world = await backed_up(auth={"managed": True}, tls={"managed": True})
    members, starts = member_pods(world), world.archiver.starts
    assert "--tls-dir=/etc/kvcluster/operator-tls" in container(world)["args"]
    assert "demo-root-applied" in str(container(world)["env"])
    set_secret(world, secret, content)
    world.now_s += 300  # the operator reads Secrets again after this time
    await run(world, 12)
    assert (member_pods(world), world.archiver.starts) == (members, starts + 1)
    assert reasons(world) == ("AllGood", "BackedUp")


async def test_adding_changing_and_removing_backups_restarts_no_member() -> None:
    world = World(1, replicas=1, spec={})
    await world.settle()
    members = member_pods(world)
    world.change_spec({"backup": BACKUP})
    await run(world)
    world.change_spec({"backup": {"target": {"pvc": {"claimName": "disk", "path": "a/"}}}})
    await run(world)
    assert world.status()["backup"]["location"].startswith("pvc://disk/a/apps/demo/")
    assert "lagSeconds" not in world.status()["backup"]
    world.change_spec({"backup": None})
    await run(world)
    assert reasons(world) == ("AllGood", None)
    assert "backup" not in world.status()
    left = [world.kube.find(kind, NAMESPACE, WORKLOAD) for kind in (STATEFUL_SETS, NETWORK_POLICIES)]
    assert (left, member_pods(world), metric(world, "last_success_seconds")) == ([None, None], members, None)


async def test_a_statefulset_of_the_same_name_is_left_alone() -> None:
    world = World(1, replicas=1, spec={"backup": BACKUP})
    metadata = {"name": WORKLOAD, "namespace": NAMESPACE}
    other = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": {"replicas": 0}}
    other = world.kube.put(STATEFUL_SETS, other)
    await run(world, 40)
    assert "StatefulSet demo-archiver already exists" in world.condition("Ready")["message"]
    world.change_spec({"backup": None})
    await run(world, 2)
    assert world.kube.find(STATEFUL_SETS, NAMESPACE, WORKLOAD) == other


async def test_the_pod_fits_into_a_strict_namespace() -> None:
    template = {
        "metadata": {"labels": {"team": "a"}, "annotations": {"b": "c"}},
        "spec": {"serviceAccountName": "s"},
    }
    resources = {"requests": {"cpu": "500m"}, "limits": {"memory": "4Gi"}}
    world = await backed_up(
        {"podTemplate": template}, networkPolicy={"allowedClients": []}, resources=resources
    )
    pod = world.archiver.pod(world)
    labels = pod["metadata"]["labels"]
    assert (labels["team"], pod["metadata"]["annotations"]["b"], pod["spec"]["serviceAccountName"]) == (
        "a",
        "c",
        "s",
    )
    assert container(world)["resources"] == {
        "requests": {"cpu": "100m", "memory": "128Mi"},
        "limits": {"memory": "1Gi"},
    }
    policies = {one["metadata"]["name"]: one for one in world.kube.all(NETWORK_POLICIES, NAMESPACE)}
    clients = policies["demo-peers"]["spec"]["ingress"][1]["from"]
    assert any(one["podSelector"]["matchLabels"].items() <= labels.items() for one in clients)
    assert [one.name for one in policies_for(NAME, [labels], policies.values())] == [WORKLOAD]
    limits = {"limits": [{"type": "Container", "min": {"cpu": "500m", "memory": "2Gi"}}]}
    metadata = {"name": "limits", "namespace": NAMESPACE}
    world.kube.put(
        LIMIT_RANGES, {"apiVersion": "v1", "kind": "LimitRange", "metadata": metadata, "spec": limits}
    )
    await run(world)
    assert container(world)["resources"] == {**resources, "requests": {"cpu": "500m", "memory": "4Gi"}}


async def test_a_failed_restore_names_the_nearest_point_and_can_be_corrected() -> None:
    restore = {"archive": BACKUP["target"], "time": "2020-01-01T00:00:00Z"}
    world = World(1, spec={"bootstrap": {"restore": restore}, "backup": BACKUP})
    while (pod := world.kube.find(PODS, NAMESPACE, "demo-0")) is None:
        await world.operator_pass()
        run_survey_job(world, NAMESPACE)
        world.run_stateful_set()
    args = pod["spec"]["initContainers"][0]["args"]
    assert {"--source=s3://backups/apps/demo", "--archive", "--time=2020-01-01T00:00:00Z"} <= set(args)
    error = f"{'x' * 400}; the nearest point that can be restored is revision 7"
    ended = {"terminated": {"exitCode": 1, "message": f'{{"error": "{error}"}}'}}
    status = {
        "phase": "Pending",
        "initContainerStatuses": [{"name": "restore", "state": ended, "restartCount": 3}],
    }
    world.kube.update(PODS, pod, lambda one: one.update(status=status))
    world.backoff_until[pod["metadata"]["uid"]] = float("inf")
    await run(world, 3)
    assert reasons(world) == ("RestoreFailed", "Pending")
    assert error in world.condition("Ready")["message"]
    assert member_pods(world) == [pod["metadata"]["uid"]]
    world.change_spec({"bootstrap": {"restore": {"archive": BACKUP["target"], "revision": 7}}})
    await world.settle()
    await run(world)
    members, (cluster,) = member_pods(world), world.kube.all(CLUSTERS, NAMESPACE)
    world.kube.update(CLUSTERS, cluster, lambda one: one["spec"].pop("bootstrap"))
    await run(world)
    assert (member_pods(world), reasons(world), world.archiver.starts) == (
        members,
        ("AllGood", "BackedUp"),
        1,
    )


async def test_an_archiver_with_istios_sidecar_gets_a_headless_service() -> None:
    world = await backed_up()
    assert world.kube.find(SERVICES, NAMESPACE, WORKLOAD) is None
    pod, injected = world.archiver.pod(world), {"sidecar.istio.io/status": "{}"}
    world.kube.update(PODS, pod, lambda one: one["metadata"]["annotations"].update(injected))
    await run(world)
    spec = world.kube.find(SERVICES, NAMESPACE, WORKLOAD)["spec"]
    assert (spec["clusterIP"], spec["ports"][0]["name"]) == ("None", "tcp-report")
    assert spec["selector"].items() <= pod["metadata"]["labels"].items()
    assert reasons(world) == ("AllGood", "BackedUp")
    world.change_spec({"backup": None})
    await run(world)
    # The chart doesn't let the operator delete Services, so this one goes with the KVCluster.
    (owner,) = world.kube.find(SERVICES, NAMESPACE, WORKLOAD)["metadata"]["ownerReferences"]
    assert (owner["kind"], owner["name"]) == ("KVCluster", NAME)
    assert world.kube.find(PODS, NAMESPACE, pod["metadata"]["name"]) is None
    assert not world.condition("BackupReady")


async def test_the_lag_of_a_stalled_archive_is_refreshed_each_minute() -> None:
    world = await backed_up()
    for lag_s in 130, 200, 270:
        world.archiver.overrides = {"lag_ms": 1000 * lag_s, "latest_revision": 1}
        await run(world, 1, 70)
        assert world.status()["backup"]["lagSeconds"] == lag_s
