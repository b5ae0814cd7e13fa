"""GitHub's workflows are valid, and call the Makefile as it is."""

import re
from collections.abc import Callable

import pytest
from kvtest.documents import ROOT
from release.__main__ import PARTS
from release.tools import run

WORKFLOWS = ROOT / ".github/workflows"


@pytest.mark.outside
def test_actionlint_accepts_the_workflows(need: Callable[[str], str]) -> None:
    run(need("actionlint"), "-shellcheck", need("shellcheck"), *WORKFLOWS.glob("*.yml"))


def test_the_release_workflow_builds_every_part_once() -> None:
    lists = re.findall(r"PARTS=('[^']*'|\w+)", (WORKFLOWS / "release.yml").read_text())
    assert sorted(part for each in lists for part in each.strip("'").split()) == sorted(PARTS)
