"""Runs one member: its listeners, its services, and its graceful stop."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from kvnode.api.auth.login_hold import AWAITS_LOGIN_VARIABLE
from kvnode.api.auth.user_hold import AWAITED_ROLE_VARIABLE
from kvnode.api.port import Method
from kvnode.api.server import Services
from kvnode.cli.allocator import keep_freed_memory
from kvnode.cli.deadline import EXIT_WITHIN_S
from kvnode.cli.failures import ListenFlagError
from kvnode.cli.garbage import Collector
from kvnode.cli.init_system import notify_ready
from kvnode.config.node import NodeConfig
from kvnode.config.settings import RpcTransport
from kvnode.config.urls import Url
from kvnode.etcd_scripts.hooks import EtcdScripts
from kvnode.logs.audit import AuditLog
from kvnode.logs.streams import exit_at_once
from kvnode.net.tls.detection import listeners
from kvnode.rpc.access import AccessRules
from kvnode.rpc.exchange import Exchange
from kvnode.rpc.http import HttpServer
from kvnode.rpc.http2 import Http2Server
from kvnode.rpc.listen import ListenError
from kvnode.rpc.stats import RpcStats
from kvnode.server.cgroups import cpu_limit
from kvnode.server.errors import ExitCode
from kvnode.server.memory.client_budget import MemoryBudget

if TYPE_CHECKING:
    from kvnode.rpc.gateway.server import Gateway
    from kvnode.server.member import Member

    #: Gets the member, and a future that is done once it serves clients.
    ReportStart = Callable[[Member, asyncio.Future[None]], Coroutine[Any, Any, None]]

__all__ = ["run_node"]

T = TypeVar("T")

logger = logging.getLogger("kvnode")

#: A thread asks for the GIL after waiting this long, and the wait restarts whenever the main thread releases
#: the GIL for a moment.  With Python's default of 5 ms, a flood of reads starves the Raft log's thread for
#: 100 ms.
SWITCH_INTERVAL_S = 0.0005
#: The event loop's pool has a thread for each core, and this many more for calls that wait for the disk.
WAITING_THREADS = 8
MAX_THREADS = 32

#: How long accepted calls may take to finish once the member is told to stop.  During this time, leadership
#: is transferred.
STOP_GRACE_S = 0.6
#: How long lists (requests that may return many keys) may take to finish at a stop; etcd's default.  The
#: member must exit before Docker kills it, after 10 s.
STOP_LISTS_S = 7.0


async def run_node(
    config: NodeConfig,
    exit_within: Callable[[float], None] = lambda _: None,
    opened: Mapping[Url, list[socket.socket]] | None = None,
    report_start: ReportStart | None = None,
) -> None:
    """Run a member until a signal; return when it has stopped gracefully.

    Args:
        config: The member's configuration.
        exit_within: Sets how many more seconds the stop may take.  First called at the first signal.
        opened: Sockets that are already listening.
        report_start: Tells the user how the start is going.
    Raises:
        Exception: The member could not start, or could not go on; see ``failures.explain``.
    """
    stop = asyncio.Event()
    _stop_on_signals(stop, exit_within)
    threads = ThreadPoolExecutor(min(cpu_limit() + WAITING_THREADS, MAX_THREADS), "kvnode")
    asyncio.get_running_loop().set_default_executor(threads)
    memory = MemoryBudget(config.memory_limit_bytes)
    advertised = frozenset(url.partition("://")[2] for url in config.advertise_client_urls)
    access = AccessRules(config.host_whitelist, config.cors, advertised)
    audit = _audit_log(config)
    http = HttpServer(
        config.client_tls, reuse_port=config.socket_reuse_port, access=access, opened=opened, budget=memory
    )
    grpc = _rpc_server(config, http, opened)
    scripts = EtcdScripts(config)
    try:
        # Listen before opening the data: a port in use is the most common mistake, and failing now is
        # harmless.
        await _listen(config, http, grpc)
        member = await _unless_stopped(start_member(config, memory, scripts, http), stop)
        if member is None:
            return
        keep_freed_memory()
        sys.setswitchinterval(SWITCH_INTERVAL_S)
        collector = Collector()
        collector.start()
        try:
            await _unless_stopped(scripts.start(member), stop)
            await _serve(member, http, grpc, stop, audit, report_start, exit_within, scripts.stop_s)
        finally:
            collector.stop()
            await member.stop(after_drain=scripts.stop)
    finally:
        await grpc.stop(0)
        await http.close()
        if audit is not None:
            audit.close()


async def start_member(
    config: NodeConfig, memory: MemoryBudget, scripts: EtcdScripts, http: HttpServer
) -> Member:
    """Open the data, form or join the cluster, and take part in it."""
    # Imported only now, so that the member's port is open sooner.
    from kvnode.server.member import Member
    from kvnode.transport.peers import TcpNetwork

    logger.info("clients may use %d of %d MiB of memory", memory.total_bytes >> 20, memory.plan.limit >> 20)
    network = TcpNetwork(config)
    http.start_problem = network.join_problem
    with scripts.explaining_errors():
        return await Member.start(config, network, memory, before_open=scripts.check)


def _audit_log(config: NodeConfig) -> AuditLog | None:
    audit = AuditLog.of(config)
    if audit is not None:
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, audit.reopen)
    return audit


class RpcServer(Protocol):
    """A transport for the services."""

    @property
    def stats(self) -> RpcStats:
        """The transport's statistics."""
        ...

    async def listen(self, url: Url, *, allows_plain: bool = False) -> int:
        """Listen on ``url``, also without TLS if ``allows_plain``; return the port."""
        ...

    async def start(self, methods: Iterable[Method]) -> None:
        """Begin to accept calls."""
        ...

    async def drain_clients(self, grace_s: float, list_grace_s: float) -> None:
        """Close each connection after its running calls, and wait for that."""
        ...

    async def stop(self, grace_s: float, list_grace_s: float = 0.0) -> None:
        """Take no new calls; close all connections after ``grace_s``, or ``list_grace_s`` for lists."""
        ...


def _rpc_server(
    config: NodeConfig, http: HttpServer, opened: Mapping[Url, list[socket.socket]] | None
) -> RpcServer:
    if config.rpc is RpcTransport.GRPCIO:
        # Imported only if it is used: it takes a quarter of a second, and memory.
        from kvnode.rpc.grpcio import GrpcServer

        return GrpcServer(config)
    if config.listen_client_http_urls:
        # As in etcd: HTTP is served on those URLs then, and only gRPC on the client URLs.
        return Http2Server(config, memory=http.memory, opened=opened)
    return Http2Server(
        config,
        serve_http=http.serve_client,
        http1_connection=http.connection,
        memory=http.memory,
        opened=opened,
    )


async def _listen(config: NodeConfig, http: HttpServer, grpc: RpcServer) -> None:
    for url, allows_plain in listeners(config.listen_metrics_urls).items():
        with _naming_flag_in_errors("listen-metrics-urls"):
            await http.listen(url, allows_plain=allows_plain)
        logger.info("serving metrics", extra={"address": str(url)})
    for url, allows_plain in listeners(config.listen_client_http_urls).items():
        with _naming_flag_in_errors("listen-client-http-urls"):
            await http.listen(url, serves_clients=True, allows_plain=allows_plain)
    for url, allows_plain in listeners(config.listen_client_urls).items():
        with _naming_flag_in_errors("listen-client-urls"):
            await grpc.listen(url, allows_plain=allows_plain)


@contextmanager
def _naming_flag_in_errors(flag: str) -> Iterator[None]:
    try:
        yield
    except ListenError as error:
        raise ListenFlagError(flag, error) from error


async def _serve(
    member: Member,
    http: HttpServer,
    grpc: RpcServer,
    stop: asyncio.Event,
    audit: AuditLog | None,
    report_start: ReportStart | None,
    exit_within: Callable[[float], None],
    extra_stop_s: float,
) -> None:
    services = Services(
        member,
        audit,
        os.environ.get(AWAITED_ROLE_VARIABLE, ""),
        awaits_login=AWAITS_LOGIN_VARIABLE in os.environ,
    )
    render_metrics = _metrics_renderer(member, grpc.stats, services)
    gateway = _LazyGateway(member, grpc.stats, services) if member.config.enable_grpc_gateway else None
    http.member_started(services.probes, render_metrics, gateway.serve if gateway else None)
    member.departure.drain_clients = partial(_disconnect_clients, services, grpc, http)
    member.departure.turn_clients_away = partial(_turn_clients_away, services, grpc, http, gateway)
    if isinstance(grpc, Http2Server):
        grpc.refusal = member.departure.refusal
    serving = asyncio.ensure_future(_serve_when_ready(member, grpc, services))
    reporting = None if report_start is None else asyncio.ensure_future(report_start(member, serving))
    failure = asyncio.ensure_future(member.failed())
    stopped = asyncio.ensure_future(stop.wait())
    try:
        await asyncio.wait((serving, failure, stopped), return_when=asyncio.FIRST_COMPLETED)
        if serving.done():
            serving.result()
            await asyncio.wait((failure, stopped), return_when=asyncio.FIRST_COMPLETED)
        services.close()
        if failure.done():
            raise failure.result()
        logger.info("stopping: finishing accepted requests")
        begun_s = time.monotonic()
        exit_within(STOP_LISTS_S + EXIT_WITHIN_S)
        # All at the same time, because there is little time until `ExitDeadline` ends the process.
        await asyncio.gather(
            member.leadership.hand_over(),
            grpc.stop(STOP_GRACE_S, STOP_LISTS_S),
            http.finish_requests(STOP_GRACE_S, STOP_LISTS_S),
        )
        exit_within(EXIT_WITHIN_S + extra_stop_s - min(time.monotonic() - begun_s, STOP_GRACE_S))
    finally:
        serving.cancel()
        failure.cancel()
        stopped.cancel()
        if reporting is not None:
            reporting.cancel()


async def _disconnect_clients(services: Services, grpc: RpcServer, http: HttpServer, within_s: float) -> None:
    # GOAWAY comes first, or a client would open its next stream on the same connection.
    draining = asyncio.gather(
        grpc.drain_clients(within_s / 2, within_s),
        http.drain_clients(within_s / 2, within_s),
    )
    services.end_long_calls()
    await draining
    services.end_long_calls()  # those that were on their way


def _turn_clients_away(
    services: Services, grpc: RpcServer, http: HttpServer, gateway: _LazyGateway | None, is_new: bool
) -> None:
    if isinstance(grpc, Http2Server):
        grpc.turn_away()
    if is_new:  # later connections are those of probes, or get a refusal that closes them
        http.turn_away()
    if gateway and gateway.loaded:
        gateway.loaded.turn_away()
    services.streams.end_refused()


class _LazyGateway:
    """The gateway is imported at its first request, so as not to delay the start."""

    def __init__(self, member: Member, stats: RpcStats, services: Services) -> None:
        self._member, self._stats, self._services = member, stats, services
        self.loaded: Gateway | None = None

    def serve(self, exchange: Exchange, path: str) -> Awaitable[None]:
        if self.loaded is None:
            from kvnode.rpc.gateway.server import Gateway

            member, config = self._member, self._member.config
            self.loaded = Gateway(
                self._services.methods,
                self._stats,
                max_request_bytes=config.max_request_bytes,
                max_txn_ops=config.max_txn_ops,
                refusal_of=self._services.refusal_of,
                refuses_certificates=lambda: config.client_cert_auth and member.applier.auth.is_enabled,
                budget=member.memory,
            )
        return self.loaded.serve(exchange, path)


async def _unless_stopped(starting: Coroutine[Any, Any, T], stop: asyncio.Event) -> T | None:
    """Return the result of ``starting``.  If ``stop`` is set first, cancel it and return None."""
    stopped = asyncio.ensure_future(stop.wait())
    task = asyncio.get_running_loop().create_task(starting)
    try:
        await asyncio.wait((task, stopped), return_when=asyncio.FIRST_COMPLETED)
        if task.done():
            return task.result()
        task.cancel()
        try:
            # The member may have started just now, and must then be stopped like any other.
            return await task
        except asyncio.CancelledError:
            return None
    finally:
        stopped.cancel()


def _metrics_renderer(member: Member, stats: RpcStats, services: Services) -> Callable[[], bytes]:
    renderer: list[Callable[[], bytes]] = []

    def render() -> bytes:
        if not renderer:
            # Imported at the first scrape so that it doesn't delay the start.
            from kvnode.rpc.metrics import Metrics

            renderer.append(Metrics(member, stats, services).render)
        return renderer[0]()

    return render


async def _serve_when_ready(member: Member, grpc: RpcServer, services: Services) -> None:
    """Serve clients once the member is ready, and log the messages that scripts for etcd wait for.

    Before that, its store may be empty or outdated.  As in etcd, gRPC connections wait meanwhile, so clients
    that know several endpoints use another one.
    """
    await member.ready()
    logger.info("published local member to cluster through raft")
    await grpc.start(services.methods)
    logger.info("grpc service status changed", extra={"service": "", "status": "SERVING"})
    logger.info(
        "ready to serve client requests",
        extra={
            "local-member-id": f"{member.member_id:x}",
            "cluster-id": f"{member.cluster_id:x}",
            "leader-id": f"{member.consensus.node.leader_id:x}",
            "advertise-client-urls": list(member.config.advertise_client_urls),
            "listen-client-urls": [str(url) for url in member.config.listen_client_urls],
        },
    )
    config = member.config
    for traffic, urls in (("grpc", config.listen_client_urls), ("http", config.listen_client_http_urls)):
        for url in urls:
            fields = {"traffic": traffic, "address": url.address}
            if url.is_tls:
                logger.info("serving client traffic securely", extra=fields)
            else:
                logger.info("serving client traffic insecurely; this is strongly discouraged!", extra=fields)
    logger.info("now serving peer/client/metrics")
    notify_ready()


def _stop_on_signals(stop: asyncio.Event, exit_within: Callable[[float], None]) -> None:
    """Stop gracefully at the first signal, and at once at the second."""

    def received(number: signal.Signals) -> None:
        if stop.is_set():
            logger.warning("second signal: stopping at once", extra={"signal": number.name})
            exit_at_once(ExitCode.OTHER)
        logger.info("received signal; shutting down", extra={"signal": number.name})
        exit_within(EXIT_WITHIN_S)
        stop.set()

    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, received, number)
