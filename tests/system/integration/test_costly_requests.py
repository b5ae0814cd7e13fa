"""Requests that cost a client little don't keep a real member busy.

The tests measure the CPU time of the member's event loop, which is about the same on a busy machine.
"""

import asyncio
import http.client
import sys
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

import grpc
import pytest
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S

MakeCluster = Callable[..., ClusterProcesses]

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads the CPU time from /proc")


def worked_s(member: MemberProcess) -> float:
    """Wait until the member answers a probe. Return the CPU time that its event loop has used so far."""
    assert member.http_get("/livez", timeout_s=DEADLINE_S)[0] == 200
    return int(Path(f"/proc/{member.pid}/schedstat").read_text().split()[0]) / 1e9


def test_a_member_does_not_read_an_unfinished_json_value_again_for_each_byte(cluster: MakeCluster) -> None:
    member = cluster(1)[0]
    client = http.client.HTTPConnection(member.client_url.removeprefix("http://"), timeout=DEADLINE_S)
    client.putrequest("POST", "/v3/watch")
    client.putheader("Transfer-Encoding", "chunked")
    client.endheaders()
    begun_s = worked_s(member)
    try:
        for chunk in (b'{"x":[' + b"{}," * 700_000, *[b" "] * 100):
            client.send(b"%x\r\n%s\r\n" % (len(chunk), chunk))
            assert worked_s(member) - begun_s < 6.0  # the probe also keeps the chunks apart
    finally:
        client.close()


async def test_a_member_answers_others_between_requests_that_decompress_to_megabytes(
    cluster: MakeCluster,
) -> None:
    member = cluster(1)[0]
    comparisons = b"\x0a\0" * 1_000_000  # 2 KB with gzip
    times_s = [await asyncio.to_thread(worked_s, member)]
    async with grpc.aio.insecure_channel(member.client_url.removeprefix("http://")) as channel:
        txn = channel.unary_unary("/etcdserverpb.KV/Txn")
        calls = [txn(comparisons, compression=grpc.Compression.Gzip) for _ in range(60)]
        codes = asyncio.gather(*(call.code() for call in calls))
        while not codes.done():
            times_s.append(await asyncio.to_thread(worked_s, member))
    assert set(codes.result()) == {grpc.StatusCode.INVALID_ARGUMENT}
    assert max(after - before for before, after in pairwise(times_s)) < 2.0
