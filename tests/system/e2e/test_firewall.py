"""Who gets in and who doesn't, where NetworkPolicies are enforced."""

from collections.abc import Iterator

import pytest
from kvtest.e2e.application import own_namespace
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.production import install_production

pytestmark = [pytest.mark.nightly, pytest.mark.usefixtures("firewall")]

STEP_S = 300
SCRAPERS = Kubernetes(namespace="monitoring")
CLIENT, PEER, METRICS = 2379, 2380, 2381


@pytest.fixture(scope="module")
def home(release, bucket) -> Iterator[Kubernetes]:
    with own_namespace("e2e-firewall", bucket) as kubernetes, own_namespace(SCRAPERS.namespace, bucket):
        yield kubernetes


def start_visitor(kubernetes: Kubernetes, name: str, image: str, **labels: str) -> tuple[Kubernetes, str]:
    pod = restricted_pod(name, image=image, command=None, node=None)
    pod["metadata"]["labels"] = labels
    eventually("pods can be made", lambda: kubernetes.find("serviceaccount", "default"), 60)
    kubernetes.apply(pod)
    kubernetes.kubectl("wait", f"pod/{name}", "--for=condition=Ready", "--timeout=100s", timeout_s=110)
    return kubernetes, name


def assert_reaches(visitor: tuple[Kubernetes, str], cluster: Cluster, ports: set[int]) -> None:
    """The visitor can connect to these ports of every pod of the cluster that has them, and to no others."""
    kubernetes, name = visitor
    pods = cluster.kubernetes.list("pods", "app.kubernetes.io/part-of=kvcluster")
    listening = {
        (pod["status"]["podIP"], port["containerPort"])
        for pod in pods
        if pod["metadata"]["name"].startswith(f"{cluster.name}-")
        for port in pod["spec"]["containers"][0]["ports"]
    }
    assert {port for _, port in listening} >= {CLIENT, PEER, METRICS}
    knocks = (
        f"busybox nc -w 2 {host} {port} -e /bin/busybox true && echo {host} {port}"
        for host, port in listening
    )
    script = "; ".join([*knocks, "true"])
    wanted = {f"{host} {port}" for host, port in listening if port in ports}
    # The firewall needs a moment for a new pod.
    eventually(
        f"{name} reaches exactly {wanted}",
        lambda: set(kubernetes.execute(name, "busybox", "sh", "-c", script).splitlines()) == wanted,
        60,
    )


def test_the_default_policy_closes_only_the_peer_port(home: Kubernetes, tools_image: str):
    cluster = Cluster(kubernetes=home, name="open")
    cluster.create(replicas=1, storage={"size": "1Gi"})
    cluster.wait_settled(1, STEP_S)
    for kubernetes in (home, SCRAPERS):
        assert_reaches(start_visitor(kubernetes, "anybody", tools_image), cluster, {CLIENT, METRICS})
    home.kubectl("delete", "kvcluster", "open", "--wait=false")


def test_the_manifest_for_production_admits_only_those_that_it_lists(
    home: Kubernetes, tools_image: str, bucket, tmp_path
):
    install_production(home, bucket, tmp_path)
    prod = Cluster(kubernetes=home, name="prod")
    assert_reaches(start_visitor(home, "outsider", tools_image), prod, set())
    assert_reaches(start_visitor(home, "orders", tools_image, app="orders"), prod, {CLIENT})
    # The application's label counts only in the cluster's namespace.
    assert_reaches(start_visitor(SCRAPERS, "scraper", tools_image, app="orders"), prod, {METRICS})
