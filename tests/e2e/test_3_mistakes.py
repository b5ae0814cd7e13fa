"""Ordinary commands that hurt a cluster. The operator repairs the damage, or names it and says what helps."""

import shlex
from collections.abc import Iterator

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually, run
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.writer import Writer

TIMEOUT_S = 180


@pytest.fixture
def cluster(
    settled: Cluster, writer: Writer, timeline: Timeline, request: pytest.FixtureRequest
) -> Iterator[Cluster]:
    """``demo``. After the test, it must be as specified and have all acknowledged writes."""
    writer.restart_pause()
    with timeline.step(request.node.name.removeprefix("test_").replace("_", " ")) as notes:
        yield settled
        settled.wait_settled(3, TIMEOUT_S)
        notes.append(f"longest pause {writer.progress().longest_pause_s:.1f} s")
    writer.assert_writes()
    writer.assert_nothing_lost()


def wait_for_message(cluster: Cluster, kind: str, text: str) -> str:
    def read() -> str:
        message = cluster.condition(kind).get("message", "")
        return message if text in message else ""

    return eventually(f"{kind} mentions {text}", read, TIMEOUT_S)


def test_an_edited_selector_is_restored(cluster: Cluster, workload: Kubernetes):
    before = workload.get("service", "demo")["spec"]
    workload.patch("service", "demo", {"spec": {"selector": {"app": "other"}}})
    eventually("the selector is back", lambda: workload.get("service", "demo")["spec"] == before, 30)


def test_a_pod_gets_its_label_back(cluster: Cluster, workload: Kubernetes):
    before = cluster.pod_uids()
    workload.kubectl("label", "pod", "demo-1", "kvcluster.dev/cluster-")
    eventually("the StatefulSet has the same pods", lambda: cluster.pod_uids() == before, 60)


def test_kubectl_rollout_restart_replaces_all_pods(cluster: Cluster, workload: Kubernetes):
    before = cluster.pod_uids()
    workload.kubectl("rollout", "restart", "statefulset/demo")
    eventually("every pod is a new one", lambda: not before & cluster.pod_uids(), TIMEOUT_S)


def test_a_claim_deleted_under_its_pod_is_replaced(cluster: Cluster, workload: Kubernetes):
    workload.kubectl("delete", "pvc", "data-demo-2", timeout_s=TIMEOUT_S)


def test_the_advice_helps_if_volumes_can_not_grow(cluster: Cluster, workload: Kubernetes):
    storage_class = workload.get("pvc", "data-demo-0")["spec"]["storageClassName"]
    if workload.get("storageclass", storage_class).get("allowVolumeExpansion"):
        pytest.skip("volumes of this class can grow")
    before = cluster.pod_uids()
    workload.patch("kvcluster", "demo", {"spec": {"storage": {"size": "2Gi"}}})
    message = wait_for_message(cluster, "StorageReady", "can't grow")
    run(tuple(shlex.split(message[message.index("kubectl") :])), timeout_s=30)
    wait_for_message(cluster, "StorageReady", "3 volumes are bound")
    cluster.wait_settled(3, TIMEOUT_S)
    eventually("the StatefulSet has the same pods", lambda: cluster.pod_uids() == before, 30)


def test_a_quota_that_refuses_a_claim_is_named(cluster: Cluster, workload: Kubernetes):
    workload.kubectl("create", "quota", "claims", "--hard=persistentvolumeclaims=3")
    eventually("the quota counts", lambda: workload.get("quota", "claims")["status"].get("used"), 30)
    cluster.scale(5)
    wait_for_message(cluster, "StorageReady", "exceeded quota: claims")
    cluster.scale(3)
    cluster.wait_settled(3, TIMEOUT_S)
    workload.kubectl("delete", "quota", "claims")


def test_the_operator_asks_for_a_password_and_uses_it(cluster: Cluster, workload: Kubernetes):
    cluster.etcdctl("user", "add", "root:secret")
    cluster.etcdctl("auth", "enable")
    wait_for_message(cluster, "Available", "spec.auth.secretName")
    login = ("--from-literal=username=root", "--from-literal=password=secret")
    workload.kubectl("create", "secret", "generic", "root", *login)
    workload.patch("kvcluster", "demo", {"spec": {"auth": {"secretName": "root"}}})
    cluster.wait_settled(3, TIMEOUT_S)
    cluster.etcdctl("--user=root:secret", "auth", "disable")
    workload.patch("kvcluster", "demo", {"spec": {"auth": None}})
