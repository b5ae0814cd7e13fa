"""The operator reaches the members that it knows without a name server."""

import asyncio
import socket

import pytest
from kvoperator.clients.addresses import PodAddresses
from kvoperator.clients.kube import PODS
from kvoperator.clients.member import MemberClient
from kvoperator.model.names import LABEL_ROLE
from kvtest.certificates import TestAuthority
from kvtest.operator.mistakes import settled
from kvtest.operator.world import NAME, NAMESPACE
from kvtest.processes import ClusterProcesses
from kvtest.waiting import until

HOST = f"{NAME}-0.{NAME}-peers.{NAMESPACE}.svc"
POD = {"metadata": {"labels": {LABEL_ROLE: "voter"}}, "status": {"phase": "Running", "podIP": "127.0.0.1"}}
LOCAL = PodAddresses(lambda *_: POD)


@pytest.fixture(autouse=True)
def dead_name_server(monkeypatch):
    real = socket.getaddrinfo

    def resolve(host, *args, **options):
        if str(host).endswith(".svc"):
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return real(host, *args, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)


async def test_grpc_and_http_dial_the_pod_and_check_the_certificate_for_its_name(tmp_path):
    folder = tmp_path / "tls"
    files = TestAuthority(folder).issue("root", hosts=(HOST, "localhost", "127.0.0.1"))
    (folder / "tls.crt").symlink_to(files.cert_file)
    (folder / "tls.key").symlink_to(files.key_file)
    operator = MemberClient(folder, addresses=LOCAL)
    with ClusterProcesses(tmp_path, 1, tls=files) as cluster:
        right, wrong = (f"https://{host}:{cluster[0].port}" for host in (HOST, f"other-{HOST}"))

        async def answers():
            report = await operator.observe({0: right})
            return report.membership and await operator.release(right) is not None

        await until(answers)
        assert not (await operator.observe({0: wrong})).statuses
        assert await operator.release(wrong) is None


async def test_without_tls_requests_name_the_pod_so_that_a_mesh_can_route_them():
    received = bytearray()

    async def listen(reader, writer):
        if await reader.read(3) == b"PRI":
            writer.write(b"\0\0\0\4\0\0\0\0\0")  # empty SETTINGS
            while HOST.encode() not in received and (data := await reader.read(4096)):
                received.extend(data)
        writer.close()

    async with await asyncio.start_server(listen, "127.0.0.1") as server:
        url = f"http://{HOST}:{server.sockets[0].getsockname()[1]}"

        async def is_named():
            await MemberClient(addresses=LOCAL).observe({0: url})
            return HOST.encode() in received

        await until(is_named)


async def test_the_address_follows_the_pod():
    world = await settled()
    addresses = PodAddresses(world.cache.known_pod)

    async def target_after(part, **fields):
        pod = world.kube.find(PODS, NAMESPACE, f"{NAME}-0")
        world.kube.update(PODS, pod, lambda one: one[part].update(fields))
        await world.fill_cache()
        return addresses.local_address(f"{HOST}:2379")

    assert await target_after("status", podIP="10.0.0.1") == "10.0.0.1:2379"
    assert await target_after("status", podIP="fd00::1") == "[fd00::1]:2379"
    assert await target_after("status", phase="Failed") is None, "another pod may have its address"
    assert addresses.local_address(f"other-{HOST}:2379") is None


async def test_of_two_addresses_it_takes_one_at_which_the_member_listens():
    pod = (await settled(1)).kube.find(PODS, NAMESPACE, f"{NAME}-0")  # its Service has only IPv4
    pod["status"].update(podIP="fd00::1", podIPs=[{"ip": "fd00::1"}, {"ip": "10.0.0.1"}])
    assert PodAddresses(lambda *_: pod).local_address(f"{HOST}:2379") == "10.0.0.1:2379"
