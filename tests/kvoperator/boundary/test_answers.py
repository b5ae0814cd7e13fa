"""A team chooses its pods' images, so the operator distrusts their answers."""

import gzip

import aiohttp
import grpc
import pytest
from aiohttp import test_utils, web
from kvnode.pb import rpc_pb2
from kvoperator.clients.ailments import lost_by
from kvoperator.clients.archiver import ask_archiver
from kvoperator.clients.member import MemberClient
from kvoperator.clients.pod_http import ask_pod
from kvoperator.errors import OperatorError


def serving(**response):
    async def answer(_request):
        return web.Response(**response)

    return test_utils.RawTestServer(answer)


def url_of(server):
    return f"http://127.0.0.1:{server.port}"


async def test_no_redirect_is_followed():
    arrived = []

    async def elsewhere(request):
        arrived.append(request.path)
        return web.json_response({"header": {"cluster_id": "1"}})

    async with (
        test_utils.RawTestServer(elsewhere) as other,
        serving(status=307, headers={"Location": url_of(other)}) as pod,
    ):
        assert not (await MemberClient().observe({0: url_of(pod)})).statuses
        assert await MemberClient().release(url_of(pod)) is None
        with pytest.raises(OperatorError, match="307"):
            await ask_archiver("127.0.0.1", pod.port)
    assert not arrived


async def test_nothing_is_decompressed():
    body = gzip.compress(b" " * (16 << 20))
    async with (
        serving(body=body, headers={"Content-Encoding": "gzip"}) as pod,
        aiohttp.ClientSession() as session,
    ):
        _, text = await ask_pod(session, url_of(pod))
    assert len(text) <= len(body)


@pytest.mark.parametrize("body", [b"x" * (1 << 20), b"x\n" * (1 << 20), b"[" * 100_000])
async def test_a_long_or_deep_answer_is_an_error(body):
    async with serving(body=body) as pod:
        with pytest.raises(OperatorError, match=r"more than 256 KiB|recursion|[sS]tack"):
            await ask_archiver("127.0.0.1", pod.port)


async def test_a_long_page_of_metrics_is_read():
    quotas = 'kvnode_quota_used_ratio{prefix="/tenant/"} 0.5\n' * 100_000
    text = f'{quotas}kvnode_peer_responds{{Remote="c0ffee"}} 0\nkvnode_peer_responds{{Remote="xyz"}} 0'
    async with serving(text=text) as pod, aiohttp.ClientSession() as session:
        assert await lost_by(session, url_of(pod)) == {0xC0FFEE}


@pytest.mark.parametrize(("count", "is_believed"), [(7, True), (5000, False), (1_000_000, False)])
async def test_an_endless_list_of_members_is_no_answer(count, is_believed):
    members = rpc_pb2.MemberListResponse(members=[rpc_pb2.Member()]).SerializeToString() * count

    class Member(grpc.GenericRpcHandler):
        def service(self, details):
            async def answer(_request, _context):
                return members if details.method.endswith("MemberList") else b""

            return grpc.unary_unary_rpc_method_handler(answer)

    server = grpc.aio.server(handlers=[Member()])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        client = MemberClient()
        async with client._client([url := f"http://127.0.0.1:{port}"], 60) as connected:
            answer = await client._ask_over_grpc(connected, url)
    finally:
        await server.stop(0)
    assert answer.status is not None
    assert (answer.membership is not None) is is_believed
