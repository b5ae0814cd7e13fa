"""Readers as real processes. Most tests share one voter and one reader."""

import asyncio
import re
import time
from collections.abc import AsyncIterator, Callable, Iterator
from datetime import datetime

import grpc
import pytest
import pytest_asyncio
from kvclient import KvClientError, NoSpaceError
from kvclient._services.client import Client
from kvclient.methods import ALARM
from kvnode.pb import rpc_pb2
from kvnode.pb.health_pb2 import HealthCheckResponse
from kvnode.server.errors import ExitCode
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S, wait_until


def metric(member: MemberProcess, name: str) -> float:
    return float(member.http_get("/metrics")[1].split(f"\n{name} ")[1].split()[0])


def failed_copies(leader: MemberProcess) -> list[datetime]:
    found = re.findall(r'"ts":"([^"]+)".*snapshot for peer \w+ failed', leader.log_text)
    return [datetime.fromisoformat(each) for each in found]


def unused_url() -> str:
    return f"http://127.0.0.1:{free_port()}"


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """The cluster is empty, so the reader doesn't have to wait for ``--feature-level-delay``."""
    with ClusterProcesses(tmp_path_factory.mktemp("readers"), 1) as members:
        members.add_reader()
        yield members


@pytest_asyncio.fixture
async def voter(pair: ClusterProcesses) -> AsyncIterator[Client]:
    async with Client(pair[0].client_url, timeout_s=DEADLINE_S) as client:
        yield client


@pytest_asyncio.fixture
async def reader(pair: ClusterProcesses) -> AsyncIterator[Client]:
    async with Client(pair[1].client_url, timeout_s=DEADLINE_S) as client:
        yield client


async def test_a_reader_sees_every_finished_write(voter: Client, reader: Client) -> None:
    for number in range(30):
        revision = (await voter.put("seen", str(number))).header.revision
        assert (await reader.range("seen")).kvs[0].mod_revision == revision


async def test_a_reader_passes_on_writes_and_leases_and_serves_watches(voter: Client, reader: Client) -> None:
    lease_id = (await reader.lease.grant(600)).ID
    revision = (await reader.put("passed", "on", lease_id=lease_id)).header.revision
    assert (await voter.range("passed")).kvs[0].lease == lease_id
    assert (await reader.lease.keep_alive_once(lease_id)).TTL == 600
    assert list((await reader.lease.time_to_live(lease_id, keys=True)).keys) == [b"passed"]
    async with reader.watch("passed", start_revision=revision + 1) as watch:
        await voter.lease.revoke(lease_id)
        async for response in watch:
            assert [event.type for event in response.events] == [1]
            break
    await reader.compact(revision)


async def test_tools_can_tell_a_reader_from_a_learner(pair: ClusterProcesses, reader: Client) -> None:
    members = {member.name: member for member in (await reader.cluster.list_members()).members}
    assert [(members[name].isLearner, members[name].isReader) for name in ("m1", "m2")] == [(0, 0), (1, 1)]
    assert [(each.status().isLearner, each.status().isReader) for each in pair] == [(0, 0), (1, 1)]
    assert [metric(member, "kvnode_is_reader") for member in pair] == [0, 1]
    assert metric(pair[1], "etcd_server_is_learner") == 0
    assert metric(pair[0], f'kvnode_reader_lag_entries{{To="{members["m2"].ID:x}"}}') >= 0


async def test_a_reader_neither_votes_nor_leads(pair: ClusterProcesses, voter: Client) -> None:
    reader_id = pair[1].status().header.member_id
    with pytest.raises(KvClientError, match="a reader never votes and can't be promoted"):
        await voter.cluster.promote_member(reader_id)
    with pytest.raises(KvClientError, match="bad leader transferee"):
        await voter.maintenance.move_leader(reader_id)
    with pytest.raises(KvClientError, match="not enough started members"):
        await voter.cluster.remove_member(pair[0].status().header.member_id)


async def test_readers_that_never_start_block_no_other_change(voter: Client, reader: Client) -> None:
    added = await asyncio.gather(*(reader.cluster.add_reader([unused_url()]) for _ in range(4)))
    learner = await voter.cluster.add_member([unused_url()], is_learner=True)
    await voter.put("still", "works")
    with pytest.raises(KvClientError, match="Peer URLs already exists"):
        await voter.cluster.add_reader(added[0].member.peerURLs)
    await asyncio.gather(*(voter.cluster.remove_member(each.member.ID) for each in [*added, learner]))
    assert len((await reader.cluster.list_members()).members) == 2


async def test_a_peer_url_is_taken_in_every_spelling(reader: Client) -> None:
    port = free_port()
    taken = [f"http://localhost:{port}", f"http://127.0.0.1:{port}", f"http://[::1]:{port}"]
    first = (await reader.cluster.add_reader(taken)).member.ID
    second = (await reader.cluster.add_reader([unused_url()])).member.ID
    for url in (
        f"http://localhost:{port}/",
        f" HTTP://LocalHost.:0{port}",
        f"http://127.1:{port}",
        f"http://[::ffff:7f00:1]:{port}",
        f"http://[0:0::0001]:{port}",
    ):
        with pytest.raises(KvClientError, match="Peer URLs already exists"):
            await reader.cluster.add_reader([url])
        with pytest.raises(KvClientError, match="Peer URLs already exists"):
            await reader.cluster.add_member([url])
        with pytest.raises(KvClientError, match="Peer URLs already exists"):
            await reader.cluster.update_member(second, [url])
    members = (await reader.cluster.update_member(first, [f" {taken[0]}/"])).members
    assert [(m.peerURLs, m.isReader) for m in members if first == m.ID] == [([f"{taken[0]}/"], True)]
    for member_id in (first, second):
        await reader.cluster.remove_member(member_id)


async def test_a_frozen_reader_delays_no_write(pair: ClusterProcesses, voter: Client, reader: Client) -> None:
    pair[1].pause()
    try:
        for _ in range(12):  # more than the leader sends without an answer
            revision = (await voter.put("frozen", b"x" * 2**19)).header.revision
    finally:
        pair[1].resume()
    assert (await reader.range("frozen")).kvs[0].mod_revision == revision


def test_a_reader_is_not_ready_while_its_leader_is_silent(pair: ClusterProcesses) -> None:
    with grpc.insecure_channel(pair[1].client_url.removeprefix("http://")) as channel:
        watch = channel.unary_stream("/grpc.health.v1.Health/Watch", None, HealthCheckResponse.FromString)
        statuses = (each.status for each in watch(b"", timeout=4 * DEADLINE_S))
        assert HealthCheckResponse.SERVING in statuses
        pair[0].pause()
        try:
            wait_until(lambda: "has no leader" in pair[1].http_get("/readyz")[1], what="the reader says why")
            assert pair[1].http_get("/readyz?exclude=linearizable_read")[0] == 503
            assert pair[1].http_get("/livez")[0] == 200
            assert next(statuses) == HealthCheckResponse.NOT_SERVING
        finally:
            pair[0].resume()
        assert next(statuses) == HealthCheckResponse.SERVING
    pair[1].wait_ready()


async def test_a_reader_without_space_stops_only_its_own_clients_and_can_continue_alone(
    cluster: Callable[..., ClusterProcesses],
) -> None:
    members = cluster(1)
    full = members.new_member()
    full.flags["quota-backend-bytes"] = "100000"
    async with (
        Client(members[0].client_url, timeout_s=DEADLINE_S) as voter,
        Client(full.client_url, timeout_s=DEADLINE_S) as reader,
    ):
        await voter.cluster.add_reader([full.peer_url])
        full.flags["disk-reserve-bytes"] = str(2**60)
        full.start()
        wait_until(lambda: len(failed_copies(members[0])) >= 3, what="the reader refuses three copies")
        first, _, third = failed_copies(members[0])[:3]
        assert (third - first).total_seconds() > 1, "the leader must pause before it tries again"
        full.flags["disk-reserve-bytes"] = "0"
        full.restart()
        full.wait_ready()
        full.flags["disk-reserve-bytes"] = str(2**60)
        full.restart(is_clean=True)
        wait_until(lambda: "less than the reserve" in full.log_text, what="the reader warns of its disk")
        with pytest.raises(NoSpaceError):
            await reader.put("large", b"x" * 200_000)
        await voter.put("large", b"y" * 200_000)
        assert (await reader.range("large")).kvs[0].value[:1] == b"y"
        assert not (await voter.call(ALARM, rpc_pb2.AlarmRequest())).alarms

    members[0].kill()
    full.flags |= {"disk-reserve-bytes": "0", "quota-backend-bytes": "0", "force-new-cluster": "true"}
    full.flags["force-new-cluster-time"] = str(int(time.time()) + 1)
    full.restart()
    async with Client(full.client_url, timeout_s=DEADLINE_S) as client:
        assert (await client.put("alone", "now")).header.revision > 10**9, "no revision is used again"
        (only,) = (await client.cluster.list_members()).members
        assert (only.isReader, only.isLearner) == (False, False)


async def test_a_removed_reader_ends(pair: ClusterProcesses, voter: Client) -> None:
    another = pair.add_reader()
    try:
        await voter.cluster.remove_member(another.status().header.member_id)
        assert another.wait_exit() == ExitCode.REMOVED
    finally:
        another.kill()
        pair.members.remove(another)


async def test_the_first_reader_of_a_cluster_with_data_waits_for_the_level(
    cluster: Callable[..., ClusterProcesses],
) -> None:
    (member,) = cluster(1, max_feature_level="1")
    async with Client(member.client_url, timeout_s=DEADLINE_S) as client:
        with pytest.raises(KvClientError, match="Peer URLs already exists"):
            await client.cluster.add_reader([member.peer_url])
        await client.put("some", "data")
        with pytest.raises(KvClientError, match="must first run for 900 s"):
            await client.cluster.add_reader([unused_url()])
    assert metric(member, "kvnode_cluster_feature_level") == 0
