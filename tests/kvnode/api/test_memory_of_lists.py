"""Measures the memory of many lists at once, which also finds what a list holds without counting it."""

import asyncio
import tracemalloc
from collections.abc import Sequence

import pytest
from kvnode.api.port import StreamMethod
from kvnode.api.requests import long_ranges, range_stream
from kvnode.api.server import Services
from kvnode.pb import rpc_pb2 as pb
from kvnode.read import range_read
from kvnode.status import StatusCode
from kvtest.hunts.request_maker import Request
from kvtest.members.called_services import Call
from kvtest.members.local_member import LocalMember
from kvtest.members.served_member import serve
from kvtest.waiting import DEADLINE_S

CALLS = 40
#: Each store has about this many bytes, including the memory for its keys during a list.
STORE_BYTES = 600_000
STORES = {
    "a long key": [(b"a", b""), (b"b" * STORE_BYTES, b""), (b"c", b"")],
    "many keys": [(b"%0600d" % number, b"") for number in range(STORE_BYTES // 1400)],
    "large values": [(b"%d" % number, bytes(STORE_BYTES // 6)) for number in range(6)],
}
EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")
LISTS = {
    "Range": EVERYTHING,
    "RangeStream": EVERYTHING,
    "Txn": pb.TxnRequest(success=[pb.RequestOp(request_range=EVERYTHING)]),
}


class _Forgetful(Call):
    """A call that keeps no answers."""

    def reply(self, payload: bytes, rest: Sequence[bytes] = ()) -> None:
        super().reply(b"")

    async def write(self, payload: bytes, shared: bytes = b"") -> None:
        pass


@pytest.mark.parametrize("name", LISTS)
@pytest.mark.parametrize("pairs", STORES.values(), ids=STORES)
@pytest.mark.sample(2)
@pytest.mark.costly
async def test_many_lists_at_once_take_little_more_memory_than_a_few(
    monkeypatch: pytest.MonkeyPatch, pairs: list[tuple[bytes, bytes]], name: str
) -> None:
    monkeypatch.setattr(long_ranges, "LIMIT_BYTES", STORE_BYTES)
    monkeypatch.setattr(range_read, "SHORT_BYTES", 1)
    monkeypatch.setattr(range_stream, "READERS", 2)
    member = LocalMember()
    async with serve(member) as served:
        await asyncio.gather(*(served.put(key, value) for key, value in pairs))
        services = Services(member)
        [method] = (each for each in services.methods if each.path == f"/etcdserverpb.KV/{name}")
        payload = LISTS[name].SerializeToString()
        calls = [_Forgetful(Request(method.path, [payload]), {}) for _ in range(CALLS)]
        tracemalloc.start()
        try:
            async with asyncio.timeout(DEADLINE_S):
                if isinstance(method, StreamMethod):
                    await asyncio.gather(*map(method.handler, calls))
                else:
                    for call in calls:
                        call.waiter = asyncio.get_running_loop().create_future()
                        method.handler(payload, call)
                    await asyncio.gather(*(call.waiter for call in calls if call.waiter))
                    assert {call.status for call in calls} == {(StatusCode.OK, "")}
            assert tracemalloc.get_traced_memory()[1] < 12 * STORE_BYTES
        finally:
            tracemalloc.stop()
            services.close()
