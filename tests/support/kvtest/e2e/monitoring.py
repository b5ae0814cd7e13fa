"""The Prometheus operator, kube-state-metrics and a Prometheus, set up as kube-prometheus-stack does.

The first two are processes beside the control plane. Prometheus runs in a pod, under NetworkPolicies.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import urlencode

import pytest
from kvtest.documents import ROOT
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.release import build_image
from kvtest.ports import free_port

MONITORING = Kubernetes(namespace="monitoring")
_SELECTED = {"release": "kube-prometheus-stack"}
#: The conditions of the usual alerts for these kinds, without their exceptions for work in progress.
_STANDARD_ALERTS = {
    "PodsNotUpdated": "kube_statefulset_status_replicas_updated != kube_statefulset_replicas",
    "PodsNotReady": "kube_statefulset_status_replicas_ready != kube_statefulset_replicas",
    "ChangeNotSeen": "kube_statefulset_status_observed_generation != kube_statefulset_metadata_generation",
    "JobFailed": 'kube_job_failed{condition="true"} > 0',
    "JobUnfinished": "kube_job_status_active > 0",
    "TooFewHealthyPods": "kube_poddisruptionbudget_status_current_healthy"
    " < kube_poddisruptionbudget_status_desired_healthy",
    "TargetDown": "up == 0",
}


class Prometheus:
    def query(self, text: str) -> list[JsonObject]:
        """The labels of each series."""
        return [one["metric"] for one in self._ask(f"query?{urlencode({'query': text})}")["result"]]

    def alerts(self) -> set[str]:
        """The names of those that are pending or fire."""
        return {alert["labels"]["alertname"] for alert in self._ask("alerts")["alerts"]}

    def rule_health(self) -> dict[str, str]:
        groups = self._ask("rules")["groups"]
        return {rule["name"]: rule["health"] for group in groups for rule in group["rules"]}

    def _ask(self, path: str) -> JsonObject:
        # From the pod itself, which its namespace's policies can't keep out.
        fetch = "import sys, urllib.request as u; print(u.urlopen(sys.argv[1]).read().decode())"
        url = f"http://127.0.0.1:9090/api/v1/{path}"
        return json.loads(MONITORING.execute("prometheus-main-0", "python3", "-S", "-c", fetch, url))["data"]


@contextmanager
def running_monitoring(lab: str, address: str, watched: str, folder: Path) -> Iterator[Prometheus]:
    """``address`` is that of this machine. kube-state-metrics reports only the namespace ``watched``."""
    if (program := shutil.which("prometheus-operator")) is None:
        pytest.skip("the Prometheus operator is not built: tests/tools/kube/kube build monitoring")
    programs, kubectl = Path(program).parent, MONITORING.kubectl
    image = _build_image(lab, programs, folder / "image")
    crds = str(programs / "prometheus-operator-crds.yaml")
    state_port = free_port()
    commands = {
        "prometheus-operator": [
            f"--prometheus-config-reloader={image}",
            f"--web.listen-address=127.0.0.1:{free_port()}",
            "--config-reloader-cpu-limit=0",
            "--config-reloader-memory-limit=0",
        ],
        "kube-state-metrics": [
            *(f"--host={address}", f"--port={state_port}", f"--namespaces={watched}"),
            *("--telemetry-host=127.0.0.1", f"--telemetry-port={free_port()}"),
            "--resources=statefulsets,jobs,poddisruptionbudgets",
            f"--kubeconfig={os.environ['KUBECONFIG']}",
        ],
    }
    with ExitStack() as stack:
        kubectl("delete", "namespace", MONITORING.namespace, "--ignore-not-found", timeout_s=200)
        kubectl("apply", "--server-side", "-f", crds, timeout_s=200)
        stack.callback(kubectl, "delete", "-f", crds, "--wait=false", timeout_s=200)
        kubectl("wait", "--for=condition=Established", "-f", crds, timeout_s=200)
        kubectl("create", "namespace", MONITORING.namespace)
        stack.callback(kubectl, "delete", "namespace", MONITORING.namespace, "--wait=false")
        for name, flags in commands.items():
            log = stack.enter_context((folder / f"{name}.log").open("w"))
            process = stack.enter_context(subprocess.Popen([programs / name, *flags], stdout=log, stderr=log))
            stack.callback(process.kill)
        MONITORING.apply(*_objects(image, f"{address}:{state_port}"))
        prometheus = Prometheus()
        eventually("Prometheus scrapes", lambda: prometheus.query('up{job="kube-state-metrics"} == 1'), 300)
        yield prometheus


def _build_image(lab: str, programs: Path, folder: Path) -> str:
    folder.mkdir()
    shutil.copy(ROOT / "tests/system/e2e/prometheus.Dockerfile", folder / "Dockerfile")
    shutil.copy(programs / "prometheus-for-kubernetes", folder / "prometheus")
    shutil.copy(programs / "prometheus-config-reloader", folder)
    return build_image(lab, folder, "prometheus")


def _objects(image: str, state_metrics: str) -> list[JsonObject]:
    def named(api: str, kind: str, **rest: object) -> JsonObject:
        name = "main" if kind == "Prometheus" else "prometheus"
        return {"apiVersion": api, "kind": kind, "metadata": {"name": name, "labels": _SELECTED}, **rest}

    rbac, own = "rbac.authorization.k8s.io", "monitoring.coreos.com/v1"
    scrape = [{"job_name": "kube-state-metrics", "static_configs": [{"targets": [state_metrics]}]}]
    rules = [{"alert": name, "expr": text, "for": "15m"} for name, text in _STANDARD_ALERTS.items()]
    prometheus = {
        "image": image,
        "version": "v2.34.0",
        "serviceAccountName": "prometheus",
        "scrapeInterval": "5s",
        "evaluationInterval": "5s",
        "podMonitorNamespaceSelector": {},
        "podMonitorSelector": {"matchLabels": _SELECTED},
        "ruleNamespaceSelector": {},
        "ruleSelector": {"matchLabels": _SELECTED},
        "additionalScrapeConfigs": {"name": "prometheus", "key": "scrape"},
    }
    return [
        named("v1", "ServiceAccount"),
        named("v1", "Secret", stringData={"scrape": json.dumps(scrape)}),
        named(
            f"{rbac}/v1",
            "ClusterRoleBinding",
            roleRef={"apiGroup": rbac, "kind": "ClusterRole", "name": "view"},
            subjects=[{"kind": "ServiceAccount", "name": "prometheus", "namespace": MONITORING.namespace}],
        ),
        named(own, "PrometheusRule", spec={"groups": [{"name": "standard", "rules": rules}]}),
        named(own, "Prometheus", spec=prometheus),
    ]
