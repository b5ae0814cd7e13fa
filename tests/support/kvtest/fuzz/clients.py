"""What clients send: HTTP/2, HTTP/1.1, and JSON for the gateway."""

import math
from typing import Any

from google.protobuf.message import Message
from hpack import Decoder
from hpack.exceptions import HPACKError
from kvnode.api.port import StreamCall, StreamMethod, UnaryCall, UnaryMethod
from kvnode.api.server import Services
from kvnode.base.scheduler import this_scheduler
from kvnode.base.turn import Turn
from kvnode.rpc.closing import LingeringClose
from kvnode.rpc.gateway.routes import message_types
from kvnode.rpc.gateway.server import Gateway
from kvnode.rpc.http import HttpServer
from kvnode.rpc.http2 import frames as h2
from kvnode.rpc.http2.errors import Http2ConnectionError
from kvnode.rpc.http2.frames import ErrorCode, Setting
from kvnode.rpc.http2.header_blocks import BlockReader
from kvnode.rpc.http2.server import Http2Server
from kvnode.rpc.json.writer import write_message
from kvnode.rpc.stats import RpcStats
from kvtest.fuzz import formats
from kvtest.fuzz.streams import run, same_in_any_pieces
from kvtest.http2_wire import FakeTransport, WireClient, turns, wire_server
from kvtest.members.local_member import LocalMember

__all__ = ["check_header_blocks", "check_http1", "check_http2", "check_json"]

# HTTP/2.

_ERROR_CODES = {value for name, value in vars(ErrorCode).items() if name.isupper()}


def check_http2(data: bytes) -> None:
    """A client's frames after its preface. The server must answer or report a protocol error, never fail."""
    same_in_any_pieces(lambda pieces: run(_http2_session(pieces)), data)
    run(_http2_session(formats.HTTP2.split(data), is_slow=True))


async def _http2_session(pieces: list[bytes], *, is_slow: bool = False) -> Any:
    """Return the answers to a client. A slow client sends one piece per turn and rarely reads."""
    async with wire_server() as server:
        client = WireClient(server)
        client.greet()
        _note_windows(client, b"".join(pieces))
        for number, piece in enumerate(pieces):
            client.send(piece)
            if is_slow:
                client.transport.is_read = number % 3 == 2
                if client.transport.is_read:
                    client.transport.read()
                await turns(1)
                _check_connection(server, client)
        await turns()
        _check_connection(server, client)
        answers = {number: answer for number, answer in client.answers.items() if answer.headers}
        result = answers, client.goaways, client.transport.is_closed
        if not client.transport.is_closed:
            client.hang_up()
        elif isinstance(client.transport.protocol, LingeringClose):
            client.transport.protocol.connection_lost(None)  # it holds what the client hasn't read
        await turns()
        assert server.memory.held_bytes == client.connection.sender.held_bytes == 0
        return result


def _note_windows(client: WireClient, data: bytes) -> None:
    """Tell the client the largest windows that its input grants to the server."""
    for piece in formats.HTTP2.split(data):
        kind, stream_id, payload = piece[3:4], int.from_bytes(piece[5:9], "big") % 2**31, piece[9:]
        if kind == bytes([h2.WINDOW_UPDATE]):
            size = int.from_bytes(payload[:4], "big") % 2**31
            client.granted += size
            client.stream_granted[stream_id] += size
        elif kind == bytes([h2.SETTINGS]):
            for at in range(0, len(payload), 6):
                name, value = payload[at : at + 2], int.from_bytes(payload[at + 2 : at + 6], "big")
                if name == Setting.INITIAL_WINDOW_SIZE.to_bytes(2, "big"):
                    client.initial_window = max(client.initial_window, value)
                elif name == Setting.MAX_FRAME_SIZE.to_bytes(2, "big"):
                    client.max_frame_bytes = max(client.max_frame_bytes, value)


def _check_connection(server: Http2Server, client: WireClient) -> None:
    client.take()
    sender = client.connection.sender
    assert sender.held_bytes == sum(stream.held_bytes for stream in sender.streams.values())
    for stream in sender.streams.values():
        assert stream.receive_window >= 0
        assert 0 <= stream.pending_bytes + stream.unread_bytes <= stream.held_bytes
        assert not (stream.is_local_closed and stream.is_remote_closed)
        assert (stream.pending is None) == (stream.pending_bytes == 0)
    for answer in client.answers.values():
        assert answer.reset_code is None or answer.reset_code in _ERROR_CODES
    if client.goaways:
        _, code, _ = client.goaways[-1]
        assert code in _ERROR_CODES
        assert client.transport.is_closed or code == ErrorCode.NO_ERROR
    if client.transport.is_closed:
        assert not sender.streams


def check_header_blocks(data: bytes) -> None:
    """Header blocks. `BlockReader` must agree with the ``hpack`` library until both refuse a block."""
    decoder, reader = Decoder(max_header_list_size=8192), BlockReader(8192)
    for piece in formats.HEADER_BLOCKS.split(data):
        block = piece[2:]
        try:
            expected = [(bytes(name), bytes(value)) for name, value in decoder.decode(block, raw=True)]
        except HPACKError:
            expected = None
        try:
            found = reader.read(block)
        except Http2ConnectionError:
            found = None
        assert found == expected
        if expected is None:
            return


# HTTP/1.1.

_TXN, _WATCH = "/etcdserverpb.KV/Txn", "/etcdserverpb.Watch/Watch"


class _Site:
    """A member's HTTP server, with methods that record their requests."""

    def __init__(self) -> None:
        self.requests: list[bytes] = []
        stats = RpcStats()
        methods = [UnaryMethod(_TXN, self._unary), StreamMethod(_WATCH, self._stream, "bidi_stream")]
        self.server = HttpServer()
        # Without a time limit, a slow machine doesn't change how much is read before an answer begins.
        this_scheduler().turn = Turn(math.inf)
        self.services = Services(LocalMember())
        gateway = Gateway(methods, stats, max_request_bytes=2**20)
        self.server.member_started(self.services.probes, lambda: b"metrics", gateway.serve)

    def _unary(self, request: bytes, call: UnaryCall) -> None:
        self.requests.append(request)
        call.reply(b"")

    async def _stream(self, call: StreamCall) -> None:
        async for request in call:
            self.requests.append(request)
            await call.write(b"")

    async def answers(self, pieces: list[bytes]) -> bytes:
        """Send ``pieces`` and return the answers."""
        connection = self.server.connection()
        transport = FakeTransport()
        transport.protocol = connection
        connection.connection_made(transport)  # type: ignore[arg-type]
        for piece in pieces:
            if transport.is_closed:
                break
            if transport.is_reading and not transport.unread:
                connection.data_received(piece)
            else:
                transport.unread += piece
        # Each request may take a few turns. Stop when a round brings no new answer.
        last = -1
        while last != len(transport.written):
            last = len(transport.written)
            await turns(20)
        connection.connection_lost(None)
        await turns(4)
        assert self.server.memory.held_bytes == 0
        return bytes(transport.written)


def check_http1(data: bytes) -> None:
    """HTTP/1.1 requests: for the member's pages, for the gateway, and invalid ones."""
    answers = same_in_any_pieces(lambda pieces: run(_http1_session(pieces)), data)
    assert b" 500 " not in answers.partition(b"\r\n")[0], answers


async def _http1_session(pieces: list[bytes]) -> bytes:
    site = _Site()
    try:
        return await site.answers(pieces)
    finally:
        site.services.close()


# JSON.


def check_json(data: bytes) -> None:
    """The input as a JSON transaction, and as the requests of a watch."""
    requests = run(_json_session("/v3/kv/txn", [data]))
    for request in requests[0]:
        message: Message = message_types(_TXN).request.FromString(request)
        written = write_message(message).encode()
        assert run(_json_session("/v3/kv/txn", [written]))[0] == [request], written
    same_in_any_pieces(lambda pieces: run(_json_session("/v3/watch", pieces)), data)


async def _json_session(path: str, pieces: list[bytes]) -> tuple[list[bytes], bytes]:
    """Return the requests that the method received, and the answer."""
    site = _Site()
    head = f"POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n"
    chunks = [b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces if piece]
    try:
        answer = await site.answers([head.encode(), *chunks, b"0\r\n\r\n"])
    finally:
        site.services.close()
    assert answer.startswith((b"HTTP/1.1 200 ", b"HTTP/1.1 400 ")), answer
    return site.requests, answer
