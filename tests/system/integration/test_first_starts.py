"""The first start of members, also when it is interrupted."""

import asyncio
import contextlib
import http.client
import random
import shutil
from collections.abc import Callable
from pathlib import Path

import grpc
import pytest
from kvclient import txn
from kvclient.aio import Client
from kvnode.pb import rpc_pb2 as pb
from kvtest.commands import run_kvctl
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.costly

MakeCluster = Callable[..., ClusterProcesses]


@pytest.mark.fresh_processes
def test_a_member_killed_at_any_moment_of_its_first_start_starts_again(cluster: MakeCluster) -> None:
    seed = random.randrange(1 << 32)
    print(f"seed {seed}")
    chance = random.Random(seed)
    trio = cluster(3, is_started=False)
    for _ in range(5):
        for member in trio:
            member.start()
        # A start takes about half a second, so the kill usually interrupts it.
        with contextlib.suppress(TimeoutError):
            trio[0].wait_exit(chance.uniform(0.1, 0.8))
        for member in trio:
            assert member.returncode is None, member.log_tail
            member.kill()
    trio.start()
    assert run_kvctl(trio.endpoints, "put", "k", "v").code == 0


@pytest.mark.parametrize("sign", ["starting kvnode", "creating cluster"])
def test_a_member_that_waits_for_the_others_can_be_stopped(cluster: MakeCluster, sign: str) -> None:
    trio = cluster(3, is_started=False)
    lonely = trio[0]
    lonely.start()
    wait_until(lambda: sign in lonely.log_text, what=f"{lonely.name} says: {sign}")
    assert lonely.terminate() == 0
    trio.start()


def test_members_that_start_one_after_another_form_one_cluster(cluster: MakeCluster) -> None:
    trio = cluster(3, is_started=False)
    for member in trio:
        member.start()
        member.wait_listening()
    trio.start()
    assert len({member.status().header.cluster_id for member in trio}) == 1


def test_a_new_cluster_has_a_leader_long_before_an_election_timeout(cluster: MakeCluster) -> None:
    # A new member campaigns at the latest after two heartbeats. Here, that is longer than the test waits.
    trio = cluster(3, is_started=False, heartbeat_interval="10000", election_timeout="50000")
    for member in trio:
        member.start()
    for member in trio:
        member.wait_serving(timeout_s=DEADLINE_S)


def test_the_member_whose_peer_url_comes_first_leads_a_new_cluster(cluster: MakeCluster) -> None:
    # Of two members, the one that campaigns first wins. Their IDs are as good as random.
    for number in range(3):
        # On a busy machine, the usual timeout could start an election before both are connected.
        pair = cluster(2, f"pair-{number}", election_timeout="25000")
        first = min(pair, key=lambda member: member.peer_url).status()
        assert first.leader == first.header.member_id


def range_count(member: MemberProcess, key: bytes = b"k/", range_end: bytes = b"k0") -> "asyncio.Task[int]":
    """Start to count keys on one member by a serializable read."""

    async def count() -> int:
        async with grpc.aio.insecure_channel(member.client_url.partition("://")[2]) as channel:
            call = channel.unary_unary(
                "/etcdserverpb.KV/Range",
                request_serializer=pb.RangeRequest.SerializeToString,
                response_deserializer=pb.RangeResponse.FromString,
            )
            request = pb.RangeRequest(key=key, range_end=range_end, count_only=True, serializable=True)
            return int((await call(request, timeout=DEADLINE_S, wait_for_ready=True)).count)

    return asyncio.create_task(count())


def gateway_status(member: MemberProcess, path: str, request: str) -> tuple[int, str]:
    connection = http.client.HTTPConnection(member.client_url.partition("://")[2], timeout=5.0)
    try:
        connection.request("POST", path, request)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


async def refuses_clients(member: MemberProcess) -> None:
    """Check that the member reports its status but serves no data."""
    await asyncio.to_thread(member.wait_leaderless)
    assert member.http_get("/livez")[0] == 200
    serializable = '{"key":"ay8=","range_end":"azA=","count_only":true,"serializable":true}'
    status, answer = gateway_status(member, "/v3/kv/range", serializable)
    assert (status, "this member is starting" in answer) == (503, True)
    status, answer = gateway_status(member, "/v3/maintenance/status", "{}")
    assert (status, "member_id" in answer) == (200, True)


async def test_a_joining_member_serves_no_reads_until_it_has_the_data(cluster: MakeCluster) -> None:
    founders = cluster(1)
    async with Client(founders.endpoints) as client:
        for batch in range(20):
            await client.txn(success=[txn.op_put(f"k/{batch}/{number}", "v") for number in range(100)])
        joining = founders.new_member()
        await client.cluster.add_member([joining.peer_url], is_learner=True)
    joining.start()
    await asyncio.to_thread(
        wait_until, lambda: "joining cluster" in joining.log_text, what="it has an identity"
    )
    founders[0].pause()
    try:
        count = range_count(joining)
        await refuses_clients(joining)
        assert not count.done()
    finally:
        founders[0].resume()
    assert await count == 2000


async def test_a_restarted_member_serves_no_reads_until_it_has_all_acknowledged_writes(
    cluster: MakeCluster, tmp_path: Path
) -> None:
    trio = cluster(3)
    member = trio.followers()[0]
    assert member.terminate() == 0
    old = shutil.copytree(member.home, tmp_path / "old")
    member.restart()
    async with Client(member.client_url, timeout_s=DEADLINE_S) as client:
        for number in range(200):
            await client.put(f"k/{number}", "v" * 100_000)
    for each in trio:
        each.kill()
    # A power failure leaves a state as it was at its last sync; the log has everything.
    for state in map(Path.resolve, member.home.glob("state-*")):
        shutil.rmtree(state)
        shutil.copytree(old / state.name, state)
    member.start()
    count = range_count(member)
    await refuses_clients(member)
    assert not count.done()
    for each in trio:
        if each is not member:
            each.start()
    assert await count == 200
