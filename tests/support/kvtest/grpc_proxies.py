"""Proxies that keep a client's connection when the server behind them goes away."""

import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import grpc
from kvclient import KvClientError
from kvclient.sync import Client
from kvtest.ports import free_port

__all__ = ["etcd_proxy", "load_balancer"]


@contextmanager
def etcd_proxy(etcd: str, endpoint: str, directory: Path) -> Iterator[str]:
    """Run `etcd grpc-proxy`, and yield its address once it answers."""
    address, deadline_s = f"127.0.0.1:{free_port()}", time.monotonic() + 90
    flags = (f"--endpoints={endpoint}", f"--listen-addr={address}", f"--advertise-client-url={address}")
    with subprocess.Popen([etcd, "grpc-proxy", "start", *flags], cwd=directory) as proxy:
        try:
            while not _answers(address):
                assert time.monotonic() < deadline_s, "the proxy doesn't answer"
                time.sleep(0.05)
            yield address
        finally:
            proxy.kill()


def _answers(address: str) -> bool:
    try:
        with Client(address) as client:
            client.get("any")
    except KvClientError:
        return False
    return True


class _Forwarder(grpc.GenericRpcHandler):
    def __init__(self, channel: grpc.Channel) -> None:
        self._channel = channel

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        def forward(requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
            call = self._channel.stream_stream(details.method)(requests, wait_for_ready=True)
            context.add_callback(call.cancel)
            try:
                yield from call
            except grpc.RpcError:
                context.abort(call.code(), call.details())

        return grpc.stream_stream_rpc_method_handler(forward)


@contextmanager
def load_balancer(endpoint: str) -> Iterator[str]:
    """Pass each call on as it is, and yield the address."""
    options = [("grpc.enable_http_proxy", 0), ("grpc.max_reconnect_backoff_ms", 200)]
    with (
        ThreadPoolExecutor(16) as pool,
        grpc.insecure_channel(endpoint.removeprefix("http://"), options) as channel,
    ):
        server = grpc.server(pool, [_Forwarder(channel)])
        address = f"127.0.0.1:{free_port()}"
        server.add_insecure_port(address)
        server.start()
        try:
            yield address
        finally:
            server.stop(None).wait()
