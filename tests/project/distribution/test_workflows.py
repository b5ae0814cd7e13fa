"""GitHub's workflows are valid, and call the Makefile as it is."""

import re
from collections.abc import Callable

import pytest
import yaml
from kvtest.documents import ROOT
from release.__main__ import PARTS
from release.charts import chart_names
from release.settings import IMAGES
from release.tools import run

WORKFLOWS = ROOT / ".github/workflows"


@pytest.mark.outside
def test_actionlint_accepts_the_workflows(need: Callable[[str], str]) -> None:
    run(need("actionlint"), "-shellcheck", need("shellcheck"), *WORKFLOWS.glob("*.yml"))


def test_the_release_workflow_builds_every_part_once() -> None:
    lists = re.findall(r"PARTS=('[^']*'|\w+)", (WORKFLOWS / "release.yml").read_text())
    assert sorted(part for each in lists for part in each.strip("'").split()) == sorted(PARTS)


def test_a_manual_run_of_the_release_workflow_publishes_nothing() -> None:
    jobs = yaml.safe_load((WORKFLOWS / "release.yml").read_text())["jobs"].values()
    conditions = [
        step.get("if", job.get("if", ""))
        for job in jobs
        for step in job.get("steps", ())
        if re.search(r"publish|cosign sign|release create", step.get("run", step.get("uses")))
    ]
    assert len(conditions) == 4
    assert all(each.startswith("github.event_name == 'push'") for each in conditions)


def test_the_release_workflow_pulls_all_that_it_has_pushed() -> None:
    job = yaml.safe_load((WORKFLOWS / "release.yml").read_text())["jobs"]["pull"]
    assert job["if"] == "github.event_name == 'push'"
    (step,) = job["steps"]
    lists = re.findall(r"for \w+ in (.*); do", step["run"])
    assert [each.split() for each in lists] == [list(IMAGES.values()), chart_names()]
