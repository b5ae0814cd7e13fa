"""The chart kvstore as a dependency: its refusals, an upgrade, backups, and a second installation."""

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from kvtest.documents import ROOT
from kvtest.e2e.kubernetes import CommandFailedError, JsonObject, Kubernetes, condition, eventually, run
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.timeline import Timeline
from kvtest.helm import CHARTS, guide_blocks, make_parent

GUIDE = "chart-for-a-cluster.md"


def helm(workload: Kubernetes, *arguments: object) -> str:
    return run(("helm", *map(str, arguments), "--namespace", workload.namespace), timeout_s=150)


@pytest.fixture(scope="module")
def parent(environment, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A chart with the guide's values and one member, and an application that has only its user's Secret."""
    values = yaml.safe_load(guide_blocks(GUIDE)[0])
    values |= {"enabled": True, "replicaCount": 1, "autoCompactionRetention": "1h", "prefix": "/shop/"}
    command = ["python", "-c", "import signal; signal.pause()"]
    pod = restricted_pod("{{ .Release.Name }}-shop", image=environment.node_image, command=command, node=None)
    pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "kv", "mountPath": "/etc/kvcluster/client"}]
    pod["spec"]["volumes"] = [{"name": "kv", "secret": {"secretName": "{{ .Release.Name }}-etcd-shop"}}]
    return make_parent(tmp_path_factory.mktemp("parent"), {"etcd": values}, pod=json.dumps(pod))


def test_helm_refuses_to_replace_etcd_or_to_monitor_without_the_crds(workload: Kubernetes, parent: Path):
    labels = {"app.kubernetes.io/name": "etcd"}
    pod = restricted_pod("etcd", image="etcd", command=None, node=None) | {"metadata": {"labels": labels}}
    template = {"metadata": pod["metadata"], "spec": pod["spec"]}
    spec = {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}
    workload.apply(
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "old-etcd"}, "spec": spec}
    )
    with pytest.raises(CommandFailedError, match="would stop it without moving its data"):
        helm(workload, "install", "old", parent)
    workload.kubectl("delete", "statefulset", "old-etcd")
    if "monitoring.coreos.com/v1" not in workload.kubectl("api-versions").split():
        with pytest.raises(CommandFailedError, match="lacks the CRDs of the Prometheus operator"):
            helm(
                workload,
                "install",
                "no",
                CHARTS / "kvcluster",
                "--dry-run=server",
                "--set=monitoring.enabled=true",
            )


@pytest.fixture
def cleanup(workload: Kubernetes) -> Iterator[None]:
    """Each test has a release of its own, so nothing has to wait for the deletion."""
    yield
    helm(workload, "uninstall", "app", "kept", "--ignore-not-found")
    left = ("pvc/data-app-etcd-0", "secret/app-etcd-root")
    left += ("pvc/data-kept-etcd-0", "secret/kept-etcd-root", "pvc/kept-backups")
    workload.kubectl("delete", *left, "--ignore-not-found", "--wait=false")


def kvctl(workload: Kubernetes, pod: str, *arguments: str) -> str:
    def call() -> str:
        return workload.execute(pod, "kvctl", *arguments)

    return eventually("the application's kvctl works", call, 150).strip()


@pytest.mark.nightly
@pytest.mark.usefixtures("cleanup")
def test_an_application_gets_its_store_and_an_upgrade_changes_nothing(
    workload: Kubernetes, parent: Path, timeline: Timeline
):
    with timeline.step("a chart that depends on kvstore, until its application has written"):
        helm(workload, "install", "app", parent)
        assert kvctl(workload, "app-shop", "put", "/shop/a", "1") == "OK"
    with pytest.raises(CommandFailedError, match="permission denied"):
        workload.execute("app-shop", "kvctl", "put", "/other", "1")

    before = workload.get("kvcluster", "app-etcd")["metadata"]["generation"]
    helm(workload, "upgrade", "app", parent)
    assert workload.get("kvcluster", "app-etcd")["metadata"]["generation"] == before


@pytest.mark.nightly
@pytest.mark.timeout(600)
@pytest.mark.usefixtures("cleanup")
def test_data_and_backups_outlive_an_uninstall(workload: Kubernetes, parent: Path):
    def shown(name: str) -> JsonObject:
        return condition(workload.get("kvcluster", "kept-etcd"), name)

    def backups() -> tuple[str, int]:
        eventually("backups work", lambda: shown("BackupReady").get("reason") == "BackedUp", 150)
        status = workload.get("kvcluster", "kept-etcd")["status"]["backup"]
        return status["location"], status["earliestRevision"]

    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    workload.apply(
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": "kept-backups"},
            "spec": claim,
        }
    )
    backup = {"continuous": True, "target": {"pvc": {"claimName": "{{ .Release.Name }}-backups"}}}
    install = ("install", "kept", parent, f"--set-json=etcd.backup={json.dumps(backup)}")
    helm(workload, *install)
    assert kvctl(workload, "kept-shop", "put", "/shop/a", "kept") == "OK"
    before = backups()

    helm(workload, "uninstall", "kept", "--wait", "--timeout=120s")
    workload.kubectl("wait", "pod/kept-etcd-0", "--for=delete", "--timeout=90s", timeout_s=100)
    helm(workload, *install)
    assert kvctl(workload, "kept-shop", "get", "/shop/a", "--print-value-only") == "kept"
    assert backups() == before


@pytest.mark.nightly
def test_the_commands_of_the_guide_work(workload: Kubernetes, tmp_path: Path):
    (tmp_path / "store-values.yaml").write_text(guide_blocks(GUIDE)[0])
    (tmp_path / "charts").symlink_to(ROOT / "charts")
    commands = re.sub(r"(?m)^(helm|kubectl) ", rf"\1 -n {workload.namespace} ", guide_blocks(GUIDE, "sh")[0])
    output = run(("bash", "-ec", f"cd {shlex.quote(str(tmp_path))}\n{commands}"), timeout_s=400)
    assert f"https://demo-kvstore.{workload.namespace}.svc:2379" in output
    assert "The Secret demo-kvstore-shop has" in output
    helm(workload, "uninstall", "demo")
    workload.kubectl("delete", "pvc", "-l", "kvcluster.dev/cluster=demo-kvstore", "--wait=false")
