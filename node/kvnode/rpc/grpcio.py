"""The reference transport: gRPC with ``grpc.aio``.

Methods are looked up by path and get plain bytes.  No generated servicer stands between the network and
``kvnode.api``.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any, TypeVar
from urllib.parse import unquote

import grpc
from grpc import aio

from kvnode.api.errors import unknown_method
from kvnode.api.port import REQUEST_OVERHEAD_BYTES, Method, StreamMethod, UnaryMethod
from kvnode.api.wrapped_call import AwaitedCall
from kvnode.config.node import NodeConfig
from kvnode.config.urls import Url
from kvnode.net.sockets import remove_stale_socket
from kvnode.net.tls.failures import log_rejected
from kvnode.rpc.listen import ListenError, require_free
from kvnode.rpc.stats import CLIENT_VERSION, MethodStats, RpcStats, counted
from kvnode.rpc.tls import CallerCheck, CertificateFiles, caller_name
from kvnode.status import KvError, StatusCode

__all__ = ["GrpcServer"]

RequestT = TypeVar("RequestT")
AnswerT = TypeVar("AnswerT")

#: The maximum connection age if clients need certificates.  A removed CA is noticed in the next handshake,
#: and gRPC's core has no other way to force one.  An older connection takes no new calls, but its running
#: calls continue.
CONNECTION_AGE_S = 60.0

_GRPC_CODES = {StatusCode(code.value[0]): code for code in grpc.StatusCode}


class GrpcServer:
    """Serves methods on any number of addresses."""

    def __init__(self, config: NodeConfig) -> None:
        self.stats = RpcStats(config.warning_unary_request_duration_s)
        self._config = config
        self._server = aio.server(options=_options(config))
        self._caller_check: CallerCheck | None = None

    async def listen(self, url: Url, *, allows_plain: bool = False) -> int:
        """Listen on ``url``; call this before ``start``.

        Returns:
            The port; the kernel has chosen it if the URL says 0.
        Raises:
            ListenError: The server can't listen on this address.
            CertificateError: A certificate can't be used.
        """
        if allows_plain:
            raise ListenError(url, "--rpc=grpcio can't serve http and https on one port", is_in_use=False)
        if url.is_unix:
            remove_stale_socket(url.host)
        require_free(url, reuse_port=self._config.socket_reuse_port)
        address = f"unix:{url.host}" if url.is_unix else (url.address if url.host else f"[::]:{url.port}")
        try:
            if not url.is_tls:
                return self._server.add_insecure_port(address)
            return self._server.add_secure_port(address, self._credentials())
        except RuntimeError as error:
            raise ListenError(url, str(error), is_in_use=False) from error

    async def start(self, methods: Iterable[Method]) -> None:
        """Begin to serve calls, including those on connections that have waited since ``listen``."""
        handlers: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {}
        services = set()
        for method in methods:
            services.add(method.path.split("/")[1])
            if isinstance(method, UnaryMethod):
                unary = self._with_certificate_check(self._unary(method))
                handlers[method.path] = grpc.unary_unary_rpc_method_handler(unary)
            else:
                stream = self._with_certificate_check(self._stream(method))
                handlers[method.path] = grpc.stream_stream_rpc_method_handler(stream)
        self._server.add_generic_rpc_handlers((_Router(handlers, services),))
        await self._server.start()

    async def drain_clients(self, grace_s: float, list_grace_s: float) -> None:
        """Do nothing.  The member may have to serve again, and grpc.aio can't resume after a drain."""

    async def stop(self, grace_s: float, list_grace_s: float = 0.0) -> None:
        """Take no new calls, let running ones finish, then close all connections.

        All calls get the longer of the two timeouts, because grpc.aio doesn't tell which answers are still
        unsent.
        """
        await self._server.stop(max(grace_s, list_grace_s))

    def _unary(
        self, method: UnaryMethod
    ) -> Callable[[bytes, aio.ServicerContext[bytes, bytes]], Awaitable[bytes]]:
        stats = self.stats.of(method.path, "unary")
        now_s = asyncio.get_running_loop().time

        async def serve(request: bytes, context: aio.ServicerContext[bytes, bytes]) -> bytes:
            call = AwaitedCall(_Call(context))
            self.stats.received_bytes += len(request)
            self.stats.client(call.metadata.get(CLIENT_VERSION)).unary += 1
            begun_s = now_s()
            try:
                answer = await counted(
                    stats, self._while_trusted(context, call.invoke(method.handler, request))
                )
            except KvError as error:
                return await context.abort(_GRPC_CODES[error.code], error.without_frames().message)
            finally:
                took_s = now_s() - begun_s
                if took_s > self.stats.slow_s > 0:
                    self.stats.log_slow(method.path, method.client_of, call, request, len(request), took_s)
            self.stats.sent_bytes += len(answer)
            return answer

        return serve

    def _stream(
        self, method: StreamMethod
    ) -> Callable[[AsyncIterator[bytes], aio.ServicerContext[bytes, bytes]], Awaitable[None]]:
        stats = self.stats.of(method.path, method.kind)

        async def serve(requests: AsyncIterator[bytes], context: aio.ServicerContext[bytes, bytes]) -> None:
            call = _StreamCall(requests, context, self.stats, stats)
            self.stats.client(call.metadata.get(CLIENT_VERSION)).streams += 1
            try:
                await counted(stats, self._while_trusted(context, method.handler(call)))
            except asyncio.CancelledError:
                call.is_cancelled = True
                raise
            except KvError as error:
                if call.headers is not None:
                    await asyncio.wait([call.headers])
                await context.abort(_GRPC_CODES[error.code], error.without_frames().message)

        return serve

    def _with_certificate_check(self, serve: Callable[[RequestT, Any], Awaitable[AnswerT]]) -> Any:
        """Check the caller's certificate before each call.

        gRPC's core has no hook for this in the handshake.  A check for each call also covers connections that
        were made before a certificate was revoked.
        """
        check = self._caller_check
        if check is None:
            return serve

        async def check_and_serve(request: RequestT, context: Any) -> AnswerT:
            refusal = check.refusal(context.auth_context())
            if refusal:
                log_rejected("client", _address(context), refusal)
                await context.abort(grpc.StatusCode.UNAUTHENTICATED, refusal)
            return await serve(request, context)

        return check_and_serve

    def _while_trusted(self, context: Any, serving: Awaitable[AnswerT]) -> Awaitable[AnswerT]:
        """End the call if its certificate is revoked, or its CA removed."""
        check = self._caller_check
        if check is None:
            return serving
        return check.while_trusted(context.auth_context(), _address(context), serving)

    def _credentials(self) -> grpc.ServerCredentials:
        tls = self._config.client_tls
        if tls is None:
            raise ValueError("an https URL needs a certificate and key")  # NodeConfig refuses this
        files = CertificateFiles(tls)
        check = self._caller_check = self._caller_check or CallerCheck(tls)

        def configuration(
            contents: Any,
        ) -> grpc.ServerCertificateConfiguration:
            check.trust(contents.trusted_ca or b"")
            return grpc.ssl_server_certificate_configuration(
                [(contents.key, contents.chain)], root_certificates=contents.trusted_ca
            )

        def fetch() -> grpc.ServerCertificateConfiguration | None:
            contents = files.read_if_changed()
            return configuration(contents) if contents is not None else None

        return grpc.dynamic_ssl_server_credentials(
            configuration(files.read()),
            fetch,  # type: ignore[arg-type]  # None means "no change" (grpc's reference), which the stubs omit
            require_client_authentication=files.wants_client_certificate,
        )


def _address(context: aio.ServicerContext[bytes, bytes]) -> str:
    return unquote(context.peer().partition(":")[2])


def _options(config: NodeConfig) -> list[tuple[str, int]]:
    options = [
        ("grpc.max_receive_message_length", config.max_request_bytes + REQUEST_OVERHEAD_BYTES),
        ("grpc.max_send_message_length", -1),
        ("grpc.max_concurrent_streams", min(config.max_concurrent_streams, 2**31 - 1)),
        # Two servers must not share a port unnoticed.
        ("grpc.so_reuseport", int(config.socket_reuse_port)),
        # By default, gRPC's core closes connections on which a client pings more than once in five minutes.
        (
            "grpc.http2.min_recv_ping_interval_without_data_ms",
            int(config.grpc_keepalive_min_time_s * 1000),
        ),
        # As in etcd, pings over TLS have no limit.  grpcio has one setting for all addresses.
        ("grpc.http2.max_ping_strikes", 0 if any(url.is_tls for url in config.listen_client_urls) else 2),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
    ]
    age_s = config.grpc_max_connection_age_s
    if config.client_tls is not None and config.client_tls.trusted_ca_file is not None:
        age_s = min(age_s or CONNECTION_AGE_S, CONNECTION_AGE_S)
    if age_s:
        options.append(("grpc.max_connection_age_ms", min(int(age_s * 1000), 2**31 - 1)))
    if config.grpc_keepalive_interval_s > 0:
        options.append(("grpc.keepalive_time_ms", int(config.grpc_keepalive_interval_s * 1000)))
    if config.grpc_keepalive_timeout_s > 0:
        options.append(("grpc.keepalive_timeout_ms", int(config.grpc_keepalive_timeout_s * 1000)))
    return options


class _Router(grpc.GenericRpcHandler):
    """Finds a method by its path."""

    def __init__(
        self, handlers: Mapping[str, grpc.RpcMethodHandler[bytes, bytes]], services: set[str]
    ) -> None:
        self._handlers = handlers
        self._services = services

    def service(
        self, handler_call_details: grpc.HandlerCallDetails
    ) -> grpc.RpcMethodHandler[bytes, bytes] | None:
        handler = self._handlers.get(handler_call_details.method)
        if handler is not None:
            return handler
        text = unknown_method(handler_call_details.method, self._services)

        async def refuse(request: bytes, context: aio.ServicerContext[bytes, bytes]) -> bytes:
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, text)

        return grpc.unary_unary_rpc_method_handler(refuse)


class _Call:
    """Base of unary calls and streams."""

    __slots__ = ("_context", "_metadata", "is_cancelled")

    def __init__(self, context: aio.ServicerContext[bytes, bytes]) -> None:
        self._context = context
        self._metadata: dict[str, str] | None = None
        self.is_cancelled = False

    @property
    def metadata(self) -> Mapping[str, str]:
        # Built only on demand, because most handlers never ask.
        if self._metadata is None:
            found = self._context.invocation_metadata() or ()
            self._metadata = {name: value for name, value in found if isinstance(value, str)}
        return self._metadata

    @property
    def peer(self) -> str:
        return self._context.peer()

    @property
    def common_name(self) -> str | None:
        return caller_name(self._context.auth_context())

    @property
    def deadline_s(self) -> float | None:
        remaining: float | None = self._context.time_remaining()
        return remaining


class _StreamCall(_Call):
    __slots__ = ("_method_stats", "_requests", "_stats", "headers")

    #: grpc.aio doesn't tell what was dialled.  It can't send a client away either.
    is_local = True

    def __init__(
        self,
        requests: AsyncIterator[bytes],
        context: aio.ServicerContext[bytes, bytes],
        stats: RpcStats,
        method: MethodStats,
    ) -> None:
        super().__init__(context)
        self._requests = requests
        self._stats = stats
        self._method_stats = method
        #: The task that sends the response headers.  The first write starts it.
        self.headers: asyncio.Future[None] | None = None

    async def __aiter__(self) -> AsyncIterator[bytes]:
        async for request in self._requests:
            self._method_stats.received += 1
            self._stats.received_bytes += len(request)
            yield request

    async def write(self, payload: bytes, shared: bytes = b"") -> None:
        self._method_stats.sent += 1
        self._stats.sent_bytes += len(payload) + len(shared)
        # Send the headers separately, and shield them from cancellation.  By default, grpc.aio sends them
        # with the first write.  If that write were cancelled, ``abort`` would send them again and fail, and
        # the client would never get the status.
        if self.headers is None:
            self.headers = asyncio.ensure_future(self._context.send_initial_metadata(()))
        await asyncio.shield(self.headers)
        await self._context.write(payload + shared)

    def try_write(self, payload: bytes, shared: bytes = b"") -> bool:
        """Send nothing: grpc.aio can't tell whether a write would wait."""
        return False
