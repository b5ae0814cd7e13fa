"""First installs and stuck clusters: what `kubectl get` says, and that its advice helps."""

import shlex
from collections.abc import Iterator

import pytest
from kvtest.e2e.application import own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually, run
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.restores import ask_for_restore, create_backed_up, value_in

pytestmark = [pytest.mark.nightly, pytest.mark.alone, pytest.mark.timeout(1200)]

DEFAULT_CLASS = "storageclass.kubernetes.io/is-default-class"


@pytest.fixture
def kubernetes(release, bucket) -> Iterator[Kubernetes]:
    with own_namespace("e2e-advice", bucket) as namespace:
        yield namespace


def follow_advice(cluster: Cluster, reason: str, storage_class: str = "") -> None:
    kubectl = cluster.kubernetes.kubectl
    eventually(f"it shows {reason}", lambda: reason in kubectl("get", "kvcluster", cluster.name), 240)
    (remedy,) = eventually(
        "advice", lambda: cluster.resource()["status"].get("advice", {}).get("remedies"), 60
    )
    print(kubectl("get", "kvclusters"), cluster.condition("Ready")["message"])
    run(tuple(shlex.split(remedy["command"].replace("<class>", storage_class))), timeout_s=180)


def test_a_cluster_without_a_default_class_is_corrected_by_an_edit(kubernetes: Kubernetes, faults):
    """``faults`` limits this to the lab: elsewhere, others may need the default class."""
    classes = (one["metadata"] for one in kubernetes.list("storageclasses"))
    (name,) = (one["name"] for one in classes if one.get("annotations", {}).get(DEFAULT_CLASS) == "true")
    kubernetes.kubectl("annotate", "storageclass", name, f"{DEFAULT_CLASS}=false", "--overwrite")
    try:
        cluster = Cluster(kubernetes=kubernetes, name="first")
        cluster.create(replicas=1, storage={"size": "1Gi"})
        eventually("there is a claim", lambda: kubernetes.find("pvc", "data-first-0"), 60)
        kubernetes.patch("kvcluster", "first", {"spec": {"storage": {"size": "2Gi"}}})
        follow_advice(cluster, "StorageClassMissing", name)
        cluster.wait_settled(1, 180)
        assert kubernetes.get("pvc", "data-first-0")["status"]["capacity"] == {"storage": "2Gi"}
    finally:
        kubernetes.kubectl("annotate", "storageclass", name, f"{DEFAULT_CLASS}=true", "--overwrite")


def test_blank_disks_get_the_backup(kubernetes: Kubernetes, bucket, environment):
    cluster = create_backed_up(kubernetes, "blank", bucket, 3)
    members = cluster.pods()
    kubernetes.patch("kvcluster", "blank", {"spec": {"hibernated": True}})
    eventually("the members stop", lambda: not cluster.pods(), 180)
    for name, member in members.items():
        wipe = ["sh", "-c", "rm -rf /volume/*"]
        pod = restricted_pod("wiper", image=environment.node_image, command=wipe, node=None)
        pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "data", "mountPath": "/volume"}]
        pod["spec"]["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": f"data-{name}"}}]
        pod["spec"] |= {"restartPolicy": "Never", "securityContext": member["spec"]["securityContext"]}
        kubernetes.apply(pod)
        eventually(
            "it is wiped", lambda: kubernetes.get("pod", "wiper")["status"]["phase"] == "Succeeded", 90
        )
        kubernetes.kubectl("delete", "pod", "wiper")
    kubernetes.patch("kvcluster", "blank", {"spec": {"hibernated": False}})
    follow_advice(cluster, "VolumesMissing")  # it turns autoRestore on
    cluster.wait_settled(3, 400)
    assert value_in(cluster) == "first"


def test_a_standby_follows_again_after_its_source_was_restored(kubernetes: Kubernetes, bucket):
    source, standby = (
        create_backed_up(kubernetes, "source", bucket, 1),
        Cluster(kubernetes=kubernetes, name="copy"),
    )
    spec = {"replicas": 1, "storage": {"size": "1Gi"}, "follow": {"endpoints": [f"http://{source.endpoint}"]}}
    standby.create(**spec)
    standby.wait_settled(1, 240)
    ask_for_restore(source)
    follow_advice(standby, "OtherHistory")
    standby.create(**spec)
    standby.wait_settled(1, 240)
    assert value_in(standby) == "first"


def test_members_join_although_unknown_names_get_no_answer(kubernetes: Kubernetes, faults):
    cluster = Cluster(kubernetes=kubernetes, name="offline")
    with faults.silent_name_server():
        cluster.create(replicas=3, storage={"size": "1Gi"}, tls={"managed": True})
        cluster.wait_settled(3, 300)
        kubernetes.patch("kvcluster", "offline", {"spec": {"replicas": 5}})
        cluster.wait_settled(5, 300)


def test_a_healthy_creation_is_quiet(kubernetes: Kubernetes):
    cluster = Cluster(kubernetes=kubernetes, name="quiet")
    cluster.create(replicas=3, storage={"size": "1Gi"}, tls={"managed": True}, auth={"managed": True})
    cluster.wait_settled(3, 300)
    described = kubernetes.kubectl("describe", "kvcluster", "quiet")
    print(described, len(described.splitlines()), "lines")
    events = [one for one in kubernetes.list("events") if one["involvedObject"]["kind"] == "KVCluster"]
    assert len(events) <= 12
    assert [one["message"] for one in events if one["type"] != "Normal"] == []
