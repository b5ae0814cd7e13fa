"""A node has gone silent. The Service still sends dials to it, and it may have had a name server."""

import asyncio
import socket
import sys
import threading

import pytest
from kvclient import ClientClosedError, ConnectionFailedError, KvClientError, TlsConfig
from kvclient._base.addresses import Addresses, open_connection
from kvclient._transport.options import ConnectionOptions, grpc_options
from kvclient.aio import Client
from kvnode.status import StatusCode
from kvtest.certificates import TestAuthority
from kvtest.one_address import OneAddress
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until

NAME = "prod.team.test"


class Swallows(OneAddress):
    """Never answers the first connections."""

    def __init__(self, member, silent: int) -> None:
        self.silent, self.dials = silent, 0
        super().__init__(member)

    def finish_request(self, request, client_address) -> None:
        self.dials += 1
        if self.dials > self.silent:
            super().finish_request(request, client_address)
        else:
            while request.recv(65536):
                pass


class NameServer:
    def __init__(self) -> None:
        self.answer: list[str] | int = ["127.0.0.1"]
        self.is_up = threading.Event()
        self.is_up.set()
        self._real = socket.getaddrinfo

    def __call__(self, host, *rest, **options):
        if not host.endswith(".test"):
            return self._real(host, *rest, **options)
        self.is_up.wait()
        if isinstance(self.answer, int):
            raise socket.gaierror(self.answer, "no address")
        return [found for address in self.answer for found in self._real(address, *rest, **options)]


@pytest.fixture
def names(monkeypatch):
    if sys.platform != "linux":
        pytest.skip("the client keeps addresses only on Linux")
    monkeypatch.setattr(socket, "getaddrinfo", server := NameServer())
    yield server
    server.is_up.set()


async def learn(addresses: Addresses) -> None:
    """Let a look-up finish. grpc then needs none of its own, which a test can't answer."""
    for _ in range(2):  # the first may have begun earlier
        await addresses.target()
        await until(lambda: not addresses._look_up.is_alive())


async def test_callers_share_rival_dials(single, space):
    with Swallows(single.members[0], silent=2) as service:
        async with Client(service.url) as client:
            client._connections.current.may_dial_silent_node = True
            await asyncio.gather(*(client.put(space, "v") for _ in range(20)))
            assert (await client.get(space)).version == 20
            assert service.dials <= 6
            assert not client._connections.current._users


@pytest.mark.parametrize(
    ("reason", "races"), [("recvmsg:Connection timed out", 1), ("ping timeout", 0), ("Socket closed", 0)]
)
async def test_a_watcher_gets_rival_dials_only_after_silence(single, space, monkeypatch, reason, races):
    """Only a network that drops packets makes TCP time out, so this passes in grpc's error."""
    async with Client(single.members[0].client_url) as client, client.watch_batches(space) as watch:
        connection, raced = client._connections.current, []
        race = connection._race
        monkeypatch.setattr(connection, "_race", lambda channel: raced.append(channel) or race(channel))
        await connection.disconnect()
        await watch._lost(KvClientError(reason, code=StatusCode.UNAVAILABLE))
        await client.put(space, "v")
        assert (await anext(watch)).events[0].kv.value == b"v"
        assert len(raced) == races


async def test_a_member_that_is_only_slow_gets_one_dial(single, space):
    with Swallows(single.members[0], silent=9) as service:
        async with Client(service.url) as client:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.put(space, "v"), 1.2)
            assert service.dials <= 1


async def test_closing_the_client_ends_its_dials(single, space):
    with Swallows(single.members[0], silent=9) as service:
        async with Client(service.url) as client:
            client._connections.current.may_dial_silent_node = True
            put = asyncio.create_task(client.put(space, "v"))
            await until(lambda: service.dials >= 2)
        with pytest.raises(ClientClosedError):
            await asyncio.wait_for(put, DEADLINE_S)


async def test_without_a_name_server_the_last_address_is_dialled_and_the_name_is_verified(names, tmp_path):
    files = TestAuthority(tmp_path / "tls").issue("member", hosts=["localhost", "127.0.0.1", NAME])
    tls = TlsConfig(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)
    with ClusterProcesses(tmp_path, tls=files) as (member,):
        right, wrong = (Client(f"{name}:{member.port}", tls=tls) for name in (NAME, f"other-{NAME}"))
        async with right, wrong:
            for client in right, wrong:
                await learn(client._connections.current._addresses)
            names.is_up.clear()
            assert await right.get("a") is None
            with pytest.raises(ConnectionFailedError, match="not valid for this host"):
                await wrong.get("a")


async def test_a_name_with_both_families_reaches_a_member_with_one(names, single, space):
    names.answer = ["::1", "127.0.0.1"]
    async with Client(f"{NAME}:{single.members[0].port}") as client:
        await learn(client._connections.current._addresses)
        assert await client.get(space) is None


@pytest.mark.parametrize("answer", [["127.0.0.2"], ["127.0.0.1"], socket.EAI_AGAIN, socket.EAI_NONAME])
async def test_a_channel_stays_until_its_name_has_another_address(names, answer):
    async with Client(f"{NAME}:1") as client:
        connection = client._connections.current
        await learn(connection._addresses)
        first = await connection._current_channel()
        names.answer = answer
        await learn(connection._addresses)
        assert (await connection._current_channel() is not first) == (answer == ["127.0.0.2"])


@pytest.mark.parametrize(("name", "skips"), [("etcd-0.test", False), (NAME, True)])
async def test_no_address_is_dialled_without_the_certificate_that_decides_the_settings(names, name, skips):
    """Such a channel would connect, and then refuse every call."""
    async with Client(f"https://{name}:1", tls=TlsConfig(skips_verification=skips)) as client:
        connection = client._connections.current
        await learn(connection._addresses)
        names.answer = socket.EAI_AGAIN
        assert await connection._current_channel() not in connection._pinned


@pytest.mark.parametrize(
    ("answer", "target"),
    [(["127.0.0.2"], "ipv4:127.0.0.2:1"), (socket.EAI_AGAIN, "ipv4:127.0.0.1:1"), (socket.EAI_NONAME, None)],
)
async def test_only_an_answer_replaces_the_last_address(names, answer, target):
    await learn(addresses := Addresses(f"{NAME}:1"))
    names.answer = answer
    await learn(addresses)
    assert await addresses.target() == target


@pytest.mark.parametrize(
    ("options", "limit_s"),
    [
        ({}, 3),
        ({"keepalive_timeout_s": 5.0}, 5),
        ({"keepalive_timeout_s": 20}, 20),
        ({"dial_timeout_s": 10}, 5),
    ],
)
def test_only_the_defaults_shorten_the_wait_for_tcp(options, limit_s):
    assert dict(grpc_options(ConnectionOptions(**options)))["grpc.keepalive_timeout_ms"] == 1000 * limit_s


def test_an_event_loop_ends_without_waiting_for_a_silent_name_server(names) -> None:
    names.is_up.clear()
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner, pytest.raises(TimeoutError):
        runner.run(asyncio.wait_for(open_connection("member.test:2379"), 0.05))
