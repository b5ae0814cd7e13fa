"""This project's own server: gRPC, HTTP/2 and HTTP/1.1 on the same addresses."""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final

from kvnode.api.errors import unknown_method
from kvnode.api.port import (
    REQUEST_OVERHEAD_BYTES,
    Method,
    PerMessageHandler,
    StreamHandler,
    UnaryHandler,
    UnaryMethod,
)
from kvnode.base.beat import align_to_tick
from kvnode.base.scheduler import this_scheduler
from kvnode.base.turn import Turn
from kvnode.config.node import NodeConfig
from kvnode.config.urls import Url
from kvnode.net.tls.contexts import CertificateCheck, ReloadingContext
from kvnode.net.tls.failures import log_rejected
from kvnode.net.tls.stream import accepting
from kvnode.rpc.arrivals import charged
from kvnode.rpc.closing import LingeringClose
from kvnode.rpc.exchange import Exchange
from kvnode.rpc.held import HeldMemory
from kvnode.rpc.http2.calls import CallHost, MessageStream, RefusedStream, Route, UnaryStream
from kvnode.rpc.http2.connection import Connection, ConnectionHost
from kvnode.rpc.http2.deadlines import Deadlines
from kvnode.rpc.http2.exchanges import HttpStream
from kvnode.rpc.http2.frames import PREFACE
from kvnode.rpc.http2.per_message import PerMessageStream
from kvnode.rpc.http2.requests import RequestHead
from kvnode.rpc.http2.sender import Sender
from kvnode.rpc.http2.settings import Limits
from kvnode.rpc.http2.stream import Stream
from kvnode.rpc.listen import serve_on
from kvnode.rpc.local import is_local
from kvnode.rpc.stats import RpcStats
from kvnode.rpc.stopping import drain_connections, finish_calls, is_list
from kvnode.server.errors import RequestTimeoutError
from kvnode.server.memory.client_budget import MemoryBudget
from kvnode.server.unexpected import unexpected
from kvnode.status import StatusCode

__all__ = ["Http2Server"]

#: How often to check all connections for silence and age.
UPKEEP_INTERVAL_S: Final = 1.0
#: How long the reply to a ping may wait to be sent together with an answer.
PING_ANSWER_S: Final = 0.005
#: How long to write answers before the event loop can do other work.
FLUSH_S: Final = 0.02

#: The protocols that a client may choose in the TLS handshake (RFC 7301).
_PROTOCOLS: Final = ("h2", "http/1.1")
#: Some clients read the limit of streams as a signed number.  The flag's default is 2^32 - 1, as in etcd.
_MAX_STREAMS: Final = 2**31 - 1
#: Without ``--max-concurrent-streams``, the rest of a larger burst waits in its client.  The member would
#: have to refuse it.
_MAX_SHORT_CALLS: Final = 10_000


class Http2Server(ConnectionHost):
    """Serves gRPC methods and, with ``serve_http``, plain HTTP on any number of addresses."""

    def __init__(
        self,
        config: NodeConfig,
        *,
        serve_http: Callable[[Exchange], Awaitable[None]] | None = None,
        http1_connection: Callable[[CertificateCheck | None], asyncio.Protocol] | None = None,
        memory: HeldMemory | None = None,
        turn: Turn | None = None,
        opened: Mapping[Url, list[socket.socket]] | None = None,
        flush_s: float = FLUSH_S,
        ping_answer_s: float = PING_ANSWER_S,
    ) -> None:
        """Create the server.

        ``serve_http`` serves non-gRPC requests over HTTP/2, and ``http1_connection`` creates the protocol for
        an HTTP/1.1 connection.  If either is None, such requests are refused.

        ``memory`` and ``turn`` (the clients' time limit per event loop iteration) are shared with the other
        servers for clients.  ``opened`` has the sockets that ``listen_on`` has already opened.
        """
        loop = asyncio.get_running_loop()
        self.stats = RpcStats(config.warning_unary_request_duration_s)
        self.memory = memory if memory is not None else HeldMemory(MemoryBudget(config.memory_limit_bytes))
        self.limits = _limits(config)
        self.turn = turn if turn is not None else this_scheduler().turn
        self._config = config
        self._loop = loop
        self._flush_s = flush_s
        self._ping_answer_s = ping_answer_s
        self._serve_http = serve_http if serve_http is not None else _refuse_http
        self.http1_connection = http1_connection
        self.now_s = loop.time
        self._deadlines = Deadlines(self.turn)
        self._calls = CallHost(self.stats, self._deadlines, loop.time)
        self._unary_routes: dict[bytes, Route[UnaryHandler]] = {}
        self._stream_routes: dict[bytes, Route[StreamHandler]] = {}
        self._per_message: dict[bytes, Route[PerMessageHandler]] = {}
        self._services: set[str] = set()
        self._opened_sockets = dict(opened or {})
        self._listeners: list[asyncio.Server] = []
        self._connections: set[Connection] = set()
        self._closing: set[LingeringClose] = set()
        self.undecided: set[_UndecidedConnection] = set()
        self._senders_to_flush: list[Sender] = []
        self._lazy_senders: set[Sender] = set()
        self._tls: ReloadingContext | None = None
        #: Whether calls are served.
        self.is_started = False
        self._is_stopping = False
        #: ``Departure.refusal``.  The new HTTP/2 connections that it refuses are closed at once.
        self.refusal: Callable[..., str] = _refuse_nobody
        self._upkeep_timer: asyncio.TimerHandle | None = None

    async def listen(self, url: Url, *, allows_plain: bool = False) -> int:
        """Listen on ``url``.  HTTP/1.1 is served at once; HTTP/2 waits until ``start``.

        With ``allows_plain``, an https URL also serves clients without TLS.

        Returns:
            The port; the kernel has chosen it if the URL says 0.
        Raises:
            ListenError: The server can't listen on this address.
            CertificateError: A certificate can't be used.
        """
        context: ssl.SSLContext | None = None
        check: CertificateCheck | None = None
        call_check: CertificateCheck | None = None
        tls = self._config.client_tls
        if url.is_tls:
            if tls is None:
                raise ValueError("an https URL needs a certificate and key")  # NodeConfig refuses this
            if self._tls is None:
                self._tls = ReloadingContext(tls, protocols=_PROTOCOLS)
            context = self._tls.context
            check = CertificateCheck(tls)
            if tls.crl_file is not None or tls.allowed_hostnames or tls.allowed_common_names:
                call_check = check

        plain = partial(_UndecidedConnection, self, None) if allows_plain else None
        connect = accepting(partial(_UndecidedConnection, self, call_check), context, plain, check)
        connect = charged(connect, self.memory, is_tls=context is not None)
        return await serve_on(
            url,
            connect,
            self._listeners,
            opened=self._opened_sockets,
            reuse_port=self._config.socket_reuse_port,
        )

    async def start(self, methods: Iterable[Method]) -> None:
        """Begin to serve calls, including those on connections that have waited since ``listen``."""
        for method in methods:
            path = method.path.encode("ascii")
            self._services.add(method.path.split("/")[1])
            if isinstance(method, UnaryMethod):
                self._unary_routes[path] = Route(
                    method.path, "unary", method.handler, self._calls, method.client_of
                )
            elif method.per_message is not None:
                self._per_message[path] = Route(method.path, method.kind, method.per_message, self._calls)
            else:
                self._stream_routes[path] = Route(method.path, method.kind, method.handler, self._calls)
        self.is_started = True
        for connection in list(self.undecided):
            connection.decide()
        self._upkeep_regularly()

    async def drain_clients(self, grace_s: float, list_grace_s: float) -> None:
        """Close each connection after its running calls, and wait for that."""
        await drain_connections(self._connections, grace_s, list_grace_s)

    def turn_away(self) -> None:
        """Take no new calls from other hosts, and end those that can't finish."""
        ends_renewals = bool(self.refusal(is_renewal=True))
        for connection in [each for each in self._connections if not each.is_local]:
            connection.drain()
            for stream in list(connection.sender.streams.values()):
                if isinstance(stream, UnaryStream):
                    stream.give_up_if_stuck()
                elif ends_renewals and isinstance(stream, PerMessageStream):
                    stream.give_up()
                elif (
                    isinstance(stream, MessageStream)
                    and is_list(stream.head.path)
                    and not stream.headers_sent
                ):
                    stream.refuse(RequestTimeoutError().message)

    async def stop(self, grace_s: float, list_grace_s: float = 0.0) -> None:
        """Take no new calls, let running ones finish, then close all connections.

        Calls get ``grace_s`` seconds, or ``list_grace_s`` if they may return many keys.
        """
        self._is_stopping = True
        for listener in self._listeners:
            listener.close()
        for undecided in list(self.undecided):
            undecided.close()
        for connection in list(self._connections):
            connection.stop()
        await finish_calls(self._connections, self._closing, grace_s, list_grace_s)
        if self._upkeep_timer is not None:
            self._upkeep_timer.cancel()
        self._deadlines.close()
        for connection in list(self._connections):
            connection.close()
        for connection in list(self._connections):
            connection.connection_lost(None)
        for closing in list(self._closing):
            closing.close()

    # Connections.

    def opened(self, connection: Connection) -> None:
        self._connections.add(connection)
        if self._is_stopping:
            connection.drain()

    def closed(self, connection: Connection) -> None:
        self._connections.discard(connection)

    def finish_closing(self, transport: Any, active_s: float, has_listed: bool) -> None:
        LingeringClose(transport, self.memory, self._closing, active_s=active_s, has_listed=has_listed)

    def flush_later(self, sender: Sender) -> None:
        senders = self._senders_to_flush
        if not senders:
            self._loop.call_soon(self._flush)
        senders.append(sender)

    def flush_lazily(self, sender: Sender) -> None:
        if not self._lazy_senders:
            self._loop.call_later(self._ping_answer_s, self._flush_lazy_senders)
        self._lazy_senders.add(sender)

    def _flush_lazy_senders(self) -> None:
        waiting, self._lazy_senders = self._lazy_senders, set()
        for sender in waiting:
            self._flush_one(sender)

    def _flush(self) -> None:
        senders, self._senders_to_flush = self._senders_to_flush, []
        ends_s = time.perf_counter() + self._flush_s
        for number, sender in enumerate(senders, 1):
            self._flush_one(sender)
            if number < len(senders) and time.perf_counter() >= ends_s:
                # One large event for thousands of watches takes seconds, and heartbeats can't wait for that.
                if not self._senders_to_flush:
                    self._loop.call_soon(self._flush)
                self._senders_to_flush[:0] = senders[number:]
                return

    def _flush_one(self, sender: Sender) -> None:
        try:
            sender.flush()
        except Exception as error:
            # The other connections still have answers to send.
            unexpected(error, "a connection")
            sender.abort()

    def _upkeep_regularly(self) -> None:
        self._upkeep_timer = self._loop.call_later(align_to_tick(UPKEEP_INTERVAL_S), self._upkeep_regularly)
        self.do_upkeep()

    def do_upkeep(self) -> None:
        """Ping silent connections, and drain old ones."""
        now_s = self.now_s()
        for connection in list(self._connections):
            connection.do_upkeep(now_s)
        for undecided in list(self.undecided):
            undecided.do_upkeep(now_s)

    # Streams.

    def open_stream(self, connection: Connection, stream_id: int, head: RequestHead) -> Stream:
        refusal = connection.refusal
        if refusal is not None and (why := refusal()):
            log_rejected("client", connection.peer.partition(":")[2], why)
            if head.is_grpc:
                return RefusedStream(connection, stream_id, head, StatusCode.UNAUTHENTICATED, why)
            return HttpStream(connection, stream_id, head, partial(_forbid_http, why))
        if connection.sender.open_bytes > self.memory.open_bytes:
            error = self.memory.budget.streams.refusal("close other streams")
            connection.warn("refused a client's call", error.message)
            return RefusedStream(connection, stream_id, head, error.code, error.message)
        if not head.is_grpc:
            if head.fault:
                return RefusedStream(connection, stream_id, head, StatusCode.INTERNAL, head.fault)
            return HttpStream(connection, stream_id, head, self._serve_http)
        unary = self._unary_routes.get(head.path)
        if unary is not None:
            return UnaryStream(connection, stream_id, head, unary)
        per_message = self._per_message.get(head.path)
        if per_message is not None:
            # These streams renew leases, so their connection gets more time in each event loop iteration.
            connection.is_urgent = True
            return PerMessageStream(connection, stream_id, head, per_message)
        route = self._stream_routes.get(head.path)
        if route is not None:
            return MessageStream(connection, stream_id, head, route)
        text = unknown_method(head.path.decode("utf-8", "replace"), self._services)
        return RefusedStream(connection, stream_id, head, StatusCode.UNIMPLEMENTED, text)


class _UndecidedConnection(asyncio.Protocol):
    """A connection whose client has not shown yet which version of HTTP it speaks."""

    def __init__(self, server: Http2Server, check: CertificateCheck | None) -> None:
        self._server = server
        self._check = check
        self._transport: Any = None
        self._data = b""
        self._since_s = server.now_s()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._server.undecided.add(self)
        self._server.memory.share_of(transport).report(0, 0, 0)

    def connection_lost(self, error: Exception | None) -> None:
        self._server.undecided.discard(self)
        self._transport = None

    def data_received(self, data: bytes) -> None:
        self._data += data
        self.decide()

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()

    def do_upkeep(self, now_s: float) -> None:
        """Close the connection if the client hasn't shown its protocol in time."""
        if now_s - self._since_s > self._server.limits.undecided_timeout_s:
            self.close()

    def decide(self) -> None:
        """Hand the connection over as soon as its protocol is known."""
        data, transport = self._data, self._transport
        if transport is None or not data or transport.is_closing():
            return
        is_http2 = data.startswith(PREFACE)
        if not is_http2:
            if PREFACE.startswith(data):
                return
            line, newline, _ = data.partition(b"\n")
            if newline and b" HTTP/1." not in line:
                # The client speaks neither protocol, so it would not understand an answer.
                transport.close()
                return
        if is_http2 and self._server.refusal(is_local=is_local(transport.get_extra_info("sockname"))):
            transport.close()  # before the server's SETTINGS, so the client knows that nothing was served
            return
        if is_http2 and not self._server.is_started:
            # Calls wait until the member is ready; meanwhile the window limits what the client sends.
            transport.pause_reading()
            self._server.memory.share_of(transport).report(0, len(data), 0)
            return
        protocol: Any
        if is_http2:
            protocol = self._http2(transport)
        elif self._server.http1_connection is not None:
            protocol = self._server.http1_connection(self._check)
        else:
            transport.close()
            return
        self._server.undecided.discard(self)
        self._transport = None
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        transport.resume_reading()
        protocol.data_received(data)

    def _http2(self, transport: Any) -> Connection:
        connection = Connection(self._server)
        check = self._check
        if check is not None:
            # Checked for every call, because a certificate may be revoked while its connection lasts.
            certificate = transport.get_extra_info("peercert")
            connection.refusal = lambda: check.refusal(certificate)
        return connection


def _limits(config: NodeConfig) -> Limits:
    streams = min(config.max_concurrent_streams, _MAX_STREAMS)
    return Limits(
        max_message_bytes=config.max_request_bytes + REQUEST_OVERHEAD_BYTES,
        max_concurrent_streams=streams,
        max_short_calls=streams if streams < _MAX_STREAMS else _MAX_SHORT_CALLS,
        ping_min_interval_s=config.grpc_keepalive_min_time_s,
        keepalive_interval_s=config.grpc_keepalive_interval_s,
        keepalive_timeout_s=config.grpc_keepalive_timeout_s,
        max_age_s=config.grpc_max_connection_age_s,
    )


def _refuse_nobody(**_client: bool) -> str:
    return ""


async def _forbid_http(why: str, exchange: Exchange) -> None:
    exchange.respond(403, f"{why}\n".encode(), "text/plain; charset=utf-8")


async def _refuse_http(exchange: Exchange) -> None:
    exchange.respond(404, b"404 page not found\n", "text/plain; charset=utf-8")
