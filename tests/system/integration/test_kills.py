"""Members that are killed, frozen or stopped while clients write."""

import asyncio
import os
import signal
from collections.abc import Callable

import pytest
from kvclient.aio import Client
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S
from kvtest.workload import check_kept, equal_hashes, writing


@pytest.mark.impatient
@pytest.mark.costly
async def test_a_frozen_leader_is_replaced_and_harmless_when_it_continues(
    trio: ClusterProcesses, client: Client
) -> None:
    frozen = await asyncio.to_thread(trio.leader)
    others = [member for member in trio if member is not frozen]
    async with writing([member.client_url for member in others]) as writers:
        frozen.pause()
        for writer in writers:
            await writer.more(20)
        status = await asyncio.to_thread(others[0].status)
        term, leader = status.raftTerm, status.leader
        frozen.resume()
        await asyncio.to_thread(frozen.wait_serving)
        for writer in writers:
            await writer.more(20)
        status = await asyncio.to_thread(others[0].status)
    assert (status.raftTerm, status.leader) == (term, leader)
    await check_kept(client, writers)
    await equal_hashes(trio)


@pytest.mark.costly
async def test_a_frozen_follower_does_not_delay_a_single_client(
    cluster: Callable[..., ClusterProcesses],
) -> None:
    count = 100
    trio = cluster(3, heartbeat_interval="2000", election_timeout="10000")
    leader = await asyncio.to_thread(trio.leader)
    async with Client(leader.client_url) as client:
        for number, follower in enumerate(await asyncio.to_thread(trio.followers)):
            await client.put("k", "before")
            follower.pause()
            try:
                # The leader asks only as many members as it needs. If the frozen one were always among them,
                # each call would wait for the next heartbeat, which goes to all members: 200 s for each loop.
                async with asyncio.timeout(DEADLINE_S):
                    for written in range(count):
                        await client.put(f"{number}/{written:03}", "v")
                    for _ in range(count):
                        assert await client.get(f"{number}/{count - 1:03}") is not None
            finally:
                follower.resume()
    await equal_hashes(trio)


@pytest.mark.costly
async def test_clients_of_a_stopping_member_switch_to_another_without_losing_a_write(
    trio: ClusterProcesses, client: Client
) -> None:
    async with writing(trio.endpoints, count=3) as writers:
        for member in trio:
            for writer in writers:
                await writer.more(5)
            assert await asyncio.to_thread(member.terminate) == 0
            await asyncio.to_thread(member.restart)
        for writer in writers:
            await writer.more(5)
    await check_kept(client, writers)
    await equal_hashes(trio)


@pytest.mark.costly
async def test_a_cluster_that_was_stopped_starts_with_all_writes(
    trio: ClusterProcesses, client: Client
) -> None:
    async with writing(trio.endpoints) as writers:
        for writer in writers:
            await writer.more(10)
    for member in trio:
        os.kill(member.pid, signal.SIGTERM)
    for member in trio:
        assert await asyncio.to_thread(member.wait_exit) == 0
    await asyncio.to_thread(trio.start)
    await check_kept(client, writers)
    await equal_hashes(trio)
