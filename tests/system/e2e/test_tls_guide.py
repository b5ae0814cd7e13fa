"""The manifests and commands of the guide on TLS and users."""

import subprocess
from pathlib import Path

import pytest
import yaml
from kvtest.documents import blocks
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes

pytestmark = pytest.mark.nightly


def test_the_guide_works(workload: Kubernetes, tmp_path: Path):
    cluster = Cluster(kubernetes=workload, name="guide")
    for block in blocks("sh", "yaml"):
        if (
            block.document != "docs/guides/tls.md" or "cert-manager.io" in block.text
        ):  # see test_cert_manager.py
            continue
        text = block.text.replace("demo", cluster.name).replace(".default.", f".{workload.namespace}.")
        if block.language == "yaml":
            workload.kubectl("delete", "kvcluster", cluster.name, "--ignore-not-found", timeout_s=200)
            storage = {"size": "1Gi", "retention": {"whenDeleted": "Delete"}}
            cluster.create(**yaml.safe_load(text)["spec"], replicas=1, storage=storage)
        else:
            script = text.replace("kubectl ", f"kubectl -n {workload.namespace} ")
            subprocess.run(["bash", "-eo", "pipefail", "-c", script], cwd=tmp_path, check=True)
        cluster.wait_settled(1, 240)
    assert "BEGIN CERTIFICATE" in (tmp_path / "ca.crt").read_text()
    assert cluster.schemes("client") == {"http", "https"}
    workload.kubectl("delete", "kvcluster", cluster.name, "--wait=false")
