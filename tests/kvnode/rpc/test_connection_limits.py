"""Clients may ping and open streams as they do with etcd. The log names each limit that they meet."""

import pytest
from kvnode.api.port import StreamMethod
from kvnode.net.tls import failures
from kvnode.rpc.http2.allowance import Allowance
from kvnode.rpc.http2.frames import PING, Setting, frame
from kvtest.http2_wire import (
    ECHO,
    SILENT,
    FakeTransport,
    WireClient,
    grpc_head,
    message,
    small_memory,
    turns,
    wire_server,
)

WATCH = "/etcdserverpb.Watch/Watch"


@pytest.fixture
def logged(caplog):
    failures._intervals.clear()
    return lambda: [record.error for record in caplog.records if record.name == failures.log.name]


async def connect(server):
    async def idle(call):
        async for _ in call:
            pass

    await server.start([StreamMethod(WATCH, idle, "bidi_stream")])
    client = WireClient(server)
    client.greet()
    return client


async def offered_streams(server, client):
    server.do_upkeep()
    await turns()
    client.take()
    return client.settings[Setting.MAX_CONCURRENT_STREAMS]


async def test_frequent_pings_without_tls_are_refused_and_logged(logged):
    async with wire_server() as server:
        client = await connect(server)
        client.send(frame(PING, 0, 0, bytes(8)) * 10)
        assert logged() == ["too_many_pings (--grpc-keepalive-min-time)"]


async def test_only_a_flood_of_pings_ends_a_tls_connection(logged, monkeypatch):
    monkeypatch.setattr(FakeTransport, "get_extra_info", lambda _, name: {"ssl_object": True}.get(name))
    async with wire_server() as server:
        client = await connect(server)
        client.send(frame(PING, 0, 0, bytes(8)) * 100)
        await turns()
        client.take()
        assert (len(client.pings), client.goaways) == (100, [])
        client.send(frame(PING, 0, 0, bytes(8)) * 5 * Allowance.LIMIT)
        assert logged() == ["too many frames that carry no request or data"]


@pytest.mark.costly
@pytest.mark.parametrize(("path", "offered"), [(WATCH, 20_000), (SILENT, 10_000)])
async def test_watches_leave_room_for_other_calls_but_a_burst_waits_in_its_client(logged, path, offered):
    async with wire_server(small_memory(2**32)) as server:
        client = await connect(server)
        for _ in range(await offered_streams(server, client)):
            client.open(grpc_head(path), is_last=False)
        assert await offered_streams(server, client) == offered
        call = client.call(ECHO, b"x")
        await turns()
        client.take()
        if path == WATCH:
            assert (client.answers[call].body, logged()) == (message(b"x"), [])
        else:
            assert logged() == ["its connection has 10000 open calls (--max-concurrent-streams)"]
        client.hang_up()


@pytest.mark.parametrize("limit", [10, 20_000])
async def test_the_flag_sets_the_limit_of_streams(logged, limit):
    async with wire_server(max_concurrent_streams=limit) as server:
        client = await connect(server)
        for _ in range(10):
            client.open(grpc_head(WATCH), is_last=False)
        assert await offered_streams(server, client) == limit
        assert len(logged()) == (limit == 10)
        client.hang_up()


async def test_a_stream_without_memory_is_refused_and_logged(logged):
    async with wire_server(small_memory(4 * 2**20)) as server:
        client = await connect(server)
        streams = [client.open(grpc_head(WATCH), is_last=False) for _ in range(500)]
        await turns()
        client.take()
        assert client.answers[streams[-1]].status
        assert "close other streams" in logged()[0]
        client.hang_up()
