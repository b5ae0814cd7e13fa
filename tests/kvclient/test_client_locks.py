"""Sessions, locks and elections of the client library."""

import asyncio
import gc
from collections.abc import AsyncIterator
from contextlib import aclosing
from functools import partial
from typing import Any

import pytest
import pytest_asyncio
from kvclient import prefix
from kvclient._recipes.election import Election
from kvclient._recipes.lock import Mutex
from kvclient._recipes.session import Session
from kvclient.aio import Client
from kvclient.errors import LeaseNotFoundError, LockHeldError, LockLostError, NoLeaderError, NotElectedError
from kvnode.pb import rpc_pb2
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until


@pytest_asyncio.fixture
async def session(client: Client) -> AsyncIterator[Session]:
    async with Session(client, ttl_s=30) as held:
        yield held


@pytest_asyncio.fixture
async def other(single: ClusterProcesses) -> AsyncIterator[Session]:
    async with Client(single.endpoints) as client, Session(client, ttl_s=30) as held:
        yield held


async def queue_length(client: Client, space: str) -> int:
    return (await client.range(prefix(space), count_only=True)).count


async def until_queue_is(client: Client, space: str, length: int) -> None:
    async def has_length() -> bool:
        return await queue_length(client, space) == length

    await until(has_length)


async def test_a_session_ends_with_its_lease(client: Client) -> None:
    async with Session(client) as held:
        assert (await client.lease.time_to_live(held.lease_id)).grantedTTL == 60
    assert (await client.lease.time_to_live(held.lease_id)).TTL == -1


async def test_an_orphaned_session_keeps_its_lease_alive(client: Client) -> None:
    async with Session(client) as held:
        await held.orphan()
    assert (await client.lease.time_to_live(held.lease_id)).TTL > 0
    await client.lease.revoke(held.lease_id)


async def test_a_session_notices_that_its_lease_is_gone(client: Client) -> None:
    async with Session(client, ttl_s=2) as held:
        await client.lease.revoke(held.lease_id)
        assert isinstance(await asyncio.wait_for(held.lost(), DEADLINE_S), LeaseNotFoundError)
        assert held.is_lost


async def test_a_lock_has_one_holder_at_a_time(
    client: Client, session: Session, other: Session, space: str
) -> None:
    mine, theirs = Mutex(session, space), Mutex(other, space)
    async with mine:
        assert mine.key == f"{space}/{session.lease_id:x}".encode()
        with pytest.raises(LockHeldError):
            await theirs.try_lock()
        waiting = asyncio.create_task(theirs.lock())
        await until_queue_is(client, space, 2)
        assert not waiting.done()
        assert (await client.txn([mine.held_condition])).succeeded
    await asyncio.wait_for(waiting, DEADLINE_S)
    assert theirs.revision > mine.revision
    await theirs.unlock()
    assert await queue_length(client, space) == 0


async def test_a_second_lock_in_the_same_session_does_not_wait(session: Session, space: str) -> None:
    first, second = Mutex(session, space), Mutex(session, space)
    await first.lock()
    await asyncio.wait_for(second.lock(), DEADLINE_S)
    await second.unlock()
    with pytest.raises(LockLostError):
        await first.unlock()


async def test_a_wait_that_is_cancelled_leaves_the_queue(
    client: Client, session: Session, other: Session, space: str
) -> None:
    async with Mutex(session, space):
        waiting = asyncio.create_task(Mutex(other, space).lock())
        await until_queue_is(client, space, 2)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        await until_queue_is(client, space, 1)


async def test_a_wait_that_is_cancelled_before_the_first_answer_leaves_the_queue(
    client: Client, session: Session, space: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_applied, may_answer = asyncio.Event(), asyncio.Event()
    txn = session.client._txn

    async def answered_late(*args: Any) -> rpc_pb2.TxnResponse:
        response = await txn(*args)
        is_applied.set()
        await may_answer.wait()
        return response

    monkeypatch.setattr(session.client, "_txn", answered_late)
    waiting = asyncio.create_task(Mutex(session, space).lock())
    await asyncio.wait_for(is_applied.wait(), DEADLINE_S)
    assert await queue_length(client, space) == 1
    waiting.cancel()
    may_answer.set()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert await queue_length(client, space) == 0


async def test_the_next_waiter_gets_the_lock_when_its_holder_dies(
    client: Client, other: Session, space: str
) -> None:
    async with Session(client, ttl_s=30) as dying:
        await Mutex(dying, space).lock()
        waiting = asyncio.create_task(Mutex(other, space).lock())
        await until_queue_is(client, space, 2)
        await client.lease.revoke(dying.lease_id)
        await asyncio.wait_for(waiting, DEADLINE_S)
        assert not await dying.close()


async def test_a_waiter_whose_session_ends_does_not_get_the_lock(
    client: Client, session: Session, space: str
) -> None:
    async with Session(client, ttl_s=30) as dying:
        await Mutex(session, space).lock()
        waiting = asyncio.create_task(Mutex(dying, space).lock())
        await until_queue_is(client, space, 2)
        await client.lease.revoke(dying.lease_id)
        await session.close()
        with pytest.raises(LockLostError):
            await asyncio.wait_for(waiting, DEADLINE_S)


async def test_a_candidate_whose_session_ends_is_not_elected(
    client: Client, session: Session, space: str
) -> None:
    async with Session(client, ttl_s=30) as dying:
        leader = Election(session, space)
        await leader.campaign("one")
        waiting = asyncio.create_task(Election(dying, space).campaign("two"))
        await until_queue_is(client, space, 2)
        await client.lease.revoke(dying.lease_id)
        await leader.resign()
        with pytest.raises(NotElectedError):
            await asyncio.wait_for(waiting, DEADLINE_S)


async def test_a_cancelled_release_still_releases_the_lock(
    client: Client, session: Session, space: str
) -> None:
    mutex = Mutex(session, space)
    await mutex.lock()
    releasing = asyncio.create_task(mutex.unlock())
    await asyncio.sleep(0)
    releasing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await releasing
    await until_queue_is(client, space, 0)


async def test_a_release_that_arrives_late_spares_the_next_holding(
    client: Client, session: Session, space: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    mutex, delayed = Mutex(session, space), []

    async def time_out(*request):
        delayed.append(request)
        raise TimeoutError

    await mutex.lock()
    with monkeypatch.context() as patch:
        patch.setattr(client, "_txn", time_out)
        with pytest.raises(TimeoutError):
            await mutex.unlock()
    await mutex.lock()
    await client.txn(*delayed[0])
    assert (await client.txn([mutex.held_condition])).succeeded


@pytest.mark.parametrize("method", ["lock", "try_lock", "campaign"])
async def test_a_retry_right_after_a_cancellation_keeps_its_key(
    client: Client, session: Session, space: str, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    tenure = (Election if method == "campaign" else Mutex)(session, space)
    acquire = partial(tenure.campaign, "v") if method == "campaign" else getattr(tenure, method)
    txn, is_written, may_answer = client._txn, asyncio.Event(), asyncio.Event()

    async def answer_late(*request):
        response = await txn(*request)
        is_written.set()
        await may_answer.wait()
        return response

    monkeypatch.setattr(client, "_txn", answer_late)
    first = asyncio.create_task(acquire())
    await is_written.wait()
    first.cancel()
    may_answer.set()
    await acquire()
    await asyncio.wait([first])
    assert await tenure.owned()


async def test_a_waiting_task_does_not_hold_up_the_others_of_its_session(
    client: Client, session: Session, other: Session, space: str
) -> None:
    await Mutex(other, space).lock()
    waiting = asyncio.create_task(Mutex(session, space).lock())
    await until_queue_is(client, space, 2)
    with pytest.raises(LockHeldError):
        await Mutex(session, space).try_lock()
    waiting.cancel()
    await asyncio.gather(waiting, return_exceptions=True)
    assert not session._attempts


async def test_a_cancelled_release_that_fails_logs_nothing(
    single: ClusterProcesses, space: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with Client(single.endpoints) as client:
        session = Session(client, lease_id=(await client.lease.grant(30)).ID)
        mutex = Mutex(session, space)
        await mutex.lock()
        before = asyncio.all_tasks()
        releasing = asyncio.create_task(mutex.unlock())
        await asyncio.sleep(0)
        releasing.cancel()
        await asyncio.wait([releasing])
        deleting = asyncio.all_tasks() - before
        await client.close()
        await asyncio.wait(deleting)
    del deleting
    gc.collect()
    assert not caplog.records


async def test_closing_a_session_ends_the_wait_for_its_loss(client: Client) -> None:
    async with Session(client) as held:
        waiting = asyncio.create_task(held.lost())
        await asyncio.sleep(0)
    with pytest.raises(RuntimeError, match="closed"):
        await waiting


async def test_many_sessions_never_hold_a_lock_at_the_same_time(client: Client, space: str) -> None:
    holders = 0
    most = 0

    async def contend() -> None:
        nonlocal holders, most
        async with Session(client, ttl_s=30) as held, Mutex(held, space):
            holders += 1
            most = max(most, holders)
            await client.get("anything")
            holders -= 1

    await asyncio.wait_for(asyncio.gather(*(contend() for _ in range(8))), DEADLINE_S)
    assert most == 1


async def test_an_elected_leader_proclaims_and_resigns(
    client: Client, session: Session, other: Session, space: str
) -> None:
    first, second = Election(session, space), Election(other, space)
    with pytest.raises(NoLeaderError):
        await first.leader()
    await first.campaign("one")
    waiting = asyncio.create_task(second.campaign("two"))
    await until_queue_is(client, space, 2)
    await first.proclaim("uno")
    assert (await second.leader()).kvs[0].value == b"uno"
    await first.resign()
    await asyncio.wait_for(waiting, DEADLINE_S)
    assert (await first.leader()).kvs[0].value == b"two"
    with pytest.raises(NotElectedError):
        await first.proclaim("one")
    await second.resign()


async def test_campaigning_again_announces_the_new_value(session: Session, space: str) -> None:
    await Election(session, space).campaign("one")
    again = Election(session, space)
    await again.campaign("two")
    assert (await again.leader()).kvs[0].value == b"two"
    await again.resign()


async def test_a_leader_without_its_lease_can_not_proclaim(client: Client, space: str) -> None:
    async with Session(client, ttl_s=30) as dying:
        election = Election(dying, space)
        await election.campaign("one")
        await client.lease.revoke(dying.lease_id)
        with pytest.raises(NotElectedError):
            await election.proclaim("two")


async def test_a_campaign_that_is_cancelled_leaves_the_queue(
    client: Client, session: Session, other: Session, space: str
) -> None:
    await Election(session, space).campaign("one")
    waiting = asyncio.create_task(Election(other, space).campaign("two"))
    await until_queue_is(client, space, 2)
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    await until_queue_is(client, space, 1)


async def test_an_observer_without_a_leader_outlives_a_compaction(
    session: Session, other: Session, space: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = session.client.range

    async def read_and_fall_behind(*arguments: Any, **options: Any) -> rpc_pb2.RangeResponse:
        monkeypatch.undo()
        response = await read(*arguments, **options)
        await Election(other, space).campaign("one")
        await other.client.compact(await other.client.put("elsewhere", ""))
        return response

    monkeypatch.setattr(session.client, "range", read_and_fall_behind)
    async with aclosing(Election(session, space).observe()) as leaders:
        assert (await asyncio.wait_for(anext(leaders), DEADLINE_S)).kvs[0].value == b"one"


async def test_an_observer_sees_every_leader_and_every_proclamation(
    session: Session, other: Session, space: str
) -> None:
    first, second = Election(session, space), Election(other, space)
    async with aclosing(first.observe()) as leaders:
        # There is no leader yet, so this waits for the first one.
        seen = asyncio.ensure_future(anext(leaders))
        await first.campaign("one")
        assert (await asyncio.wait_for(seen, DEADLINE_S)).kvs[0].value == b"one"
        await first.proclaim("uno")
        assert (await asyncio.wait_for(anext(leaders), DEADLINE_S)).kvs[0].value == b"uno"
        seen = asyncio.ensure_future(anext(leaders))
        await first.resign()
        await second.campaign("two")
        assert (await asyncio.wait_for(seen, DEADLINE_S)).kvs[0].value == b"two"
