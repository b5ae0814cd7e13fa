"""The locks of a busy client use a lease in turn, and keep their promises."""

import asyncio
import itertools

import pytest
from kvclient import LockLostError, aio, sync
from kvtest.faulty_relay import FaultyRelay
from kvtest.waiting import DEADLINE_S, until

TTL_S = 3600


@pytest.fixture(autouse=True)
def always_busy(monkeypatch):
    monkeypatch.setattr("kvclient._recipes.spare_sessions._BUSY_S", TTL_S)
    monkeypatch.setattr("kvclient._services.lease._FIRST_RENEWAL_S", TTL_S)


async def lease_of_lock(client, name, ttl_s=TTL_S):
    async with client.lock(name, ttl_s=ttl_s):
        (record,) = await client.get_prefix(name)
    assert not await client.get_prefix(name)
    return record.lease_id


async def spare_lease(client, name):
    await lease_of_lock(client, name)
    return await lease_of_lock(client, name)


async def is_gone(client, lease_id):
    return (await client.lease.time_to_live(lease_id)).TTL < 0


async def test_only_a_busy_client_keeps_a_lease_and_only_until_it_closes(single, client, space):
    async with aio.Client(single.endpoints, timeout_s=DEADLINE_S) as busy:
        assert await is_gone(client, await lease_of_lock(busy, space))
        spare = await lease_of_lock(busy, space)
        assert await lease_of_lock(busy, space + "other") == spare
        assert await lease_of_lock(busy, space, ttl_s=TTL_S + 1) != spare
    assert await is_gone(client, spare)


async def test_an_unused_lease_is_revoked(client, space, monkeypatch):
    await lease_of_lock(client, space)
    async with client.lock(space, ttl_s=TTL_S):
        (record,) = await client.get_prefix(space)
        monkeypatch.setattr("kvclient._recipes.spare_sessions.SpareSessions.note_release", lambda _: True)
        monkeypatch.setattr("kvclient._recipes.spare_sessions._BUSY_S", 0.01)
    await until(lambda: is_gone(client, record.lease_id))


async def test_a_lease_that_is_due_for_renewal_is_not_passed_on(client, space, monkeypatch):
    monkeypatch.setattr("kvclient._services.lease._FIRST_RENEWAL_S", 0)
    assert await is_gone(client, await spare_lease(client, space))


async def test_a_revoked_spare_is_replaced(client, space):
    await client.lease.revoke(spare := await spare_lease(client, space))
    assert await lease_of_lock(client, space) != spare


async def test_the_release_still_finds_a_loss(client, space):
    spare = await spare_lease(client, space)
    with pytest.raises(LockLostError):
        async with client.lock(space, ttl_s=TTL_S):
            await client.delete_prefix(space)
    assert await is_gone(client, spare)


async def test_a_former_holder_has_no_power_over_the_next(client, space):
    await spare_lease(client, space)
    async with client.lock(space, ttl_s=TTL_S) as former:
        condition, holder = former.held_condition, former._current()
    async with client.lock(space, ttl_s=TTL_S) as lock:
        await holder.end()  # as a second thread does that releases at the same time
        assert not await client.txn([condition])
        assert (lock.revision > former.revision > 0, await lock.owned()) == (True, True)


async def test_tasks_exclude_each_other(client, space):
    async def work():
        for _ in range(5):
            async with client.lock(space, ttl_s=TTL_S):
                inside.append(None)
                assert (await client.get_prefix(space), len(inside))[1] == 1
                inside.pop()

    inside = []
    await asyncio.gather(*(work() for _ in range(4)))
    assert not await client.get_prefix(space)


@pytest.mark.parametrize("moment", ["before", "after"])
def test_no_cut_leaves_a_key_or_reports_a_loss(single, space, moment):
    for number in itertools.count(4):  # The first lock has four requests, and uses no spare.
        with (
            FaultyRelay(single[0].port, number, moment) as relay,
            sync.Client(relay.endpoint, timeout_s=DEADLINE_S) as kv,
            sync.Client(single.endpoints, timeout_s=DEADLINE_S) as direct,
        ):
            for _ in range(3):
                with kv.lock(space, ttl_s=TTL_S):
                    assert direct.count_prefix(space) == 1
                assert direct.count_prefix(space) == 0
        if not relay.was_reached:
            break
