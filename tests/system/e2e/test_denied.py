"""The manifest for production in a namespace that denies all connections, with the policies of the guide."""

import re
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest
import yaml
from kvtest.e2e.application import Application, own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.production import backup_target, drill_commands, install_production, plugin_in
from kvtest.e2e.snapshots import assert_no_job_pod_failed, finished_status, request_snapshot
from kvtest.helm import guide_blocks

pytestmark = [pytest.mark.nightly, pytest.mark.usefixtures("firewall")]

HOME, TENANT = "e2e-denied", "e2e-denied-shop"
STEP_S = 300
DENY_ALL = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "deny-all"},
    "spec": {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]},
}
OPERATOR = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kvcluster-system"}}}
ADMIT_OPERATOR = DENY_ALL | {
    "metadata": {"name": "admit-operator"},
    "spec": {"podSelector": {}, "ingress": [{"from": [OPERATOR]}]},
}


def guides_policies(bucket: JsonObject) -> list[JsonObject]:
    """The policies for the cluster and for its application, with the lines marked CHANGE changed."""
    (text,) = (block for block in guide_blocks("network.md") if "Egress" in block)
    text = text.replace("port: 443}", f"port: {urlsplit(bucket['endpoint']).port}}}")
    return list(yaml.safe_load_all(text.replace("name: databases}", f"name: {HOME}}}")))


@pytest.fixture(scope="module")
def prod(release, bucket, tmp_path_factory) -> Iterator[Cluster]:
    with own_namespace(HOME, bucket) as kubernetes:
        kubernetes.apply(DENY_ALL, *guides_policies(bucket))
        install_production(kubernetes, bucket, tmp_path_factory.mktemp("denied"))
        yield Cluster(kubernetes=kubernetes, name="prod")


def test_an_application_a_snapshot_and_the_drill_work(prod: Cluster, environment, timeline, tmp_path):
    kubernetes = prod.kubernetes
    application = Application(kubernetes, environment.node_image, user="orders")
    with timeline.step("everything denied: an application, a snapshot and the drill") as notes:
        application.start()
        application.kvctl("put", "/orders/drilled", "1")
        request_snapshot(kubernetes, "denied", cluster="prod", target=backup_target(prod))
        status = finished_status(kubernetes, "denied", STEP_S)
        assert status["phase"] == "Succeeded", status
        assert_no_job_pod_failed(kubernetes)
        eventually(
            "the key is archived",
            lambda: prod.resource()["status"]["backup"]["latestRevision"] >= status["artifact"]["revision"],
            STEP_S,
        )
        done = plugin_in(kubernetes, tmp_path).shell(drill_commands())
        assert (done.code, "/orders/drilled" in done.text) == (0, True), done
        assert application.check(notes)["failed"] == 0
    application.stop()


def test_a_tenant_works_from_a_namespace_that_denies_everything_too(prod: Cluster, bucket, environment):
    prod.kubernetes.patch("kvcluster", "prod", {"spec": {"grants": [{"namespace": TENANT}]}})
    with own_namespace(TENANT, bucket) as tenant:
        tenant.apply(DENY_ALL, guides_policies(bucket)[-1])
        user = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVUser", "metadata": {"name": "orders"}}
        tenant.apply(user | {"spec": {"clusterRef": {"name": "prod", "namespace": HOME}}})
        tenant.kubectl("wait", "kvuser/orders", "--for=condition=Ready", "--timeout=180s", timeout_s=190)
        application = Application(tenant, environment.node_image, user="orders")
        application.start(prefix=tenant.get("kvuser", "orders")["status"]["prefix"])
        assert application.check([])["failed"] == 0


def wait_for_cause(cluster: Cluster, cause: str) -> None:
    try:
        eventually(
            f"Ready says: {cause}",
            lambda: re.search(cause, cluster.condition("Ready").get("message", "")),
            55,
        )
    finally:
        print(cluster.condition("Ready"))


def test_members_that_may_not_connect_say_so(prod: Cluster, bucket):
    kubernetes: Kubernetes = prod.kubernetes
    policy, _ = guides_policies(bucket)
    kubernetes.kubectl("delete", "networkpolicy", policy["metadata"]["name"])
    kubernetes.kubectl("delete", "pod", "prod-1", timeout_s=STEP_S)
    eventually(
        "it runs again", lambda: kubernetes.get("pod", "prod-1")["status"]["phase"] == "Running", STEP_S
    )
    # kube-router filters a new pod only after a short delay. Connections opened before then stay open.
    wait_for_cause(prod, "prod-1 can't reach prod-|prod-[02] can't reach prod-1")

    # Because of that delay, new-0 must also refuse incoming connections from new-1.
    kubernetes.apply(ADMIT_OPERATOR)
    new = Cluster(kubernetes=kubernetes, name="new")
    new.create(replicas=3, storage={"size": "1Gi"})
    eventually("it has a learner", lambda: new.resource().get("status", {}).get("learners"), STEP_S)
    wait_for_cause(new, "new-1 can't reach any other member")

    kubernetes.apply(policy)
    kubernetes.patch("kvcluster", "new", {"spec": {"networkPolicy": {"allowedClients": []}}})
    for cluster in (prod, new):
        cluster.wait_settled(3, STEP_S)
