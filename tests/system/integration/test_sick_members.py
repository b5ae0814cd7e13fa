"""Real members that run but can't serve: what their clients, tools and the operator's client get."""

import asyncio
import itertools
import json
import re
from contextlib import suppress

import aiohttp
import grpc
import pytest
from kvclient import KvClientError, prefix
from kvclient._services.client import Client
from kvclient._transport.grpc_errors import error_from_rpc
from kvclient._transport.options import ConnectionOptions
from kvclient.methods import LEASE_KEEP_ALIVE as RENEW
from kvclient.methods import PUT, WATCH
from kvnode.pb import rpc_pb2 as pb
from kvoperator.clients.member import MemberClient
from kvoperator.errors import MemberError
from kvtest import faulty_disk
from kvtest.commands import run_kvctl
from kvtest.members.relayed import local_url, relayed
from kvtest.one_address import OneAddress
from kvtest.processes import ClusterProcesses
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S, until
from kvtools.changes.prefer_follower import spare_leader
from kvtools.console.members import Members, health

pytestmark = pytest.mark.impatient


@pytest.fixture
async def trio(tmp_path):
    async with relayed(tmp_path) as made:
        yield made


async def has_metric(member, line):
    return f"\n{line}" in (await asyncio.to_thread(member.http_get, "/metrics"))[1]


async def test_clients_leave_a_member_that_cannot_serve_and_everything_says_why(trio):
    sick = trio.sick
    target = "ipv4:" + ",".join(url.removeprefix("http://") for url in trio.urls)
    async with (
        grpc.aio.insecure_channel(target, [("grpc.lb_policy_name", "round_robin")]) as channel,
        Client(trio.urls, timeout_s=DEADLINE_S) as client,
        client.watch("k", require_leader=False) as watch,
    ):
        put, numbers = channel.unary_unary(PUT.path, PUT.serialize, PUT.deserialize), itertools.count()

        async def writer_id(timeout_s=DEADLINE_S):
            request = pb.PutRequest(key=b"once/%d" % next(numbers))
            return (await put(request, timeout=timeout_s, wait_for_ready=True)).header.member_id

        async def sick_member_writes():
            return await writer_id() == trio.ids[sick]

        await until(sick_member_writes, ignoring=grpc.RpcError)
        trio.mute(sick)
        while not await has_metric(sick, "kvnode_refuses_clients 1"):
            with suppress(grpc.RpcError):
                await writer_id(0.5)

        async def six_writes():
            return [await writer_id(5) for _ in range(6)]

        assert trio.ids[sick] not in await until(six_writes, ignoring=grpc.RpcError)
        await until(lambda: client.put("k", "seen"), ignoring=KvClientError)
        assert (await anext(watch)).events[0].kv.value == b"seen"

        cause = f"{sick.name} can't reach {trio.other.name} at {trio.other.peer_url}: "
        await until(lambda: cause in sick.http_get("/readyz?exclude=linearizable_read")[1])
        await until(lambda: cause in sick._request(sick.port, "/v3/kv/put", b"{}", DEADLINE_S)[1])
        assert sick.post("/v3/maintenance/status", {})["errors"]
        await until(lambda: cause in sick.log_text and "cannot connect to peer" in sick.log_text)

        async def tools_say_why():
            table = (await asyncio.to_thread(run_kvctl, trio.urls, "status")).text
            rows = await Members(client).ask()
            assert "is healthy" not in table
            assert health(rows, "")["level"] != "good"
            return f"{sick.name} can't serve" in table and cause in json.dumps(rows)

        await until(tools_say_why)
        trio.heal()
        await until(sick_member_writes, ignoring=grpc.RpcError)
        assert {pair.version for pair in (await client.range(prefix("once/"))).kvs} == {1}


async def test_stepping_aside_ends_stuck_calls_and_spares_local_clients(tmp_path):
    async with (
        relayed(tmp_path) as trio,
        Client(trio.sick.client_url, timeout_s=DEADLINE_S) as remote,
        Client(local_url(trio.sick), timeout_s=DEADLINE_S) as local,
        grpc.aio.insecure_channel(local_url(trio.sick).removeprefix("http://")) as channel,
    ):
        sick = trio.sick
        await remote.put("k", "1")
        watch = channel.stream_stream(WATCH.path, WATCH.serialize, WATCH.deserialize)()
        await watch.write(pb.WatchRequest(create_request={"key": b"k"}))
        assert (await watch.read()).created
        trio.isolate(sick)
        await until(lambda: has_metric(sick, "kvnode_can_serve 0"))
        async with grpc.aio.insecure_channel(f"127.0.0.1:{sick.port}") as other:
            moved = other.stream_stream(WATCH.path, WATCH.serialize, WATCH.deserialize)()
            await moved.write(pb.WatchRequest(create_request={"key": b"quiet", "progress_notify": True}))
            assert (await moved.read()).created
            put = other.unary_unary(PUT.path, PUT.serialize)(pb.PutRequest(key=b"k", value=b"stuck"))
            post = asyncio.ensure_future(
                asyncio.to_thread(sick._request, sick.port, "/v3/kv/put", b'{"key": "aw=="}', DEADLINE_S)
            )
            await until(lambda: has_metric(sick, "etcd_server_proposals_pending 2"))
            await MemberClient().step_aside(local_url(sick))
            with pytest.raises(grpc.RpcError) as failure:
                await put
            assert (await moved.read()).header.revision == 2
            assert await moved.code() is grpc.StatusCode.UNAVAILABLE
        assert error_from_rpc(failure.value, "", is_write=True).is_maybe_applied
        assert "request timed out" in (await post)[1]
        assert await has_metric(sick, "etcd_server_proposals_failed_total 0")  # they didn't time out

        await MemberClient().step_aside(local_url(sick))
        assert (await local.range("k", is_serializable=True)).count == 1
        assert [chunk async for chunk in local.maintenance.snapshot()]
        trio.heal()
        async with Client(trio.leader.client_url, timeout_s=DEADLINE_S) as writer:
            await until(lambda: has_metric(sick, "kvnode_can_serve 1"))
            await writer.put("k", "2")
        assert [event.kv.value for event in (await watch.read()).events] == [b"2"]
        watch.cancel()


@pytest.mark.costly
@pytest.mark.parametrize("steps_aside", [True, False])
async def test_a_member_with_a_stalled_disk_keeps_renewing(tmp_path, steps_aside):
    async with (
        relayed(tmp_path, flags={"step-aside": str(steps_aside).lower()}) as trio,
        grpc.aio.insecure_channel(f"127.0.0.1:{trio.sick.port}") as channel,
    ):
        sick, lease = trio.sick, {"ID": 7, "TTL": 600}
        await asyncio.to_thread(sick.post, "/v3/lease/grant", lease)
        stream = channel.stream_stream(RENEW.path, RENEW.serialize, RENEW.deserialize)()

        async def renewed_ttl():
            await stream.write(pb.LeaseKeepAliveRequest(ID=7))
            return (await stream.read()).TTL

        assert await renewed_ttl() == 600
        faulty_disk.stall(sick.data_dir)
        await asyncio.to_thread(trio.leader.post, "/v3/kv/put", {"key": "aw=="})
        await until(lambda: has_metric(sick, "kvnode_can_serve 0"))
        await MemberClient().step_aside(local_url(sick))
        assert await has_metric(sick, f"kvnode_refuses_clients {steps_aside:d}")
        assert await renewed_ttl() == 600
        assert (await asyncio.to_thread(sick.post, "/v3/lease/keepalive", {"ID": 7}))["result"][
            "TTL"
        ] == "600"
        if steps_aside:
            trio.mute(sick)
            assert await asyncio.wait_for(stream.code(), DEADLINE_S) is grpc.StatusCode.UNAVAILABLE
        stream.cancel()
        faulty_disk.heal(sick.data_dir)


async def test_a_write_waits_until_its_follower_has_reconnected_to_the_leader(trio):
    async with Client(trio.sick.client_url, timeout_s=DEADLINE_S) as client:
        await client.put("k", "1")
        lost = f"lost the connection to peer {trio.ids[trio.leader]:x}"
        trio.mute(trio.sick)
        await until(lambda: lost in trio.sick.log_text)
        put = asyncio.ensure_future(client.put("k", "2"))
        await until(lambda: has_metric(trio.sick, "etcd_server_proposals_pending 1"))
        trio.heal()
        await put
        assert [pair.version for pair in (await client.range("k")).kvs] == [2]


@pytest.mark.costly
async def test_a_client_with_one_address_and_the_operator_deal_with_an_isolated_member(trio):
    operator, sick = MemberClient(), trio.sick
    with OneAddress(trio.sick, trio.sick, trio.other) as service:
        async with Client(service.url) as client, client.watch("k", require_leader=False) as watch:
            trio.isolate(sick)
            await until(lambda: client.put("k", "v", timeout_s=2), ignoring=KvClientError)
            assert (await anext(watch)).events

    async def counts_a_timeout():
        """A request that arrives late counts as cancelled."""
        async with grpc.aio.insecure_channel(f"127.0.0.1:{sick.port}") as channel:
            with suppress(grpc.RpcError):
                await channel.unary_unary(PUT.path, PUT.serialize)(pb.PutRequest(key=b"lost"), timeout=1)
        return re.search(
            r'handled_total\{.*"DeadlineExceeded".*"Put".*\} [1-9]', sick.http_get("/metrics")[1]
        )

    await until(counts_a_timeout)
    await operator.until_one_fails(trio.urls)

    async def ailments():
        return (await operator.observe(dict(enumerate(trio.urls)))).ailments.get(0)

    ailment = await until(ailments)
    assert (ailment.can_step_aside, ailment.is_catching_up) == (True, False)
    assert ailment.why.startswith(
        f"{sick.name} can't serve: it hears from no leader; {sick.name} can't reach"
    )
    async with Client(trio.urls, timeout_s=DEADLINE_S) as archiver:
        await spare_leader(archiver, DEADLINE_S)
        assert (await archiver.range("k", is_serializable=True)).count

    async def has_stepped_aside():
        with suppress(MemberError):
            await operator.step_aside(sick.client_url)
        return "disconnecting clients" in sick.log_text

    await until(has_stepped_aside)


@pytest.mark.costly
async def test_a_member_that_reaches_its_peers_names_those_that_cannot_reach_it(trio):
    sick = trio.sick
    trio.deafen(sick)

    async def ailment():
        return (await MemberClient().observe(dict(enumerate(trio.urls)))).ailments.get(0)

    cause, *links = (await until(ailment)).why.split("; ")
    assert cause == f"{sick.name} can't serve: it hears from no leader"
    assert set(links) == {f"{peer.name} can't reach {sick.name}" for peer in (trio.leader, trio.other)}


@pytest.mark.costly
async def test_without_a_quorum_clients_stay_and_get_all_that_needs_none(trio):
    with OneAddress(*trio.members) as service:
        async with Client(service.url, timeout_s=DEADLINE_S) as client:
            first = (await client.put("k", "v")).header.member_id
            for member in trio.members:
                trio.isolate(member)
            with pytest.raises(KvClientError):
                await client.put("k", "lost", timeout_s=1)
            for member in trio.members:
                await until(lambda member=member: has_metric(member, "kvnode_can_serve 0"))
                assert member.passes("/readyz?exclude=linearizable_read")
                assert (await client.maintenance.status(member.client_url)).errors
            answer = await client.range("k", is_serializable=True)
            assert (answer.header.member_id, answer.kvs[0].value) == (first, b"v")
            assert [chunk async for chunk in client.maintenance.snapshot()]


@pytest.mark.costly
@pytest.mark.parametrize(
    "server",
    ["ours", pytest.param("etcd", marks=pytest.mark.skipif(not program("etcd"), reason="needs etcd"))],
)
async def test_a_client_with_one_address_leaves_a_frozen_member_before_any_keepalive(tmp_path, server):
    with ClusterProcesses(tmp_path, 3, command=[program("etcd")] if server == "etcd" else None) as cluster:
        frozen, other = cluster.followers()
        options = ConnectionOptions(keepalive_s=10 * DEADLINE_S, keepalive_timeout_s=10 * DEADLINE_S)
        with OneAddress(frozen, frozen, other) as service:
            async with Client(service.url, connecting=options) as client, client.watch("k") as watch:
                frozen.pause()
                await until(lambda: client.put("k", "v", timeout_s=1), ignoring=KvClientError)
                assert (await asyncio.wait_for(anext(watch), DEADLINE_S)).events


async def test_the_operator_waits_once_for_a_frozen_member_and_its_leader_confirms_the_fault(
    trio, monkeypatch
):
    urls, request = [], aiohttp.ClientSession._request

    def record(session, method, url, **options):
        urls.append(url)
        return request(session, method, url, **options)

    monkeypatch.setattr(aiohttp.ClientSession, "_request", record)
    trio.sick.pause()

    async def is_confirmed():
        urls.clear()
        report = await MemberClient().observe(dict(enumerate(trio.urls)))
        assert sum(url.startswith(f"{trio.sick.client_url}/") for url in urls) == 1
        return report.lost_by_leader == {trio.ids[trio.sick]} and report.statuses.keys() == {1, 2}

    pair = f'Local="{trio.ids[trio.leader]:x}",Remote="{trio.ids[trio.sick]:x}"'
    try:
        await until(is_confirmed)
        assert not await has_metric(trio.leader, f"kvnode_peer_responds{{{pair}}} 1")
        # From now on, it waits for no timeout.
        monkeypatch.setattr("kvoperator.clients.member._READ_TIMEOUT_S", 3600)
        await asyncio.wait_for(MemberClient().until_one_fails(trio.urls), DEADLINE_S)
        await asyncio.wait_for(until(is_confirmed), DEADLINE_S)
    finally:
        trio.sick.resume()  # or its relay can't close
