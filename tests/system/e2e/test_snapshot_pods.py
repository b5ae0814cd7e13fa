"""An encrypted snapshot under a LimitRange, one beside a sidecar, and a restore as GitOps does it."""

import json
from collections.abc import Iterator

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.snapshots import finished_status, request_snapshot
from kvtools.stores import Key

SPEC = {
    "replicas": 1,
    "storage": {"size": "1Gi", "retention": {"whenDeleted": "Delete"}},
    "resources": {"requests": {"memory": "256Mi"}},
}


def core(kind: str, **fields: object) -> JsonObject:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": "backup"}, **fields}


@pytest.fixture
def source(workload: Kubernetes, tools: None) -> Iterator[Cluster]:
    workload.apply(
        core("LimitRange", spec={"limits": [{"type": "Container", "min": {"memory": "200Mi"}}]}),
        core("Secret", stringData={"key": Key.generate().text}),
        core("ServiceAccount"),
    )
    cluster = Cluster(kubernetes=workload, name="plain")
    try:
        cluster.create(**SPEC)
        cluster.wait_settled(1, 120)
        yield cluster
    finally:
        workload.kubectl("delete", "limitrange", "backup")
        workload.kubectl("delete", "kvcluster", "plain", "unpacked", "--ignore-not-found", "--wait=false")


def request_with_sidecar(workload: Kubernetes, model: JsonObject, target: JsonObject) -> None:
    """Play a mesh's injector. The KVSnapshot names no real cluster, so the operator makes no Job itself."""
    request_snapshot(workload, "meshed", cluster="absent", target=target)
    uid = workload.get("kvsnapshot", "meshed")["metadata"]["uid"]
    pod = json.loads(json.dumps(model["spec"]["template"]["spec"]).replace("/packed-", "/meshed-"))
    pod["containers"].insert(
        0, {**pod["containers"][0], "name": "proxy", "command": ["sleep"], "args": ["600"]}
    )
    pod["terminationGracePeriodSeconds"] = 1
    labels = {**model["metadata"]["labels"], "kvcluster.dev/snapshot": "meshed"}
    owner = {**model["metadata"]["ownerReferences"][0], "name": "meshed", "uid": uid}
    workload.apply(
        {
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": "kvs-meshed", "labels": labels, "ownerReferences": [owner]},
            "spec": {"backoffLimit": 1, "template": {"metadata": {"labels": labels}, "spec": pod}},
        }
    )


def test_snapshots_finish_in_a_strict_namespace_and_are_restored(source: Cluster, bucket: JsonObject):
    workload = source.kubernetes
    source.etcdctl("put", "hello", "world")
    target = {"s3": bucket, "compression": "Zstd", "encryption": {"secretName": "backup"}}
    request_snapshot(workload, "packed", cluster=source.name, target=target)
    status = finished_status(workload, "packed")
    assert status["phase"] == "Succeeded", status
    assert status["artifact"]["uri"].endswith(".snapshot.zst.age")

    request_with_sidecar(workload, workload.get("job", "kvs-packed"), target)
    restored = Cluster(kubernetes=workload, name="unpacked")
    restore = {"snapshotRef": {"name": "packed"}, "bumpRevision": 1000, "serviceAccountName": "backup"}
    restored.create(**SPEC, bootstrap={"restore": restore})
    first = eventually("the restore has a pod", lambda: workload.find("pod", "unpacked-0"), 120)
    assert first["spec"]["serviceAccountName"] == "backup"
    assert finished_status(workload, "meshed")["phase"] == "Succeeded"
    eventually("the sidecar is gone", lambda: not workload.list("pods", "kvcluster.dev/snapshot=meshed"), 60)

    restored.wait_settled(1, 120)
    assert restored.pods()["unpacked-0"]["spec"]["serviceAccountName"] == "unpacked", "it has given it back"
    pods = restored.pod_uids()
    restored.create(**SPEC)
    restored.wait_settled(1, 60)
    assert "bootstrap" not in restored.resource()["spec"]
    answer = json.loads(restored.etcdctl("get", "hello", "-w", "json"))
    assert (answer["count"], answer["header"]["revision"]) == (1, status["artifact"]["revision"] + 1000)
    assert restored.pod_uids() == pods
