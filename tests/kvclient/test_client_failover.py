"""The client when members crash, freeze or return."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator

import grpc
import pytest
import pytest_asyncio
from kvclient import ConnectionFailedError, Credentials, KvClientError, prefix
from kvclient.aio import Client
from kvclient.txn import op_put
from kvnode.status import StatusCode
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S


@pytest.fixture(autouse=True)
def restart_members(trio: ClusterProcesses) -> Iterator[None]:
    """Restart the members that a test stopped."""
    yield
    for member in trio:
        if member.is_running:
            member.resume()
    trio.start()


@pytest_asyncio.fixture
async def clients(trio: ClusterProcesses) -> AsyncIterator[Client]:
    async with Client(trio.endpoints, timeout_s=DEADLINE_S) as client:
        yield client


async def put_until_done(client: Client, key: str, value: str) -> None:
    """Put, and repeat it after every failure. The key must not be written by anything else."""
    async with asyncio.timeout(DEADLINE_S):
        while True:
            try:
                await client.put(key, value)
                return
            except KvClientError:
                continue


async def test_an_endpoint_that_refuses_connections_is_skipped(trio: ClusterProcesses, space: str) -> None:
    dead = f"http://127.0.0.1:{free_port()}"
    async with Client([dead, *trio.endpoints]) as client:
        await client.put(space + "k", "v")
        assert await client.get(space + "k") is not None


@pytest.mark.parametrize("login", [{}, {"credentials": Credentials("shop", "x")}], ids=["anonymous", "login"])
async def test_if_all_connections_are_refused_a_call_fails_at_once(login) -> None:
    dead = [f"http://127.0.0.1:{free_port()}" for _ in range(2)]
    async with Client(dead, timeout_s=DEADLINE_S, **login) as client, asyncio.timeout(DEADLINE_S):
        with pytest.raises(ConnectionFailedError) as caught:
            await client.put("k", "v")
    assert [endpoint for endpoint, _ in caught.value.failures] == dead
    assert {reason for _, reason in caught.value.failures} == {"Connection refused"}
    assert not caught.value.is_maybe_applied


@pytest.mark.parametrize("is_read", [True, False])
async def test_a_call_ends_at_its_timeout_even_while_it_connects(is_read: bool) -> None:
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        silent = [f"http://127.0.0.1:{server.getsockname()[1]}" for server in (one, other)]
        client = Client(silent, timeout_s=0.1, dial_timeout_s=10 * DEADLINE_S)
        async with client, asyncio.timeout(DEADLINE_S):
            with pytest.raises(ConnectionFailedError, match="though it accepts connections"):
                await (client.get("k") if is_read else client.put("k", "v"))


async def test_a_read_that_times_out_after_a_refusal_reports_the_refusal() -> None:
    calls = 0

    async def refuse_then_hang(_: bytes, context: grpc.aio.ServicerContext) -> None:
        nonlocal calls
        calls += 1
        if calls > 1:
            await asyncio.Event().wait()
        await context.abort(grpc.StatusCode.UNAVAILABLE, "disk stalled")

    methods = {"Range": grpc.unary_unary_rpc_method_handler(refuse_then_hang)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("etcdserverpb.KV", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with Client(f"127.0.0.1:{port}", timeout_s=3.0) as client:
            with pytest.raises(KvClientError, match="disk stalled"):
                await client.get("k")
    finally:
        await server.stop(None)


async def test_calls_use_another_member_after_theirs_was_killed(
    trio: ClusterProcesses, clients: Client, space: str
) -> None:
    await clients.put(space + "k", "1")
    serving = (await clients.maintenance.status()).header.member_id
    for member in trio:
        if member.status().header.member_id == serving:
            member.kill()
    await put_until_done(clients, space + "k", "2")
    found = await clients.get(space + "k")
    assert found is not None
    assert found.value == b"2"


async def test_reads_use_another_member_when_theirs_is_frozen(
    trio: ClusterProcesses, clients: Client, space: str
) -> None:
    await clients.put(space + "k", "v")
    serving = (await clients.maintenance.status()).header.member_id
    frozen = next(member for member in trio if member.status().header.member_id == serving)
    frozen.pause()
    found = await clients.get(space + "k", timeout_s=DEADLINE_S)
    assert found is not None
    # A write is never sent twice, so it succeeds only if the client has left the frozen member.
    assert (
        await clients.txn([], [op_put(space + "k", "w")], timeout_s=DEADLINE_S)
    ).header.member_id != serving


async def test_a_write_to_a_frozen_member_is_not_repeated(trio: ClusterProcesses, space: str) -> None:
    async with Client(trio.endpoints[:1], timeout_s=1.0) as client:
        await client.put(space + "k", "1", timeout_s=DEADLINE_S)
        trio[0].pause()
        with pytest.raises(KvClientError) as caught:
            await client.put(space + "k", "2")
    assert caught.value.code is StatusCode.DEADLINE_EXCEEDED
    assert caught.value.is_maybe_applied
    assert caught.value.endpoint == trio.endpoints[0]


async def test_a_restarted_member_is_used_again_at_once(trio: ClusterProcesses, space: str) -> None:
    async with Client(trio.endpoints[:1]) as client:
        await client.put(space + "k", "1")
        trio[0].kill()
        with pytest.raises(ConnectionFailedError):
            await client.get(space + "k")
        await asyncio.to_thread(trio[0].restart)
        assert await client.get(space + "k") is not None


async def test_a_watch_moves_to_another_member_without_lost_or_repeated_events(
    trio: ClusterProcesses, clients: Client, space: str
) -> None:
    values: list[bytes] = []
    async with clients.watch_batches(prefix(space)) as watcher:
        for number in range(60):
            if number % 20 == 10:
                next(member for member in trio if member.client_url == watcher.endpoint).kill()
            await put_until_done(clients, f"{space}{number:03}", str(number))
            if number % 20 == 15:
                await asyncio.to_thread(trio.start)
        # After the last value, no more events follow.
        async with asyncio.timeout(DEADLINE_S):
            while b"59" not in values:
                values += [event.kv.value for event in (await anext(watcher)).events if event.kv.version == 1]
    assert values == [str(number).encode() for number in range(60)]


async def test_a_watch_survives_a_restart_of_all_members(
    trio: ClusterProcesses, clients: Client, space: str
) -> None:
    async with clients.watch_batches(space + "k") as watcher:
        await clients.put(space + "k", "before")
        async with asyncio.timeout(DEADLINE_S):
            assert (await anext(watcher)).events[0].kv.value == b"before"
        trio.stop()
        waiting = asyncio.create_task(anext(watcher))
        await asyncio.to_thread(trio.start)
        await put_until_done(clients, space + "k", "after")
        async with asyncio.timeout(DEADLINE_S):
            assert (await waiting).events[0].kv.value == b"after"


async def test_a_lease_can_be_renewed_after_its_member_was_killed(
    trio: ClusterProcesses, clients: Client, space: str
) -> None:
    lease = await clients.lease.grant(15)
    await clients.put(space + "k", "v", lease_id=lease.ID)
    serving = (await clients.maintenance.status()).header.member_id
    victim = next(member for member in trio if member.status().header.member_id == serving)
    victim.kill()
    async with asyncio.timeout(DEADLINE_S):
        renewed = await clients.lease.keep_alive_once(lease.ID)
    assert renewed.TTL == 15


async def test_without_a_quorum_linearizable_reads_fail_and_serializable_ones_do_not(
    trio: ClusterProcesses, space: str
) -> None:
    survivor = trio[0]
    async with Client(survivor.client_url, timeout_s=DEADLINE_S) as client:
        await client.put(space + "k", "v")
        for member in list(trio)[1:]:
            member.kill()
        with pytest.raises(KvClientError) as caught:
            await client.get(space + "k", timeout_s=2.0)
        assert caught.value.code in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED)
        assert await client.get(space + "k", is_serializable=True) is not None
