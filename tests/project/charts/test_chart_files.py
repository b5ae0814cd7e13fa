"""The files of the chart match the rest of the project. These tests do not need helm."""

from pathlib import Path

import health_checks
import pytest
import yaml
from kvnode import __version__
from kvtest.helm import guide_blocks

ROOT = Path(__file__).resolve().parents[3]
CHART = ROOT / "charts" / "kvcluster"
SOURCES = sorted((ROOT / "crds").glob("*.yaml"))


def test_the_chart_has_exactly_the_crds_of_the_project():
    copies = sorted(path.name for path in (CHART / "files" / "crds").glob("*.yaml"))
    assert copies == [path.name for path in SOURCES], "run `make reference`"


@pytest.mark.parametrize("source", SOURCES, ids=lambda path: path.stem)
def test_the_crds_of_the_chart_are_unchanged_copies(source):
    copy = CHART / "files" / "crds" / source.name
    assert copy.read_text() == source.read_text(), "run `make reference`"


def test_the_chart_has_the_version_of_the_project():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert {chart["version"], chart["appVersion"]} == {__version__}, "run `make reference`"


def test_the_health_checks_have_the_severities_of_the_reasons():
    for path, text in health_checks.files().items():
        assert path.read_text() == text, "run `make reference`"


def test_the_guide_for_flux_has_the_charts_health_checks():
    checks = yaml.safe_load((CHART / "files/flux-health.yaml").read_text())["spec"]["healthCheckExprs"]
    objects = (one for block in guide_blocks("gitops.md") for one in yaml.safe_load_all(block))
    shown = [one["spec"]["healthCheckExprs"] for one in objects if "healthCheckExprs" in one.get("spec", ())]
    assert shown == [checks[:2]] * 2


def test_the_schema_has_every_value():
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    schema = yaml.safe_load((CHART / "values.schema.json").read_text())
    assert set(values) | {"global"} == set(schema["properties"])
