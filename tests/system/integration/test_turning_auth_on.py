"""Once ``auth enable`` has returned, no member that is in touch answers without a token."""

import asyncio
from collections.abc import Callable

import pytest
from kvclient import KvClientError
from kvclient._services.client import Client
from kvtest.following import eventually
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S


async def test_it_waits_for_a_member_that_lags(cluster: Callable[..., ClusterProcesses]) -> None:
    pair = cluster(1, bcrypt_cost="4")
    reader = pair.add_reader()
    async with (
        Client(pair[0].client_url, timeout_s=DEADLINE_S) as voter,
        Client(reader.client_url, timeout_s=DEADLINE_S) as lagging,
    ):

        async def is_on() -> bool:
            return (await voter.auth.status()).enabled

        await voter.auth.add_user("root", "secret")
        await voter.auth.grant_role("root", "root")
        await lagging.range("key")
        reader.pause()
        try:
            enabling = asyncio.ensure_future(voter.auth.enable())
            await eventually(is_on, "the voter has turned authentication on")
            assert not enabling.done()
        finally:
            reader.resume()
        await enabling
        with pytest.raises(KvClientError, match="user name is empty"):
            await lagging.range("key", is_serializable=True)
