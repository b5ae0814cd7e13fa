"""Large answers wait for memory instead of costing their client its connection."""

import asyncio
import gc

import pytest
from kvnode.api import answer_queue
from kvnode.pb import rpc_pb2 as pb
from kvtest.members.served_member import ServedMember
from kvtest.waiting import until

VALUE = bytes(10**6)
ALL = {"key": b"k", "range_end": b"l"}


async def fill(served: ServedMember) -> None:
    for number in range(6):
        await served.put(b"k%d" % number, VALUE)


async def test_a_burst_of_large_reads_keeps_its_connection(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def get(**fields: object) -> int:
        return len((await served.client.kv("KV/Range", pb.RangeRequest(**fields))).kvs)

    async def stream() -> int:
        pieces = served.client.server_stream("/etcdserverpb.KV/RangeStream", pb.RangeRequest(**ALL, limit=2))
        return sum([len(piece) async for piece in pieces]) // len(VALUE)

    monkeypatch.setattr(
        answer_queue, "MAX_STALL_S", 600
    )  # a busy machine must not look like a stalled client
    await fill(served)
    answers = served.member.memory.answers
    answers.limit_bytes, answers.reserve_bytes = 20 * 2**20, 2**20
    watch = served.watch()
    await watch.create(b"quiet")
    most_bytes = 0
    for read, pairs, count in ((lambda: get(key=b"k0"), 1, 50), (stream, 2, 20), (lambda: get(**ALL), 6, 12)):
        burst = asyncio.gather(*(read() for _ in range(count)))
        while not burst.done():
            most_bytes = max(most_bytes, answers.held_bytes)
            await asyncio.wait([burst], timeout=0.002)
        assert burst.result() == [pairs] * count
    assert most_bytes < 2 * answers.limit_bytes
    assert await watch.is_silent()


async def test_memory_that_nobody_frees_stops_no_answer(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(answer_queue, "MAX_STALL_S", 600)
    await served.put(b"large", VALUE)
    answers = served.member.memory.answers
    answers.add(answers.limit_bytes * 2 // 3)
    large = asyncio.create_task(served.client.kv("KV/Range", pb.RangeRequest(key=b"large")))
    for _ in range(3):
        assert not (await served.client.kv("KV/Range", pb.RangeRequest(key=b"small"))).kvs
    assert not large.done()
    monkeypatch.setattr(answer_queue, "MAX_STALL_S", 0)
    assert (await large).kvs[0].value == VALUE
    answers.add(-(answers.limit_bytes * 2 // 3))


async def test_a_cancelled_watch_frees_its_memory_without_the_cycle_collector(served: ServedMember) -> None:
    memory = served.member.memory
    await fill(served)
    served.member.hub.encoded_limit_bytes = 0
    watch = served.watch()
    await watch.create(**ALL, prev_kv=True, fragment=True)
    gc.disable()
    try:
        await served.delete(**ALL)
        await until(lambda: memory.answers.held_bytes >= 2 * len(VALUE))
        watch.cancel()
        await until(lambda: memory.answers.held_bytes < len(VALUE))
    finally:
        gc.enable()
