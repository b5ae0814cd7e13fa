"""The synchronous and the asynchronous client have one API."""

import asyncio
import inspect
import queue
from unittest import mock

import kvclient
import pytest
from kvclient import CompactedError, Credentials, LockTimeoutError, aio, sync
from kvnode.pb import kv_pb2
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until

PATIENT = {"timeout_s": DEADLINE_S, "dial_timeout_s": DEADLINE_S}


@pytest.mark.parametrize("name", sync.__all__)
def test_asyncio_has_every_name_and_argument(name: str) -> None:
    other = aio.Candidate if name == "Election" else getattr(aio, name)
    for member, value in inspect.getmembers(getattr(sync, name)):
        if not member.startswith("_"):
            twin = getattr(other, member)
            if inspect.isfunction(value):
                wanted = set(inspect.signature(inspect.unwrap(value)).parameters) - {"self", "key"}
                assert wanted <= set(inspect.signature(twin).parameters), member


async def test_records_prefixes_and_leases(client: aio.Client, space: str) -> None:
    async with client.lease(ttl=600) as lease:
        await client.put(space + "a", "grüß", lease=lease)
        record = await client.get(space + "a")
        assert (type(record), record.text, record.lease_id) == (kv_pb2.KeyValue, "grüß", lease.id)
    assert not lease.is_lost
    lease = client.lease(600)
    assert await client.compare_and_swap(space + "b", None, "v", lease=lease)
    await lease.refresh()
    assert await lease.keys() == [each.key for each in await client.get_prefix(space)] == [space + "b"]
    assert await client.delete_prefix(space) == 1
    await lease.revoke()
    assert await lease.remaining_ttl() == -1


async def test_tasks_share_a_lock(client: aio.Client, space: str) -> None:
    lock = client.lock(space + "lock", ttl_s=600)

    async def count() -> None:
        async with lock:
            record = await client.get(space)
            await client.put(space, (record.text if record else "") + "x")

    await asyncio.gather(*(count() for _ in range(4)))
    assert (await client.get(space)).text == "xxxx"
    assert await lock.acquire(timeout_s=0)
    assert not await lock.acquire(blocking=False)
    with pytest.raises(LockTimeoutError):
        await client.lock(space + "lock", timeout_s=0).__aenter__()
    await lock.refresh()
    assert (await lock.owned(), await lock.locked()) == (True, True)
    releasing = asyncio.create_task(lock.release())
    await asyncio.sleep(0)
    releasing.cancel()
    assert await lock.acquire(timeout=DEADLINE_S)
    await lock.release()


async def test_candidates_take_turns(client: aio.Client, space: str) -> None:
    second = client.election(space)
    async with client.election(space) as first:
        assert await first.campaign("one")
        assert not await second.campaign("two", timeout_s=0)
        await first.proclaim("uno")
        assert (first.is_leader, second.revision, (await second.leader()).text) == (True, 0, "uno")
        token = first.revision
    assert await second.campaign("two", timeout_s=0)
    assert second.revision > token
    await second.resign()
    assert await client.get_prefix(space) == []


async def test_a_watch_goes_on_after_a_timeout(client: aio.Client, space: str) -> None:
    with sync.Client(client.endpoints, **PATIENT) as kv, kv.watch(space, timeout_s=0.01) as blocking:
        async with client.watch_prefix(space, timeout_s=0.01) as watch:
            readers = (lambda: anext(watch), lambda: asyncio.to_thread(next, blocking))
            for read in readers:
                with pytest.raises(TimeoutError, match="no change"):
                    await read()
            kv.put(space, "v")
            for read in readers:
                change = TimeoutError()
                while isinstance(change, TimeoutError):
                    (change,) = await asyncio.gather(read(), return_exceptions=True)
                assert change.record.text == "v"


async def test_callbacks_get_all_changes_even_if_they_fail(client: aio.Client, space: str, caplog) -> None:
    of_thread, of_task = queue.Queue(), asyncio.Queue()

    def in_thread(change: kvclient.Change) -> None:
        of_thread.put(kv.get(space, revision=change.record.mod_revision).text)
        raise SystemExit if change.record.text == "a" else KeyError

    async def in_task(change: kvclient.Change) -> None:
        await of_task.put(change.record.text)
        raise asyncio.CancelledError if change.record.text == "a" else KeyError

    with sync.Client(client.endpoints, **PATIENT) as kv, kv.watch(space, callback=in_thread) as blocking:
        async with client.watch(space, callback=in_task):
            for value in "ab":
                kv.put(space, value)
                assert of_thread.get(timeout=DEADLINE_S) == await of_task.get() == value
        with pytest.raises(RuntimeError, match="can't be iterated"):
            next(blocking)
        with pytest.raises(TypeError, match="can't await"):
            kv.watch(space, callback=in_task)
        with pytest.raises(ValueError, match="not both"):
            kv.watch(space, callback=print, timeout_s=1)
    assert [record.name for record in caplog.records].count("kvclient._services.callbacks") == 4


async def test_a_callback_gets_a_write_that_follows_at_once(client: aio.Client, space: str) -> None:
    changes = asyncio.Queue()
    for value in "abc":
        watch = client.watch_prefix(space, callback=changes.put)
        await client.put(space, value)
        assert (await asyncio.wait_for(changes.get(), DEADLINE_S)).record.text == value
        await watch.close()


async def test_a_failed_watch_with_a_callback_says_so(client: aio.Client, space: str) -> None:
    await client.compact((await client.put(space, "")).header.revision)
    with sync.Client(client.endpoints, **PATIENT) as kv:
        blocking, watch = (one.watch_prefix(space, start_revision=1, callback=print) for one in (kv, client))
        await asyncio.to_thread(wait_until, lambda: blocking.error and watch.error, what="both fail")
        with pytest.raises(CompactedError):
            blocking.close()
        with pytest.raises(CompactedError):
            await watch.close()


def test_a_client_serves_one_event_loop_at_a_time(single: ClusterProcesses, space: str) -> None:
    client = aio.Client(single.endpoints, credentials=Credentials("any", "any"), **PATIENT)

    async def use() -> None:
        await asyncio.gather(client.put(space, ""), client.put(space, ""))
        with pytest.raises(RuntimeError, match="its own client"):
            await asyncio.to_thread(asyncio.run, client.get(space))

    def run(work):
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:  # leaves pytest's loop alone
            return runner.run(work)

    run(use())
    run(use())
    assert run(client.get(space)).version == 4
    run(client.close())
    with pytest.raises(kvclient.ClientClosedError):
        run(client.get(space))


@pytest.mark.parametrize("kind", [sync.Client, aio.Client])
def test_a_mock_takes_what_the_client_takes(kind: type) -> None:
    kv = mock.create_autospec(kind, instance=True)
    assert [name for name in dir(kind()) if name[0] != "_" and not hasattr(kv, name)] == []
    kv.lease()
    kv.lease(ttl=30)
    kv.lock("name", blocking_timeout=1)
    with pytest.raises(TypeError):
        kv.lease(seconds=30)
