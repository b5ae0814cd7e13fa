"""HTTP/1.1 clients that send or read too slowly. Together, they can use only limited memory of a member."""

from collections.abc import Iterator
from itertools import count

import pytest
from kvnode.base.turn import Turn
from kvnode.rpc.exchange import Exchange
from kvnode.rpc.held import HeldMemory
from kvnode.rpc.http_connection import HttpConnection
from kvnode.server.memory.plan import plan_for
from kvtest.http2_wire import FakeTransport, small_memory, turns

#: The whole budget; requests may use a quarter of it.
LIMIT_BYTES = 16 * 2**20
BODY_BYTES = 2**20
ANSWER_BYTES = 2**20


class Client:
    def __init__(self, memory: HeldMemory, turn: Turn | None = None) -> None:
        self.transport = FakeTransport()
        self.connection = HttpConnection(_serve, set(), memory=memory, turn=turn)
        self.transport.protocol = self.connection
        self.connection.connection_made(self.transport)  # type: ignore[arg-type]

    def send(self, data: bytes) -> None:
        if not self.transport.is_closed:
            self.connection.data_received(data)

    def hang_up(self) -> None:
        self.transport.protocol.connection_lost(None)


async def _serve(exchange: Exchange) -> None:
    if exchange.method == "POST":
        await exchange.read_all(2 * BODY_BYTES)
        exchange.respond(200, b"taken", "text/plain")
    else:
        exchange.respond(200, bytes(ANSWER_BYTES), "text/plain")


@pytest.fixture
def memory() -> HeldMemory:
    return small_memory(LIMIT_BYTES)


@pytest.fixture
def clients(memory: HeldMemory) -> Iterator[list[Client]]:
    opened: list[Client] = []
    yield opened
    for client in opened:
        client.hang_up()


def half_a_body() -> Iterator[bytes]:
    yield b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % BODY_BYTES
    for _ in range(15):
        yield bytes(BODY_BYTES // 16)


async def test_the_memory_of_unfinished_bodies_is_limited(
    memory: HeldMemory, clients: list[Client], caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(8):
        clients.append(Client(memory))
        for part in half_a_body():
            clients[-1].send(part)
            await turns(1)
            assert memory.held_bytes <= LIMIT_BYTES // 4 + BODY_BYTES
    cut = [client.transport.written for client in clients if client.transport.is_closed]
    assert 0 < len(cut) < len(clients)
    assert all(each.startswith(b"HTTP/1.1 429 ") and b"not enough memory" in each for each in cut)
    assert "not enough memory for clients' requests" in caplog.text
    for client in clients:
        client.hang_up()
    assert memory.budget.held_bytes == 0
    assert not memory.shares


async def test_a_process_that_is_nearly_full_holds_fewer_bodies(
    memory: HeldMemory, clients: list[Client]
) -> None:
    memory.budget.plan = plan_for(2**20)
    for _ in range(20):
        clients.append(Client(memory))
        for part in half_a_body():
            clients[-1].send(part)
            await turns(1)
    assert memory.held_bytes < 2 * BODY_BYTES


async def test_a_body_counts_only_until_it_is_read(memory: HeldMemory, clients: list[Client]) -> None:
    for _ in range(10):
        client = Client(memory)
        clients.append(client)
        for part in half_a_body():
            client.send(part)
            await turns(1)
        assert memory.held_bytes == BODY_BYTES * 15 // 16
        client.send(bytes(BODY_BYTES // 16))
        await turns()
        assert b"taken" in client.transport.written
        assert memory.held_bytes == 0


async def test_the_memory_of_unread_answers_is_limited(memory: HeldMemory, clients: list[Client]) -> None:
    for _ in range(20):
        client = Client(memory)
        clients.append(client)
        client.transport.is_read = False
        client.send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        await turns()
        assert memory.held_bytes <= LIMIT_BYTES + ANSWER_BYTES + 1000
    assert 0 < sum(client.transport.is_aborted for client in clients) < len(clients)
    for client in clients:
        if not client.transport.is_aborted:
            client.transport.read()
    assert memory.held_bytes == 0


async def test_a_body_in_tiny_pieces_is_read_in_several_turns(
    memory: HeldMemory, clients: list[Client]
) -> None:
    # This clock advances with every call, so the code must check it to stop in time.
    clients.append(Client(memory, Turn(100, count().__next__)))
    client = clients[0]
    head = b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    client.send(head + b"1\r\nx\r\n" * 5000 + b"0\r\n\r\n")
    assert not client.transport.is_reading
    for _ in range(10):
        await turns(1)
        assert b"taken" not in client.transport.written
    await turns(100)
    assert b"taken" in client.transport.written
    assert client.transport.is_reading


async def test_many_requests_are_answered_in_several_turns(memory: HeldMemory, clients: list[Client]) -> None:
    turn = Turn(20, count().__next__)
    for _ in range(100):
        clients.append(Client(memory, turn))
        clients[-1].send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    most = answered = 0
    for _ in range(200):
        await turns(1)
        now = sum(bool(client.transport.written) for client in clients)
        most, answered = max(most, now - answered), now
    assert answered == 100
    assert most <= 25


async def test_a_request_with_two_lengths_is_refused(memory: HeldMemory, clients: list[Client]) -> None:
    clients.append(Client(memory))
    both = b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n"
    clients[0].send(b"POST / HTTP/1.1\r\nHost: x\r\n" + both + b"\r\n0\r\n\r\nGET / HTTP/1.1\r\n\r\n")
    await turns()
    assert clients[0].transport.written.startswith(b"HTTP/1.1 400 ")
    assert clients[0].transport.written.count(b"HTTP/1.1") == 1
    assert clients[0].transport.is_closed
