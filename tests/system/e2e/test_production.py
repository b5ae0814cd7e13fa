"""The manifest for production, with its guide's commands. Only the bucket is another."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.production import install_production

STEP_S = 300


@pytest.fixture
def prod(workload: Kubernetes) -> Iterator[Cluster]:
    yield Cluster(kubernetes=workload, name="prod")
    gone = ("delete", "--ignore-not-found", "--wait=false")
    workload.kubectl(*gone, "pod/orders", "kvuser/orders", "kvcluster/prod")
    workload.kubectl(*gone, "pvc", "-l", "kvcluster.dev/cluster=prod")


def test_the_manifest_serves_its_application_and_is_backed_up(
    prod: Cluster, workload: Kubernetes, bucket, environment, timeline, tmp_path: Path
):
    with timeline.step("production.yaml: Ready and backed up"):
        install_production(workload, bucket, tmp_path)

    command = ["kvctl", f"--dial-timeout={STEP_S}s", "put", "/orders/1", "paid"]
    pod = restricted_pod("orders", image=environment.node_image, command=command, node=None)
    pod["metadata"]["labels"] = {"app": "orders"}
    pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "kv", "mountPath": "/etc/kvcluster/client"}]
    pod["spec"]["volumes"] = [{"name": "kv", "secret": {"secretName": "orders"}}]
    pod["spec"]["restartPolicy"] = "OnFailure"
    workload.apply(pod)
    eventually("it writes", lambda: workload.get("pod", "orders")["status"]["phase"] == "Succeeded", STEP_S)
    eventually(
        "the columns are as the checklist says",
        lambda: {"AllGood", "<30s"} <= set(workload.kubectl("get", "kvcluster", "prod").split()),
        STEP_S,
    )
    assert prod.condition("Redundant")["status"] == "True"
    assert prod.schemes("client") == {"https"}
