"""Connections over TLS with certificates on both sides."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import grpc
import pytest
from kvclient import ConnectionFailedError, TlsConfig
from kvclient.aio import Client
from kvclient.methods import RANGE
from kvclient.tls import channel_security, presented_certificate
from kvtest.certificate_cases import CASES, Case
from kvtest.certificates import TestAuthority
from kvtest.commands import call_kvctl
from kvtest.processes import ClusterProcesses, MemberFiles
from kvtest.waiting import DEADLINE_S


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> TestAuthority:
    return TestAuthority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def files(authority: TestAuthority) -> MemberFiles:
    """The certificate of a client."""
    return authority.issue("client")


@pytest.fixture(scope="module")
def secured(authority: TestAuthority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """One member that requires client certificates."""
    with ClusterProcesses(tmp_path_factory.mktemp("secured"), tls=authority.issue("member")) as cluster:
        yield cluster
        cluster.print_logs()


def tls_of(files: MemberFiles) -> TlsConfig:
    return TlsConfig(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)


async def test_a_client_with_a_certificate_can_connect(secured: ClusterProcesses, files: MemberFiles) -> None:
    async with Client(secured.endpoints, tls=tls_of(files)) as client:
        await client.put("k", "v")
        found = await client.get("k")
    assert found is not None


async def test_with_certificates_an_endpoint_without_scheme_uses_tls(
    secured: ClusterProcesses, files: MemberFiles
) -> None:
    async with Client(secured.endpoints[0].removeprefix("https://"), tls=tls_of(files)) as client:
        await client.put("k", "v")


async def test_a_server_with_another_authority_is_refused(
    secured: ClusterProcesses, files: MemberFiles, tmp_path: Path
) -> None:
    stranger = TestAuthority(tmp_path, "another authority")
    tls = TlsConfig(ca_file=stranger.ca_file, cert_file=files.cert_file, key_file=files.key_file)
    async with Client(secured.endpoints, tls=tls) as client:
        with pytest.raises(ConnectionFailedError, match=r"(?i)certificate"):
            await client.get("k")


async def test_a_client_without_a_certificate_is_refused(
    secured: ClusterProcesses, files: MemberFiles
) -> None:
    async with Client(secured.endpoints, tls=TlsConfig(ca_file=files.ca_file)) as client:
        with pytest.raises(ConnectionFailedError):
            await client.get("k")


@asynccontextmanager
async def serving(files: MemberFiles) -> AsyncIterator[str]:
    """A server with this certificate, on which every key is missing."""

    async def answer(request: bytes, context: object) -> bytes:
        return b""

    service, name = RANGE.path.removeprefix("/").split("/")
    handlers = {name: grpc.unary_unary_rpc_method_handler(answer)}
    server = grpc.aio.server()
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers)])
    pair = (files.key_file.read_bytes(), files.cert_file.read_bytes())
    port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
    await server.start()
    yield f"https://127.0.0.1:{port}"
    await server.stop(None)


@pytest.mark.parametrize(
    "hosts", [("db.internal",), ("10.0.0.1",), ()], ids=["name", "address", "common-name"]
)
async def test_without_verification_a_certificate_for_another_host_is_accepted(
    authority: TestAuthority, hosts: Sequence[str]
) -> None:
    async with (
        serving(authority.issue("elsewhere", hosts=hosts)) as endpoint,
        Client(endpoint, tls=TlsConfig(skips_verification=True)) as client,
    ):
        assert await client.get("k") is None


async def test_without_verification_a_call_to_a_silent_server_ends_at_its_timeout() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"https://127.0.0.1:{silent.getsockname()[1]}"
        client = Client(endpoint, tls=TlsConfig(skips_verification=True), timeout_s=0.1, dial_timeout_s=600)
        async with client, asyncio.timeout(DEADLINE_S):
            patient = asyncio.create_task(client.get("k", timeout_s=600))
            await asyncio.sleep(0)  # the next call waits for the same certificate
            with pytest.raises(ConnectionFailedError, match="it sent no certificate in time"):
                await client.get("k")
            patient.cancel()


async def test_without_verification_an_expired_certificate_is_still_refused(authority: TestAuthority) -> None:
    async with (
        serving(authority.issue("expired", valid_days=0)) as endpoint,
        Client(endpoint, tls=TlsConfig(skips_verification=True)) as client,
    ):
        with pytest.raises(ConnectionFailedError, match="certificate has expired"):
            await client.get("k")


async def test_the_event_loop_runs_while_a_certificate_is_fetched(authority: TestAuthority) -> None:
    files = authority.issue("same-loop", hosts=["db.internal"])
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(files.cert_file, files.key_file)
    # This server can only answer while the loop runs.
    async with await asyncio.start_server(
        lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context
    ) as server:
        port = server.sockets[0].getsockname()[1]
        found = await presented_certificate(f"127.0.0.1:{port}", 30.0)
    assert found is not None
    assert (found.pem, found.name) == (files.cert_file.read_bytes(), "db.internal")


def test_a_certificate_without_its_key_is_refused() -> None:
    with pytest.raises(ValueError, match="both its certificate file and its key file"):
        TlsConfig(cert_file="client.crt")


def test_kvctl_accepts_tls_options_before_and_after_the_command(
    secured: ClusterProcesses, files: MemberFiles
) -> None:
    options = [f"--cacert={files.ca_file}", f"--cert={files.cert_file}", f"--key={files.key_file}"]
    assert call_kvctl(secured.endpoints, *options, "put", "k", "v").stdout == b"OK\n"
    assert call_kvctl(secured.endpoints, "get", "k", *options).stdout == b"k\nv\n"


def test_kvctl_names_a_missing_file(secured: ClusterProcesses) -> None:
    done = call_kvctl(secured.endpoints, "--cacert=/nowhere/ca.crt", "get", "k")
    assert (done.code, done.error_text) == (6, "Error: /nowhere/ca.crt: No such file or directory\n")


def saved(case: Case, folder: Path) -> TlsConfig:
    given = case.make()
    for name, content in (
        ("ca", given.trusted),
        ("crt", given.chain),
        ("key", given.key),
        ("other", given.other),
    ):
        (folder / name).write_bytes(content)
    return TlsConfig(ca_file=folder / "ca", cert_file=folder / "crt", key_file=folder / "key")


FORMS = [c for c in CASES if c.accepts and any(w in c.name for w in ("files ", "labelled", "one file"))]


@pytest.mark.parametrize("case", FORMS, ids=lambda case: case.name)
async def test_files_are_read_as_tools_save_them(case: Case, tmp_path: Path) -> None:
    tls, other = saved(case, tmp_path), tmp_path / "other"
    async with (
        serving(MemberFiles(ca_file=other, cert_file=other, key_file=other)) as endpoint,
        Client(endpoint, tls=tls, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as client,
    ):
        assert await client.get("k") is None


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("key with a password", "key needs a password"),
        ("key of another certificate", "key doesn't belong to the first certificate"),
        ("empty CA file", "ca has no certificate in PEM format"),
    ],
)
async def test_an_unusable_file_is_named(
    name: str, reason: str, secured: ClusterProcesses, tmp_path: Path
) -> None:
    tls = saved(next(case for case in CASES if case.name == name), tmp_path)
    async with Client(secured.endpoints, tls=tls) as client:
        with pytest.raises(ConnectionFailedError, match=reason):
            await client.get("k")


@pytest.mark.parametrize("is_trusted", [True, False])
async def test_a_wildcard_before_one_label_is_accepted_from_a_trusted_authority(
    authority: TestAuthority, is_trusted: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    look_up = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest, **more: look_up("127.0.0.1", *rest, **more))
    monkeypatch.setattr("kvclient.tls._WILDCARD_PROBE_S", 60.0)
    issuer, tls = authority if is_trusted else TestAuthority(tmp_path), TlsConfig(ca_file=authority.ca_file)
    async with serving(issuer.issue("wildcard", hosts=["*.etcd"])) as endpoint:
        port = endpoint.rpartition(":")[2]
        assert (await channel_security(tls, f"etcd-0.other:{port}", 60))[1] == []
        credentials, options = await channel_security(tls, f"etcd-0.etcd:{port}", 60)
        async with grpc.aio.secure_channel(f"127.0.0.1:{port}", credentials, options) as channel:
            code = await channel.unary_unary(RANGE.path)(b"", timeout=DEADLINE_S).code()
    assert (code is grpc.StatusCode.OK) is is_trusted
