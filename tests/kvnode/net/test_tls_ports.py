"""Ports that serve plain and TLS connections, and what is logged if the two sides disagree about TLS."""

import asyncio
import contextlib
import json
import socket
import ssl
from pathlib import Path

import pytest
from kvnode.config.settings import TlsConfig
from kvnode.config.urls import parse_urls
from kvnode.net.tls import failures
from kvnode.net.tls.contexts import ReloadingContext
from kvnode.net.tls.detection import listeners
from kvnode.net.tls.stream import accepting
from kvnode.transport.peers import ask_cluster
from kvtest.certificates import TestAuthority
from kvtest.commands import call_kvctl
from kvtest.processes import MemberFiles, MemberProcess
from kvtest.waiting import wait_until


def config_of(files: MemberFiles) -> TlsConfig:
    return TlsConfig(cert_file=files.cert_file, key_file=files.key_file, trusted_ca_file=files.ca_file)


def test_only_the_same_address_shares_a_socket() -> None:
    urls = parse_urls("http://[::1]:1,https://[::1]:1,http://a:1,https://a:2,http://a:0,https://a:0")
    assert {str(url): is_shared for url, is_shared in listeners(urls).items()} == {
        "https://[::1]:1": True,
        **dict.fromkeys(("http://a:1", "https://a:2", "http://a:0", "https://a:0"), False),
    }


def test_a_member_serves_both_on_one_port_and_still_checks_certificates(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path / "ours").issue("member")
    foreign = TestAuthority(tmp_path / "theirs", "theirs").issue("stranger")
    stranger = MemberFiles(ca_file=files.ca_file, cert_file=foreign.cert_file, key_file=foreign.key_file)
    member = MemberProcess("m", tmp_path, tls=files)
    clients, peers = ([url.replace("https", "http"), url] for url in (member.client_url, member.peer_url))
    member.flags |= {"listen-client-urls": ",".join(clients), "listen-peer-urls": ",".join(peers)}

    def put(url: str, own: MemberFiles | None) -> int:
        options = (
            [f"--cacert={own.ca_file}", f"--cert={own.cert_file}", f"--key={own.key_file}"] if own else []
        )
        return call_kvctl(
            [url], *options, "--dial-timeout=30s", "--command-timeout=30s", "put", "k", "v"
        ).code

    try:
        member.start()
        member.wait_serving()
        assert (put(clients[0], None), put(clients[1], files)) == (0, 0)
        assert put(clients[1], stranger) != 0
        for url in peers:
            assert asyncio.run(ask_cluster(url, config_of(files), 60.0))["members"]
        with pytest.raises(ConnectionError):
            asyncio.run(ask_cluster(peers[1], config_of(stranger), 60.0))
        for endpoint in "client", "peer":
            message = f"rejected connection on {endpoint} endpoint"
            wait_until(lambda message=message: message in member.log_text, what=message)
            line = json.loads(next(line for line in member.log_text.splitlines() if message in line))
            assert line["remote-addr"].startswith("127.0.0.1:")
            assert "subject /CN=stranger, issuer /CN=theirs" in line["error"]
    finally:
        member.kill()


class Echo(asyncio.Protocol):
    def connection_made(self, transport: asyncio.Transport) -> None:
        self.data_received = transport.write


@pytest.mark.parametrize(("is_tls", "reason"), [(True, "doesn't use TLS"), (False, "began a TLS handshake")])
async def test_both_sides_log_that_only_one_uses_tls(
    is_tls: bool, reason: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    failures._intervals.clear()
    config = config_of(TestAuthority(tmp_path).issue("member"))
    accept = accepting(Echo, ReloadingContext(config).context if is_tls else None)
    async with await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0) as server:
        address = server.sockets[0].getsockname()
        socket.create_connection(address).close()  # a TCP probe is no failure
        with pytest.raises(OSError, match="handshake"):
            await ask_cluster(f"{'http' if is_tls else 'https'}://127.0.0.1:{address[1]}", config, 60.0)
    errors = {r.message: vars(r)["error"] for r in caplog.records if r.name == "kvnode.tls"}
    assert reason in errors.pop("rejected connection on client endpoint")
    assert "TLS" in errors.pop("failed handshake with peer")
    assert len(caplog.records) == 2


async def test_a_handshake_that_arrives_byte_by_byte_is_recognized(tmp_path: Path) -> None:
    config = config_of(TestAuthority(tmp_path).issue("member"))
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="a").do_handshake()
    hello = outgoing.read()
    accept = accepting(Echo, ReloadingContext(config).context, Echo)
    async with await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0) as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        for part in hello[:1], hello[1:2], hello[2:]:
            writer.write(part)
            for _ in range(10):
                await asyncio.sleep(0)
        assert (await reader.readexactly(6))[5] == 2  # a ServerHello, not the echo
        writer.close()
        await writer.wait_closed()
