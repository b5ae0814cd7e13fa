"""A client gives up on a lock, and asks again with the same lease."""

import asyncio
import tracemalloc
from collections.abc import Callable
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from kvnode.api.load.window import Slot
from kvnode.api.services.concurrency.queueing import Place, Queueing
from kvnode.api.services.lease import LeaseService
from kvnode.apply.commands import CommandKind
from kvnode.pb.rpc_pb2 import LeaseRevokeRequest, RangeRequest
from kvnode.server.errors import RequestTimeoutError
from kvtest.members.served_member import ServedMember
from kvtest.members.shifted import up
from kvtest.waiting import until


def new_call() -> SimpleNamespace:
    return SimpleNamespace(peer="10.0.0.1:1", metadata={}, common_name=None, is_cancelled=False)


def new_queueing(served: ServedMember) -> Queueing:
    """Like those of two members, two of these share only the replicated state."""
    gate = served.services.gate
    return Queueing(gate, LeaseService(gate, served.services.streams))


async def give_up(queueing: Queueing, place: Place) -> None:
    queueing._give_up(place)
    await until(lambda: not queueing._cleanup_tasks)


@pytest.mark.parametrize("is_delayed", [False, True], ids=["proposed", "delayed"])
async def test_a_cancelled_attempt_does_not_release_the_next(served: ServedMember, is_delayed: bool) -> None:
    gate, call = served.services.gate, new_call()
    queueing = new_queueing(served)
    lease_id = await queueing.lease(0, call)

    await until(lambda: not gate.admission._has_timer)
    gate.admission._has_timer = True  # so none starts, which would open the window again
    writes = gate.admission.writes
    limit_us, writes.limit_us = writes.limit_us, 0 if is_delayed else writes.limit_us
    if is_delayed:  # a connection that has a request waiting gets nothing from the reserve
        writes.enter(Slot(gate.flow(call), lambda _: None, 1000, 0, gate.now_s()))
    first = asyncio.create_task(queueing.enqueue(b"lock/", lease_id, b"", call))
    proposals = served.member.proposals
    while served.member.proposals == proposals and writes.waiting.count < 2:
        await asyncio.sleep(0)
    call.is_cancelled = True
    first.cancel()
    writes.begin_period(limit_us)
    await asyncio.wait([first])
    assert first.cancelled()
    place = await queueing.enqueue(b"lock/", lease_id, b"", new_call())
    await until(lambda: not queueing._cleanup_tasks)
    assert served.member.applier.store.index.latest(place.key)
    # A delayed attempt writes nothing, because the next one might go through another member.
    assert place.create_revision == up(2 if is_delayed else 4)


async def test_retries_wait_for_all_withdrawals_at_once(served: ServedMember) -> None:
    queueing, stall = new_queueing(served), asyncio.Event()
    lease_id = await queueing.lease(0, new_call())
    for _ in range(100):
        queueing._start_cleanup(b"lock/%x" % lease_id, stall.wait())
    tracemalloc.start()
    try:
        retries = [
            asyncio.create_task(queueing.enqueue(b"lock/", lease_id, None, new_call())) for _ in range(100)
        ]
        await asyncio.sleep(0)
        assert tracemalloc.get_traced_memory()[0] < 100 * 8000
    finally:
        tracemalloc.stop()
    assert not any(each.done() for each in retries)
    stall.set()
    assert sum(place.is_new for place in await asyncio.gather(*retries)) == 1


@pytest.mark.parametrize("value", [None, b"small"], ids=["lock", "campaign"])
async def test_a_place_holds_no_copy_of_its_keys_value(served: ServedMember, value: bytes | None) -> None:
    queueing, call = new_queueing(served), new_call()
    lease_id = await queueing.lease(0, call)
    await queueing.enqueue(b"lock/", lease_id, bytes(100_000), call)
    place = await queueing.enqueue(b"lock/", lease_id, value, call)
    assert place.response.ByteSize() < 100
    (pair,) = (await queueing.read(RangeRequest(key=place.key), call)).kvs
    assert (pair.value, pair.version, pair.lease) == (value or bytes(100_000), 2, lease_id)


@pytest.mark.parametrize("value", [None, b"candidate"], ids=["lock", "campaign"])
@pytest.mark.parametrize("cancelled", range(3))
async def test_an_attempt_through_another_member_does_not_release_the_lock(
    served: ServedMember, value: bytes | None, cancelled: int
) -> None:
    members, call = [new_queueing(served) for _ in range(3)], new_call()
    lease_id = await members[0].lease(0, call)
    places = [await member.enqueue(b"lock/", lease_id, value, call) for member in members]
    assert await members[cancelled - 1].wait(places[cancelled - 1], call)
    await give_up(members[cancelled], places[cancelled])
    assert served.member.applier.store.index.latest(places[0].key)


async def test_a_waiting_retry_keeps_the_place_until_it_gives_up_too(served: ServedMember) -> None:
    one, other, call = new_queueing(served), new_queueing(served), new_call()
    await served.put(b"lock/holder")
    lease_id = await one.lease(0, call)
    first, retry = [await member.enqueue(b"lock/", lease_id, None, call) for member in (one, other)]
    await give_up(one, first)
    assert served.member.applier.store.index.latest(retry.key)
    await give_up(other, retry)
    assert not served.member.applier.store.index.latest(retry.key)


async def test_a_retry_takes_a_new_place_if_the_one_that_it_found_is_deleted(served: ServedMember) -> None:
    one, other, call = new_queueing(served), new_queueing(served), new_call()
    lease_id, adopt = await one.lease(0, call), other._adopt
    first = await one.enqueue(b"lock/", lease_id, None, call)

    async def adopt_late(*arguments: object) -> bool:
        await give_up(one, first)
        return await adopt(*arguments)

    other._adopt = adopt_late
    retry = await other.enqueue(b"lock/", lease_id, None, call)
    assert retry.create_revision > first.create_revision
    assert served.member.applier.store.index.latest(retry.key)


async def give_up_while_cut_off(served: ServedMember, queueing: Queueing, place: Place) -> Callable[[], None]:
    """Let the deletion fail, and all its repetitions.  Return a function that ends this."""
    member, consensus = served.member, served.member.consensus
    cut_off = SimpleNamespace(is_stopping=False, propose_and_wait=AsyncMock(side_effect=RequestTimeoutError))
    queueing.withdrawals._member = view = SimpleNamespace(applier=member.applier, consensus=cut_off)
    await give_up(queueing, place)
    await until(lambda: cut_off.propose_and_wait.await_count > 2)
    return lambda: setattr(view, "consensus", consensus)


@pytest.mark.parametrize("value", [None, b"candidate"], ids=["lock", "campaign"])
@pytest.mark.parametrize("earlier_calls", [0, 1, 2])
@pytest.mark.parametrize("is_repeated", [False, True], ids=["abandoned", "repeated"])
async def test_a_late_deletion_removes_the_key_unless_a_repeated_call_has_taken_it_over(
    served: ServedMember, value: bytes | None, earlier_calls: int, is_repeated: bool
) -> None:
    sick, other, call = new_queueing(served), new_queueing(served), new_call()
    await served.put(b"lock/holder")
    lease_id = await sick.lease(0, call)
    for _ in range(earlier_calls):
        await other.enqueue(b"lock/", lease_id, value, call)
    place = await sick.enqueue(b"lock/", lease_id, value, call)
    heal = await give_up_while_cut_off(served, sick, place)
    if is_repeated:
        retry = await other.enqueue(b"lock/", lease_id, value, call)
        assert retry.create_revision == place.create_revision
    heal()
    await until(lambda: not len(sick.withdrawals))
    assert bool(served.member.applier.store.index.latest(place.key)) == is_repeated


async def test_a_late_deletion_spares_a_key_that_may_hold_the_lock(served: ServedMember) -> None:
    """A client's own recipe takes the lock with a key that it finds, and writes nothing."""
    queueing, call = new_queueing(served), new_call()
    place = await queueing.enqueue(b"lock/", await queueing.lease(0, call), None, call)
    (await give_up_while_cut_off(served, queueing, place))()
    await until(lambda: not len(queueing.withdrawals))
    assert served.member.applier.store.index.latest(place.key)


async def test_a_deletion_is_not_repeated_after_the_lease_has_ended(served: ServedMember) -> None:
    queueing, call = new_queueing(served), new_call()
    place = await queueing.enqueue(b"lock/", await queueing.lease(0, call), None, call)
    await give_up_while_cut_off(served, queueing, place)
    assert len(queueing.withdrawals) == 1
    revoke = LeaseRevokeRequest(ID=place.lease_id).SerializeToString()
    await served.member.propose_and_wait(CommandKind.LEASE_REVOKE, revoke)
    await until(lambda: not len(queueing.withdrawals))


async def test_a_holder_that_repeats_its_call_writes_its_key_only_once(served: ServedMember) -> None:
    queueing, call = new_queueing(served), new_call()
    lease_id = await queueing.lease(0, call)
    await queueing.enqueue(b"lock/", lease_id, None, call)
    await served.put(b"lock/waiter")
    places = [await queueing.enqueue(b"lock/", lease_id, None, call) for _ in range(3)]
    assert (await queueing.read(RangeRequest(key=places[0].key), call)).kvs[0].version == 2
