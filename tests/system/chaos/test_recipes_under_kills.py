"""Eight workers count while members are killed. With KVTEST_SERVER, this runs on etcd."""

import asyncio
from collections import defaultdict
from contextlib import AsyncExitStack

import pytest
from kvclient.aio import Client
from kvtest.chaos.history import Change
from kvtest.chaos.recipes import PREFIX, Recipes
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.impatient, pytest.mark.costly]


@pytest.mark.nightly
@pytest.mark.timeout(10 * DEADLINE_S)
async def test_the_sum_is_exact_after_50_kills(tmp_path) -> None:
    recipes, is_ending = Recipes(pause_s=0.05), asyncio.Event()
    async with AsyncExitStack() as stack:
        cluster = stack.enter_context(ClusterProcesses(tmp_path, 3, flags={"election-timeout": "1000"}))
        urls = cluster.endpoints
        clients = [await stack.enter_async_context(Client((urls * 4)[n : n + 3])) for n in range(8)]
        workers = asyncio.gather(*(recipes.work(str(n), each, is_ending) for n, each in enumerate(clients)))
        for number in range(50):
            goal = recipes.done.total() + 8
            await until(lambda goal=goal: recipes.done.total() > goal)
            leader = await asyncio.to_thread(cluster.leader)
            (cluster[number % 3] if number % 2 else leader).kill()
            await asyncio.to_thread(cluster.start)
        is_ending.set()
        await workers
        assert await recipes.finish(clients[0]) == []
        changes, end = defaultdict(list), await clients[0].put(PREFIX, "")
        async with clients[0].watch_prefix(PREFIX, start_revision=1) as watch:
            while (record := (await anext(watch)).record).mod_revision < end:
                changes[record.mod_revision].append(Change(record.key, record.text))
    cancelled = sum(one.value == "cancelled" for writes in changes.values() for one in writes)
    print(f"{recipes.done.total()} updates, {cancelled} lost requests, {len(recipes.shown)} states")
    assert (recipes.unknown.total(), recipes.check_views(changes)) == (0, [])
