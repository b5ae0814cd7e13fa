"""A tenant writes through three members at once."""

import asyncio
from contextlib import AsyncExitStack

import grpc
import pytest
from kvclient.aio import Client
from kvclient.keys import KeyRange
from kvclient.tokens import Credentials
from kvnode.pb import rpc_pb2 as pb
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S

QUOTA = 200_000
MARKED = b'{"deletionTimestamp":"'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ClusterProcesses(tmp_path_factory.mktemp("members"), 3) as members:
        yield members


@pytest.fixture
async def root(cluster):
    async with Client(cluster.endpoints) as client:
        if not (await client.auth.status()).enabled:
            for name in ("root", "shop"):
                await client.auth.add_user(name, name)
                await client.auth.add_role(name)
                await client.auth.grant_role(name, name)
            await client.auth.grant_permission("shop", "readwrite", KeyRange(b"/shop/", b"/shop0"))
            await client.auth.enable()
    async with Client(cluster.endpoints, credentials=Credentials("root", "root")) as client:
        await client.delete(KeyRange(b"/shop/", b"/shop0"))
        await client.quotas.set("/shop/", max_bytes=QUOTA)
        yield client


@pytest.fixture
async def put_all(cluster, root):
    """Puts a value into many keys at once, without a client's retries. Returns the errors."""
    metadata = [("token", await root.auth.authenticate("shop", "shop"))]
    async with AsyncExitStack() as stack:
        channels = [
            await stack.enter_async_context(grpc.aio.insecure_channel(url.removeprefix("http://")))
            for url in cluster.endpoints
        ]

        async def put(number, value):
            request = pb.PutRequest(key=b"/shop/%02d" % number, value=value).SerializeToString()
            call = channels[number % 3].unary_unary("/etcdserverpb.KV/Put")
            await call(request, metadata=metadata, timeout=DEADLINE_S)

        async def put_all(value, keys=range(99)):
            results = await asyncio.gather(*(put(number, value) for number in keys), return_exceptions=True)
            return [error.code() for error in results if error]

        yield put_all


async def test_no_write_fails_or_is_doubled_while_other_roles_change(root, put_all):
    async def change(thread):
        for number in range(15):
            await root.auth.add_role(f"{thread}-{number}")

    changes, rounds = asyncio.gather(*map(change, range(3))), 0
    while not changes.done():
        rounds += 1
        assert await put_all(b"value", range(9)) == []
    await changes
    stored = (await root.range(KeyRange(b"/shop/", b"/shop0"))).kvs
    assert [(pair.value, pair.version) for pair in stored] == [(b"value", rounds)] * 9


@pytest.mark.parametrize("value", [MARKED, b"k8s:enc:"])
@pytest.mark.parametrize("later_quota", [QUOTA, 1])
async def test_a_tenant_stays_below_twice_its_quota_and_can_mark_objects(root, put_all, value, later_quota):
    assert await put_all(bytes(2000)) == []
    await root.quotas.set("/shop/", max_bytes=later_quota)
    assert set(await put_all(value.ljust(20_000), range(70))) == {grpc.StatusCode.RESOURCE_EXHAUSTED}
    assert await put_all(value.ljust(2100), range(70, 99)) == []
    assert 1.2 * QUOTA < (await root.quotas.usage()).usages[0].used_bytes < 2 * QUOTA
