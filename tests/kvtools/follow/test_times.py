"""What a standby says about times: the age of its copy, and the past before its switch."""

from collections.abc import Callable

import pytest
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.history import UnknownTimeError
from kvnode.server.follow.relay import Link
from kvtest.following import following
from kvtest.processes import ClusterProcesses


@pytest.mark.slow
@pytest.mark.outside
async def test_the_time_before_the_fill_is_not_an_empty_past(
    start: Callable[..., ClusterProcesses], connect: Callable[..., Client]
) -> None:
    source = connect(start())
    await source.put("key", "older than the standby")
    target = connect(start())
    empty_s = (await target.history.status()).time_ms / 1000
    async with following(source, target):
        await control.switch(target)
    with pytest.raises(UnknownTimeError):  # a rollback to that time would remove every key
        await target.history.revision_at(empty_s)
    with pytest.raises(UnknownTimeError):
        await target.history.first_revision_since(empty_s - 60)


@pytest.mark.parametrize(
    ("clocks_ms", "heard_s", "made_s"),
    [
        pytest.param([7000, 8000, 67_000], [0, 60, 60], [0, 1, 60], id="a stall"),
        pytest.param([7000, 8000, 9000], [1.5, 1.5, 2], [1.5, 1.5, 2], id="a late first report"),
        pytest.param([1, 999_000], [0, 1000], [0, 1000], id="a slow clock"),
        pytest.param([0, 0], [0, 60], [0, 60], id="version 0.2.0"),
    ],
)
def test_a_report_counts_from_when_it_was_made(
    clocks_ms: list[int], heard_s: list[float], made_s: list[float]
) -> None:
    link = Link()
    for clock_ms, arrival_s, expected_s in zip(clocks_ms, heard_s, made_s, strict=True):
        link.heard_s = arrival_s
        link.estimate_report_time(clock_ms)
        assert link.reported_s == pytest.approx(expected_s, abs=0.1)
