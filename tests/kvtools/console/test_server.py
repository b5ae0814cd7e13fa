"""`kvctl ui` as a process: whom it answers, and what it refuses."""

import socket
from collections.abc import Iterator
from pathlib import Path

import aiohttp
import pytest
from kvclient import TlsConfig
from kvclient._services.client import Client
from kvtest.certificates import TestAuthority
from kvtest.commands import call_kvctl
from kvtest.console import Console, running_console
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S


@pytest.fixture(scope="module")
def console(single: ClusterProcesses) -> Iterator[Console]:
    port = free_port()
    with running_console(single.endpoints, "--listen", f"127.0.0.1:{port}") as running:
        assert running.origin == f"http://127.0.0.1:{port}"
        yield running


async def test_a_request_needs_the_token_and_the_console_s_host_and_origin(console: Console) -> None:
    async with aiohttp.ClientSession() as http:

        async def status(address: str, **headers: str) -> int:
            async with http.get(address, headers=headers) as response:
                assert response.headers["Content-Security-Policy"].startswith("default-src 'none';")
                return response.status

        script = f"{console.origin}/static/main.js"
        assert await status(console.address) == await status(script) == 200
        assert await status(console.address, Host="localhost:8080", Origin="http://localhost:8080") == 200
        for path in ("/", "/?token=", "/?token=wröng", "/api", "/other"):
            assert await status(console.origin + path) == 403, path
        for address in (console.address, console.api, script):
            for host in ("example.test", "localhost.example.test", "192.0.2.1"):
                assert await status(address, Host=host) == 403
            for origin in ("null", "http://example.test", "http://127.0.0.1:1"):
                assert await status(address, Origin=origin) == 403
        for name in ("index.html", "..%2fserver.py"):
            assert await status(f"{console.origin}/static/{name}") == 404


async def test_writes_and_invalid_calls_are_refused(console: Console, client: Client, space: str) -> None:
    revision = (await client.put(space, "kept")).header.revision
    for name, arguments, reason in (
        ("put", {"key": space, "text": "", "revision": revision}, "read-only; start it with --write"),
        ("delete", {"key": space, "is_folder": False, "revision": revision}, "read-only"),
        ("copy", {"key": space, "revision": revision, "target": "new", "moves": True}, "read-only"),
        ("set_ttl", {"key": space, "revision": revision, "ttl_s": 1}, "read-only"),
        ("compact", {}, "there is no call 'compact'"),
        ("folder", {}, "missing a required argument"),
        ("folder", {"key": "€"}, "key is not a valid bytes"),
        ("value", {"key": space, "revision": 2**64}, "revision is not a valid int"),
    ):
        with pytest.raises(RuntimeError, match=reason):
            await console.call(name, **arguments)
    assert (await client.get(space)).value == b"kept"


async def test_a_stopped_call_sends_nothing_more(console: Console, client: Client, space: str) -> None:
    async with aiohttp.ClientSession() as http, http.ws_connect(console.api) as page:
        await page.send_json({"id": 1, "call": "record", "args": {"key": space}})
        assert await page.receive_json() == {"id": 1, "answer": {"record": None}}
        await page.send_json({"id": 1})
        await page.send_json({"id": 2, "call": "record", "args": {"key": space}})
        for _ in range(3):
            assert (await page.receive_json())["id"] == 2
            await client.put(space, "")


@pytest.mark.nightly
@pytest.mark.parametrize("login", ["password", "certificate"])
async def test_the_console_works_as_its_user_over_tls(tmp_path: Path, login: str) -> None:
    authority = TestAuthority(tmp_path / "tls")
    files, ann = authority.issue("root"), authority.issue("ann")
    with ClusterProcesses(tmp_path, tls=files, flags={"bcrypt-cost": "4"}) as cluster:
        tls = TlsConfig(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)
        async with Client(
            cluster.endpoints, tls=tls, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S
        ) as admin:
            for name in ("root", "ann"):
                await admin.put(name, "")
                await admin.auth.add_role(name)
                await admin.auth.add_user(name, "password")
                await admin.auth.grant_role(name, name)
            await admin.auth.grant_permission("ann", "read", "ann")
            await admin.auth.enable()
        own = ann if login == "certificate" else files
        options = [f"--cacert={own.ca_file}", f"--cert={own.cert_file}", f"--key={own.key_file}"]
        options += ["--user=ann:password"] * (login == "password")
        with running_console(cluster.endpoints, *options) as console:
            assert await console.call("hello") == [
                {"user": "ann", "can_write": False, "is_confined": True, "writable": []}
                | {"readable": [["ann", "ann\0"]]}
            ]
            assert [row["key"] for row in (await console.call("folder", key=""))[0]["rows"]] == ["ann"]
            # The rate of reads comes from /metrics.
            await console.call(
                "overview", until=lambda state: any("reads" in each for each in state["samples"])
            )


def test_a_bad_address_is_reported(single: ClusterProcesses) -> None:
    assert b"--listen must be HOST:PORT" in call_kvctl(single.endpoints, "ui", "--listen", "8080").stderr
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        finished = call_kvctl(single.endpoints, "ui", "--listen", address)
    assert f"cannot listen on {address}: address already in use (--listen)".encode() in finished.stderr
