"""Two more ways to install the operator. Each replaces the operator that the other tests share."""

import os
import subprocess
from collections.abc import Iterator

import pytest
import yaml
from kvnode import __version__
from kvtest.documents import ROOT
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually
from kvtest.e2e.release import CHART, Release
from release.charts import install_yaml

pytestmark = [pytest.mark.nightly, pytest.mark.alone]

#: Deleting these would delete the clusters of the other tests.
KEPT = ("Namespace", "CustomResourceDefinition")


@pytest.fixture
def demo_elsewhere(release: Release) -> Iterator[Cluster]:
    """A cluster's name in a new namespace. The shared operator is gone during the test."""
    kubernetes = Kubernetes(namespace="e2e-installs")
    release.uninstall()
    kubernetes.kubectl("create", "namespace", kubernetes.namespace)
    try:
        yield Cluster(kubernetes=kubernetes, name="demo")
    finally:
        release.uninstall()
        release.install()
        kubernetes.kubectl("delete", "namespace", kubernetes.namespace, timeout_s=200)


def write_and_read(cluster: Cluster) -> None:
    cluster.kubernetes.execute("demo-0", "kvctl", "put", "hello", "world")
    assert cluster.kubernetes.execute("demo-1", "kvctl", "get", "hello").split() == ["hello", "world"]


def manifests(release: Release) -> str:
    """A release's install.yaml if the tests run its images, or else one that names the tests' images."""
    if dist := os.environ.get("KVTEST_DIST"):
        return (ROOT / dist / "install.yaml").read_text()
    text = install_yaml(CHART, "helm")
    for name, image in (("operator", release.operator_image), ("node", release.node_image)):
        text = text.replace(f"kvcluster-{name}:{__version__}", image)
    return text


def test_install_yaml(release: Release, demo_elsewhere: Cluster):
    text, operator = manifests(release), release.kubernetes
    try:
        operator.kubectl("apply", "--server-side", "-f", "-", stdin=text)
        operator.kubectl("rollout", "status", "deployment/kvcluster", "--timeout=120s", timeout_s=130)
        eventually("an operator leads", release.is_led, 60)
        demo_elsewhere.create(replicas=3, storage={"size": "1Gi"})
        demo_elsewhere.wait_settled(3, 180)
        write_and_read(demo_elsewhere)
        assert "forbidden" not in release.logs().lower()
    finally:
        own = yaml.safe_dump_all(each for each in yaml.safe_load_all(text) if each["kind"] not in KEPT)
        operator.kubectl("delete", "--ignore-not-found", "-f", "-", stdin=own)
        release.take_crds_from("kubectl")


def test_make_local_cluster_with_images_that_the_nodes_have(release: Release, demo_elsewhere: Cluster):
    settings = {
        "NODE_IMAGE": release.node_image,
        "OPERATOR_IMAGE": release.operator_image,
        "NAMESPACE": demo_elsewhere.kubernetes.namespace,
    }
    subprocess.run([ROOT / "docs/tools/local-cluster"], env=os.environ | settings, check=True)
    write_and_read(demo_elsewhere)
