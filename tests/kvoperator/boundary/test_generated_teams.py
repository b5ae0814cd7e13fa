"""Whatever a team or a tenant writes, the operator stays in its namespace, and serves the others."""

import pytest
from kvoperator.clients import intake, kube, kube_http
from kvoperator.model import reading
from kvtest.operator.boundary.story import BoundaryError, run_story

CHANGES = 40


@pytest.fixture(autouse=True)
def _watches_end_at_once(monkeypatch):
    monkeypatch.setattr(kube_http, "_WATCH_S", (0, 0))


@pytest.mark.costly
@pytest.mark.sample(40)
@pytest.mark.parametrize("seed", range(40))
async def test_no_team_reaches_or_holds_up_another(seed):
    await run_story(seed, CHANGES)


def without_check_of_names(monkeypatch):
    for module in (kube, reading):
        monkeypatch.setattr(module, "is_name", lambda name: True)
    monkeypatch.setattr(kube, "quote", lambda name, safe: name)


def without_limit_of_size(monkeypatch):
    monkeypatch.setattr(intake, "_MAX_SIZE", 1 << 40)


@pytest.mark.costly
@pytest.mark.parametrize(
    ("remove", "finding"),
    [(without_check_of_names, "has left its namespace"), (without_limit_of_size, "the cache keeps a huge")],
)
@pytest.mark.sample(2)
async def test_the_story_notices_a_missing_check(remove, finding, monkeypatch):
    remove(monkeypatch)
    with pytest.raises(BoundaryError, match=finding):
        await run_story(0, 10 * CHANGES)
