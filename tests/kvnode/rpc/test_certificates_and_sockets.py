"""Checks of a connection: its certificate with every call, and whether the client is still there."""

import asyncio
import os
import socket
import ssl
from pathlib import Path
from typing import Any

import pytest
from kvnode.api.port import UnaryMethod
from kvnode.config.settings import TlsConfig
from kvnode.config.urls import parse_url
from kvnode.net.tls import revocation
from kvnode.rpc import closing
from kvnode.rpc.exchange import Exchange
from kvnode.rpc.http2.server import Http2Server
from kvnode.rpc.http_connection import HttpConnection
from kvtest.certificates import TestAuthority
from kvtest.http2_wire import ECHO, WireClient, http_head, message, turns, wire_server
from kvtest.members.local_member import local_config
from kvtest.processes import MemberFiles
from kvtest.waiting import DEADLINE_S

WHY = "certificate serial 0A revoked"


async def test_a_refused_certificate_gets_403_for_plain_http_and_a_status_for_calls() -> None:
    async with wire_server() as server:
        client = WireClient(server)
        client.greet()
        client.connection.refusal = lambda: WHY
        page = client.open(http_head("GET", "/metrics"))
        call = client.call(ECHO, b"x")
        await turns()
        client.take()
        assert dict(client.answers[page].headers)[":status"] == "403"
        assert client.answers[page].body == f"{WHY}\n".encode()
        assert client.answers[call].status == "16"
        # The certificate is checked with every call.
        client.connection.refusal = lambda: ""
        again = client.call(ECHO, b"x")
        await turns()
        client.take()
        assert client.answers[again].body == message(b"x")
        client.hang_up()


class Tls:
    """A server with a list of revoked certificates, and a client's raw connection to it."""

    def __init__(self, directory: Path) -> None:
        self.authority = TestAuthority(directory)
        files = self.authority.issue("server")
        self.mine = self.authority.issue("mine")
        self.other = self.authority.issue("other")
        self._connections: set[HttpConnection] = set()
        self.server = Http2Server(
            local_config(
                cert_file=files.cert_file,
                key_file=files.key_file,
                trusted_ca_file=files.ca_file,
                client_cert_auth=True,
                client_crl_file=self.authority.revoke(self.other),
            ),
            http1_connection=lambda check: HttpConnection(_page, self._connections, check),
        )

    async def start(self) -> int:
        port = await self.server.listen(parse_url("https://127.0.0.1:0"))
        await self.server.start([UnaryMethod(ECHO, lambda request, call: call.reply(request))])
        return port

    async def open(self, port: int, files: MemberFiles) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        context = ssl.create_default_context(cafile=str(self.authority.ca_file))
        context.load_cert_chain(files.cert_file, files.key_file)
        return await asyncio.open_connection("127.0.0.1", port, ssl=context)


async def _page(exchange: Exchange) -> None:
    exchange.respond(200, b"page\n", "text/plain")


async def test_http1_connections_end_with_403_once_their_certificate_is_revoked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(revocation, "POLL_INTERVAL_S", 3600.0)  # the request must notice the new list first
    site = Tls(tmp_path)
    reader, writer = await site.open(await site.start(), site.mine)
    request = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
    async with asyncio.timeout(DEADLINE_S):
        writer.write(request)
        assert b" 200 " in await reader.readline()
        assert (await reader.readuntil(b"page\n")).endswith(b"page\n")
        site.authority.revoke(site.other, site.mine)
        writer.write(request)
        rest = await reader.read()
    assert rest.startswith(b"HTTP/1.1 403 ")
    writer.close()
    await site.server.stop(0)


async def test_accepted_sockets_use_tcp_keepalive() -> None:
    server = Http2Server(local_config())
    port = await server.listen(parse_url("http://127.0.0.1:0"))
    _, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"PRI")
    accepted: Any = None
    async with asyncio.timeout(DEADLINE_S):
        while accepted is None:
            await asyncio.sleep(0)
            for undecided in server.undecided:
                accepted = undecided._transport.get_extra_info("socket")
    with socket.socket(fileno=os.dup(accepted.fileno())) as own:
        assert own.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert own.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 15
        assert own.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL) == 15
        assert own.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT) == 9
    writer.close()
    await server.stop(0)


async def test_a_closed_connection_whose_client_reads_nothing_is_aborted_after_a_while(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert closing.LINGER_S == 5.0
    monkeypatch.setattr(closing, "LINGER_S", 0.0)
    async with wire_server() as server:
        client = WireClient(server)
        client.greet()
        client.transport.is_read = False
        # An invalid frame closes the connection, and the client would see the reason if it read.
        client.send(b"\0\0\1\6\0\0\0\0\0x")
        assert client.transport.is_closed
        async with asyncio.timeout(DEADLINE_S):
            while not client.transport.is_aborted:
                await asyncio.sleep(0)


@pytest.mark.parametrize("kind", ["client", "peer"])
def test_versions_of_tls_before_1_2_are_refused(tmp_path: Path, kind: str) -> None:
    from kvnode.net.tls.contexts import client_context, server_context

    files = TestAuthority(tmp_path).issue("server")
    tls = TlsConfig(cert_file=files.cert_file, key_file=files.key_file, trusted_ca_file=files.ca_file)
    contexts = [server_context(tls)] if kind == "client" else [server_context(tls), client_context(tls)]
    assert {context.minimum_version for context in contexts} == {ssl.TLSVersion.TLSv1_2}
