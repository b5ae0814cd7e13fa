"""The JSON gateway: the services' methods for clients that speak HTTP and JSON.

Paths, names and status codes match etcd's gateway.  This module converts between JSON and protobuf
messages, and calls the methods like any other transport.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from typing import Final, NamedTuple, TypeVar, cast

from google.protobuf.descriptor import Descriptor

from kvnode.api.gate import ANONYMOUS_BYTES
from kvnode.api.port import REQUEST_OVERHEAD_BYTES, Call, Method, RpcError, StreamMethod, UnaryMethod
from kvnode.base.scheduler import this_scheduler
from kvnode.rpc.exchange import BodyTooLargeError, Exchange
from kvnode.rpc.gateway.calls import (
    LARGE_BYTES,
    Converter,
    JsonCall,
    JsonStreamCall,
    RequestLimits,
    UnaryJsonCall,
    Wire,
    in_thread_if_large,
    read_payload,
    read_requests,
    stream_line,
)
from kvnode.rpc.gateway.routes import METHOD_OF_PATH, MessageTypes, message_types
from kvnode.rpc.json.pieces import PIECE_BYTES, Parts, json_pieces
from kvnode.rpc.json.reader import JsonError
from kvnode.rpc.json.writer import write_message, write_status, write_stream_status
from kvnode.rpc.stats import RpcStats, counted
from kvnode.rpc.stopping import is_stuck
from kvnode.server.errors import RequestTimeoutError
from kvnode.server.memory.client_budget import MemoryBudget
from kvnode.status import KvError, StatusCode

__all__ = ["Gateway"]

logger = logging.getLogger(__name__)

ResultT = TypeVar("ResultT")

JSON: Final = "application/json"

#: Requests must arrive completely within this time.  Streams have no limit.
BODY_TIMEOUT_S: Final = 300.0
#: An answer above this size is sent in chunks, as fast as the client reads it.
MAX_UNCHUNKED_BYTES: Final = 4 * PIECE_BYTES

_METADATA_PREFIX: Final = b"grpc-metadata-"
_TIMEOUT_UNITS_S: Final = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_TIMEOUT: Final = re.compile(r"([+-]?[0-9]{1,18})([HMSmun])")

_STATUS_OF_CODE: Final = {
    StatusCode.OK: 200,
    StatusCode.CANCELLED: 499,
    StatusCode.UNKNOWN: 500,
    StatusCode.INVALID_ARGUMENT: 400,
    StatusCode.DEADLINE_EXCEEDED: 504,
    StatusCode.NOT_FOUND: 404,
    StatusCode.ALREADY_EXISTS: 409,
    StatusCode.PERMISSION_DENIED: 403,
    StatusCode.RESOURCE_EXHAUSTED: 429,
    StatusCode.FAILED_PRECONDITION: 400,
    StatusCode.ABORTED: 409,
    StatusCode.OUT_OF_RANGE: 400,
    StatusCode.UNIMPLEMENTED: 501,
    StatusCode.INTERNAL: 500,
    StatusCode.UNAVAILABLE: 503,
    StatusCode.DATA_LOSS: 500,
    StatusCode.UNAUTHENTICATED: 401,
}


class Gateway:
    """Serves a member's methods under ``/v3/``."""

    def __init__(
        self,
        methods: Iterable[Method],
        stats: RpcStats,
        *,
        max_request_bytes: int,
        max_txn_ops: int = 0,
        refusal_of: Callable[[Call], Awaitable[KvError | None]] | None = None,
        refuses_certificates: Callable[[], bool] = lambda: False,
        budget: MemoryBudget | None = None,
    ) -> None:
        """
        Args:
            methods: What can be called.
            stats: Counts the calls, together with the gRPC calls.
            max_request_bytes: The value of ``--max-request-bytes``.
            max_txn_ops: The value of ``--max-txn-ops``.
            refusal_of: Returns why a caller is not accepted; its large requests get this error.  Small ones
                still reach the method, because some methods are open to anybody.  None accepts all.
            refuses_certificates: Whether to refuse callers with a certificate.  They may expect to act as the
                user whom it names, which only gRPC supports.
            budget: Is charged for the memory to convert large stream messages.
        """
        self._methods = {method.path: method for method in methods}
        self._stats = stats
        self._limits = RequestLimits(max_request_bytes + REQUEST_OVERHEAD_BYTES, txn_ops=max_txn_ops)
        self._refusal_of = refusal_of
        self._converter = Converter((budget or MemoryBudget()).answers)
        self._refuses_certificates = refuses_certificates
        #: The running unary calls of clients on other hosts, with their paths and when they began.
        self._remote_calls: dict[UnaryJsonCall, tuple[str, float]] = {}

    def turn_away(self) -> None:
        """Fail the calls that can't finish, because this member has stepped aside."""
        now_s = asyncio.get_running_loop().time()
        for call, (path, begun_s) in self._remote_calls.items():
            if is_stuck(path, now_s - begun_s):
                call.give_up(RequestTimeoutError())

    async def serve(self, exchange: Exchange, path: str) -> None:
        """Answer a request for ``path``, which begins with ``/v3/``."""
        if self._refuses_certificates() and exchange.common_name:
            text = (
                "the JSON gateway refuses a client certificate with a common name. Use one without (for a"
                " KVUser, set spec.anonymousCertificate: true), and get a token from /v3/auth/authenticate\n"
            )
            exchange.respond(400, text.encode(), "text/plain; charset=utf-8")
            return
        method_path = METHOD_OF_PATH.get(path)
        if method_path is None:
            _fail(exchange, StatusCode.NOT_FOUND, "Not Found")
            return
        is_websocket = _wants_websocket(exchange)
        if exchange.method != "POST" and not is_websocket:
            _fail(exchange, StatusCode.UNIMPLEMENTED, "Method Not Allowed")
            return
        try:
            caller = await self._caller(exchange, is_websocket=is_websocket)
        except KvError as error:
            _fail(exchange, error.code, error.without_frames().message)
            return
        method = self._methods.get(method_path)
        if method is None:
            service, _, name = method_path[1:].partition("/")
            _fail(exchange, StatusCode.UNIMPLEMENTED, f"unknown method {name} for service {service}")
        elif is_websocket:
            await self._serve_websocket(exchange, method, caller)
        elif isinstance(method, UnaryMethod):
            await self._serve_unary(exchange, method, caller)
        else:
            await self._serve_stream(exchange, method, caller)

    async def _serve_unary(self, exchange: Exchange, method: UnaryMethod, caller: _Caller) -> None:
        types = message_types(method.path)
        try:
            answer = await self._call_unary(method, types, await self._read_body(exchange, caller), caller)
        except KvError as error:
            _fail(exchange, error.code, error.without_frames().message)
            return
        size_bytes = answer.held_bytes
        if size_bytes <= LARGE_BYTES:
            exchange.respond(200, _to_json(types, answer.take(size_bytes)), JSON)
            return
        exchange.hold_answer(size_bytes)
        if size_bytes <= MAX_UNCHUNKED_BYTES:
            text = await in_thread_if_large(size_bytes, partial(_to_json, types), answer.take(size_bytes))
            exchange.respond(200, text, JSON)
            return
        exchange.begin(200, JSON)
        await this_scheduler().pause()
        for piece in json_pieces(cast(Descriptor, types.response.DESCRIPTOR), answer, size_bytes):
            exchange.hold_answer(answer.held_bytes + len(piece))
            await exchange.write(piece)
            await this_scheduler().pause()

    async def _serve_stream(self, exchange: Exchange, method: StreamMethod, caller: _Caller) -> None:
        types = message_types(method.path)
        wire = _HttpWire(exchange)
        requests = read_requests(wire, types, caller.limits, this_scheduler().turn)
        if method.kind == "server_stream":
            try:
                requests = _once(await self._payload(types, await self._read_body(exchange, caller), caller))
            except KvError as error:
                _fail(exchange, error.code, error.without_frames().message)
                return
        try:
            await self._call_stream(method, types, requests, wire, caller)
        except KvError as error:
            wire.begin(_STATUS_OF_CODE[error.code])
            await exchange.write(_error_line(error))
        else:
            wire.begin(200, content_type="")

    async def _serve_websocket(self, exchange: Exchange, method: Method, caller: _Caller) -> None:
        # Imported only when needed: few clients use WebSockets, and the import would slow down startup.
        from kvnode.rpc.gateway.web_socket import WebSocket

        types = message_types(method.path)
        socket = WebSocket(exchange, caller.limits.body_bytes, this_scheduler().turn)
        try:
            if isinstance(method, UnaryMethod):
                answer = await self._call_unary(method, types, await socket.read(), caller)
                await self._converter.send(socket, partial(_to_json, types), answer.take_all())
            else:
                requests = read_requests(socket, types, caller.limits, this_scheduler().turn)
                if method.kind == "server_stream":
                    requests = _once(await self._payload(types, await socket.read(), caller))
                await self._call_stream(method, types, requests, socket, caller)
        except KvError as error:
            if isinstance(method, UnaryMethod):
                await socket.write(write_status(error.code, error.without_frames().message).encode())
            else:
                await socket.write(_error_line(error))
        socket.close()

    async def _call_unary(
        self, method: UnaryMethod, types: MessageTypes, body: bytes, caller: _Caller
    ) -> Parts:
        """Make a call with the JSON ``body`` as its request; return the serialized answer."""
        payload = await self._payload(types, body, caller)
        stats = self._stats.of(method.path, "unary")
        self._stats.client(None).unary += 1
        call = UnaryJsonCall(JsonCall(caller.metadata, caller.peer, caller.timeout_s))
        now_s = asyncio.get_running_loop().time
        begun_s = now_s()
        if not caller.is_local:
            self._remote_calls[call] = (method.path, begun_s)
        try:
            await counted(stats, _with_timeout(caller.timeout_s, call.invoke(method.handler, payload)))
        finally:
            self._remote_calls.pop(call, None)
            if (took_s := now_s() - begun_s) > self._stats.slow_s > 0:
                self._stats.log_slow(method.path, method.client_of, call, payload, len(payload), took_s)
        self._stats.received_bytes += len(payload)
        self._stats.sent_bytes += call.parts.held_bytes
        parts, call.parts = call.parts, Parts(())  # the call itself lives until the cycle collector runs
        return parts

    async def _call_stream(
        self,
        method: StreamMethod,
        types: MessageTypes,
        requests: AsyncIterator[bytes],
        wire: Wire,
        caller: _Caller,
    ) -> None:
        """Make a call that streams requests and answers; return when it has ended successfully."""
        stats = self._stats.of(method.path, method.kind)
        self._stats.client(None).streams += 1
        call = JsonStreamCall(
            caller.metadata,
            caller.peer,
            caller.timeout_s,
            is_local=caller.is_local,
            requests=requests,
            wire=wire,
            converter=self._converter,
            types=types,
            all_stats=self._stats,
            stats=stats,
        )
        try:
            await counted(stats, _with_timeout(caller.timeout_s, method.handler(call)))
        except asyncio.CancelledError:
            call.is_cancelled = True
            raise

    async def _read_body(self, exchange: Exchange, caller: _Caller) -> bytes:
        try:
            async with asyncio.timeout(BODY_TIMEOUT_S):
                return await exchange.read_all(caller.limits.body_bytes)
        except BodyTooLargeError as error:
            raise caller.limits.error(error.size_bytes) from error
        except TimeoutError as error:
            raise RpcError(StatusCode.DEADLINE_EXCEEDED, "the request is incomplete") from error

    async def _payload(self, types: MessageTypes, body: bytes, caller: _Caller) -> bytes:
        """Convert the JSON ``body`` into a serialized message; raises ``KvError``."""
        try:
            payload = await in_thread_if_large(len(body), partial(read_payload, types, caller.limits), body)
        except JsonError as error:
            raise RpcError(StatusCode.INVALID_ARGUMENT, str(error)) from error
        caller.limits.check(len(payload))
        return payload

    async def _caller(self, exchange: Exchange, *, is_websocket: bool) -> _Caller:
        """Return the caller; raises ``KvError`` if the timeout is malformed."""
        metadata: dict[str, str] = {}
        timeout_s: float | None = None
        for name, value in exchange.headers:
            if name.startswith(_METADATA_PREFIX):
                metadata[name[len(_METADATA_PREFIX) :].decode("ascii")] = value.decode("latin-1")
            elif name == b"authorization":
                metadata["authorization"] = value.decode("latin-1")
            elif name == b"grpc-timeout":
                timeout_s = _timeout_s(value.decode("latin-1"))
        if is_websocket:
            # Imported only when needed: few clients use WebSockets, and the import would slow down startup.
            from kvnode.rpc.gateway.web_socket import web_socket_token

            token = web_socket_token(exchange)
            if token is not None:
                metadata["authorization"] = token
        limits = self._limits
        if self._refusal_of is not None:
            refusal = await self._refusal_of(JsonCall(metadata, exchange.peer, timeout_s))
            if refusal is not None:
                limits = RequestLimits(ANONYMOUS_BYTES, refusal)
        return _Caller(metadata, exchange.peer, exchange.is_local, timeout_s, limits)


class _Caller(NamedTuple):
    """What a request's headers say about the caller."""

    metadata: dict[str, str]
    peer: str
    is_local: bool
    #: How long the caller waits.  None means no limit.
    timeout_s: float | None
    limits: RequestLimits


class _HttpWire:
    """A stream in the bodies of one request and its answer; the headers are sent with the first line."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange

    def begin(self, status: int, content_type: str = JSON) -> None:
        if not self._exchange.headers_sent:
            self._exchange.begin(status, content_type)

    async def read(self) -> bytes:
        return await self._exchange.read()

    def keep(self, size_bytes: int) -> None:
        self._exchange.keep(size_bytes)

    def hold_answer(self, size_bytes: int) -> None:
        self._exchange.hold_answer(size_bytes)

    async def write(self, chunk: bytes) -> None:
        self.begin(200)
        await self._exchange.write(chunk)

    def try_write(self, chunk: bytes) -> bool:
        self.begin(200)
        return self._exchange.try_write(chunk)


async def _once(payload: bytes) -> AsyncIterator[bytes]:
    yield payload


def _to_json(types: MessageTypes, payload: bytes) -> bytes:
    return write_message(types.response.FromString(payload)).encode()


async def _with_timeout(timeout_s: float | None, serving: Awaitable[ResultT]) -> ResultT:
    """Await the result, but no longer than the client waits."""
    try:
        async with asyncio.timeout(timeout_s) as limit:
            return await serving
    except TimeoutError:
        if limit.expired():
            raise RpcError(StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded") from None
        raise


def _error_line(error: KvError) -> bytes:
    status = write_stream_status(error.code, error.without_frames().message, _STATUS_OF_CODE[error.code])
    return stream_line("error", status)


def _fail(exchange: Exchange, code: StatusCode, message: str) -> None:
    headers: list[tuple[str, str]] = []
    if code is StatusCode.UNAUTHENTICATED:
        headers.append(("WWW-Authenticate", message))
    exchange.respond(_STATUS_OF_CODE[code], write_status(code, message).encode(), JSON, headers)


def _wants_websocket(exchange: Exchange) -> bool:
    """Whether a request opens a WebSocket (RFC 6455 section 4.2.1)."""
    return (
        exchange.method == "GET"
        and (exchange.header(b"upgrade") or "").lower() == "websocket"
        and "upgrade" in (exchange.header(b"connection") or "").lower()
        and exchange.header(b"sec-websocket-version") == "13"
        and exchange.header(b"sec-websocket-key") is not None
    )


def _timeout_s(text: str) -> float | None:
    match = _TIMEOUT.fullmatch(text)
    if match is None:
        raise RpcError(StatusCode.INVALID_ARGUMENT, f"invalid grpc-timeout: {text}")
    # Zero means no limit; a negative timeout expires at once.
    return int(match[1]) * _TIMEOUT_UNITS_S[match[2]] or None
