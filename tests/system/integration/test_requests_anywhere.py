"""Requests that arrive at a follower, leases that outlive leaders, and leadership that moves."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterator

import pytest
import pytest_asyncio
from kvclient import KvClientError, LeaseNotFoundError, prefix
from kvclient._services.client import Client
from kvclient.methods import MOVE_LEADER
from kvnode.pb import rpc_pb2
from kvnode.status import StatusCode
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until
from kvtest.workload import check_kept, writing


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """Three members for all tests here. ``trio`` restarts those that a test killed."""
    with ClusterProcesses(tmp_path_factory.mktemp("shared"), 3) as members:
        yield members
        members.print_logs()


@pytest.fixture
def trio(shared: ClusterProcesses) -> Iterator[ClusterProcesses]:
    yield shared
    shared.start()


@pytest_asyncio.fixture
async def follower(trio: ClusterProcesses) -> AsyncIterator[Client]:
    """A client that knows one follower only."""
    member = (await asyncio.to_thread(trio.followers))[0]
    async with Client(member.client_url, timeout_s=DEADLINE_S) as connected:
        yield connected


@pytest_asyncio.fixture
async def leader(trio: ClusterProcesses) -> AsyncIterator[Client]:
    """A client that knows the leader only."""
    member = await asyncio.to_thread(trio.leader)
    async with Client(member.client_url, timeout_s=DEADLINE_S) as connected:
        yield connected


async def test_leader_and_follower_read_each_others_acknowledged_writes(
    leader: Client, follower: Client
) -> None:
    for number in range(50):
        for writer, reader in ((leader, follower), (follower, leader)):
            written = await writer.put("both", str(number))
            answer = await reader.range("both")
            assert answer.kvs[0].value == str(number).encode()
            assert answer.header.revision >= written.header.revision


async def test_concurrent_writes_through_a_follower_are_each_done_once(
    follower: Client, leader: Client
) -> None:
    before = (await leader.range("x")).header.revision
    answers = await asyncio.gather(*(follower.put(f"burst/{n:04}", b"v" * 100) for n in range(500)))
    revisions = {answer.header.revision for answer in answers}
    assert len(revisions) == 500
    assert (await leader.range(prefix("burst/"), count_only=True)).count == 500
    assert max(revisions) == before + 500


async def test_keep_alives_through_a_follower_extend_a_lease(follower: Client, leader: Client) -> None:
    lease = await follower.lease.grant(2)
    await follower.put("leased", "v", lease_id=lease.ID)
    outlived_s = time.monotonic() + 4.0
    async with follower.lease.keep(lease.ID):
        await until(lambda: time.monotonic() > outlived_s, what="twice the TTL has passed")
        assert (await follower.lease.time_to_live(lease.ID, keys=True)).keys == [b"leased"]
        assert await leader.get("leased") is not None

    async def is_gone() -> bool:
        return await follower.get("leased") is None

    await until(is_gone, what="the key is gone with its lease")
    assert (await leader.lease.time_to_live(lease.ID)).TTL == -1
    with pytest.raises(LeaseNotFoundError):
        await leader.lease.revoke(lease.ID)


async def test_leases_expire_on_the_next_leader_too(trio: ClusterProcesses) -> None:
    async with Client(trio.endpoints, timeout_s=DEADLINE_S) as client:
        short = await client.lease.grant(3)
        long = await client.lease.grant(600)
        await client.put("short", "v", lease_id=short.ID)
        await client.put("long", "v", lease_id=long.ID)
        killed = await asyncio.to_thread(trio.leader)
        killed.kill()

        async def is_gone() -> bool:
            return await client.get("short") is None

        await until(is_gone, what="the key of the short lease is gone")
        assert await client.get("long") is not None
        left = await client.lease.time_to_live(long.ID)
        assert (left.grantedTTL, left.TTL > 500) == (600, True)
        await asyncio.to_thread(killed.restart)
        # This member was down when the lease expired.
        async with Client(killed.client_url) as back:
            assert await back.get("short") is None
        await client.lease.revoke(long.ID)


async def test_leadership_moves_under_writes_without_an_error(trio: ClusterProcesses) -> None:
    async def all_know_a_leader() -> bool:
        return all([(await asyncio.to_thread(member.status)).leader for member in trio])

    ids = [(await asyncio.to_thread(member.status)).header.member_id for member in trio]
    async with Client(trio.endpoints, timeout_s=DEADLINE_S) as client, writing(trio.endpoints) as writers:
        for target in [*ids, *ids]:
            before = (await client.maintenance.status()).raftTerm
            if (await client.maintenance.status()).leader == target:
                continue
            await client.maintenance.move_leader(target)
            await until(all_know_a_leader, what="the members that have voted hear from the winner")
            after = await client.maintenance.status()
            assert (after.leader, after.raftTerm) == (target, before + 1)
            for writer in writers:
                await writer.more(5)
    assert not [str(error) for writer in writers for error in writer.errors]
    gap_s = max(writer.longest_gap_s() for writer in writers)
    print(f"longest time without a write: {gap_s:.3f} s")
    async with Client(trio.endpoints) as client:
        await check_kept(client, writers)


async def test_leadership_is_not_moved_to_a_dead_member_and_writes_do_not_wait_for_it(
    slow_electors: ClusterProcesses,
) -> None:
    trio = slow_electors
    leader, dead = await asyncio.to_thread(trio.leader), (await asyncio.to_thread(trio.followers))[0]
    target = (await asyncio.to_thread(dead.status)).header.member_id
    async with Client(leader.client_url, timeout_s=DEADLINE_S) as client, writing(trio.endpoints) as writers:
        dead.kill()

        async def is_refused() -> bool:
            with pytest.raises(KvClientError, match="unhealthy cluster") as caught:
                await client.call(MOVE_LEADER, rpc_pb2.MoveLeaderRequest(targetID=target))
            return caught.value.code is StatusCode.UNAVAILABLE

        # Each attempt at a transfer would block writes for the election timeout of 20 s: 400 s in all.
        async with asyncio.timeout(DEADLINE_S):
            for _ in range(20):
                assert await is_refused()
                for writer in writers:
                    await writer.more(1)
        await check_kept(client, writers)


async def test_without_a_quorum_writes_time_out_with_etcds_error(trio: ClusterProcesses) -> None:
    survivor = (await asyncio.to_thread(trio.followers))[0]
    for member in trio:
        if member is not survivor:
            member.kill()
    async with Client(survivor.client_url, timeout_s=DEADLINE_S) as client:
        begun_s = time.monotonic()
        with pytest.raises(KvClientError, match="request timed out") as caught:
            await client.put("k", "v", timeout_s=DEADLINE_S)
        assert caught.value.code is StatusCode.UNAVAILABLE
        assert time.monotonic() - begun_s > 5.0  # as with etcd: 5 s plus twice the election timeout
