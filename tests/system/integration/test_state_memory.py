"""No client can make the state outgrow the members' memory."""

import asyncio
import itertools
import os
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress

import grpc
import pytest
from kvnode.pb import rpc_pb2 as pb
from kvnode.server.memory.plan import plan_for
from kvnode.status import ReasonCode
from kvtest.members.served_member import Client
from kvtest.memory_limit import memory_group, on_small_machine
from kvtest.processes import ClusterProcesses

pytestmark = pytest.mark.costly

MIB = 2**20
ALL = {"key": b"/k/", "range_end": b"/k0"}
#: Beside a busy Kubernetes, three members need minutes to compact 340,000 deleted keys.
WAIT_S = 600


def puts(count, key_bytes, **fields):
    keys = [b"/k/" + os.urandom(key_bytes) for _ in range(count)]
    return "KV/Txn", pb.TxnRequest(success=[{"request_put": {"key": key, **fields}} for key in keys])


def jobs(number):
    return puts(100, 500) if number % 10 else ("KV/DeleteRange", pb.DeleteRangeRequest(**ALL))


LOADS = {
    "keys-on-one-lease": lambda _: puts(100, 60, lease=1),
    "keys": lambda _: puts(100, 124),
    "leases": lambda _: ("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=86_400)),
    "deleted-keys": jobs,
}


@pytest.fixture
async def connect():
    async with AsyncExitStack() as stack:

        def connected(member):
            client = Client(member.client_url.removeprefix("http://"))
            stack.push_async_callback(client.channel.close)
            return client

        yield connected


async def eventually(claim):
    async with asyncio.timeout(WAIT_S):
        while not claim():
            await asyncio.sleep(0.2)


async def call(client, method, request):
    """Repeat a call while a busy machine lets it time out."""
    async with asyncio.timeout(WAIT_S):
        while True:
            try:
                return await client.kv(method, request)
            except grpc.aio.AioRpcError as error:
                if error.code() != grpc.StatusCode.UNAVAILABLE:
                    raise
            await asyncio.sleep(0.2)


async def until_refused(client, load, at_once=1):
    async def repeat():
        with pytest.raises(grpc.aio.AioRpcError, match="reason=MemoryFull") as refused:  # noqa: PT012
            for number in itertools.count():
                await call(client, *load(number))
        return refused.value.details()

    return (await asyncio.gather(*[repeat() for _ in range(at_once)]))[0]


async def clean_up(client, cluster):
    deleted = await call(client, "KV/DeleteRange", pb.DeleteRangeRequest(**ALL))
    await call(client, "KV/Compact", pb.CompactionRequest(revision=deleted.header.revision))
    await eventually(lambda: not any(member.status().memoryWarning for member in cluster.members))
    await call(client, *puts(100, 100))


@contextmanager
def limited_cluster(directory, size, limit_mib):
    cluster = ClusterProcesses(directory, size, flags={"election-timeout": "5000"})
    with ExitStack() as stack:
        groups = [stack.enter_context(memory_group(limit_mib * MIB)) for _ in range(size)]
        for member, group in zip(cluster.members, groups, strict=True):
            member.command = group.command()
        with cluster:
            yield cluster
            assert [group.kills for group in groups] == [0] * size


async def test_the_smallest_member_counts(tmp_path, connect):
    cluster = ClusterProcesses(tmp_path, 2)
    large, small = cluster.members
    small.command = on_small_machine(128 * MIB)
    with cluster:
        client = connect(large)
        await call(client, "KV/Put", pb.PutRequest(key=b"other"))
        await eventually(
            lambda: f"state_capacity_bytes {plan_for(128 * MIB).capacity}" in large.http_get("/metrics")[1]
        )
        message = await until_refused(client, lambda _: puts(100, 3000))
        assert f"that member {small.name} has" in message
        await call(client, "KV/Put", pb.PutRequest(key=b"other"))
        await eventually(lambda: small.status().memoryWarning and "memory is full" in large.log_text)
        await clean_up(client, cluster)


async def test_the_flag_alone_refuses_no_data(tmp_path, connect):
    with ClusterProcesses(tmp_path, flags={"memory-limit-bytes": str(128 * MIB)}) as cluster:
        [member] = cluster.members
        client = connect(member)
        for _ in range(plan_for(128 * MIB).capacity // 300_000 + 1):
            await call(client, *puts(100, 3000))
        assert not member.status().memoryWarning


@pytest.mark.nightly
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", LOADS)
@pytest.mark.outside
async def test_three_members_hold_undo_and_start_with_what_they_accept(tmp_path, connect, name):
    with limited_cluster(tmp_path, 3, 128) as cluster:
        client = connect(cluster.members[0])
        await call(client, "KV/Put", pb.PutRequest(key=b"other"))
        await call(client, "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=3600))
        print(await until_refused(client, LOADS[name], 100 if name == "leases" else 4))
        await call(client, "KV/Put", pb.PutRequest(key=b"other"))
        for member in cluster.members:
            member.restart(timeout_s=WAIT_S)
        with suppress(grpc.aio.AioRpcError):  # it may time out, and take effect
            await connect(cluster.members[1]).kv("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=1))
        listed = await call(client, "Lease/LeaseLeases", pb.LeaseLeasesRequest())
        if name == "leases":
            assert len(listed.leases) > 50_000
        else:
            await clean_up(client, cluster)


@pytest.mark.nightly
@pytest.mark.timeout(1800)
@pytest.mark.outside
async def test_a_full_member_takes_a_snapshot(tmp_path, connect):
    with limited_cluster(tmp_path, 3, 256) as cluster:
        behind, other = cluster.followers()
        client = connect(other)
        await until_refused(client, lambda _: puts(100, 4000))
        [first] = (await call(client, "KV/Range", pb.RangeRequest(**ALL, limit=1))).kvs
        index = other.status().raftIndex
        behind.kill()
        while min(member.compacted_index for member in cluster.members if member is not behind) <= index:
            await call(client, "KV/Put", pb.PutRequest(key=first.key, value=bytes(MIB)))
        behind.start()
        behind.wait_serving(WAIT_S)
        assert "two states don't fit" in behind.log_text
        assert behind.hash_kv().hash == other.hash_kv().hash


@pytest.mark.nightly
@pytest.mark.timeout(1800)
@pytest.mark.outside
async def test_a_member_with_a_lowered_limit_says_how_much_it_needs(tmp_path, connect):
    with ExitStack() as groups, ClusterProcesses(tmp_path) as cluster:
        [member] = cluster.members
        client = connect(member)
        for _ in range(500):
            await call(client, *puts(100, 2000))
        member.terminate()
        member.command = groups.enter_context(memory_group(128 * MIB)).command()
        member.start()
        assert member.wait_exit(WAIT_S) == 1
        needed_bytes = int(ReasonCode.MEMORY_TOO_SMALL.numbers_in(member.log_text)["needed_bytes"])
        assert needed_bytes <= 384 * MIB
        member.command = groups.enter_context(memory_group(needed_bytes)).command()
        member.start()
        member.wait_serving(WAIT_S)
        await call(client, *puts(100, 2000))
