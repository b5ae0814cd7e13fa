"""Messages that are sent from disk equal those that are built in memory, and leave nothing charged."""

import random
from collections.abc import AsyncIterator

import grpc
import pytest
from kvnode.api import from_disk
from kvnode.config.settings import RpcTransport
from kvnode.pb import rpc_pb2 as pb
from kvnode.server.memory.client_budget import MemoryBudgetError
from kvtest.members import served_member
from kvtest.members.local_member import LocalMember
from kvtest.members.served_member import ServedMember, WatchStream, serve
from kvtest.members.shifted import up
from kvtest.waiting import until

pytestmark = pytest.mark.costly

ALL = {"key": b"k", "range_end": b"l"}
KEYS = 1500
PUT = {"request_put": {"key": b"k0007", "value": b"new", "prev_kv": True}}
DELETE = {"request_delete_range": {"key": b"k01", "range_end": b"l", "prev_kv": True}}


async def fill(served: ServedMember) -> None:
    sizes = random.Random(1)
    for first in range(0, KEYS, 100):
        values = {b"k%04d" % n: bytes(sizes.choice((0, 100, 130, 17_000))) for n in range(first, first + 100)}
        puts = [{"request_put": {"key": key, "value": value}} for key, value in values.items()]
        await served.client.kv("KV/Txn", pb.TxnRequest(success=puts))


@pytest.fixture
async def tight(transport: None) -> AsyncIterator[ServedMember]:
    """A member that leaves nearly everything on disk."""
    member = LocalMember()
    member.hub.encoded_limit_bytes = member.applier.store.answer_limit_bytes = 0
    member.memory.answers.limit_bytes = -4  # always tight, but the reserve is left
    async with serve(member) as served:
        await fill(served)
        yield served
    await until(lambda: member.memory.held_bytes == 0)


async def events_of(stream: WatchStream, last_revision: int) -> list:
    events: list = []
    while True:
        response = await stream.next()
        events += response.events
        if not response.fragment and events[-1].kv.mod_revision == last_revision:
            return events


async def test_answers_and_events_are_the_same(served: ServedMember, tight: ServedMember) -> None:
    await fill(served)
    outcomes = []
    for member in (served, tight):
        options = ({"prev_kv": True}, {"prev_kv": True, "fragment": True}, {"filters": ["NOPUT"]})
        streams = [member.watch() for _ in range(4)]
        for stream, fields in zip(streams, options, strict=False):
            await stream.create(**ALL, **fields)
        answers = [
            await member.client.kv(method, request)
            for method, request in (
                ("KV/Range", pb.RangeRequest(**ALL)),
                ("KV/Range", pb.RangeRequest(**ALL, limit=1200, sort_order="DESCEND")),
                ("KV/Range", pb.RangeRequest(**ALL, keys_only=True)),
                ("KV/Txn", pb.TxnRequest(success=[PUT, {"request_txn": {"success": [DELETE]}}])),
                ("KV/DeleteRange", pb.DeleteRangeRequest(**ALL, prev_kv=True)),
            )
        ]
        await streams[3].create(**ALL, prev_kv=True, start_revision=10)
        outcomes.append([answers, [await events_of(each, answers[-1].header.revision) for each in streams]])
    assert bool(outcomes[0] == outcomes[1])  # a difference would be too long to print


async def test_a_compaction_takes_nothing_from_a_message_that_has_begun(tight: ServedMember) -> None:
    stream = tight.watch()
    await stream.create(**ALL, prev_kv=True)
    await tight.delete(**ALL)
    await tight.compact(await tight.put(b"later"))
    assert [event.prev_kv.key for event in (await stream.next()).events] == [
        b"k%04d" % n for n in range(KEYS)
    ]


async def test_a_client_that_stops_reading_loses_its_stream(
    tight: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(from_disk, "STALLED_S", 0.05)
    await tight.watch().create(**ALL, prev_kv=True, fragment=True, start_revision=2)
    await until(lambda: len(tight.member.hub) == 0)


async def test_an_answer_that_fails_says_that_the_write_was_applied(
    tight: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(from_disk, "sender_in_parts", lambda call: None)
    tight.member.memory.answers.reserve_bytes = 0
    code, message = await tight.client.refused("KV/DeleteRange", pb.DeleteRangeRequest(**ALL, prev_kv=True))
    assert code == grpc.StatusCode.RESOURCE_EXHAUSTED
    assert message.startswith(
        f"the write was applied at revision {up(2 + KEYS // 100)}, but its answer failed"
    )
    assert MemoryBudgetError.text in message


async def test_events_that_wait_for_memory_count_as_one_refusal(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(from_disk, "sender_in_parts", lambda call: None)  # as with JSON
    served.member.hub.encoded_limit_bytes = 0
    memory, answers = served.member.memory, served.member.memory.answers
    await fill(served)
    stream = served.watch()
    await stream.create(**ALL, prev_kv=True)
    polls, fits = [], answers.fits
    monkeypatch.setattr(answers, "fits", lambda size_bytes: polls.append(size_bytes) or fits(size_bytes))
    answers.reserve_bytes = 0
    memory.requests.add(memory.total_bytes)
    await served.delete(b"k", range_end=b"k05")
    await until(lambda: len(polls) > 3)
    assert (answers.refusals, answers.waiters) == (1, 1)
    memory.requests.add(-memory.total_bytes)
    assert len((await stream.next()).events) == 500
    assert (answers.refusals, answers.waiters) == (1, 0)


async def test_one_connection_cannot_take_all_room_for_watches(served: ServedMember) -> None:
    served.member.memory.watches.limit_bytes = 100_000
    stream = served.watch()
    answers = [await stream.create(b"k") for _ in range(100)]
    assert not answers[0].canceled
    assert MemoryBudgetError.text in answers[-1].cancel_reason
    assert served.member.memory.watches.held_bytes <= 75_000
    stream.cancel()
    await until(lambda: served.member.memory.watches.held_bytes == 0)


async def test_long_keys_cannot_fill_a_member(served: ServedMember) -> None:
    served.member.memory.ceilings = served.member.memory.ceilings._replace(long_keys=12_000)
    first, second, third = (letter * 5000 for letter in (b"a", b"b", b"c"))
    for key in (first, second, second, b"short"):
        await served.put(key, b"v")
    put = {"request_put": {"key": third, "value": b"v"}}
    for method, request in (
        ("KV/Put", pb.PutRequest(key=third, value=b"v")),
        ("KV/Put", pb.PutRequest(key=third, prev_kv=True)),
        ("KV/Txn", pb.TxnRequest(success=[put])),
        (
            "KV/Txn",
            pb.TxnRequest(compare=[{"key": third, "target": "MOD", "mod_revision": 0}], success=[put]),
        ),
        ("KV/Txn", pb.TxnRequest(failure=[{"request_txn": {"success": [put]}}])),
    ):
        code, message = await served.client.refused(method, request)
        assert code == grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "use shorter keys" in message
    await served.delete(first)
    await served.client.kv("KV/Compact", pb.CompactionRequest(revision=await served.put(b"k"), physical=True))
    await served.put(third)


async def test_keys_alone_are_served_wherever_they_are_with_their_values(tight: ServedMember) -> None:
    keys = [b"long/%04d" % number + bytes(1000) for number in range(2500)]
    for first in range(0, len(keys), 100):
        puts = [{"request_put": {"key": key, "value": b"v"}} for key in keys[first : first + 100]]
        await tight.client.kv("KV/Txn", pb.TxnRequest(success=puts))
    if served_member.transport is RpcTransport.HTTP2:  # grpcio needs each answer in one piece
        tight.member.memory.answers.reserve_bytes = 2 * 2**20
    for value in (b"v", b""):
        request = pb.RangeRequest(key=b"long/", range_end=b"long0", keys_only=not value)
        found = await tight.client.kv("KV/Range", request)
        assert [(pair.key, pair.value) for pair in found.kvs] == [(key, value) for key in keys]


async def test_a_passing_shortage_gives_the_code_that_clients_repeat(served: ServedMember) -> None:
    await fill(served)
    memory, by_value = served.member.memory, pb.RangeRequest(**ALL, sort_target="VALUE")
    stream = served.watch()
    await stream.create(b"first")
    memory.answers.reserve_bytes = memory.watches.reserve_bytes = 0
    memory.events.add(memory.total_bytes)
    assert (await served.client.refused("KV/Range", by_value))[0] == grpc.StatusCode.UNAVAILABLE
    await stream.send(create_request={"key": b"second"})
    assert (await stream.ended())[0] == grpc.StatusCode.UNAVAILABLE
    memory.events.add(-memory.total_bytes)
    assert len((await served.client.kv("KV/Range", by_value)).kvs) == KEYS
    memory.answers.limit_bytes = 1000
    assert (await served.client.refused("KV/Range", by_value))[0] == grpc.StatusCode.RESOURCE_EXHAUSTED
