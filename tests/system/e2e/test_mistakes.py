"""Ordinary commands that hurt a cluster. The operator repairs the damage, or names it and says what helps."""

from collections.abc import Iterator

import pytest
from kvtest.e2e.cluster import TOOLS_POD, Cluster
from kvtest.e2e.faults import Faults
from kvtest.e2e.kubernetes import Kubernetes, eventually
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


@pytest.fixture
def other(workload: Kubernetes, tools: None) -> Iterator[Cluster]:
    """A cluster for the test to create. It is deleted afterwards."""
    yield Cluster(kubernetes=workload, name="other")
    workload.kubectl("delete", "kvcluster", "other", timeout_s=TIMEOUT_S)
    workload.kubectl("delete", "pvc", "--selector=kvcluster.dev/cluster=other", timeout_s=TIMEOUT_S)


def wait_for_message(cluster: Cluster, kind: str, text: str) -> str:
    def read() -> str:
        message = cluster.condition(kind).get("message", "")
        return message if text in message else ""

    return eventually(f"{kind} mentions {text}", read, TIMEOUT_S)


def test_an_edited_selector_is_restored(cluster: Cluster, workload: Kubernetes):
    before = workload.get("service", "demo")["spec"]
    workload.patch("service", "demo", {"spec": {"selector": {"app": "other"}}})
    eventually("the selector is back", lambda: workload.get("service", "demo")["spec"] == before, 90)


def test_objects_that_a_backup_tool_has_orphaned_are_adopted(cluster: Cluster, workload: Kubernetes):
    objects = [("service", "demo"), ("service", "demo-peers"), ("serviceaccount", "demo"), ("pdb", "demo")]
    for kind, name in objects:
        workload.patch(kind, name, {"metadata": {"ownerReferences": None}})
    eventually(
        "all have their owner",
        lambda: all(workload.get(*one)["metadata"].get("ownerReferences") for one in objects),
        90,
    )


def test_a_pod_gets_its_label_back(cluster: Cluster, workload: Kubernetes):
    before = cluster.pod_uids()
    workload.kubectl("label", "pod", "demo-1", "kvcluster.dev/cluster-")
    eventually("the StatefulSet has the same pods", lambda: cluster.pod_uids() == before, 60)


@pytest.mark.nightly  # test_members.py restarts all pods, and tests/kvoperator/mistakes has this command
def test_kubectl_rollout_restart_replaces_all_pods(cluster: Cluster, workload: Kubernetes):
    before = cluster.pod_uids()
    workload.kubectl("rollout", "restart", "statefulset/demo")
    eventually("every pod is a new one", lambda: not before & cluster.pod_uids(), TIMEOUT_S)


def test_a_claim_deleted_under_its_pod_is_replaced(cluster: Cluster, workload: Kubernetes):
    workload.kubectl("delete", "pvc", "data-demo-2", timeout_s=TIMEOUT_S)


@pytest.mark.nightly
@pytest.mark.usefixtures("faults")  # only in the lab
def test_a_replaced_member_gets_a_volume_of_the_grown_size(
    other: Cluster, workload: Kubernetes, timeline: Timeline
):
    def requested() -> list[str]:
        claims = workload.list("pvc", "kvcluster.dev/cluster=other")
        return [claim["spec"]["resources"]["requests"]["storage"] for claim in claims]

    growing = {"metadata": {"name": "growing"}, "allowVolumeExpansion": True}
    workload.apply(workload.get("storageclass", "local-path") | growing)
    other.create(replicas=3, storage={"size": "1Gi", "storageClassName": "growing"})
    other.wait_settled(3, TIMEOUT_S)
    pods, member_id = other.pod_uids(), other.member_ids()["other-1"]
    with timeline.step("volumes grown from 1Gi to 100Gi"):
        workload.patch("kvcluster", "other", {"spec": {"storage": {"size": "100Gi"}}})
        eventually("all claims request the new size", lambda: requested() == ["100Gi"] * 3, TIMEOUT_S)
        # The lab's volumes are directories without a limit, and no driver reports their new size.
        grown = '--patch={"status": {"capacity": {"storage": "100Gi"}}}'
        for ordinal in range(3):
            workload.kubectl("patch", f"pvc/data-other-{ordinal}", "--subresource=status", grown)
        other.wait_settled(3, TIMEOUT_S)
    assert other.pod_uids() == pods
    with timeline.step("... and a member replaced"):
        other.annotate("replace-member", "other-1")
        eventually("it has a new ID", lambda: other.member_ids().get("other-1", member_id) != member_id, 120)
        other.wait_settled(3, TIMEOUT_S)
    volume = workload.get("pv", workload.get("pvc", "data-other-1")["spec"]["volumeName"])
    assert volume["spec"]["capacity"]["storage"] == "100Gi"


@pytest.mark.nightly
def test_a_learner_goes_on_copying_after_the_deadline(
    other: Cluster, workload: Kubernetes, faults: Faults, timeline: Timeline
):
    other.create(replicas=1, storage={"size": "1Gi"}, progressDeadlineSeconds=60)
    other.wait_settled(1, TIMEOUT_S)
    put = f"busybox head -c 1000000 /dev/urandom | etcdctl --endpoints {other.endpoint} put $key"
    fill = f"for key in $(busybox seq 80); do {put}; done"
    workload.execute(TOOLS_POD, "busybox", "sh", "-ec", fill, timeout_s=TIMEOUT_S)
    (leader,) = other.pod_uids()
    faults.throttle_pod(leader, "4mbit")  # so 80 MB take 160 s
    with timeline.step("a slow learner reported") as notes:
        other.scale(3)
        learner_id = eventually("there is a learner", lambda: other.member_ids().get("other-1"), 60)
        eventually("it is late", lambda: other.condition("Degraded")["reason"] == "DeadlineExceeded", 120)
        notes.append(other.condition("Degraded")["message"])
    pod = other.pods()["other-1"]
    assert pod["status"]["containerStatuses"][0]["started"], "the startup probe would end a long copy"
    faults.throttle_pod(leader, "10gbit")
    with timeline.step("... and promoted"):
        other.wait_settled(3, TIMEOUT_S)
    assert other.member_ids()["other-1"] == learner_id
    assert pod["metadata"]["uid"] in other.pod_uids()
    assert other.pods()["other-1"]["status"]["containerStatuses"][0]["restartCount"] == 0


@pytest.mark.nightly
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
    workload.kubectl("annotate", "kvcluster/demo", "look=now", "--overwrite")  # the next pass may be 15 s off
    wait_for_message(cluster, "Available", "spec.auth.secretName")
    login = ("--from-literal=username=root", "--from-literal=password=secret")
    workload.kubectl("create", "secret", "generic", "root", *login)
    workload.patch("kvcluster", "demo", {"spec": {"auth": {"secretName": "root"}}})
    cluster.wait_settled(3, TIMEOUT_S)
    cluster.etcdctl("--user=root:secret", "auth", "disable")
    workload.patch("kvcluster", "demo", {"spec": {"auth": {"managed": False, "secretName": None}}})
