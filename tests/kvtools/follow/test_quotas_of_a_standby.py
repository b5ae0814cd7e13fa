"""A standby takes over with the quotas of its source."""

from collections.abc import Callable

import pytest
from kvclient import QuotaExceededError
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvtest.chaos.quotas import counted_usage
from kvtest.following import following
from kvtest.processes import ClusterProcesses

pytestmark = [pytest.mark.outside, pytest.mark.slow]


async def test_quotas_survive_a_switch(
    start: Callable[..., ClusterProcesses], connect: Callable[..., Client]
) -> None:
    source, target = connect(start()), connect(start())
    await source.quotas.set("a/", max_keys=2)
    await source.quotas.set("deleted later/")
    await source.put("a/1", "v")
    async with following(source, target):
        await target.put("a/2", "v")
        with pytest.raises(QuotaExceededError):
            await target.put("a/3", "v")
        await source.quotas.delete("deleted later/")
        await control.switch(target)
    assert (await counted_usage(target)).usages == (await source.quotas.usage()).usages
    with pytest.raises(QuotaExceededError):
        await target.put("a/3", "v")
