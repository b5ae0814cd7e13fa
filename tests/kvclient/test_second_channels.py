"""Behind one address, a client's further connections may reach a member that is cut off."""

import asyncio

import pytest
from kvclient import KvClientError, aio, sync
from kvnode.storage.snapshots import SnapshotReader
from kvtest.members.relayed import relayed
from kvtest.one_address import OneAddress
from kvtest.waiting import DEADLINE_S, until

PATIENT = {"timeout_s": DEADLINE_S, "dial_timeout_s": DEADLINE_S}


class FirstAndRest(OneAddress):
    def __init__(self, first, rest):
        super().__init__(first, *[rest] * 100)


async def revision_of_snapshot(client):
    reader = SnapshotReader("the stream", allows_digest=True)
    async for chunk in client.maintenance.snapshot():
        reader.feed(chunk.data)
    return reader.finish().header.revision


def put_often(url):
    with sync.Client(url, **PATIENT) as kv:
        for _ in range(50):  # enough for the fast path
            kv.put("small", "")


@pytest.mark.costly
async def test_snapshots_and_writes_avoid_a_member_that_is_cut_off(tmp_path):
    async with relayed(tmp_path, command=None, flags={"step-aside": "false"}) as trio:
        trio.isolate(trio.sick)
        with FirstAndRest(trio.leader, trio.sick) as service:
            async with aio.Client(service.url, **PATIENT) as client:
                newest = await client.put("order", "paid")
                assert await revision_of_snapshot(client) == newest
                await client.put("large", "x" * 100_000)
        with FirstAndRest(trio.leader, trio.sick) as service:
            await asyncio.to_thread(put_often, service.url)

        # Without a quorum, the snapshot comes from the member that the client has been talking to.
        trio.isolate(trio.other)
        for first, rest in (trio.leader, trio.sick), (trio.sick, trio.sick):
            with FirstAndRest(first, rest) as service:
                async with aio.Client(service.url, **PATIENT) as client:
                    status = await until(client.maintenance.status, ignoring=KvClientError)
                    assert await revision_of_snapshot(client) == status.header.revision
