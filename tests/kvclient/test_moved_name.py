"""A name or a Service has moved to a new cluster, and the old one still runs. A client uses one at a time."""

import socket
import sys
import threading

import pytest
from kvclient import KvClientError, WatchCanceledError, sync
from kvclient.aio import Client
from kvtest.one_address import MovableAddress
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until, wait_until


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    with (
        ClusterProcesses(tmp_path_factory.mktemp("old")) as (old,),
        ClusterProcesses(tmp_path_factory.mktemp("new")) as (new,),
    ):
        for name, member in ("old", old), ("new", new):
            with sync.Client(member.client_url) as kv:
                kv.put("who", name)
        yield old, new


async def who(client: Client) -> str:
    return (await client.get("who")).text


async def test_a_remembered_address_does_not_lead_back(clusters, monkeypatch):
    if sys.platform != "linux":
        pytest.skip("the client keeps addresses only on Linux")
    old, new = clusters
    # grpc's own resolver always finds 127.0.0.1 for this name. The client's look-ups get `answer`.
    name, answer, is_up, real = "LocalHost", ["127.0.0.2"], threading.Event(), socket.getaddrinfo

    def look_up(host, *rest, **options):
        return real(answer[0] if host == name and is_up.wait(DEADLINE_S) else host, *rest, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    is_up.set()
    with MovableAddress(old) as service, MovableAddress(old, ("127.0.0.2", service.port)) as retired:
        async with Client(f"{name}:{service.port}") as client:
            connection = client._connections.current

            async def settle():
                await until(lambda: not connection._addresses._look_up.is_alive())

            assert await who(client) == "old"
            await settle()
            service.member, answer[0] = new, "127.0.0.1"
            service.cut()
            await until(lambda: not connection.is_ready)
            assert await who(client) == "new"
            await settle()

            is_up.clear()
            service.shutdown()
            service.socket.close()
            service.cut()
            await until(lambda: not connection.is_ready)
            for _ in range(2):
                with pytest.raises(KvClientError):
                    await client.put("order", "paid")
            is_up.set()
        assert not retired.connections


async def test_an_open_connection_does_not_lead_back(clusters):
    old, new = clusters
    with MovableAddress(old) as first, MovableAddress(old) as second:
        async with Client([first.url, second.url]) as client, client.watch_prefix("") as watch:
            client.prefer_endpoint(first.url)
            assert await who(client) == "old"
            first.member = second.member = new
            client.avoid_endpoint(first.url)
            await client.put("moved", "yes")
            client.prefer_endpoint(first.url)
            assert await who(client) == "new"
            with pytest.raises(WatchCanceledError):
                await anext(watch)


async def test_a_call_to_a_named_endpoint_of_another_cluster_moves_nothing(clusters):
    old, new = clusters
    with MovableAddress(old) as service:
        async with Client(service.url) as client:
            assert await who(client) == "old"
            await client.maintenance.status(new.client_url)
            assert await who(client) == "old"
            assert len(service.connections) == 1


def test_a_busy_client_reads_what_it_has_written(clusters, space, monkeypatch):
    monkeypatch.setattr("kvclient._transport.blocking._ENABLED_FOR_S", 3600)
    old, new = clusters
    with MovableAddress(old) as service, sync.Client(service.url) as kv:
        kv.put(space, "v")
        service.member = new
        wait_until(lambda: kv.put(space, "v") and len(service.connections) > 1, "a second connection")
        assert {kv.get("who").text for _ in range(100)} == {"old"}
    with sync.Client(new.client_url) as kv:
        assert kv.get(space) is None


async def test_bulk_data_stays_with_the_cluster_of_the_other_calls(clusters, space):
    old, new = clusters
    with MovableAddress(old) as service:
        async with Client(service.url, timeout_s=DEADLINE_S) as client:
            assert await who(client) == "old"
            service.member = new
            for _ in range(2):
                await client.put(space, bytes(100_000))
            assert (await client.get(space)).version == 2
            assert space.encode() in b"".join([chunk.data async for chunk in client.maintenance.snapshot()])
