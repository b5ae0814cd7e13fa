"""The client library uses leases on a real server."""

import asyncio
import time
from contextlib import aclosing

import pytest
from kvclient import LeaseNotFoundError
from kvclient.aio import Client, Session
from kvtest.waiting import DEADLINE_S


async def test_revoking_a_lease_deletes_its_keys(client: Client, space: str) -> None:
    lease = await client.lease.grant(60)
    await client.put(space + "k", "v", lease_id=lease.ID)
    alive = await client.lease.time_to_live(lease.ID, keys=True)
    assert (alive.grantedTTL, list(alive.keys)) == (60, [(space + "k").encode()])
    assert lease.ID in [known.ID for known in (await client.lease.list()).leases]
    await client.lease.revoke(lease.ID)
    assert await client.get(space + "k") is None
    assert (await client.lease.time_to_live(lease.ID)).TTL == -1


async def test_a_client_can_choose_the_id_of_a_lease(client: Client) -> None:
    assert (await client.lease.grant(60, lease_id=0x7777)).ID == 0x7777
    await client.lease.revoke(0x7777)


async def test_an_unknown_lease_can_be_neither_revoked_nor_renewed(client: Client) -> None:
    with pytest.raises(LeaseNotFoundError):
        await client.lease.revoke(424242)
    with pytest.raises(LeaseNotFoundError):
        await client.lease.keep_alive_once(424242)


@pytest.mark.slow
async def test_a_lease_expires_unless_it_is_kept_alive(client: Client, space: str) -> None:
    kept = await client.lease.grant(2)
    abandoned = await client.lease.grant(2)
    await client.put(space + "kept", "v", lease_id=kept.ID)
    await client.put(space + "abandoned", "v", lease_id=abandoned.ID)
    async with client.lease.keep(kept.ID) as keeper, client.watch_batches(space + "abandoned") as watcher:
        async with asyncio.timeout(DEADLINE_S):
            batch = await anext(watcher)
        assert batch.events[0].kv.key == (space + "abandoned").encode()
        assert await client.get(space + "kept") is not None
        assert not keeper.is_lost


@pytest.mark.slow
async def test_a_pause_before_the_first_renewal_counts_against_the_ttl(client: Client) -> None:
    ttl_s = (await client.lease.grant(1)).TTL
    async with Session(client, ttl_s=ttl_s) as session:
        await asyncio.sleep(0)
        time.sleep(ttl_s)  # The program blocks its event loop.
        async with asyncio.timeout(DEADLINE_S):
            assert "not renewed in time" in str(await session.lost())


async def test_the_renewals_of_a_lease_can_be_stopped_early(client: Client) -> None:
    lease = await client.lease.grant(60)
    async with asyncio.timeout(DEADLINE_S), aclosing(client.lease.keep_alive(lease.ID)) as renewals:
        async for response in renewals:
            assert response.TTL == 60
            break


async def test_a_keeper_notices_that_its_lease_was_revoked(client: Client) -> None:
    lease = await client.lease.grant(2)
    async with client.lease.keep(lease.ID) as keeper:
        await client.lease.revoke(lease.ID)
        async with asyncio.timeout(DEADLINE_S):
            assert isinstance(await keeper.lost(), LeaseNotFoundError)
