"""An upgrade of the chart limits the operator to two namespaces, without cluster-wide permissions."""

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually
from kvtest.e2e.release import Release
from kvtest.e2e.timeline import Timeline


@pytest.fixture(autouse=True)
def all_namespaces_afterwards(release: Release):
    yield
    release.install()


@pytest.mark.alone
def test_an_operator_can_be_limited_to_some_namespaces(
    release: Release, workload: Kubernetes, tools: None, timeline: Timeline
):
    small = Cluster(kubernetes=workload, name="small")
    with timeline.step("KVCluster of one member, Available"):
        small.create(replicas=1, storage={"size": "1Gi"})
        small.wait_available(120)
    small.wait_settled(1, 90)
    row = ("get", "kvcluster", "small", "--no-headers")
    shown = {"SingleNode", "Nothing", "All"}
    eventually("kubectl get shows the risks", lambda: shown <= set(workload.kubectl(*row).split()), 60)
    uid = small.pods()["small-0"]["metadata"]["uid"]

    with timeline.step("helm upgrade to two namespaces"):
        release.install(f"watchNamespaces={{default,{workload.namespace}}}")
    assert not release.watches_all_namespaces()
    with timeline.step("... which scales 1 -> 3"):
        small.scale(3)
        small.wait_settled(3, 180)
    assert small.pods()["small-0"]["metadata"]["uid"] == uid, "an upgrade must not restart members"
    assert "forbidden" not in release.logs().lower()
