"""Ranges of many pairs return the state at one revision and let other requests run in between."""

import asyncio
import threading
import weakref
from collections.abc import Callable
from itertools import repeat
from typing import Any

import pytest
from google.protobuf.message import Message
from grpc import StatusCode
from grpc.aio import AioRpcError
from kvnode.api.requests import long_ranges
from kvnode.apply.commands import CommandKind
from kvnode.base.scheduler import Scheduler
from kvnode.base.steps import Steps
from kvnode.mvcc.store import Store
from kvnode.pb import rpc_pb2 as pb
from kvnode.read import range_read
from kvnode.read.range_read import RangeRead
from kvnode.read.txn import TxnRead
from kvtest.members.memory_engine import MemoryEngine
from kvtest.members.reading import before_each_step
from kvtest.members.served_member import ServedMember
from kvtest.waiting import DEADLINE_S, until

EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")
KEYS = 50


@pytest.fixture(autouse=True)
def small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_read, "STEP_KEYS", 5)


def after_the_first_slice(monkeypatch: pytest.MonkeyPatch, work: Callable[[], object]) -> None:
    """Call ``work`` once in the middle of a long range."""
    before_each_step(monkeypatch, lambda step: step == 2 and work())


def make_uncached(monkeypatch: pytest.MonkeyPatch, is_uncached: Callable[[int], bool]) -> None:
    records = Store.records

    def cached(store: Store, versions: list[int], room_bytes: int, blocking_reads: int) -> list[bytes]:
        cold = (at for at, packed in enumerate(versions) if at >= blocking_reads and is_uncached(packed))
        return records(store, versions[: next(cold, len(versions))], room_bytes, blocking_reads)

    monkeypatch.setattr(Store, "records", cached)


async def begin_endless_txn(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch, size_bytes: int = 0
) -> asyncio.Future[object]:
    has_begun = asyncio.Event()

    def never_end(read: TxnRead) -> object:
        read.size_bytes = size_bytes
        has_begun.set()
        return repeat(None)

    monkeypatch.setattr(TxnRead, "steps", never_end)
    request = pb.TxnRequest(success=[{"request_range": EVERYTHING}] * 5)
    endless = asyncio.ensure_future(served.client.kv("KV/Txn", request))
    await has_begun.wait()
    return endless


def propose(served: ServedMember, kind: CommandKind, request: Message) -> None:
    served.member.propose(kind, request.SerializeToString(), lambda result: None)


def compact(served: ServedMember, revision: int) -> None:
    propose(served, CommandKind.COMPACT, pb.CompactionRequest(revision=revision))


async def fill(served: ServedMember) -> None:
    for number in range(KEYS):
        await served.put(b"k%03d" % number, b"v")


async def at_once(served: ServedMember, method: str, request: Message) -> list[Any]:
    """Return the answers or errors of 20 calls that begin in the same turn, however slowly they arrive."""
    served.member.holds_reads = True
    calls = asyncio.gather(*(served.client.kv(method, request) for _ in range(20)), return_exceptions=True)
    await until(lambda: len(served.member._held) == 20)
    served.member.release()
    return await calls


def record_held_bytes(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that gets the memory of all ranges that still exist, before each step."""
    held: list[int] = []
    alive: weakref.WeakSet[RangeRead] = weakref.WeakSet()

    def measure(_: int) -> None:
        alive.add(reads.pop())
        held.append(sum(read.held_bytes for read in alive))

    reads = before_each_step(monkeypatch, measure)
    return held


@pytest.mark.sources
async def test_a_long_range_returns_the_state_at_its_start(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fill(served)
    before = await served.client.kv("KV/Range", EVERYTHING)
    later = pb.PutRequest(key=b"k049", value=b"later")
    after_the_first_slice(monkeypatch, lambda: propose(served, CommandKind.PUT, later))
    assert await served.client.kv("KV/Range", EVERYTHING) == before
    assert len(before.kvs) == before.count == KEYS


@pytest.mark.sources
async def test_a_txn_of_many_ranges_runs_in_steps(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise 128 ranges over all keys would be read without a pause."""
    await fill(served)
    steps = before_each_step(monkeypatch, kind=TxnRead)
    request = pb.TxnRequest(success=[pb.RequestOp(request_range=EVERYTHING)] * 128)
    answer = await served.client.kv("KV/Txn", request)
    assert answer.header.revision == KEYS + 1
    assert [each.response_range.count for each in answer.responses] == [KEYS] * 128
    assert len(steps) >= 128 * (KEYS // 5 - 1)


async def test_many_long_ranges_at_once_are_all_answered(served: ServedMember) -> None:
    await fill(served)
    answers = await asyncio.gather(*(served.client.kv("KV/Range", EVERYTHING) for _ in range(20)))
    assert all(answer.count == KEYS for answer in answers)


@pytest.mark.parametrize("revision", [0, KEYS])
@pytest.mark.parametrize("is_in_txn", [False, True], ids=["range", "txn"])
@pytest.mark.sources
async def test_compactions_wait_for_a_range_that_has_begun(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch, is_in_txn: bool, revision: int
) -> None:
    await fill(served)
    store = served.member.applier.store
    request = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
    before = await served.client.kv("KV/Range", request)

    def overtake(step: int) -> None:
        if step > 1:
            propose(served, CommandKind.PUT, pb.PutRequest(key=b"k048", value=b"later"))
            compact(served, store.current_revision)
            store.compact_step(1000)

    before_each_step(monkeypatch, overtake)
    if is_in_txn:
        in_txn = pb.TxnRequest(success=[pb.RequestOp(request_range=request)] * 2)
        answer = (await served.client.kv("KV/Txn", in_txn)).responses[1].response_range
    else:
        answer = await served.client.kv("KV/Range", request)
    assert answer.kvs == before.kvs
    assert answer.header.revision == KEYS + 1 < store.compact_revision
    assert not store.compactor.held
    await until(lambda: not store.compact_step(1000), what="the compaction ends")
    _, message = await served.client.refused(
        "KV/Range", pb.RangeRequest(key=b"k", range_end=b"l", revision=KEYS)
    )
    assert message == "etcdserver: mvcc: required revision has been compacted"


async def test_a_future_revision_is_refused(served: ServedMember) -> None:
    await fill(served)
    request = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=1000)
    _, message = await served.client.refused("KV/Range", request)
    assert message == "etcdserver: mvcc: required revision is a future revision"


@pytest.mark.sources
async def test_permissions_are_checked_again_at_the_end_of_a_long_range(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fill(served)
    await served.client.kv("Auth/RoleAdd", pb.AuthRoleAddRequest(name="root"))
    user = pb.AuthUserAddRequest(name="root", options={"no_password": True})
    await served.client.kv("Auth/UserAdd", user)
    await served.client.kv("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    enable = pb.AuthEnableRequest()
    after_the_first_slice(monkeypatch, lambda: propose(served, CommandKind.AUTH_ENABLE, enable))
    _, message = await served.client.refused("KV/Range", EVERYTHING)
    assert message == "etcdserver: user name is empty"


@pytest.mark.sources
async def test_the_memory_of_unfinished_answers_is_limited(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Above the limit, ranges are read one after the other, so at most one answer more is in memory."""
    for number in range(KEYS):
        await served.put(b"k%03d" % number, bytes(1000))
    answer_bytes = KEYS * 1100
    monkeypatch.setattr(long_ranges, "LIMIT_BYTES", answer_bytes)
    held = record_held_bytes(monkeypatch)
    answers = await at_once(served, "KV/Range", EVERYTHING)
    assert all(len(answer.kvs) == KEYS for answer in answers)
    assert answer_bytes < max(held) <= 2.5 * answer_bytes


@pytest.mark.parametrize("is_in_txn", [False, True], ids=["range", "txn"])
@pytest.mark.sources
async def test_the_memory_of_pairs_that_are_sorted_is_limited(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch, is_in_txn: bool
) -> None:
    """Each of many requests for a single pair could hold all pairs, to sort them."""
    for number in range(KEYS):
        await served.put(b"k%03d" % number, bytes(1000))
    all_bytes = KEYS * 1000
    monkeypatch.setattr(long_ranges, "LIMIT_BYTES", all_bytes)
    monkeypatch.setattr(range_read, "STEP_KEYS", 1)
    held = record_held_bytes(monkeypatch)
    smallest = pb.RangeRequest(
        key=b"\0",
        range_end=b"\0",
        limit=1,
        sort_target=pb.RangeRequest.VALUE,
        sort_order=pb.RangeRequest.ASCEND,
    )
    in_txn = pb.TxnRequest(success=[pb.RequestOp(request_range=smallest)])
    method, request = ("KV/Txn", in_txn) if is_in_txn else ("KV/Range", smallest)
    assert all(isinstance(answer, Message) for answer in await at_once(served, method, request))
    assert all_bytes < max(held) <= 3 * all_bytes


async def test_more_long_ranges_than_may_wait_are_refused(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fill(served)
    monkeypatch.setattr(long_ranges, "LIMIT_COUNT", 2)
    answers = await at_once(served, "KV/Range", EVERYTHING)
    refused = [answer for answer in answers if isinstance(answer, AioRpcError)]
    assert len(refused) == 18
    assert {(error.code(), error.details()) for error in refused} == {
        (StatusCode.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
    }
    assert (await served.client.kv("KV/Range", EVERYTHING)).count == KEYS


async def test_a_large_answer_is_joined_in_a_thread(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fill(served)
    before = await served.client.kv("KV/Range", EVERYTHING)
    monkeypatch.setattr("kvnode.api.wrapped_call.THREAD_BYTES", 100)
    assert await served.client.kv("KV/Range", EVERYTHING) == before
    request = pb.TxnRequest(success=[pb.RequestOp(request_range=EVERYTHING)])
    assert (await served.client.kv("KV/Txn", request)).responses[0].response_range.kvs == before.kvs


@pytest.mark.parametrize("is_in_txn", [False, True], ids=["range", "txn"])
@pytest.mark.sources
async def test_a_few_large_values_among_many_small_ones_are_read_in_slices(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch, is_in_txn: bool
) -> None:
    monkeypatch.setattr(range_read, "STEP_KEYS", 1000)
    await fill(served)
    for number in range(5):
        await served.put(b"large%d" % number, bytes(2**20))
    steps = before_each_step(monkeypatch)
    request = pb.RangeRequest(key=b"large", range_end=b"largf")
    if is_in_txn:
        answer = await served.client.kv("KV/Txn", pb.TxnRequest(success=[{"request_range": request}]))
        found = answer.responses[0].response_range
    else:
        found = await served.client.kv("KV/Range", request)
    assert [len(pair.value) for pair in found.kvs] == [2**20] * 5
    assert len(steps) >= 5


@pytest.mark.sources
async def test_a_large_answer_of_large_values_is_not_built_in_memory(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(KEYS):
        await served.put(b"k%03d" % number, b"%05d" % number * 1000)
    before = await served.client.kv("KV/Range", EVERYTHING)
    monkeypatch.setattr(long_ranges, "FROM_DISK_BYTES", KEYS * 4000)
    monkeypatch.setattr(long_ranges, "sender_in_parts", lambda _: True)  # for the transport that has none
    reads = before_each_step(monkeypatch)
    assert await served.client.kv("KV/Range", EVERYTHING) == before
    assert reads[-1].is_on_disk
    await until(lambda: served.member.memory.answers.held_bytes == 0, what="nothing stays charged")


@pytest.mark.sources
async def test_a_range_begins_again_if_the_store_is_replaced(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fill(served)
    before = await served.client.kv("KV/Range", EVERYTHING)
    applier = served.member.applier
    old, new = applier.store, Store(applier.engine)

    def replace() -> None:
        old.replacement = applier.store = new

    reads = before_each_step(
        monkeypatch, lambda step: step == 1 and asyncio.get_running_loop().call_soon(replace)
    )
    assert await served.client.kv("KV/Range", EVERYTHING) == before
    assert reads[0] is not reads[-1]
    assert not old.compactor.held
    assert not new.compactor.held


@pytest.mark.sources
async def test_a_txn_may_read_all_data_once_but_not_many_times(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.read.txn.MAX_RESPONSE_BYTES", 0)
    await fill(served)
    once = [pb.RequestOp(request_range=EVERYTHING)]
    await served.client.kv("KV/Txn", pb.TxnRequest(success=once))
    refusal = await served.client.refused("KV/Txn", pb.TxnRequest(success=once * 5))
    assert refusal == (StatusCode.RESOURCE_EXHAUSTED, "etcdserver: response is too large")


async def test_the_response_to_a_write_with_many_pairs_is_serialized_in_steps(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fill(served)
    before = await served.client.kv("KV/Range", EVERYTHING)
    steps: list[object] = []
    start = Scheduler.start

    def counted(scheduler: Scheduler, work: Steps[object], *rest: object, **options: object) -> object:
        def each() -> Steps[object]:
            try:
                while True:
                    steps.append(next(work))
                    yield steps[-1]
            except StopIteration as done:
                return done.value

        return start(scheduler, each(), *rest, **options)

    monkeypatch.setattr(Scheduler, "start", counted)
    monkeypatch.setattr("kvnode.api.requests.large_responses._STEP_BYTES", 0)
    delete = pb.RequestOp(request_delete_range={"key": b"k", "range_end": b"l", "prev_kv": True})
    request = pb.TxnRequest(success=[{"request_range": EVERYTHING}, {"request_txn": {"success": [delete]}}])
    read, nested = (await served.client.kv("KV/Txn", request)).responses
    deleted = nested.response_txn.responses[0].response_delete_range
    assert read.response_range.kvs == deleted.prev_kvs == before.kvs
    assert read.response_range.count == deleted.deleted == KEYS
    assert nested.response_txn.HasField("header")
    assert len(steps) >= 2 * KEYS


@pytest.mark.parametrize(
    ("method", "read"),
    [
        ("Range", EVERYTHING),
        ("Range", pb.RangeRequest(key=b"\0", range_end=b"\0", limit=10)),
        ("RangeStream", EVERYTHING),
        ("Txn", pb.TxnRequest(success=[{"request_range": EVERYTHING}])),
    ],
    ids=["long", "short", "stream", "txn"],
)
@pytest.mark.sources
async def test_puts_go_on_while_a_list_waits_for_the_disk(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch, method: str, read: Message
) -> None:
    is_waiting, has_read = threading.Event(), threading.Event()

    def wait_for_the_disk() -> None:
        is_waiting.set()
        has_read.wait(DEADLINE_S)

    async def answers() -> list[bytes]:
        call = served.client.channel.unary_stream(f"/etcdserverpb.KV/{method}")
        return [answer async for answer in call(read.SerializeToString(), timeout=DEADLINE_S)]

    await fill(served)
    expected = await answers()
    make_uncached(monkeypatch, lambda _: True)
    monkeypatch.setattr(MemoryEngine, "plan_prefetch", lambda *_: wait_for_the_disk)
    listing = asyncio.create_task(answers())
    assert await asyncio.to_thread(is_waiting.wait, DEADLINE_S)
    await served.put(b"k005", b"later")
    assert not listing.done()
    has_read.set()
    assert await listing == expected


@pytest.mark.sources
async def test_a_short_range_from_the_disk_does_not_wait_for_a_huge_one(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fill(served)
    huge = await begin_endless_txn(served, monkeypatch, 2 * long_ranges.LIMIT_BYTES)
    monkeypatch.setattr(range_read, "STEP_KEYS", 10)
    make_uncached(monkeypatch, lambda _: True)
    page = await served.client.kv("KV/Range", pb.RangeRequest(key=b"\0", range_end=b"\0", limit=10))
    assert len(page.kvs) == 10
    assert huge.cancel(), "it was still being read"


@pytest.mark.sources
async def test_a_failed_prefetch_does_not_stop_later_ranges_or_compactions(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail() -> None:
        raise MemoryError

    await fill(served)
    with monkeypatch.context() as patch:
        make_uncached(patch, lambda _: True)
        patch.setattr(MemoryEngine, "plan_prefetch", lambda *_: fail)
        code, _ = await served.client.refused("KV/Range", EVERYTHING)
    assert code is not StatusCode.DEADLINE_EXCEEDED
    assert not served.member.applier.store.compactor.held
    assert (await served.client.kv("KV/Range", EVERYTHING)).count == KEYS
