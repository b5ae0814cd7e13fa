"""The objects that `monitoring.enabled` adds to the operator's chart."""

import json
import re
from pathlib import Path

import pytest
import yaml
from kvtest.documents import ROOT
from kvtest.helm import CHARTS, guide_blocks, needs_helm, one, template

pytestmark = needs_helm
CHART = CHARTS / "kvcluster"
KINDS = {"PodMonitor", "PrometheusRule", "ConfigMap"}


def monitoring(values: dict, chart: Path = CHART, **options: str) -> list[dict]:
    objects = template(chart, {"crds": {"install": False}, **values}, **options)
    return [each for each in objects if each["kind"] in KINDS]


def rules_of(objects: list[dict]) -> dict[str, dict]:
    groups = one(objects, "PrometheusRule")["spec"]["groups"]
    return {rule["alert"]: rule for group in groups for rule in group["rules"]}


def test_the_values_of_the_guide_give_everything_and_each_alert_links_to_its_entry() -> None:
    values = yaml.safe_load(guide_blocks("monitor.md")[0])
    objects = monitoring(values)
    assert sorted(each["kind"] for each in objects) == sorted([*KINDS, "PodMonitor"])
    for each in objects:
        wanted = {"grafana_dashboard": "1"} if each["kind"] == "ConfigMap" else values["monitoring"]["labels"]
        assert wanted.items() <= each["metadata"]["labels"].items()
    shipped = json.loads(one(objects, "ConfigMap")["data"]["kvcluster.json"])
    assert shipped == json.loads((CHART / "files/dashboard.json").read_text())

    runbook, base = (
        (ROOT / "docs/guides/runbook.md").read_text(),
        values["monitoring"]["alerts"]["runbookUrl"],
    )
    entries = re.findall(r"^### (\w+)\n\n\*(\w+), after (\w+)\.\*", runbook, re.M)
    assert {name: (f"{base}#{name.lower()}", severity.lower(), wait) for name, severity, wait in entries} == {
        name: (rule["annotations"]["runbook_url"], rule["labels"]["severity"], rule["for"])
        for name, rule in rules_of(objects).items()
    }


def test_a_release_scrapes_and_judges_only_its_own_clusters() -> None:
    values = {"monitoring": {"enabled": True}, "watchNamespaces": ["one", "two"]}
    objects = monitoring(values, release="etcd-operator", namespace="etcd")
    operator, members = (each["spec"] for each in objects if each["kind"] == "PodMonitor")
    assert members["namespaceSelector"] == {"matchNames": ["one", "two"]}
    jobs = {spec["podMetricsEndpoints"][0]["relabelings"][0]["replacement"] for spec in (operator, members)}
    assert len(jobs) == 2
    assert not any("etcd" in job for job in jobs), "kube-prometheus-stack's alerts for etcd would apply"
    for rule in rules_of(objects).values():
        selectors = re.findall(
            r"\b(?:(?:kvnode|kvoperator|etcd|grpc_server)_\w+|up)(?:\{job=\"([^\"]+))?", rule["expr"]
        )
        assert set(selectors) <= jobs, rule["alert"]


def test_the_older_switch_keeps_its_labels_and_never_scrapes_twice() -> None:
    older = {"metrics": {"podMonitor": {"enabled": True, "labels": {"release": "stack"}}}}
    (alone,) = monitoring(older)
    assert alone["spec"]["podMetricsEndpoints"] == [{"port": "http", "path": "/metrics", "interval": "30s"}]
    both = [
        each for each in monitoring({**older, "monitoring": {"enabled": True}}) if each["kind"] != "ConfigMap"
    ]
    assert [each["metadata"]["labels"]["release"] for each in both] == ["stack"] * 3


def test_alerts_can_be_labeled_and_left_out() -> None:
    alerts = {"disabled": ["KVClusterDiskSlow"], "labels": {"team": "storage"}}
    objects = monitoring({"monitoring": {"enabled": True, "alerts": alerts, "dashboard": {"enabled": False}}})
    assert "ConfigMap" not in {each["kind"] for each in objects}
    assert "KVClusterDiskSlow" not in rules_of(objects)
    assert {rule["labels"]["team"] for rule in rules_of(objects).values()} == {"storage"}


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"alerts": {"disabled": ["DiskSlow"]}}, "there is no alert DiskSlow"),
        ({"interval": "5m"}, "interval"),
    ],
)
def test_a_mistake_is_refused_with_its_name(settings: dict, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        monitoring({"monitoring": {"enabled": True, **settings}})
