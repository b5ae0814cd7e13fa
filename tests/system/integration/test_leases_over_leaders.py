"""Leases on real members: their remaining time when the leader changes, and many at once."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterator

import grpc
import pytest
from kvclient import everything
from kvclient.aio import Client
from kvclient.errors import LeaseNotFoundError
from kvclient.txn import op_put
from kvnode.pb import rpc_pb2 as pb
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S, until
from kvtest.workload import equal_hashes

pytestmark = pytest.mark.impatient


async def lead(trio: ClusterProcesses, client: Client) -> MemberProcess:
    """Make another member the leader, and return it."""
    old = await asyncio.to_thread(trio.leader)
    new = next(member for member in trio if member is not old)
    status = await asyncio.to_thread(new.status)
    await client.maintenance.move_leader(status.header.member_id)
    return new


async def left_s(client: Client, lease_id: int) -> int:
    return (await client.lease.time_to_live(lease_id)).TTL


async def test_a_lease_keeps_its_remaining_time_when_leadership_is_handed_over(
    trio: ClusterProcesses, client: Client
) -> None:
    lease_id = (await client.lease.grant(30)).ID

    async def has_aged() -> bool:
        return await left_s(client, lease_id) <= 24

    await until(has_aged, what="some of the lease's time has passed")
    await lead(trio, client)
    # Seconds are rounded up, and one to three election timeouts are added for the clients to move.
    assert await left_s(client, lease_id) < 29

    renewed_s = time.monotonic()
    assert (await client.lease.keep_alive_once(lease_id)).TTL == 30
    await lead(trio, client)
    left = await left_s(client, lease_id)
    # Without the renewal it would be 28 s or less, and less again by the time since then.
    assert 29 - (time.monotonic() - renewed_s) <= left <= 33


@pytest.mark.costly
async def test_a_stopped_leader_passes_on_the_remaining_time_of_leases(
    trio: ClusterProcesses, client: Client
) -> None:
    lease_id = (await client.lease.grant(600)).ID

    async def has_aged() -> bool:
        return await left_s(client, lease_id) <= 594

    await until(has_aged, what="some of the lease's time has passed")
    old = await asyncio.to_thread(trio.leader)
    await asyncio.to_thread(old.terminate)
    assert await left_s(client, lease_id) <= 597


def keep_alive_all(url: str, lease_ids: list[int]) -> list[int]:
    """Renew each lease once on one stream, all requests sent before the first answer is read."""

    def requests() -> Iterator[bytes]:
        for lease_id in lease_ids:
            yield pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()

    with grpc.insecure_channel(url.removeprefix("http://")) as channel:
        call = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
        answers = [pb.LeaseKeepAliveResponse.FromString(a) for a in call(requests(), timeout=DEADLINE_S)]
    assert [answer.ID for answer in answers] == lease_ids
    return [answer.TTL for answer in answers]


@pytest.mark.costly
async def test_a_stream_renews_a_thousand_leases_in_order_on_every_member(
    trio: ClusterProcesses, client: Client
) -> None:
    lease_ids = [1000 + number for number in range(1000)]
    for start in range(0, 1000, 100):
        await asyncio.gather(
            *(client.lease.grant(60, lease_id=lease_id) for lease_id in lease_ids[start : start + 100])
        )
    await client.lease.revoke(1500)
    expected = [0 if lease_id == 1500 else 60 for lease_id in lease_ids]
    for member in trio:
        assert await asyncio.to_thread(keep_alive_all, member.client_url, lease_ids) == expected


@pytest.mark.costly
async def test_many_leases_can_expire_together_and_leave_all_members_equal(
    trio: ClusterProcesses, client: Client
) -> None:
    await asyncio.gather(*(client.lease.grant(15, lease_id=lease_id) for lease_id in range(1, 301)))
    for start in range(0, 3000, 100):  # by the hundred, to be done before the first lease ends
        keys = range(start, start + 100)
        await client.txn(success=[op_put(f"k{n:04}", "v", lease_id=n % 300 + 1) for n in keys])

    async def is_empty() -> bool:
        return not (await client.lease.list()).leases

    await until(is_empty, what="all leases have expired")
    assert (await client.range(everything(), count_only=True)).count == 0
    await equal_hashes(trio)


@pytest.mark.costly
async def test_a_lease_lists_all_of_its_keys_or_none_while_they_are_deleted(
    cluster: Callable[..., ClusterProcesses],
) -> None:
    count = 20_000
    # The member's timeout for requests grows with this one. A busy machine needs more than the usual 7 s.
    async with Client(cluster(1, election_timeout="25000").endpoints, timeout_s=DEADLINE_S) as client:
        lease_id = (await client.lease.grant(3600)).ID
        for start in range(0, count, 100):
            puts = [op_put(f"{key:05}", lease_id=lease_id) for key in range(start, start + 100)]
            await client.txn(success=puts)
        deleting = asyncio.ensure_future(client.delete(everything()))
        seen = set[int]()

        async def look() -> None:
            while 0 not in seen:
                seen.add(len((await client.lease.time_to_live(lease_id, keys=True)).keys))

        await asyncio.gather(deleting, *(look() for _ in range(20)))
        assert seen <= {0, count}


async def test_a_lease_is_reported_as_ended_only_once_its_keys_are_gone(client: Client) -> None:
    """The leader revokes expired leases twice a second, so some of these renewals come just before that."""

    async def renew_late(number: int) -> None:
        granted, key = await client.lease.grant(1), f"late/{number}"
        await client.put(key, "", lease=granted.ID)
        await asyncio.sleep(granted.TTL + number / 20)
        is_alive = False
        with contextlib.suppress(LeaseNotFoundError):
            is_alive = (await client.lease.keep_alive_once(granted.ID)).TTL > 0
        assert is_alive or not (await client.range(key)).kvs

    await asyncio.gather(*map(renew_late, range(10)))
