"""The reconciler of KVSnapshots. The tests play the Job controller and the agent."""

import json
import shlex
from typing import Any
from urllib.parse import urlsplit

import pytest
from kvoperator.clients.events import EventRecorder
from kvoperator.clients.kube import CLUSTERS, EVENTS, JOBS, LIMIT_RANGES, PODS, SNAPSHOTS, STATEFUL_SETS
from kvoperator.errors import KubeError, KubeRefusedError, KubeUnavailableError
from kvoperator.model.consent import ConsentPolicy
from kvoperator.model.names import ALLOW_SNAPSHOTS, BACKUP_KEY, LABEL_SNAPSHOT
from kvoperator.model.status import Images
from kvoperator.snapshot.reconcile import SnapshotReconciler
from kvtest.operator.drills import until
from kvtest.operator.fake_kube import FakeKube
from kvtest.operator.world import AlwaysLeading, World

NAMESPACE, NAME = "apps", "daily"


class Stage:
    """The API server, with one cluster and one KVSnapshot of it."""

    def __init__(self, *, target: dict[str, Any] | None = None, cluster: str = "demo", **spec: Any) -> None:
        self.now_s = 1_700_000_000.0
        self.kube = FakeKube(lambda: self.now_s)
        self.consent = ConsentPolicy()
        self.reconciler = SnapshotReconciler(
            cache=self.kube,
            kube=self.kube,
            events=EventRecorder(self.kube, "test"),
            guard=AlwaysLeading(),
            default_images=Images(node="node:1", agent="operator:1"),
            consent=lambda: self.consent,
            clock=lambda: self.now_s,
        )
        self.kube.put(
            SNAPSHOTS,
            {
                "apiVersion": SNAPSHOTS.api_version,
                "kind": SNAPSHOTS.kind,
                "metadata": {"name": NAME, "namespace": NAMESPACE},
                "spec": {
                    "clusterRef": {"name": cluster},
                    "target": target or {"pvc": {"claimName": "backups"}},
                    "activeDeadlineSeconds": 600,
                    **spec,
                },
            },
        )

    def add_cluster(self, *, available: str = "True", why: str = "", allowed: str = "*", **spec: Any) -> None:
        self.kube.put(
            CLUSTERS,
            {
                "apiVersion": CLUSTERS.api_version,
                "kind": CLUSTERS.kind,
                "metadata": {
                    "name": "demo",
                    "namespace": NAMESPACE,
                    "annotations": {ALLOW_SNAPSHOTS: allowed},
                },
                "spec": {"replicas": 3, **spec},
                "status": {
                    "clusterID": "c0ffee",
                    "conditions": [{"type": "Available", "status": available, "reason": why}],
                },
            },
        )

    async def run(self) -> float | None:
        return await self.reconciler.run_pass(NAMESPACE, NAME)

    def status(self) -> dict[str, Any]:
        snapshot = self.kube.find(SNAPSHOTS, NAMESPACE, NAME)
        assert snapshot is not None
        status: dict[str, Any] = snapshot.get("status") or {}
        return status

    def jobs(self) -> list[dict[str, Any]]:
        return list(self.kube.all(JOBS, NAMESPACE))

    def finish(self, *, message: str, condition: str, reason: str = "") -> None:
        """End the Job, with the termination message of its agent."""
        (job,) = self.jobs()
        self.add_pod(
            {"state": {"terminated": {"exitCode": 0 if condition == "Complete" else 1, "message": message}}}
        )
        entry = {"type": condition, "status": "True", "reason": reason}
        self.kube.update(JOBS, job, lambda one: one.update(status={"conditions": [entry]}))

    def add_pod(self, container: dict[str, Any], suffix: str = "x", *, has_sidecar: bool = False) -> None:
        sidecars = [{"name": "istio-proxy", "state": {"running": {}}}] if has_sidecar else []
        (job,) = self.jobs()
        self.kube.put(
            PODS,
            {
                "apiVersion": "v1",
                "kind": "Pod",
                "metadata": {
                    "name": f"kvs-{NAME}-{suffix}",
                    "namespace": NAMESPACE,
                    "labels": job["spec"]["template"]["metadata"]["labels"],
                    "ownerReferences": [{"uid": job["metadata"]["uid"]}],
                },
                "spec": {},
                "status": {"containerStatuses": [*sidecars, {"name": "snapshot", **container}]},
            },
        )

    def events(self) -> list[tuple[str, str]]:
        return [(one["reason"], one["message"]) for one in self.kube.all(EVENTS, NAMESPACE)]


RESULT = json.dumps({"bytes": 4096, "sha256": "ab" * 32, "revision": 12, "clusterID": "c0ffee"})


@pytest.mark.parametrize(
    ("cluster", "claim", "is_kept"),
    [("demo", "backups", False), ("other", "backups", True), ("demo", "offsite", True)],
)
async def test_a_failed_job_stays_until_the_same_snapshot_succeeds(
    cluster: str, claim: str, is_kept: bool
) -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    stage.finish(message=RESULT, condition="Complete")
    status = {"phase": "Failed", "job": "kvs-before", "message": "NoSuchBucket"}
    failed = {
        "metadata": {"name": "before", "namespace": NAMESPACE},
        "spec": {"clusterRef": {"name": cluster}, "target": {"pvc": {"claimName": claim}}},
    }
    owner = {"uid": stage.kube.put(SNAPSHOTS, failed | {"status": status})["metadata"]["uid"]}
    metadata = {"name": "kvs-before", "namespace": NAMESPACE, "labels": {LABEL_SNAPSHOT: "before"}}
    stage.kube.put(JOBS, {"metadata": metadata | {"ownerReferences": [owner]}})
    stage.kube.put(JOBS, {"metadata": metadata | {"name": "a-users-copy"}})
    await stage.run()
    assert stage.status()["phase"] == "Succeeded"
    left = ["a-users-copy", *["kvs-before"] * is_kept, "kvs-daily"]
    assert [job["metadata"]["name"] for job in stage.jobs()] == left
    assert stage.kube.find(SNAPSHOTS, NAMESPACE, "before")["status"] == status


@pytest.mark.parametrize("why", ["Superseded", "BackupPending"])
async def test_a_cluster_whose_service_is_closed_is_saved_from_its_members(why: str) -> None:
    stage = Stage()
    stage.add_cluster(available="False", why=why)
    await stage.run()
    (job,) = stage.jobs()
    flags = dict(arg.partition("=")[::2] for arg in job["spec"]["template"]["spec"]["containers"][0]["args"])
    hosts = [urlsplit(url).hostname for url in flags["--endpoint"].split(",")]
    assert [host.partition(".")[0] for host in hosts] == ["demo-0", "demo-1", "demo-2"]


@pytest.mark.parametrize(
    ("backups", "own", "key"), [("key", None, "key"), ("key", "own", "own"), (None, None, None)]
)
async def test_a_snapshot_is_encrypted_if_the_backups_are_and_a_restore_finds_its_key(backups, own, key):
    def target(secret):
        return {"pvc": {"claimName": "backups"}} | ({"encryption": {"secretName": secret}} if secret else {})

    stage = Stage(target=target(own))
    stage.add_cluster(backup={"target": target(backups)})
    await stage.run()
    stage.finish(message=RESULT, condition="Complete")
    await stage.run()
    artifact = stage.status()["artifact"]
    assert (artifact.get("keySecretName"), artifact["uri"].endswith(".age")) == (key, key is not None)

    world = World(1, replicas=1, spec={"bootstrap": {"restore": {"snapshotRef": {"name": NAME}}}})
    world.kube.put(SNAPSHOTS, stage.kube.find(SNAPSHOTS, NAMESPACE, NAME))
    await until(world, "it has a StatefulSet", lambda: world.kube.find(STATEFUL_SETS, NAMESPACE, "demo"))
    pod = world.kube.find(STATEFUL_SETS, NAMESPACE, "demo")["spec"]["template"]["spec"]
    variables = [one for container in pod["initContainers"] for one in container.get("env", ())]
    keys = [one["valueFrom"]["secretKeyRef"]["name"] for one in variables if one["name"] == BACKUP_KEY]
    assert keys == ([key] if key else [])


async def test_a_quota_that_refuses_the_agents_pod_is_named() -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    (job,) = stage.jobs()
    event = {
        "metadata": {"name": "kvs-daily.1", "namespace": NAMESPACE},
        "involvedObject": {"uid": job["metadata"]["uid"]},
        "type": "Warning",
        "reason": "FailedCreate",
        "message": 'Error creating: pods "kvs-daily-" is forbidden: exceeded quota: pods',
    }
    stage.kube.put(EVENTS, event)
    await stage.run()
    assert "exceeded quota: pods" in stage.status()["message"]


async def test_a_waiting_snapshot_costs_no_request_for_the_lease() -> None:
    """At midnight, there may be one for each of hundreds of clusters."""
    confirmed = 0

    class Guard(AlwaysLeading):
        async def confirm(self, *, is_harmless: bool = False) -> None:
            nonlocal confirmed
            confirmed += 1

    stage = Stage()
    stage.reconciler._guard = Guard()
    for _ in range(5):
        await stage.run()
    assert confirmed == 1


async def test_a_snapshot_runs_a_job_and_reports_its_result() -> None:
    stage = Stage()
    stage.add_cluster()
    assert await stage.run() is not None
    assert stage.status()["phase"] == "Pending"
    (job,) = stage.jobs()
    assert job["metadata"]["name"] == "kvs-daily"
    stage.add_pod({"state": {"running": {}}})
    await stage.run()
    assert stage.status()["phase"] == "Running"
    for pod in list(stage.kube.all(PODS, NAMESPACE)):
        stage.kube.remove(PODS, pod)
    stage.now_s += 60
    stage.finish(message=RESULT, condition="Complete")
    assert await stage.run() is None
    status = stage.status()
    assert status["phase"] == "Succeeded"
    uid = job["metadata"]["ownerReferences"][0]["uid"]
    assert status["artifact"] == {
        "uri": f"pvc://backups/apps/demo/daily-{uid[:8]}.snapshot",
        "bytes": 4096,
        "sha256": "ab" * 32,
        "revision": 12,
        "clusterID": "c0ffee",
    }
    assert status["startTime"] < status["completionTime"]
    assert status["startTime"] <= status["completionTime"]
    assert [reason for reason, _ in stage.events()] == ["SnapshotStarted", "SnapshotTaken"]


@pytest.mark.parametrize("is_write_only", [False, True])
async def test_a_job_stays_only_if_a_second_run_would_keep_its_file(is_write_only: bool) -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    assert "--keep-existing" in stage.jobs()[0]["spec"]["template"]["spec"]["containers"][0]["args"]
    result = json.loads(RESULT) | {"writeOnly": is_write_only}
    stage.finish(message=json.dumps(result), condition="Complete")
    await stage.run()
    assert (stage.status()["phase"], bool(stage.jobs())) == ("Succeeded", not is_write_only)


async def test_a_finished_snapshot_is_never_touched_again() -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    stage.finish(message=RESULT, condition="Complete")
    await stage.run()
    (job,) = stage.jobs()
    stage.kube.remove(JOBS, job)
    writes = stage.kube.writes
    assert await stage.run() is None
    assert stage.kube.writes == writes
    assert stage.jobs() == []


async def test_a_snapshot_whose_job_was_deleted_fails_and_is_not_restarted() -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    await stage.run()
    (job,) = stage.jobs()
    stage.kube.remove(JOBS, job)
    assert await stage.run() is None
    assert stage.jobs() == []
    assert stage.status()["message"].startswith("Job kvs-daily was deleted")


async def test_an_agent_that_was_killed_does_not_hide_the_error_of_the_one_before() -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    stage.finish(message=json.dumps({"error": "NoSuchBucket"}), condition="Failed")
    stage.now_s += 1
    stage.add_pod({"state": {"terminated": {"exitCode": 137, "reason": "Error"}}}, suffix="y")
    await stage.run()
    assert stage.status()["message"] == "NoSuchBucket"


async def test_a_failed_snapshot_shows_the_agents_error() -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    stage.finish(
        message=json.dumps({"error": "s3://nowhere/x can't be written: NoSuchBucket"}),
        condition="Failed",
        reason="BackoffLimitExceeded",
    )
    assert await stage.run() is None
    status = stage.status()
    assert status["phase"] == "Failed"
    assert status["message"] == "s3://nowhere/x can't be written: NoSuchBucket (BackoffLimitExceeded)"
    assert ("SnapshotFailed", status["message"]) in stage.events()


async def test_a_job_that_never_started_reports_why() -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    stage.add_pod({"state": {"waiting": {"reason": "ImagePullBackOff", "message": "no such image"}}})
    await stage.run()
    assert stage.status()["message"] == "ImagePullBackOff: no such image"
    (job,) = stage.jobs()
    entry = {"type": "Failed", "status": "True", "reason": "DeadlineExceeded"}
    stage.kube.update(JOBS, job, lambda one: one.update(status={"conditions": [entry]}))
    await stage.run()
    assert stage.status()["message"] == "ImagePullBackOff: no such image (DeadlineExceeded)"


@pytest.mark.parametrize("message", ["", "no json", '{"bytes": 1}', "[]"])
async def test_a_job_without_a_result_is_a_failure(message: str) -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    stage.finish(message=message, condition="Complete")
    await stage.run()
    assert stage.status()["phase"] == "Failed"


async def test_a_missing_cluster_is_named_and_waited_for_until_the_deadline() -> None:
    stage = Stage(cluster="nobody")
    assert await stage.run() is not None
    assert stage.status()["message"] == "KVCluster nobody does not exist"
    stage.now_s += 601
    assert await stage.run() is None
    assert stage.status()["phase"] == "Failed"
    assert "nobody" in stage.status()["message"]


async def test_a_snapshot_waits_until_its_cluster_is_available() -> None:
    stage = Stage()
    stage.add_cluster(available="Unknown")
    await stage.run()
    assert stage.jobs() == []
    assert stage.status()["message"] == "KVCluster demo is not available"


@pytest.mark.parametrize(
    "error",
    [
        KubeRefusedError("exceeded quota: count/jobs.batch", code=403),
        KubeUnavailableError("failed calling webhook", code=500),
    ],
    ids=["quota", "webhook"],
)
async def test_a_refused_job_is_told_once_and_tried_again_until_the_deadline(error: KubeError) -> None:
    stage = Stage()
    stage.add_cluster()

    def refuse(verb: str, plural: str, _obj: object) -> None:
        if (verb, plural) == ("create", "jobs"):
            raise error

    stage.kube.before = refuse
    assert await stage.run() is not None
    assert (stage.status()["phase"], stage.status()["message"]) == ("Pending", str(error))
    writes = stage.kube.writes
    stage.now_s += 300
    assert await stage.run() is not None
    assert stage.kube.writes == writes
    stage.now_s += 301
    assert await stage.run() is None
    assert stage.status()["phase"] == "Failed"
    assert stage.events() == [("SnapshotFailed", f"{error}; gave up after 600 s")]


async def test_a_problem_that_is_over_is_no_longer_told() -> None:
    stage = Stage()
    stage.add_cluster(available="Unknown")
    await stage.run()
    cluster = stage.kube.find(CLUSTERS, NAMESPACE, "demo")
    assert cluster is not None
    stage.kube.remove(CLUSTERS, cluster)
    stage.add_cluster()
    await stage.run()
    await stage.run()
    assert len(stage.jobs()) == 1
    assert "message" not in stage.status()


async def test_a_job_is_found_again_if_the_operator_died_before_writing_the_status() -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    snapshot = stage.kube.find(SNAPSHOTS, NAMESPACE, NAME)
    assert snapshot is not None
    stage.kube.update(SNAPSHOTS, snapshot, lambda one: one.pop("status"))
    await stage.run()
    assert len(stage.jobs()) == 1
    stage.finish(message=RESULT, condition="Complete")
    await stage.run()
    assert stage.status()["phase"] == "Succeeded"


async def test_a_job_of_another_owner_is_not_used() -> None:
    stage = Stage()
    stage.add_cluster()
    stage.kube.put(
        JOBS,
        {
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": f"kvs-{NAME}", "namespace": NAMESPACE},
            "status": {"conditions": [{"type": "Complete", "status": "True"}]},
        },
    )
    assert await stage.run() is not None
    assert stage.status()["phase"] == "Pending"
    assert "belongs to another" in stage.status()["message"]
    stage.now_s += 601
    assert await stage.run() is None
    assert stage.status()["phase"] == "Failed"
    assert "belongs to another" in stage.status()["message"]


async def test_a_snapshot_that_was_deleted_and_made_again_waits_until_its_former_job_is_gone() -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    former, (job,) = stage.kube.find(SNAPSHOTS, NAMESPACE, NAME), stage.jobs()
    assert former is not None
    stage.kube.remove(SNAPSHOTS, former)
    again = {key: former["metadata"][key] for key in ("name", "namespace")}
    stage.kube.put(
        SNAPSHOTS, {**{key: former[key] for key in ("apiVersion", "kind", "spec")}, "metadata": again}
    )
    assert await stage.run() is not None
    stage.kube.remove(JOBS, job)
    await stage.run()
    stage.finish(message=RESULT, condition="Complete")
    await stage.run()
    assert stage.status()["phase"] == "Succeeded"


@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_a_snapshot_succeeds_although_a_sidecar_keeps_running(is_interrupted: bool) -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    stage.add_pod({"state": {"terminated": {"exitCode": 0, "message": RESULT}}}, has_sidecar=True)
    if is_interrupted:  # The operator died after it had written the status.
        snapshot = stage.kube.find(SNAPSHOTS, NAMESPACE, NAME)
        stage.kube.update(SNAPSHOTS, snapshot, lambda one: one["status"].update(phase="Succeeded"))
    assert await stage.run() is None
    assert stage.status()["phase"] == "Succeeded"
    assert is_interrupted or stage.status()["artifact"]["revision"] == 12
    assert stage.jobs() == []


async def test_an_agent_that_fails_beside_a_sidecar_gets_its_second_try() -> None:
    stage = Stage()
    stage.add_cluster()
    await stage.run()
    failure = {"state": {"terminated": {"exitCode": 1, "message": '{"error": "the proxy was not ready"}'}}}
    stage.add_pod(failure, has_sidecar=True)
    assert await stage.run() is not None
    assert all("deletionTimestamp" in pod["metadata"] for pod in stage.kube.all(PODS, NAMESPACE))
    stage.kube.update(JOBS, stage.jobs()[0], lambda one: one.update(status={"failed": 1}))
    assert await stage.run() is not None
    stage.add_pod(failure, "second", has_sidecar=True)
    assert await stage.run() is None
    assert (stage.status()["phase"], stage.status()["message"]) == ("Failed", "the proxy was not ready")
    assert stage.jobs() == []


@pytest.mark.parametrize("bound", [{"min": {"memory": "512Mi"}}, {"maxLimitRequestRatio": {"memory": "2"}}])
async def test_under_a_limit_range_the_agent_asks_for_what_members_were_granted(
    bound: dict[str, Any],
) -> None:
    stage = Stage()
    stage.add_cluster(resources={"requests": {"cpu": "2", "memory": "2Gi"}, "limits": {"memory": "4Gi"}})
    limits = [{"type": "Container", **bound}]
    stage.kube.put(
        LIMIT_RANGES, {"metadata": {"name": "l", "namespace": NAMESPACE}, "spec": {"limits": limits}}
    )
    await stage.run()
    resources = stage.jobs()[0]["spec"]["template"]["spec"]["containers"][0]["resources"]
    assert resources == {"requests": {"cpu": "100m", "memory": "2Gi"}, "limits": {"memory": "4Gi"}}


async def test_the_pod_takes_an_account_resources_labels_and_annotations() -> None:
    metadata = {"labels": {"team": "a"}, "annotations": {"linkerd.io/inject": "disabled"}}
    resources = {"limits": {"memory": "300Mi"}}
    stage = Stage(
        resources=resources, podTemplate={"metadata": metadata, "spec": {"serviceAccountName": "b"}}
    )
    stage.add_cluster()
    await stage.run()
    pod = stage.jobs()[0]["spec"]["template"]
    assert pod["metadata"]["labels"].items() >= {("team", "a"), ("kvcluster.dev/snapshot", NAME)}
    assert pod["metadata"]["annotations"] == metadata["annotations"]
    assert (pod["spec"]["serviceAccountName"], pod["spec"]["containers"][0]["resources"]) == ("b", resources)


async def test_a_snapshot_waits_for_the_advised_consent() -> None:
    stage = Stage(podTemplate={"spec": {"serviceAccountName": "cloud"}})
    stage.add_cluster(allowed="pvc://other")
    await stage.run()
    assert (stage.status()["phase"], stage.jobs()) == ("Pending", [])
    name, _, value = shlex.split(stage.status()["message"].partition("kubectl")[2])[-1].partition("=")
    assert (name, value) == (ALLOW_SNAPSHOTS, "pvc://other,pvc://backups,serviceaccount/cloud")
    stage.add_cluster(allowed=value)
    await stage.run()
    assert len(stage.jobs()) == 1


async def test_an_upgraded_installation_takes_the_snapshot_and_warns() -> None:
    stage = Stage()
    stage.consent = ConsentPolicy(is_enforced=False)
    stage.add_cluster(allowed="")
    await stage.run()
    assert len(stage.jobs()) == 1
    assert "consent.mode" in dict(stage.events())["NoConsent"]
