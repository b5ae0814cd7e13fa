"""On both transports, a revocation covers whole chains and ends the calls that are running.

Removing a CA retires its connections.
"""

import asyncio
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc import aio
from kvnode.api.port import RpcError, StreamCall, StreamMethod, UnaryCall, UnaryMethod
from kvnode.config.settings import TlsConfig
from kvnode.config.urls import parse_url
from kvnode.net.tls import failures, revocation, trust
from kvnode.rpc import grpcio
from kvnode.rpc.grpcio import GrpcServer
from kvnode.rpc.http2 import Http2Server
from kvnode.rpc.tls import CallerCheck
from kvtest.members.local_member import local_config
from kvtest.pki import Issued, authority, hosts, issue, revocation_list
from kvtest.waiting import DEADLINE_S, until

ROOT = authority(serial=0x10)
UPPER = authority("upper", ROOT, serial=0x11)
LOWER = authority("lower", UPPER, serial=0x12)
LEAF = issue("leaf", LOWER, serial=0x13)
OTHER = issue("other", ROOT, hosts("127.0.0.1"))
UNARY, STREAM = "/test.Service/Unary", "/test.Service/Stream"


def joined(*certificates: Issued) -> bytes:
    return b"".join(each.pem for each in certificates)


class Site:
    """A server that echoes, and its clients."""

    def __init__(self, folder: Path, server_type: type[GrpcServer | Http2Server]) -> None:
        self.ca, self.crl, own = folder / "ca", folder / "crl", folder / "own"
        own.write_bytes(OTHER.pem + OTHER.key_pem())
        self.ca.write_bytes(ROOT.pem)
        self.revoke(ROOT)
        self.server = server_type(
            local_config(cert_file=own, key_file=own, trusted_ca_file=self.ca, client_crl_file=self.crl)
        )
        self.port = 0
        self.channels: list[aio.Channel] = []
        self.running: set[object] = set()

    def revoke(self, issuer: Issued, *revoked: Issued) -> None:
        new = self.crl.with_suffix(".new")
        new.write_bytes(revocation_list(issuer, revoked))
        new.replace(self.crl)

    def connect(self, *chain: Issued) -> aio.Channel:
        credentials = grpc.ssl_channel_credentials(ROOT.pem, chain[0].key_pem(), joined(*chain))
        self.channels.append(aio.secure_channel(f"127.0.0.1:{self.port}", credentials))
        return self.channels[-1]

    def unary(self, request: bytes, call: UnaryCall) -> None:
        if request == b"wait":
            self.running.add(call)
            call.on_cancel(lambda: self.running.remove(call))
        else:
            call.reply(request)

    async def stream(self, call: StreamCall) -> None:
        self.running.add(call)
        try:
            async for request in call:
                await call.write(request)
                while request == b"flood":
                    await call.write(bytes(2**18))
        finally:
            self.running.remove(call)


@pytest.fixture(params=[Http2Server, GrpcServer], ids=["http2", "grpcio"])
async def site(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Site]:
    monkeypatch.setattr(revocation, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(trust, "POLL_INTERVAL_S", 0.01)
    failures._intervals.clear()
    site = Site(tmp_path, request.param)
    site.port = await site.server.listen(parse_url("https://127.0.0.1:0"))
    await site.server.start(
        [UnaryMethod(UNARY, site.unary), StreamMethod(STREAM, site.stream, "bidi_stream")]
    )
    yield site
    for channel in site.channels:
        await channel.close()
    await site.server.stop(0)


async def echo(stream: Any, request: bytes = b"x") -> None:
    await stream.write(request)
    assert await stream.read() == request


async def open_stream(channel: aio.Channel, request: bytes = b"x") -> Any:
    stream = channel.stream_stream(STREAM)(timeout=DEADLINE_S)
    await echo(stream, request)
    return stream


@pytest.mark.parametrize(("issuer", "revoked"), [(LOWER, LEAF), (ROOT, UPPER)], ids=["leaf", "CA"])
async def test_only_the_calls_of_a_revoked_certificate_end(
    site: Site, issuer: Issued, revoked: Issued
) -> None:
    channel = site.connect(LEAF, LOWER, UPPER)
    idle, other = await open_stream(channel), await open_stream(site.connect(OTHER))
    unread = await open_stream(site.connect(LEAF, LOWER, UPPER), b"flood")
    waiting = channel.unary_unary(UNARY)(b"wait", timeout=DEADLINE_S)
    await until(lambda: len(site.running) == 4)
    site.revoke(issuer, revoked)
    await until(lambda: len(site.running) == 1)
    code = "UNAUTHENTICATED" if isinstance(site.server, GrpcServer) else "UNAVAILABLE"
    assert [(await call.code()).name for call in (idle, waiting)] == [code, code]
    await echo(other)
    unread.cancel()


@pytest.mark.parametrize("site", [Http2Server], indirect=True)
async def test_writes_to_a_lost_connection_let_its_cancellation_run(site: Site) -> None:
    stream = await open_stream(site.connect(OTHER))
    (call,) = site.running
    call.connection.abort()
    for _ in range(1000):
        await call.write(b"x")
    assert not site.running
    assert await stream.code() is grpc.StatusCode.UNAVAILABLE


@pytest.mark.parametrize("size_bytes", [None, 0, 100], ids=["missing", "empty", "half written"])
async def test_an_unreadable_list_ends_nothing(
    site: Site, size_bytes: int | None, caplog: pytest.LogCaptureFixture
) -> None:
    stream = await open_stream(site.connect(OTHER))
    site.crl.unlink()
    if size_bytes is not None:
        site.crl.write_bytes(revocation_list(ROOT, [OTHER])[:size_bytes])
    await until(lambda: "keeping the old list" in caplog.text)
    await echo(stream)
    site.revoke(ROOT, OTHER)
    await until(lambda: not site.running)


@pytest.mark.parametrize(
    ("trusted", "sent"),
    [([ROOT], [LOWER, UPPER]), ([ROOT, UPPER], [LOWER]), ([UPPER], [LOWER]), ([ROOT, UPPER, LOWER], [])],
    ids=["sent", "trusted", "trusted alone", "above a trusted CA"],
)
async def test_a_client_below_a_revoked_ca_is_refused(
    site: Site, trusted: list[Issued], sent: list[Issued]
) -> None:
    site.ca.write_bytes(joined(*trusted) + b"\n" * 20)  # another size, whatever the clock's resolution
    site.revoke(ROOT, UPPER)
    method = site.connect(LEAF, *sent).unary_unary(UNARY)
    call = method(b"x", timeout=DEADLINE_S)
    assert await call.code() is grpc.StatusCode.UNAUTHENTICATED
    assert await call.details() == "certificate serial 11 revoked"
    site.revoke(authority("a CA with the same serial numbers"), UPPER)
    assert await method(b"x", timeout=DEADLINE_S) == b"x"


async def test_only_the_calls_of_a_removed_ca_end(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trust, "CLIENT_GRACE_S", 0.05)
    # The same name as the root's, where the transport can tell them apart.
    successor = authority() if isinstance(site.server, Http2Server) else authority("next")
    site.ca.write_bytes(joined(UPPER, successor))
    stolen = await open_stream(site.connect(LEAF, LOWER))
    other = await open_stream(site.connect(issue("new", successor)))
    site.ca.write_bytes(successor.pem)
    assert await stolen.code() is grpc.StatusCode.UNAVAILABLE
    await echo(other)


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(authority("upper", ROOT, key=UPPER.key).pem, id="renewed"),
        pytest.param(authority("upper", ROOT, key=UPPER.key, days=(-2, -1)).pem, id="expired"),
        pytest.param(joined(authority(), UPPER), id="grown"),
        pytest.param(ROOT.pem, id="the CA above"),
        pytest.param(LOWER.pem, id="the CA below"),
        pytest.param(joined(authority(), UPPER)[:-9], id="half written"),
        pytest.param(b"", id="empty"),
    ],
)
async def test_a_ca_file_that_removes_no_ca_ends_nothing(
    site: Site, content: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    polls, poll = [], trust.TrustedCas._poll
    monkeypatch.setattr(trust.TrustedCas, "_poll", lambda cas: polls.append(poll(cas)))
    monkeypatch.setattr(trust, "CLIENT_GRACE_S", 0.0)
    site.ca.write_bytes(UPPER.pem + b"\n" * 20)
    stream = await open_stream(site.connect(LEAF, LOWER))
    site.ca.write_bytes(content)
    polls.clear()
    await until(lambda: len(polls) > 3)
    await echo(stream)


async def test_a_ca_with_trust_settings_is_followed(site: Site) -> None:
    for_clients = bytes.fromhex("300c300a06082b06010505070302")
    text = ssl.DER_cert_to_PEM_cert(ROOT.der + for_clients)
    site.ca.write_text(text.replace("CERTIFICATE", "TRUSTED CERTIFICATE"))
    await open_stream(site.connect(LEAF, LOWER, UPPER))


@pytest.fixture
def young_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(grpcio, "CONNECTION_AGE_S", 1.0)


@pytest.mark.usefixtures("young_connections")
async def test_a_connection_of_a_removed_ca_takes_no_new_calls(site: Site) -> None:
    kept = authority("kept")
    site.ca.write_bytes(joined(ROOT, kept))
    other = await open_stream(site.connect(issue("new", kept)))
    method = site.connect(LEAF, LOWER, UPPER).unary_unary(UNARY)
    assert await method(b"x", timeout=DEADLINE_S) == b"x"
    site.ca.write_bytes(kept.pem)
    async with asyncio.timeout(DEADLINE_S):
        while (code := await method(b"x").code()) is grpc.StatusCode.OK:
            await echo(other)
    assert code is grpc.StatusCode.UNAVAILABLE
    await echo(other)


@pytest.mark.parametrize(
    ("sent", "reason"),
    [
        ([LOWER, authority("upper", ROOT, key=UPPER.key, days=(-2, -1)), UPPER], "serial 11 revoked"),
        ([LOWER, authority("upper", ROOT), ROOT], "a CA in its chain is missing"),
        ([], "a CA in its chain is missing"),
        ([authority() for _ in range(12)], "more than 10 intermediate CAs"),
    ],
    ids=["an expired twin", "a namesake", "no chain", "too many"],
)
def test_grpcio_is_not_misled_by_the_sent_chain(tmp_path: Path, sent: list[Issued], reason: str) -> None:
    crl = tmp_path / "crl"
    crl.write_bytes(revocation_list(ROOT, [UPPER]))
    check = CallerCheck(TlsConfig(cert_file=tmp_path, key_file=tmp_path, crl_file=crl))
    check.trust(ROOT.pem)
    security = {"transport_security_type": [b"ssl"], "x509_pem_cert": [LEAF.pem]}
    assert reason in check.refusal(security | {"x509_pem_cert_chain": [joined(*sent)]})


async def test_with_grpcio_an_untraceable_call_ends_when_any_ca_is_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trust, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(trust, "CLIENT_GRACE_S", 0.0)
    kept, ca = authority("kept"), tmp_path / "ca"
    ca.write_bytes(kept.pem)
    check = CallerCheck(TlsConfig(cert_file=tmp_path, key_file=tmp_path, trusted_ca_file=ca))
    check.trust(joined(ROOT, kept))
    security = {"x509_pem_cert": [LEAF.pem], "x509_pem_cert_chain": [kept.pem]}
    with pytest.raises(RpcError, match="no longer trusted"):
        await check.while_trusted(security, "client", asyncio.Event().wait())
