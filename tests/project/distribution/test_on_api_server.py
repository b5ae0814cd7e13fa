"""install.yaml and `make local-cluster`, with a real kube-apiserver."""

import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml
from kvnode import __version__
from kvtest.documents import ROOT
from kvtest.operator.apiserver import BINARIES, ApiServer
from kvtest.waiting import wait_until
from release.charts import NAMESPACE, build_charts
from release.settings import Release
from release.tools import run

pytestmark = [pytest.mark.outside, pytest.mark.slow, pytest.mark.nightly]

REGISTRY = "127.0.0.1:5000/team"


def test_install_yaml_installs_the_operator_in_one_pass(
    empty_kubernetes: ApiServer, need: Callable[[str], str], tmp_path: Path
) -> None:
    need("helm"), need("oras")
    build_charts(Release(dist=tmp_path, work=tmp_path, registry=REGISTRY))
    file = tmp_path / "install.yaml"
    assert "helm.sh" not in file.read_text()

    def kubectl(*arguments: str | Path) -> str:
        options = (f"--kubeconfig={empty_kubernetes.kubeconfig()}", f"--cache-dir={tmp_path / 'cache'}")
        return run(BINARIES / "kubectl", *options, *arguments)

    applied = kubectl("apply", "--server-side", "-f", file, "-o", "name").split()
    assert {f"customresourcedefinition.apiextensions.k8s.io/{crd.stem}" for crd in ROOT.glob("crds/*")} < set(
        applied
    )
    assert not [name for name in applied if name.startswith("pod/")], "helm's test is no part of it"
    # Without --server-side, kubectl copies each object into an annotation, which may have 256 KiB.
    kubectl("apply", "-f", file)

    _, deployment = empty_kubernetes.request(
        "GET", f"/apis/apps/v1/namespaces/{NAMESPACE}/deployments/kvcluster"
    )
    pod = deployment["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    security = pod["securityContext"] | container["securityContext"]
    assert security["runAsNonRoot"]
    assert not {"runAsUser", "runAsGroup", "fsGroup"} & set(security), "OpenShift refuses these"
    assert container["image"] == f"{REGISTRY}/kvcluster-operator:{__version__}"
    assert {
        "name": "KVOPERATOR_NODE_IMAGE",
        "value": f"{REGISTRY}/kvcluster-node:{__version__}",
    } in container["env"]

    def is_allowed() -> bool:
        asked = {"verb": "watch", "group": "kvcluster.dev", "resource": "kvclusters"}
        user = f"system:serviceaccount:{NAMESPACE}:{pod['serviceAccountName']}"
        review = {"spec": {"user": user, "resourceAttributes": asked}}
        path = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
        return empty_kubernetes.request("POST", path, review)[1]["status"]["allowed"]

    wait_until(is_allowed, what="the operator may watch KVClusters")
    demo = {
        "apiVersion": "kvcluster.dev/v1beta1",
        "kind": "KVCluster",
        "metadata": {"name": "demo"},
        "spec": {},
    }
    path = "/apis/kvcluster.dev/v1beta1/namespaces/default/kvclusters"
    wait_until(lambda: empty_kubernetes.request("POST", path, demo)[0] == 201, what="a KVCluster is accepted")


def local_cluster(server: ApiServer, folder: Path, context: dict, **settings: str) -> str:
    """Run the script until it fails, and return its errors.

    Docker and the loaders need an engine, so they are stand-ins. A loader prints its arguments and fails.
    """
    programs = {name: f'echo {name} "$@" >&2; exit 1' for name in ("kind", "k3d", "minikube")}
    programs["docker"] = '[ "$1" != image ] || echo sha256:0123456789abcdef'
    for name, script in programs.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    config = json.loads(server.kubeconfig().read_text())
    config["contexts"][0]["name"] = config["current-context"] = context["name"]
    config["contexts"][0]["context"]["extensions"] = context.get("extensions", [])
    (folder / "kubeconfig").write_text(yaml.safe_dump(config))
    settings |= {
        "PATH": f"{folder}:{BINARIES}:{os.environ['PATH']}",
        "KUBECONFIG": str(folder / "kubeconfig"),
    }
    script = ROOT / "docs/tools/local-cluster"
    done = subprocess.run([script], env=os.environ | settings, capture_output=True, text=True)
    assert done.returncode == 1
    return done.stderr


MINIKUBE = [{"name": "context_info", "extension": {"provider": "minikube.sigs.k8s.io"}}]


@pytest.mark.parametrize(
    ("context", "expected"),
    [
        ({"name": "kind-my-lab"}, "kind load image-archive --name my-lab /"),
        ({"name": "k3d-k3s-default"}, "k3d image import --cluster k3s-default /"),
        ({"name": "kind-of-big", "extensions": MINIKUBE}, "minikube --profile kind-of-big image load /"),
        (
            {"name": "production"},
            "kvcluster: kubectl's context production is not one of kind, k3d or minikube",
        ),
    ],
    ids=["kind", "k3d", "minikube", "other"],
)
def test_the_context_chooses_how_images_are_loaded(
    empty_kubernetes: ApiServer, tmp_path: Path, context: dict, expected: str
) -> None:
    assert local_cluster(empty_kubernetes, tmp_path, context).startswith(expected)


def test_ready_images_need_both_names_and_tags(empty_kubernetes: ApiServer, tmp_path: Path) -> None:
    images = {"NODE_IMAGE": "localhost:5000/node", "OPERATOR_IMAGE": "localhost:5000/operator:1"}
    assert "each to REPOSITORY:TAG" in local_cluster(empty_kubernetes, tmp_path, {"name": "other"}, **images)
