"""TlsStream talks to a client of OpenSSL, in memory and over sockets."""

import asyncio
import contextlib
import random
import socket
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from kvnode.net.tls import stream as tls_stream
from kvnode.net.tls.stream import TlsStream, accepting
from kvnode.transport.connection import PeerConnection, dial
from kvtest.certificates import TestAuthority, homemade_server
from kvtest.waiting import DEADLINE_S, until

MIB = 2**20


class Site:
    """The certificates and contexts of both sides."""

    def __init__(self, directory: Path) -> None:
        authority = TestAuthority(directory)
        files, caller = authority.issue("server"), authority.issue("caller")
        self.server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.server.load_cert_chain(files.cert_file, files.key_file)
        self.server.load_verify_locations(authority.ca_file)
        self.server.verify_mode = ssl.CERT_REQUIRED
        self.server.set_alpn_protocols(["h2", "http/1.1"])
        self.client = ssl.create_default_context(cafile=str(authority.ca_file))
        self.client.load_cert_chain(caller.cert_file, caller.key_file)
        self.client.set_alpn_protocols(["h2"])
        self.stranger = ssl.create_default_context(cafile=str(authority.ca_file))


@pytest.fixture(scope="module")
def contexts(tmp_path_factory: pytest.TempPathFactory) -> Site:
    return Site(tmp_path_factory.mktemp("authority"))


@pytest.fixture(params=[ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
def site(request: pytest.FixtureRequest, contexts: Site) -> Iterator[Site]:
    contexts.client.maximum_version = request.param
    yield contexts
    contexts.client.maximum_version = ssl.TLSVersion.MAXIMUM_SUPPORTED


class Below:
    """A transport that stores the data that is written to it."""

    def __init__(self) -> None:
        self.written = bytearray()
        self.is_closed = False
        self.is_aborted = False
        self.is_reading = True

    def write(self, data: bytes) -> None:
        self.written += data

    def writelines(self, parts: list[bytes]) -> None:
        self.written += b"".join(parts)

    def close(self) -> None:
        self.is_closed = True

    def abort(self) -> None:
        self.is_closed = self.is_aborted = True

    def is_closing(self) -> bool:
        return self.is_closed

    def pause_reading(self) -> None:
        self.is_reading = False

    def resume_reading(self) -> None:
        self.is_reading = True

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return ("127.0.0.1", 1) if name == "peername" else default


class Above(asyncio.Protocol):
    """A protocol that stores all data and calls."""

    def __init__(self) -> None:
        self.transport: Any = None
        self.received: list[bytes] = []
        self.calls: list[str] = []

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self.calls.append("made")

    def data_received(self, data: bytes) -> None:
        self.received.append(data)

    def eof_received(self) -> None:
        self.calls.append("end")

    def pause_writing(self) -> None:
        self.calls.append("pause")

    def resume_writing(self) -> None:
        self.calls.append("resume")

    def connection_lost(self, error: Exception | None) -> None:
        self.calls.append("lost")


class Pair:
    """The stream of a server and a client of OpenSSL. The test passes the bytes between them."""

    def __init__(self, site: Site, above: Above | None = None, client: ssl.SSLContext | None = None) -> None:
        self.above = above if above is not None else Above()
        self.below = Below()
        self.stream = TlsStream(self.above, site.server)
        self.stream.connection_made(self.below)
        self._to_client, self._from_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = (client or site.client).wrap_bio(
            self._to_client, self._from_client, server_hostname="127.0.0.1"
        )

    def sent(self) -> bytes:
        """Return the bytes that the client sends."""
        return self._from_client.read()

    def deliver(self) -> None:
        """Pass the bytes of the server to the client."""
        self._to_client.write(bytes(self.below.written))
        self.below.written.clear()

    def read(self) -> bytes:
        """Return the data that the client can read."""
        self.deliver()
        parts = []
        try:
            while part := self.client.read(MIB):
                parts.append(part)
            self.above.calls.append("client's end")
        except ssl.SSLWantReadError:
            pass
        return b"".join(parts)

    def shake_hands(self, pass_on: Callable[[bytes], None] | None = None) -> "Pair":
        pass_on = pass_on or self.stream.data_received
        for _ in range(4):
            try:
                self.client.do_handshake()
            except ssl.SSLWantReadError:
                pass
            if data := self.sent():
                pass_on(data)
            self.deliver()
        return self

    def end(self) -> None:
        """Close the connection from the client."""
        with pytest.raises(ssl.SSLWantReadError):
            self.client.unwrap()
        self.stream.data_received(self.sent())

    def lose(self) -> None:
        self.stream.connection_lost(None)


def byte_by_byte(stream: TlsStream) -> Callable[[bytes], None]:
    def pass_on(data: bytes) -> None:
        for byte in data:
            stream.data_received(bytes((byte,)))

    return pass_on


async def test_records_can_be_split_at_every_byte(site: Site) -> None:
    pair = Pair(site)
    pass_on = byte_by_byte(pair.stream)
    pair.shake_hands(pass_on)
    assert pair.above.calls == ["made"]
    for text in (b"one", b"x" * 20_000, b"three"):
        pair.client.write(text[:16_384])
        if text[16_384:]:
            pair.client.write(text[16_384:])
        pass_on(pair.sent())
    assert b"".join(pair.above.received) == b"one" + b"x" * 20_000 + b"three"
    pair.above.transport.write(b"answer")
    assert pair.read() == b"answer"
    pair.lose()


async def test_a_record_can_be_split_anywhere(site: Site) -> None:
    pair = Pair(site).shake_hands()
    pair.client.write(b"whole")
    length = len(pair.sent())
    pair.above.received.clear()
    pair = Pair(site).shake_hands()
    for cut in range(1, length):
        pair.client.write(b"whole")
        record = pair.sent()
        pair.stream.data_received(record[:cut])
        assert pair.above.received == []
        pair.stream.data_received(record[cut:])
        assert pair.above.received == [b"whole"]
        pair.above.received.clear()
    pair.lose()


async def test_data_after_the_handshake_in_the_same_packet_is_delivered(contexts: Site) -> None:
    pair = Pair(contexts)
    with pytest.raises(ssl.SSLWantReadError):
        pair.client.do_handshake()
    pair.stream.data_received(pair.sent())
    pair.deliver()
    pair.client.do_handshake()
    pair.client.write(b"at once")
    assert pair.above.calls == []
    pair.stream.data_received(pair.sent())
    assert pair.above.calls == ["made"]
    assert pair.above.received == [b"at once"]
    pair.lose()


async def test_records_that_arrive_together_are_delivered_together(site: Site) -> None:
    pair = Pair(site).shake_hands()
    sent = random.Random(7).randbytes(300_000)
    view, start = memoryview(sent), 0
    while start < len(sent):
        start += pair.client.write(view[start:])  # type: ignore[arg-type]
    pair.stream.data_received(pair.sent())
    assert pair.above.received == [sent]
    pair.lose()


async def test_large_answers_arrive_complete(site: Site) -> None:
    pair = Pair(site).shake_hands()
    answer = random.Random(8).randbytes(MIB + 1)
    pair.above.transport.write(answer)
    assert pair.read() == answer
    pair.above.transport.writelines([answer[:10], b"", answer[10:]])
    pair.above.transport.write(memoryview(b"more"))
    pair.above.transport.write(b"")
    assert pair.read() == answer + b"more"
    pair.lose()


async def test_each_write_is_sent_at_once(site: Site) -> None:
    pair = Pair(site).shake_hands()
    pair.read()
    pair.above.transport.write(b"x" * 1000)
    assert 1000 < len(pair.below.written) < 1100
    pair.lose()


async def test_the_transport_has_the_certificate_and_its_protocol_can_be_replaced(site: Site) -> None:
    pair = Pair(site).shake_hands()
    transport = pair.above.transport
    names = [value for part in transport.get_extra_info("peercert")["subject"] for _, value in part]
    assert names == ["caller"]
    assert transport.get_extra_info("ssl_object").selected_alpn_protocol() == "h2"
    assert transport.get_extra_info("peername") == ("127.0.0.1", 1)
    assert transport.get_extra_info("socket", 5) == 5
    other = Above()
    transport.set_protocol(other)
    pair.client.write(b"for the other")
    pair.stream.data_received(pair.sent())
    assert (pair.above.received, other.received) == ([], [b"for the other"])
    pair.lose()
    assert (pair.above.calls, other.calls) == (["made"], ["lost"])


# Invalid data.


@pytest.mark.parametrize(
    "garbage",
    [b"GET / HTTP/1.1\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", bytes(100), b"\xff" * 70_000],
    ids=["http1", "http2", "zeros", "much"],
)
async def test_an_invalid_handshake_closes_the_connection(contexts: Site, garbage: bytes) -> None:
    pair = Pair(contexts)
    pair.stream.data_received(garbage)
    assert pair.below.is_closed
    # Later data is ignored.
    pair.stream.data_received(garbage)
    pair.lose()
    assert pair.above.calls == []


async def test_a_client_without_a_certificate_gets_the_reason(contexts: Site) -> None:
    pair = Pair(contexts, client=contexts.stranger)
    pair.shake_hands()
    assert pair.below.is_closed
    with pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"):
        pair.read()
    pair.lose()
    assert pair.above.calls == []


async def test_a_changed_byte_closes_the_connection(site: Site) -> None:
    chance = random.Random(1)
    for _ in range(20):
        pair = Pair(site).shake_hands()
        pair.client.write(b"kept from changes")
        record = bytearray(pair.sent())
        # Except for the length: a larger one only waits for more data.
        at = chance.randrange(5, len(record))
        record[at] ^= 1 << chance.randrange(8)
        pair.stream.data_received(bytes(record))
        assert pair.below.is_closed
        assert pair.stream.is_closing()
        pair.above.transport.write(b"to nobody")
        with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
            pair.read()
        pair.lose()
        assert (pair.above.received, pair.above.calls) == ([], ["made", "lost"])


async def test_random_bytes_in_a_handshake_never_reach_the_protocol(contexts: Site) -> None:
    chance = random.Random(1)
    for _ in range(50):
        pair = Pair(contexts)
        with pytest.raises(ssl.SSLWantReadError):
            pair.client.do_handshake()
        hello = bytearray(pair.sent())
        for _ in range(3):
            hello[chance.randrange(len(hello))] = chance.randrange(256)
        byte_by_byte(pair.stream)(bytes(hello))
        assert pair.above.calls == []
        pair.lose()


# Ends.


async def test_the_client_can_close_after_its_last_data(site: Site) -> None:
    pair = Pair(site).shake_hands()
    pair.read()
    pair.client.write(b"last words")
    pair.end()
    assert pair.above.received == [b"last words"]
    assert pair.above.calls == ["made", "end"]
    assert pair.below.is_closed
    assert pair.stream.is_closing()
    pair.deliver()
    pair.client.unwrap()
    pair.lose()
    assert pair.above.calls == ["made", "end", "lost"]


async def test_the_server_can_close_after_its_last_data(site: Site) -> None:
    pair = Pair(site).shake_hands()
    transport = pair.above.transport
    transport.write(b"last words")
    transport.close()
    transport.close()
    transport.write(b"too late")
    assert pair.read() == b"last words"
    assert pair.above.calls == ["made", "client's end"]
    assert pair.below.is_closed
    assert not pair.below.is_aborted
    pair.lose()


async def test_after_a_close_the_protocol_gets_no_more_data(site: Site) -> None:
    class Closes(Above):
        def data_received(self, data: bytes) -> None:
            super().data_received(data)
            self.transport.close()

    pair = Pair(site, Closes()).shake_hands()
    pair.client.write(b"one")
    pair.end()
    pair.stream.data_received(b"two")
    assert pair.above.received == [b"one"]
    assert pair.above.calls == ["made"]
    pair.lose()


async def test_a_broken_connection_ends_the_stream(site: Site) -> None:
    pair = Pair(site).shake_hands()
    assert pair.stream.eof_received() is None
    pair.lose()
    assert pair.above.calls == ["made", "end", "lost"]
    early = Pair(site)
    assert early.stream.eof_received() is None
    early.lose()
    assert early.above.calls == []


# Flow control.


async def test_a_paused_protocol_gets_the_rest_after_it_resumes(contexts: Site) -> None:
    class Pauses(Above):
        def connection_made(self, transport: Any) -> None:
            super().connection_made(transport)
            transport.pause_reading()

    pair = Pair(contexts, Pauses()).shake_hands()
    assert not pair.below.is_reading
    for text in (b"one ", b"two ", b"three"):
        pair.client.write(text)
        # This data arrived before the pause.
        pair.stream.data_received(pair.sent())
    pair.client.write(bytes(16_384))
    for _ in range(6):
        pair.client.write(bytes(16_384))
    pair.stream.data_received(pair.sent())
    assert pair.above.received == []
    pair.stream.resume_reading()
    pair.stream.resume_reading()
    assert pair.below.is_reading
    assert pair.above.received == [], "data must not be delivered within this call"
    await asyncio.sleep(0)
    assert b"".join(pair.above.received) == b"one two three" + bytes(7 * 16_384)
    pair.client.write(b"and on")
    pair.stream.data_received(pair.sent())
    assert pair.above.received[-1] == b"and on"
    pair.lose()
    pair.stream.pause_reading()
    pair.stream.resume_reading()


async def test_pauses_of_the_transport_are_passed_to_the_protocol(contexts: Site) -> None:
    pair = Pair(contexts)
    # The client does not read during the handshake. The protocol learns of it after connection_made.
    pair.stream.pause_writing()
    pair.shake_hands()
    pair.stream.resume_writing()
    pair.stream.pause_writing()
    assert pair.above.calls == ["made", "pause", "resume", "pause"]
    pair.lose()


class Served:
    """A server with streams on 127.0.0.1."""

    def __init__(self, context: ssl.SSLContext | None, make: Callable[[], Above] = Above) -> None:
        self._context = context
        self._make = make
        self.accepted: list[Above] = []

    async def __aenter__(self) -> "Served":
        self._server = await asyncio.get_running_loop().create_server(
            accepting(self._accept, self._context) if self._context else self._accept, "127.0.0.1", 0
        )
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_: object) -> None:
        for protocol in self.accepted:
            if protocol.transport is not None:
                protocol.transport.abort()
        self._server.close()
        await self._server.wait_closed()

    def _accept(self) -> Above:
        self.accepted.append(self._make())
        return self.accepted[-1]


async def test_the_buffer_for_a_slow_reader_is_limited(site: Site) -> None:
    pieces = [bytes((number,)) * 100_000 for number in range(200)]

    class Pours(Above):
        """Writes until it is paused."""

        largest_bytes = 0

        def connection_made(self, transport: Any) -> None:
            super().connection_made(transport)
            self.left = list(pieces)
            transport.set_write_buffer_limits(high=256 * 1024)
            self.pour()

        def pour(self) -> None:
            while self.left and self.calls[-1] != "pause":
                self.transport.write(self.left.pop(0))
                self.largest_bytes = max(self.largest_bytes, self.transport.get_write_buffer_size())
            if not self.left:
                self.transport.close()

        def resume_writing(self) -> None:
            super().resume_writing()
            self.pour()

    def read_all(secured: ssl.SSLSocket) -> bytes:
        with secured:
            return b"".join(iter(lambda: secured.recv(MIB), b""))

    def connect(port: int) -> ssl.SSLSocket:
        plain = socket.create_connection(("127.0.0.1", port), DEADLINE_S)
        return site.client.wrap_socket(plain, server_hostname="127.0.0.1", suppress_ragged_eofs=False)

    async with Served(site.server, Pours) as served, asyncio.timeout(DEADLINE_S):
        secured = await asyncio.to_thread(connect, served.port)
        await until(lambda: len(served.accepted) == 1 and served.accepted[0].calls[-1:] == ["pause"])
        protocol = served.accepted[0]
        assert isinstance(protocol, Pours)
        assert protocol.left
        assert await asyncio.to_thread(read_all, secured) == b"".join(pieces)
        assert 256 * 1024 < protocol.largest_bytes < 512 * 1024
        assert {"pause", "resume"} <= set(protocol.calls)


@pytest.mark.sources
async def test_a_handshake_that_takes_too_long_is_aborted(
    contexts: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert tls_stream.HANDSHAKE_TIMEOUT_S == 10.0
    monkeypatch.setattr(tls_stream, "HANDSHAKE_TIMEOUT_S", 0.01)
    async with Served(contexts.server) as served, asyncio.timeout(DEADLINE_S):
        reader, writer = await asyncio.open_connection("127.0.0.1", served.port)
        # The first bytes of a ClientHello.
        writer.write(b"\x16\x03\x01\x02")
        with contextlib.suppress(ConnectionResetError):
            assert await reader.read() == b""
        assert served.accepted[0].calls == []
        writer.close()


@pytest.mark.sources
async def test_a_completed_handshake_stops_its_timer(contexts: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[Any] = []
    pair = Pair(contexts)
    monkeypatch.setattr(pair.stream, "abort", lambda: calls.append("abort"))
    timer = pair.stream._timer
    assert timer is not None
    pair.shake_hands()
    assert timer.cancelled()
    pair.lose()
    assert calls == []


# Outgoing connections.


def connection(received: list[bytes] | None = None) -> PeerConnection:
    return PeerConnection(
        lambda _, kind, body: None if received is None else received.append(body), lambda _: None
    )


async def test_both_sides_of_a_connection_have_the_others_certificate(site: Site) -> None:
    async with Served(site.server) as served:
        caller = await dial(f"https://127.0.0.1:{served.port}", connection, site.client, DEADLINE_S)
        certificate = caller.peer_certificate()
        assert certificate is not None
        assert certificate["subject"] == ((("commonName", "server"),),)
        caller.write(b"hello")
        await until(lambda: served.accepted[0].received == [b"hello"])
        caller.close()
        await until(lambda: served.accepted[0].calls == ["made", "end", "lost"])


async def test_a_caller_without_a_context_trusts_a_homemade_ca_of_the_system(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    context, ca_file = homemade_server(tmp_path)
    async with Served(context) as served:
        url = f"https://127.0.0.1:{served.port}"
        with pytest.raises(ssl.SSLCertVerificationError):
            await dial(url, connection, None, DEADLINE_S)
        monkeypatch.setenv("SSL_CERT_FILE", str(ca_file))
        (await dial(url, connection, None, DEADLINE_S)).close()


async def test_a_failed_connection_raises_the_reason(contexts: Site, tmp_path: Path) -> None:
    others = ssl.create_default_context(cafile=str(TestAuthority(tmp_path).ca_file))
    async with Served(contexts.server) as served:
        url = f"https://127.0.0.1:{served.port}"
        with pytest.raises(ssl.SSLCertVerificationError):
            await dial(url, connection, others, DEADLINE_S)
        assert [one.calls for one in served.accepted] == [[]]
    async with Served(None) as silent:
        with pytest.raises(TimeoutError):
            await dial(f"https://127.0.0.1:{silent.port}", connection, contexts.client, 0.05)
        await until(lambda: "lost" in silent.accepted[0].calls)

        task = asyncio.create_task(
            dial(f"https://127.0.0.1:{silent.port}", connection, contexts.client, DEADLINE_S)
        )
        await until(lambda: len(silent.accepted) == 2 and bool(silent.accepted[1].received))
        silent.accepted[1].transport.close()
        with pytest.raises(ConnectionResetError):
            await task
    with pytest.raises(ConnectionRefusedError):
        await dial(url, connection, contexts.client, DEADLINE_S)
