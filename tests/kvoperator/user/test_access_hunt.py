"""Generated sequences of edits and obstacles. `make hunt NAME=access` runs more seeds."""

import pytest
from kvtest.documents import ROOT
from kvtest.operator.access.obstacles import Wait
from kvtest.operator.access.story import play

FOUND_FAULTS = (14, 24, 31, 33, 34, 44, 76, 98)


@pytest.mark.parametrize("seed", [*range(12), *FOUND_FAULTS])
async def test_withdrawn_access_ends_and_wanted_access_stays(seed):
    await play(seed)


def test_the_hunt_allows_only_documented_waits():
    page = (ROOT / "docs/reference/access.md").read_text()
    assert [wait for wait in Wait if f"\n| {wait.value} |" not in page] == []
