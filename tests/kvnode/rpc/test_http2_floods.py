"""Attacks that cost a client little. The server limits their cost, and other clients don't notice them."""

import asyncio
import gzip
import sys
from collections.abc import AsyncIterator, Callable
from itertools import count

import pytest
from kvnode.base.turn import CANCEL_S, Turn
from kvnode.config.urls import parse_url
from kvnode.rpc.held import CONNECTION_BYTES, STALLED_CHECKS
from kvnode.rpc.http2 import frames as h2
from kvnode.rpc.http2.allowance import Allowance
from kvnode.rpc.http2.frames import ErrorCode, Setting, frame, reset, settings, window_update
from kvnode.rpc.http2.sender import ENDED_STREAMS_BYTES, PORTION_BYTES, TURN_PORTIONS, UNREPORTED_BYTES
from kvnode.rpc.http2.server import Http2Server
from kvnode.status import StatusCode
from kvtest.http2_wire import (
    BIG,
    ECHO,
    LATER,
    SERIES,
    SILENT,
    STREAM,
    WireClient,
    grpc_head,
    http_head,
    message,
    small_memory,
    turns,
    wire_server,
)
from kvtest.waiting import DEADLINE_S

pytestmark = pytest.mark.costly

#: A small limit, which tests can reach.
HELD_BYTES = 4 * 2**20


@pytest.fixture
async def server(request: pytest.FixtureRequest) -> AsyncIterator[Http2Server]:
    async with wire_server(limits=getattr(request, "param", None)) as serving:
        yield serving


@pytest.fixture
async def small_server() -> AsyncIterator[Http2Server]:
    """A server with a small memory budget."""
    async with wire_server(small_memory(HELD_BYTES)) as serving:
        yield serving


async def is_served(client: WireClient) -> bool:
    stream_id = client.call(ECHO, b"x")
    await turns()
    client.take()
    return client.answers[stream_id].body == message(b"x")


def rapid_reset(client: WireClient) -> bytes:
    stream_id, client.next_stream = client.next_stream, client.next_stream + 2
    block = client.encoder.encode(grpc_head(SILENT))
    return (
        frame(h2.HEADERS, h2.END_HEADERS, stream_id, block)
        + frame(h2.DATA, h2.END_STREAM, stream_id, message(b"x"))
        + reset(stream_id, ErrorCode.CANCEL)
    )


def refused_streams(client: WireClient) -> bytes:
    """Errors for which the server resets the stream (CVE-2025-8671)."""
    stream_id, client.next_stream = client.next_stream, client.next_stream + 2
    block = client.encoder.encode(grpc_head(SILENT))
    return frame(h2.HEADERS, h2.END_HEADERS, stream_id, block) + window_update(stream_id, 0)


def on_a_stream(make: Callable[[int], bytes]) -> Callable[[WireClient], bytes]:
    def flood(client: WireClient) -> bytes:
        if not client.connection.sender.streams:
            return make(client.open(grpc_head(STREAM), is_last=False))
        return make(next(iter(client.connection.sender.streams)))

    return flood


FLOODS = [
    pytest.param(rapid_reset, id="rapid-reset"),
    pytest.param(refused_streams, id="streams-with-faults"),
    pytest.param(lambda client: settings({Setting.ENABLE_PUSH: 0}), id="settings"),
    pytest.param(lambda client: frame(h2.SETTINGS, h2.ACK, 0, b""), id="acknowledged-settings"),
    pytest.param(lambda client: frame(h2.PING, h2.ACK, 0, bytes(8)), id="answered-pings"),
    pytest.param(lambda client: window_update(0, 1), id="window-of-the-connection"),
    pytest.param(lambda client: frame(h2.PRIORITY, 0, 77, bytes(5)), id="priorities"),
    pytest.param(lambda client: frame(h2.GOAWAY, 0, 0, bytes(8)), id="goaways"),
    pytest.param(lambda client: frame(0x42, 0, 0, b"x"), id="unknown-frames"),
    pytest.param(on_a_stream(lambda stream_id: frame(h2.DATA, 0, stream_id, b"")), id="empty-data"),
    pytest.param(
        on_a_stream(lambda stream_id: frame(h2.DATA, h2.PADDED, stream_id, b"\0")), id="padding-alone"
    ),
    pytest.param(on_a_stream(lambda stream_id: window_update(stream_id, 1)), id="window-of-a-stream"),
]


@pytest.mark.parametrize("flood", FLOODS)
async def test_too_many_useless_frames_end_the_connection(
    server: Http2Server, monkeypatch: pytest.MonkeyPatch, flood: Callable[[WireClient], bytes]
) -> None:
    monkeypatch.setattr(server, "now_s", lambda: 0.0)
    client, other = WireClient(server), WireClient(server)
    client.greet()
    other.greet()
    count = 0
    while not client.goaways:
        client.send(flood(client))
        await turns(1)
        client.take()
        count += 1
        assert count <= Allowance.LIMIT + 10
        assert len(client.connection.sender.streams) <= 1
    assert client.goaways[-1][1] == ErrorCode.ENHANCE_YOUR_CALM
    assert client.transport.is_closed
    assert count > Allowance.LIMIT // 4, "normal clients send some of these too"
    assert await is_served(other)
    other.hang_up()


async def test_every_answered_call_allows_some_useless_frames(
    server: Http2Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "now_s", lambda: 0.0)
    client = WireClient(server)
    client.greet()
    client.grant(0, 2**30)
    for _ in range(3 * Allowance.LIMIT // Allowance.PER_ANSWER):
        assert await is_served(client)
        for _ in range(Allowance.PER_ANSWER - 1):
            client.send(window_update(0, 1))
        assert not client.goaways
    client.hang_up()


async def test_too_many_pings_without_calls_end_the_connection(server: Http2Server) -> None:
    client = WireClient(server)
    client.greet()
    for _ in range(10):
        assert await is_served(client)
        client.send(frame(h2.PING, 0, 0, b"measured"))
    for _ in range(server.limits.max_ping_strikes + 1):
        client.take()
        assert not client.goaways
        client.send(frame(h2.PING, 0, 0, b"too many"))
    client.take()
    assert client.goaways[-1][1:] == (ErrorCode.ENHANCE_YOUR_CALM, b"too_many_pings")


async def test_an_endless_header_block_ends_the_connection(server: Http2Server) -> None:
    client = WireClient(server)
    client.greet()
    client.send(frame(h2.HEADERS, 0, 1, bytes(16384)))
    count = 0
    while not client.goaways:
        client.send(frame(h2.CONTINUATION, 0, 1, bytes(1000)))
        client.take()
        count += 1
        assert count < 100
    assert client.goaways[-1][1] == ErrorCode.ENHANCE_YOUR_CALM


async def test_a_header_block_of_empty_pieces_ends_the_connection(server: Http2Server) -> None:
    client = WireClient(server)
    client.greet()
    client.send(frame(h2.HEADERS, 0, 1, b""))
    client.send(frame(h2.CONTINUATION, 0, 1, b"") * (2 * Allowance.LIMIT))
    client.take()
    assert client.goaways[-1][1] == ErrorCode.ENHANCE_YOUR_CALM


async def test_a_header_block_that_decodes_to_too_much_ends_the_connection(server: Http2Server) -> None:
    """Each byte stands for a header of 4,000 bytes: the "HPACK bomb" (CVE-2016-6581)."""
    client = WireClient(server)
    client.greet()
    client.send(frame(h2.HEADERS, h2.END_HEADERS, 1, client.encoder.encode([("x", "y" * 3900)])))
    client.send(frame(h2.HEADERS, h2.END_HEADERS, 3, b"\xbe" * 16000))
    client.take()
    assert client.goaways[-1][1] == ErrorCode.ENHANCE_YOUR_CALM


async def test_each_settings_frame_changes_the_windows_of_streams_once(server: Http2Server) -> None:
    client = WireClient(server)
    client.greet()
    for _ in range(1000):
        client.call(SILENT, b"x")
    left = client.connection.sender.allowance.left
    values = b"".join(
        b"\0\4" + (1000 + number % 2).to_bytes(4, "big") for number in range(h2.MIN_MAX_FRAME_BYTES // 6)
    )
    for _ in range(10):
        client.send(frame(h2.SETTINGS, 0, 0, values))
    await turns()
    client.take()
    assert client.acknowledged == 11
    assert {stream.send_window for stream in client.connection.sender.streams.values()} == {1001}
    assert client.connection.sender.allowance.left < left - 10 * h2.MIN_MAX_FRAME_BYTES // 6 // 60
    client.hang_up()


async def test_streams_beyond_the_limit_are_refused() -> None:
    async with wire_server(max_concurrent_streams=10) as server:
        client = WireClient(server)
        client.greet()
        await turns()
        client.take()
        assert client.settings[Setting.MAX_CONCURRENT_STREAMS] == 10
        ids = [client.call(SILENT, b"x") for _ in range(12)]
        await turns()
        client.take()
        codes = [client.answers[each].reset_code for each in ids]
        assert codes == [None] * 10 + [ErrorCode.REFUSED_STREAM] * 2
        client.hang_up()


# Slow clients.


async def slow_reader(server: Http2Server) -> WireClient:
    """A client with large windows that reads nothing."""
    client = WireClient(server)
    client.greet({Setting.INITIAL_WINDOW_SIZE: 2**30})
    client.grant(0, 2**30)
    client.transport.is_read = False
    return client


async def closed_window(server: Http2Server) -> WireClient:
    """A client that reads but opens no window."""
    client = WireClient(server)
    client.greet({Setting.INITIAL_WINDOW_SIZE: 0})
    return client


@pytest.mark.parametrize("make", [slow_reader, closed_window])
@pytest.mark.parametrize("path", [BIG, STREAM, SERIES])
async def test_the_memory_of_unread_answers_is_limited(
    small_server: Http2Server,
    make: Callable[[Http2Server], AsyncIterator[WireClient]],
    path: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    other = WireClient(small_server)
    other.greet()
    clients: list[WireClient] = []
    for _ in range(7):
        clients.append(await make(small_server))  # type: ignore[misc]
        for _ in range(60):
            if path == BIG:
                clients[-1].call(path, b"30000")
            else:
                stream_id = clients[-1].open(grpc_head(path), is_last=False)
                for _ in range(3):
                    clients[-1].data(stream_id, message(bytes(10_000)))
            await turns(3)
            held = sum(each.transport.waiting_bytes + each.connection.sender.held_bytes for each in clients)
            assert held <= HELD_BYTES + len(clients) * 2**21
            assert small_server.memory.held_bytes <= HELD_BYTES
        assert await is_served(other)
    cut = sum(each.transport.is_aborted for each in clients)
    # The requests of a series count until their answers are read, and there is less room for requests.
    assert 0 < cut < 7 or (path, cut) == (SERIES, 7)
    assert "not enough memory for clients'" in caplog.text
    assert not other.transport.is_closed
    for client in [*clients, other]:
        client.hang_up()
    await turns()
    assert small_server.memory.held_bytes == 0


@pytest.mark.parametrize("path", [ECHO, STREAM, SERIES, "/"])
async def test_the_memory_of_unfinished_messages_is_limited(small_server: Http2Server, path: str) -> None:
    head = http_head("POST", path) if path == "/" else grpc_head(path)
    other = WireClient(small_server)
    other.greet()
    clients: list[WireClient] = []
    half = b"\0" + (2**20).to_bytes(4, "big") + bytes(16_000)
    for _ in range(4):
        client = WireClient(small_server)
        client.greet()
        clients.append(client)
        for _ in range(200):
            stream_id = client.open(head, is_last=False)
            client.data(stream_id, half)
            client.data(stream_id, bytes(4000))
            await turns(1)
            assert sum(each.connection.sender.held_bytes for each in clients) <= HELD_BYTES + 2**15
        assert await is_served(other)
    for client in clients:
        client.take()
        assert not client.transport.is_closed, "only streams are refused"
    refused = [answer for client in clients for answer in client.answers.values()]
    assert len(refused) > 700
    resets = (ErrorCode.ENHANCE_YOUR_CALM, ErrorCode.REFUSED_STREAM)
    status = "14" if path.endswith(("Stream", "Series")) else "8"  # clients resume a stream after Unavailable
    assert all(answer.reset_code in resets if path == "/" else answer.status == status for answer in refused)
    for client in [*clients, other]:
        client.hang_up()
    await turns()
    assert small_server.memory.held_bytes == 0


@pytest.mark.parametrize(
    "fields", [[], [("x", "y" * 10_000)], [("x", "")] * 500], ids=["none", "long", "many"]
)
async def test_idle_streams_are_refused_once_they_and_their_headers_take_too_much(
    small_server: Http2Server, fields: list[tuple[str, str]]
) -> None:
    [client] = await greeted(small_server, 1)
    client.uses_huffman = False
    while not client.answers:
        client.open(grpc_head(SILENT, *fields), is_last=False)
        await turns(1)
        client.take()
    assert len(client.connection.sender.streams) < (100 if fields else 1000)
    [refused] = client.answers.values()
    assert "not enough memory" in dict(refused.headers)["grpc-message"]
    client.hang_up()
    assert small_server.memory.budget.held_bytes == 0


@pytest.mark.parametrize("count", [30, 200])
async def test_ended_streams_stay_charged_only_if_they_are_few_and_only_until_the_upkeep(
    small_server: Http2Server, count: int
) -> None:
    [client] = await greeted(small_server, 1)
    streams = small_server.memory.budget.streams
    idle_bytes = streams.held_bytes
    opened = [client.open(grpc_head(SILENT), is_last=False) for _ in range(count)]
    while len(client.connection.sender.streams) < count:
        await turns(1)
    assert streams.held_bytes > idle_bytes + UNREPORTED_BYTES
    client.send(b"".join(h2.reset(each, ErrorCode.CANCEL) for each in opened))
    while client.connection.sender.streams:
        await turns(1)
    assert streams.held_bytes < idle_bytes + ENDED_STREAMS_BYTES
    small_server.do_upkeep()
    assert streams.held_bytes < idle_bytes + UNREPORTED_BYTES


async def test_the_host_that_holds_most_pays_even_if_its_connections_are_small(
    small_server: Http2Server,
) -> None:
    [large] = await greeted(small_server, 1)
    large.transport.host = "192.0.2.1"
    for _ in range(200):
        large.open(grpc_head(SILENT), is_last=False)
    idle = await greeted(small_server, HELD_BYTES // CONNECTION_BYTES)
    assert idle[0].transport.is_aborted
    assert await is_served(idle[-1])
    assert await is_served(large)
    for client in (large, *idle):
        client.hang_up()
    assert small_server.memory.budget.held_bytes == 0


@pytest.mark.parametrize("is_waiting", [False, True])
async def test_a_stalled_client_makes_room_for_refused_ones_but_a_reader_stays(
    small_server: Http2Server, is_waiting: bool
) -> None:
    memory = small_server.memory
    stalled, reader = await greeted(small_server, 2)
    stalled.call(BIG, b"1000000")
    reading = [reader.call(BIG, b"100000") for _ in range(20)]
    reader.grant(0, 2**30)
    for number in range(2 * STALLED_CHECKS + 1):
        assert not stalled.transport.is_closed, "nobody needs the memory"
        reader.grant(reading[number], 2**20)
        await turns()
        if number == 2 * STALLED_CHECKS and is_waiting:
            memory.budget.answers.waiters += 1
        elif number == 2 * STALLED_CHECKS:
            assert not memory.budget.answers.try_take(HELD_BYTES)
        memory.check()
    assert stalled.transport.is_aborted
    assert not reader.transport.is_closed
    reader.hang_up()


async def test_compressed_messages_wait_in_their_small_form(small_server: Http2Server) -> None:
    [client] = await greeted(small_server, 1)
    stream_id = client.open(grpc_head(SERIES, ("grpc-encoding", "gzip")), is_last=False)
    stream = client.connection.sender.streams[stream_id]
    stream._deferred.append(b"")  # as if an earlier message waited for its turn
    client.data(stream_id, message(gzip.compress(bytes(10**6)), 1) * 10)
    assert len(stream._deferred) == 11
    assert sum(len(message) for _, message in list(stream._deferred)[1:]) < 16384
    client.hang_up()


async def test_a_large_answer_to_a_fast_client_is_sent_in_several_turns(server: Http2Server) -> None:
    [client] = await greeted(server, 1)
    size = 4 * TURN_PORTIONS * PORTION_BYTES
    stream_id = client.call(BIG, b"%d" % size)
    client.grant(stream_id, 2**30)
    client.grant(0, 2**30)
    most = 0
    while not client.answers[stream_id].is_ended:
        before = len(client.transport.written)
        await turns(1)
        most = max(most, len(client.transport.written) - before)
        client.take()
    assert size / 4 <= most <= size / 3
    client.hang_up()


async def test_the_server_stops_reading_from_a_client_that_reads_nothing(server: Http2Server) -> None:
    client = WireClient(server)
    client.greet({Setting.INITIAL_WINDOW_SIZE: 2**30})
    client.grant(0, 2**30)
    client.transport.is_read = False
    while client.transport.is_reading:
        client.call(BIG, b"30000")
        await turns(2)
        assert client.connection.sender.held_bytes + client.transport.waiting_bytes < 2**22
    assert client.transport.waiting_bytes <= 2**20 + 2**18
    client.transport.is_read = True
    client.transport.read()
    assert client.transport.is_reading
    await turns()
    client.take()
    assert all(answer.is_ended for answer in client.answers.values())
    client.hang_up()


async def test_a_stalled_client_does_not_delay_others(server: Http2Server) -> None:
    """Calls of others take as many turns as without the flood."""
    stalled = await closed_window(server)
    for _ in range(1000):
        stalled.call(BIG, b"10000")
    other = WireClient(server)
    other.greet()
    stream_id = other.call(LATER, b"x")
    await turns(3)
    other.take()
    assert other.answers[stream_id].body == message(b"x")
    # Waiting streams cost no time.
    assert not stalled.connection.sender._ready
    for client in (stalled, other):
        client.hang_up()


async def test_a_client_that_never_completes_its_preface_is_disconnected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with wire_server() as server:
        port = await server.listen(parse_url("http://127.0.0.1:0"))
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(h2.PREFACE[:10])
        await turns()
        now_s = server.now_s()
        for after_s in (100, 125):
            monkeypatch.setattr(server, "now_s", lambda after_s=after_s: now_s + after_s)
            server.do_upkeep()
        async with asyncio.timeout(DEADLINE_S):
            assert await reader.read() == b""
        writer.close()


# Limited turns.

#: The length of a turn. The clock of these tests counts requests.
TURN_COST = 20


def served(server: Http2Server) -> int:
    return server.stats.of(ECHO, "unary").started


@pytest.fixture
async def short_turns() -> AsyncIterator[Http2Server]:
    """A server that serves few requests in a turn."""
    async with wire_server() as serving:
        serving.turn = Turn(TURN_COST, lambda: served(serving))
        yield serving


async def greeted(server: Http2Server, count: int) -> list[WireClient]:
    clients = [WireClient(server) for _ in range(count)]
    for client in clients:
        client.greet()
    await turns()
    return clients


async def test_a_flood_is_served_in_limited_turns(
    short_turns: Http2Server,
) -> None:
    clients = await greeted(short_turns, 30)
    calls = [(client, client.call(ECHO, b"%d" % number)) for client in clients for number in range(5)]
    open_connections = [client for client in clients if client.transport.is_reading]
    assert len(open_connections) * 5 <= TURN_COST + 10, "the server reads nothing more from the others"
    assert any(each.connection.sender.held_bytes for each in clients), "waiting requests are counted"
    most = 0
    while not all(client.transport.is_reading for client in clients):
        before = served(short_turns)
        await turns(1)
        most = max(most, served(short_turns) - before)
    assert most <= TURN_COST + 1
    await turns()
    for client in clients:
        client.take()
    assert all(client.answers[stream_id].is_ended for client, stream_id in calls)
    assert short_turns.memory.held_bytes == 0
    for client in clients:
        client.hang_up()


async def test_requests_in_one_packet_are_served_in_several_turns(short_turns: Http2Server) -> None:
    [client] = await greeted(short_turns, 1)
    packet = bytearray()
    client.send = packet.extend  # type: ignore[method-assign]
    calls = [client.call(ECHO, b"x") for _ in range(10 * TURN_COST)]
    del client.send
    client.send(bytes(packet))
    assert served(short_turns) <= TURN_COST + 1
    await turns(30)
    client.take()
    assert all(client.answers[stream_id].is_ended for stream_id in calls)
    client.hang_up()


@pytest.mark.parametrize("is_last", [True, False])
async def test_requests_without_data_are_read_in_several_turns(server: Http2Server, is_last: bool) -> None:
    [client] = await greeted(server, 1)
    receiver = client.connection.receiver
    server.turn = Turn(TURN_COST, lambda: receiver.last_stream_id)
    packet = bytearray()
    client.send = packet.extend  # type: ignore[method-assign]
    calls = [client.open(grpc_head(STREAM), is_last=is_last) for _ in range(10 * TURN_COST)]
    del client.send
    client.send(bytes(packet))
    assert receiver.last_stream_id <= TURN_COST + 3
    await turns(60)
    assert receiver.last_stream_id == calls[-1]
    client.hang_up()


async def test_compressed_requests_count_with_their_uncompressed_size(server: Http2Server) -> None:
    """Otherwise one turn could read 60 requests of 2 KB that decompress to 1 MB each."""
    server.turn = Turn(2**20, lambda: server.stats.received_bytes)
    [client] = await greeted(server, 1)
    packed = message(gzip.compress(bytes(10**6)), flag=1)
    calls = [client.open(grpc_head(SILENT, ("grpc-encoding", "gzip")), packed) for _ in range(60)]
    assert server.stats.received_bytes <= 3 * 10**6
    await turns(60)
    assert server.stats.received_bytes == len(calls) * 10**6
    assert server.memory.held_bytes >= len(calls) * 10**6, "their requests are still held"
    client.hang_up()
    assert server.memory.held_bytes == 0


@pytest.mark.parametrize("path", [STREAM, SERIES])
async def test_messages_in_one_frame_are_served_in_several_turns(server: Http2Server, path: str) -> None:
    # This clock advances with every call, so the code must check it to stop in time.
    server.turn = Turn(20, count().__next__)
    [client] = await greeted(server, 1)
    client.grant(0, 2**20)
    stream_id = client.open(grpc_head(path), is_last=False)
    await turns()
    client.data(stream_id, message(b"x") * 1000, is_last=True)
    most = taken = 0
    for _ in range(1000):
        await turns(1)
        client.take()
        body = client.answers[stream_id].body
        most, taken = max(most, len(body) - taken), len(body)
    assert body == message(b"x") * 1000
    assert client.answers[stream_id].status == "0"
    assert most <= 100 * len(message(b"x"))
    client.hang_up()


async def test_tiny_messages_count_with_their_size_in_memory(server: Http2Server) -> None:
    [client] = await greeted(server, 1)
    stream_id = client.open(grpc_head(STREAM), is_last=False)
    await turns()
    count = 50_000
    for _ in range(50):
        client.data(stream_id, message(b"xy") * (count // 50))
    assert server.memory.held_bytes >= count * sys.getsizeof(b"xy")
    client.hang_up()
    assert server.memory.held_bytes == 0


async def test_a_flood_does_not_delay_connections_that_renew_leases(short_turns: Http2Server) -> None:
    *flood, renewing = await greeted(short_turns, 31)
    stream_id = renewing.open(grpc_head(SERIES), is_last=False)
    await turns()
    for client in flood:
        for _ in range(5):
            client.call(ECHO, b"x")
    renewing.data(stream_id, message(b"renew"))
    await turns(1)
    renewing.take()
    assert renewing.answers[stream_id].body == message(b"renew")
    assert not all(client.transport.is_reading for client in flood)
    for client in (*flood, renewing):
        client.hang_up()
    await turns()
    assert short_turns.memory.held_bytes == 0


@pytest.mark.parametrize("server", [{"flush_s": 0.0}], indirect=True)
async def test_answers_to_many_clients_are_written_in_several_turns(server: Http2Server) -> None:
    clients = [WireClient(server) for _ in range(6)]
    for client in clients:
        client.greet()
    await turns(20)
    calls = [client.call(ECHO, b"x") for client in clients]
    answered: list[int] = []
    for _ in range(40):
        await turns(1)
        for client in clients:
            client.take()
        pairs = zip(clients, calls, strict=True)
        answered.append(sum(client.answers[each].is_ended for client, each in pairs))
    assert set(answered) >= set(range(2, 7))
    for client in clients:
        client.hang_up()


@pytest.mark.parametrize("ends_by", ["hanging-up", "reset", "deadline"])
async def test_many_streams_of_a_client_end_in_several_turns(server: Http2Server, ends_by: str) -> None:
    """Each ends a task: 27,000 watches that ended together kept the event loop busy for 1.3 s."""
    [client] = await greeted(server, 1)
    # Only what is charged counts, so the machine's speed doesn't matter.
    server.turn._clock, server.turn._limit_s = (lambda: 0.0), 10 * CANCEL_S
    timeout = [("grpc-timeout", "50m")] if ends_by == "deadline" else []
    streams = [client.open(grpc_head(STREAM, *timeout), is_last=False) for _ in range(200)]
    await turns()
    if ends_by == "hanging-up":
        client.hang_up()
    elif ends_by == "reset":
        client.send(b"".join(reset(stream_id, ErrorCode.CANCEL) for stream_id in streams))
    ended = server.stats.of(STREAM, "bidi_stream").handled
    most = 0
    async with asyncio.timeout(DEADLINE_S):
        while (before := ended[StatusCode.CANCELLED]) < len(streams):
            await turns(1)
            most = max(most, ended[StatusCode.CANCELLED] - before)
    assert most <= 25


async def test_a_stream_that_ends_before_its_task_begins_is_counted(server: Http2Server) -> None:
    [client] = await greeted(server, 1)
    server.turn._clock = lambda: 0.0  # both frames are read in one turn
    stream_id = client.open(grpc_head(STREAM), is_last=False)
    client.send(reset(stream_id, ErrorCode.CANCEL))
    await turns()
    stats = server.stats.of(STREAM, "bidi_stream")
    assert stats.started == stats.handled[StatusCode.CANCELLED] == 1


async def test_a_client_that_leaves_while_its_requests_wait_leaves_nothing_behind(
    short_turns: Http2Server,
) -> None:
    clients = await greeted(short_turns, 20)
    for client in clients:
        for _ in range(5):
            client.call(ECHO, b"x")
    for client in clients[10:]:
        client.hang_up()
    await turns(50)
    for client in clients[:10]:
        client.take()
        assert all(answer.is_ended for answer in client.answers.values())
        client.hang_up()
    assert short_turns.memory.held_bytes == 0
    assert not short_turns.memory.shares
