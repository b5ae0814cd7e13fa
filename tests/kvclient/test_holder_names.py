"""The key that names a lock's host and process."""

import os
import socket

import pytest
from kvclient import KvClientError, aio, prefix
from kvclient._base.receipt_keys import NESTED_RECEIPTS
from kvclient._recipes import holder_names
from kvclient._recipes.receipts import Receipts
from kvtest.teams import PREFIX, shared_cluster
from kvtest.waiting import DEADLINE_S, until

ME = f"{socket.gethostname()}, process {os.getpid()}"


@pytest.fixture
def at_once(monkeypatch):
    monkeypatch.setattr(holder_names, "_WRITE_AFTER_S", 0.01)


async def names(client, start=""):
    pairs = (await client.range(prefix(start))).kvs
    return {pair.key: pair.text for pair in pairs if holder_names.lease_named_by(pair.key) == pair.lease != 0}


async def test_a_lock_keeps_its_empty_value_and_its_name_is_hidden(single, client, space, at_once):
    async with aio.Client(single.endpoints, prefix=space) as shop, shop.lock("l", raise_if_lost=True):
        assert list((await until(lambda: names(client, space))).values()) == [ME]
        assert [record.value for record in await shop.get_prefix("")] == [b""]
    assert await client.count_prefix(space) == 0


async def test_deleting_the_receipts_leaves_the_lock(single, client, space, at_once):
    async with aio.Client(single.endpoints, prefix=space) as shop, shop.lock("l") as lock:
        await until(lambda: names(client, space))
        await Receipts().delete_all(shop, NESTED_RECEIPTS)  # which revokes their leases
        assert await lock.owned()


async def test_a_short_lock_costs_no_further_write(client, space, monkeypatch):
    monkeypatch.setattr(holder_names, "_WRITE_AFTER_S", DEADLINE_S)
    async with client.lock(space) as lock:
        revision = lock.revision
    assert (await client.put(space)).header.revision == revision + 2


async def test_a_tenant_is_named_in_its_prefix_or_does_without(tmp_path, monkeypatch, at_once, caplog):
    with shared_cluster(tmp_path) as team:
        monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(team.secret))
        async with aio.Client.from_env(timeout_s=DEADLINE_S) as kv, kv.lock(PREFIX + "l"):
            await until(lambda: kv in holder_names._denied)
            assert await names(kv, PREFIX) == {}
            with pytest.raises(KvClientError) as refusal:
                await kv.put("elsewhere", "")
            assert not refusal.value.is_temporary
        team.fill(KVCLUSTER_RECEIPTS_UNDER=PREFIX)
        async with aio.Client.from_env(timeout_s=DEADLINE_S) as kv, kv.lock(PREFIX + "l"):
            assert list((await until(lambda: names(kv, PREFIX))).values()) == [ME]
    assert not caplog.messages
