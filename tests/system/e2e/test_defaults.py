"""A new cluster's defaults, its node port and additions to its pod, in a namespace that makes it hard."""

import json
from collections.abc import Iterator

import pytest
from kvtest.e2e.cluster import TOOLS_POD, Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually

TIMEOUT_S = 240
GIB = 2**30


@pytest.fixture
def shop(workload: Kubernetes, tools: None, faults: object) -> Iterator[Cluster]:
    """A cluster to create, whose name an application's account has. Its volumes can grow only in the lab."""
    limits = [{"type": "Container", "default": {"memory": "250Mi"}}]  # less than members request
    named = {"apiVersion": "v1", "metadata": {"name": "shop"}}
    growing = {"metadata": {"name": "shop"}, "allowVolumeExpansion": True}
    workload.apply(
        {**named, "kind": "ServiceAccount"},
        {**named, "kind": "ConfigMap", "data": {"note": "mounted"}},
        {**named, "kind": "LimitRange", "spec": {"limits": limits}},
        workload.get("storageclass", "local-path") | growing,
    )
    yield Cluster(kubernetes=workload, name="shop")
    kinds = "kvcluster,limitrange,configmap,serviceaccount,storageclass,rolebinding"
    workload.kubectl("delete", kinds, "shop", "--ignore-not-found", timeout_s=TIMEOUT_S)
    workload.kubectl("delete", "pvc", "--selector=kvcluster.dev/cluster=shop", "--wait=false")


def test_a_new_cluster_fits_in_is_reached_and_follows_its_volume(shop: Cluster, workload: Kubernetes):
    extras = {
        "env": [{"name": "NOTE", "value": "/etc/notes/note"}],
        "volumes": [{"name": "notes", "configMap": {"name": "shop"}}],
        "volumeMounts": [{"name": "notes", "mountPath": "/etc/notes"}],
    }
    storage = {"size": "1Gi", "storageClassName": "shop"}
    shop.create(replicas=1, storage=storage, service={"type": "NodePort"}, podTemplate={"spec": extras})
    shop.wait_settled(1, TIMEOUT_S)
    pod = shop.pods()["shop-0"]

    workload.kubectl("create", "rolebinding", "shop", "--clusterrole=view", "--user=ann")
    eventually("a viewer sees it", lambda: "shop" in workload.kubectl("get", "kvc", "--as=ann"), 60)
    workload.patch("kvcluster", "shop", {"spec": {"commonMetadata": {"labels": {"team": "shop"}}}})
    selector = "--selector=kvcluster.dev/cluster=shop,team!=shop"
    unlabelled = (
        "get",
        "pods,pvc,services,statefulsets",
        "-o=name",
        selector,
    )
    eventually("all objects have the label", lambda: not workload.kubectl(*unlabelled).strip(), TIMEOUT_S)
    shop.wait_settled(1, TIMEOUT_S)

    assert pod["spec"]["containers"][0]["resources"]["requests"] == {"cpu": "100m", "memory": "250Mi"}
    read = "import os; print(open(os.environ['NOTE']).read())"
    assert workload.execute("shop-0", "python", "-c", read).strip() == "mounted"

    port = workload.get("service", "shop")["spec"]["ports"][0]["nodePort"]
    etcdctl = ("etcdctl", "--endpoints", f"{pod['status']['hostIP']}:{port}")

    def quota() -> int:
        shown = workload.execute(TOOLS_POD, *etcdctl, "endpoint", "status", "-w", "json")
        return json.loads(shown)[0]["Status"]["dbSizeQuota"]

    eventually("the node port answers with the quota", lambda: quota() == GIB // 3, TIMEOUT_S)
    workload.patch("kvcluster", "shop", {"spec": {"storage": {"size": "6Gi"}}})
    # The lab's volumes are directories without a limit, and no driver reports their new size.
    grown = '--patch={"status": {"capacity": {"storage": "6Gi"}}}'

    def requested() -> str:
        return workload.get("pvc", "data-shop-0")["spec"]["resources"]["requests"]["storage"]

    eventually("the claim requests the new size", lambda: requested() == "6Gi", TIMEOUT_S)
    workload.kubectl("patch", "pvc/data-shop-0", "--subresource=status", grown)
    eventually("the quota has risen", lambda: quota() == 2 * GIB, TIMEOUT_S)
    assert shop.pod_uids() == {pod["metadata"]["uid"]}
