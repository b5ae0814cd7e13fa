"""The project's charts, rendered by helm without a Kubernetes."""

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml
from kvtest.documents import ROOT, blocks
from kvtest.programs import program

__all__ = ["CHARTS", "guide_blocks", "make_parent", "needs_helm", "one", "template"]

CHARTS = ROOT / "charts"
_HELM = shutil.which("helm") or program("helm")
needs_helm = pytest.mark.skipif(_HELM is None, reason="helm is neither on the PATH nor in the lab")


def template(
    chart: Path, values: object, *, release: str = "release", namespace: str = "system"
) -> list[dict[str, Any]]:
    """The chart's objects. Raises a ValueError with helm's message if it refuses."""
    command = [_HELM, "template", release, chart, "-n", namespace, "--kube-version=1.34.0", "--values=-"]
    done = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise ValueError(done.stderr)
    return [found for found in yaml.load_all(done.stdout, Loader=yaml.CSafeLoader) if found]


def one(objects: list[dict[str, Any]], kind: str) -> dict[str, Any]:
    (found,) = (each for each in objects if each["kind"] == kind)
    return found


def guide_blocks(name: str, language: str = "yaml") -> list[str]:
    return [block.text for block in blocks(language) if block.document == f"docs/guides/{name}"]


def make_parent(folder: Path, values: object, **templates: str) -> Path:
    """A chart that depends on kvstore as the guide shows, with these default values and templates."""
    about = yaml.safe_load(guide_blocks("chart-for-a-cluster.md")[1])
    about |= {"apiVersion": "v2", "name": "parent", "version": "1.0.0"}
    shutil.copytree(CHARTS / "kvstore", folder / "charts/kvstore")
    (folder / "templates").mkdir()
    (folder / "Chart.yaml").write_text(yaml.safe_dump(about))
    (folder / "values.yaml").write_text(yaml.safe_dump(values))
    for name, text in templates.items():
        (folder / f"templates/{name}.yaml").write_text(text)
    return folder
