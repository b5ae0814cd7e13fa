"""The client library watches keys on a real server."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from kvclient import ClientClosedError, CompactedError, KeyRange, WatchCanceledError, prefix
from kvclient.aio import Client, WatchBatch, Watcher
from kvnode.pb import kv_pb2
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.usefixtures("single")


async def collect(watcher: Watcher, count: int) -> list[kv_pb2.Event]:
    """Return the next ``count`` events."""
    events: list[kv_pb2.Event] = []
    async with asyncio.timeout(DEADLINE_S):
        while len(events) < count:
            events += (await anext(watcher)).events
    return events


def watchers(cluster: ClusterProcesses) -> str:
    """The number of watches that the member serves."""
    _, metrics = cluster[0].http_get("/metrics")
    return next(
        line for line in metrics.splitlines() if line.startswith("etcd_debugging_mvcc_watcher_total ")
    )


async def next_batch(watcher: Watcher, accept: Callable[[WatchBatch], bool]) -> WatchBatch:
    async with asyncio.timeout(DEADLINE_S):
        while True:
            batch = await anext(watcher)
            if accept(batch):
                return batch


async def test_a_watch_receives_all_later_writes_in_order(client: Client, space: str) -> None:
    async with client.watch_batches(prefix(space)) as watcher:
        for number in range(20):
            await client.put(f"{space}{number % 3}", str(number))
        await client.delete(space + "0")
        events = await collect(watcher, 21)
    assert [event.kv.value for event in events[:20]] == [str(number).encode() for number in range(20)]
    assert events[20].type == kv_pb2.Event.DELETE
    revisions = [event.kv.mod_revision for event in events]
    assert revisions == sorted(set(revisions))


async def test_a_watch_can_start_at_an_old_revision(client: Client, space: str) -> None:
    first = await client.put(space + "k", "1")
    await client.put(space + "k", "2")
    async with client.watch_batches(space + "k", start_revision=first) as watcher:
        events = await collect(watcher, 2)
    assert [event.kv.value for event in events] == [b"1", b"2"]


async def test_events_can_include_the_previous_pair(client: Client, space: str) -> None:
    await client.put(space + "k", "1")
    async with client.watch_batches(space + "k", prev_kv=True) as watcher:
        await client.put(space + "k", "2")
        (event,) = await collect(watcher, 1)
    assert (event.kv.value, event.prev_kv.value) == (b"2", b"1")


async def test_filters_drop_puts(client: Client, space: str) -> None:
    async with client.watch_batches(space + "k", no_puts=True) as watcher:
        await client.put(space + "k", "1")
        await client.delete(space + "k")
        (event,) = await collect(watcher, 1)
    assert event.type == kv_pb2.Event.DELETE


async def test_progress_reports_the_revision_up_to_which_all_events_have_arrived(
    client: Client, space: str
) -> None:
    async with client.watch_batches(prefix(space)) as watcher:
        put = await client.put(space + "k", "1")
        await collect(watcher, 1)
        other = await client.put("elsewhere", "1")
        await watcher.request_progress()
        batch = await next_batch(watcher, lambda batch: batch.is_progress)
        assert batch.revision >= other > put
        assert watcher.next_revision == batch.revision + 1


async def test_progress_may_be_requested_while_a_watch_connects(client: Client, space: str) -> None:
    watcher = client.watch_batches(space + "k")
    connecting = asyncio.create_task(watcher.__aenter__())
    requests = []
    # In every turn of the event loop, because only one of them is at the wrong moment.
    while not connecting.done():
        requests.append(asyncio.create_task(watcher.request_progress()))
        await asyncio.sleep(0)
    await connecting
    await watcher.close()
    await asyncio.gather(*requests)


async def test_a_timeout_loses_no_event(client: Client, space: str) -> None:
    async with client.watch_batches(space + "k") as watcher:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await anext(watcher)
        await client.put(space + "k", "1")
        (event,) = await collect(watcher, 1)
    assert event.kv.value == b"1"


async def test_a_compacted_start_revision_raises_an_error_with_the_oldest_one(
    client: Client, space: str
) -> None:
    first = await client.put(space + "k", "1")
    second = await client.put(space + "k", "2")
    await client.compact(second)
    watcher = client.watch_batches(space + "k", start_revision=first)
    with pytest.raises(CompactedError) as caught:
        async with watcher:
            await collect(watcher, 1)
    assert caught.value.compact_revision == second


async def test_a_quiet_watch_outlives_a_compaction_and_a_restart(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, flags={"watch-progress-notify-interval": "100ms"}) as cluster:
        async with (
            Client(cluster.endpoints, timeout_s=DEADLINE_S) as client,
            client.watch_batches("k") as watcher,
        ):
            first_batch = asyncio.create_task(anext(watcher))
            await client.put("elsewhere", "1")
            revision = await client.put("elsewhere", "2")
            await asyncio.to_thread(
                wait_until, lambda: watcher.next_revision > revision, what="the watch has advanced"
            )
            await client.compact(revision)
            await asyncio.to_thread(cluster[0].restart)
            await client.get("k")  # A write that meets the broken connection would fail.
            await client.put("k", "1")
            batch = await asyncio.wait_for(first_batch, DEADLINE_S)
    assert [event.kv.value for event in batch.events] == [b"1"]


async def test_a_timeout_hides_no_error(client: Client, space: str) -> None:
    """The server ends the watch while nobody waits for the next event."""
    first = await client.put(space + "k", "1")
    await client.compact(await client.put(space + "k", "2"))
    async with client.watch_batches(space + "k", start_revision=first) as watcher:
        before = asyncio.all_tasks()
        waiting = asyncio.create_task(anext(watcher))
        await asyncio.sleep(0)
        waiting.cancel()
        async with asyncio.timeout(DEADLINE_S):
            await asyncio.wait(asyncio.all_tasks() - before)
        with pytest.raises(CompactedError):
            await anext(watcher)


async def test_a_watch_of_an_empty_range_fails_with_the_reason(client: Client) -> None:
    with pytest.raises(WatchCanceledError, match="watcher range is empty"):
        async with client.watch_batches(KeyRange(b"b", b"a")):
            pass


async def test_closing_a_watch_ends_its_iteration(client: Client, space: str) -> None:
    async with client.watch_batches(space + "k") as watcher:
        waiting = asyncio.create_task(anext(watcher, None))
        await asyncio.wait([waiting], timeout=0.05)
        await watcher.close()
        async with asyncio.timeout(DEADLINE_S):
            assert await waiting is None


async def test_a_watch_can_be_closed_at_every_step_of_connecting(
    single: ClusterProcesses, space: str
) -> None:
    """A watch takes the same steps when it reconnects."""
    before = watchers(single)
    turns = 0
    is_established = False
    async with AsyncExitStack() as clients:
        while not is_established:
            client = await clients.enter_async_context(Client(single.endpoints))
            watcher = client.watch_batches(space + "k")
            waiting = asyncio.create_task(anext(watcher, None))
            for _ in range(turns):
                await asyncio.sleep(0)
            is_established = watcher.created is not None
            await watcher.close()
            async with asyncio.timeout(DEADLINE_S):
                assert await waiting is None
            turns += 1 + turns // 4
        await asyncio.to_thread(
            wait_until,
            lambda: watchers(single) == before,
            what="all watches have ended",
        )


async def test_cancelling_a_request_for_progress_does_not_end_the_watch(client: Client, space: str) -> None:
    async with client.watch_batches(space + "k") as watcher:
        asking = asyncio.create_task(watcher.request_progress())
        await asyncio.sleep(0)
        asking.cancel()
        await asyncio.gather(asking, return_exceptions=True)
        await client.put(space + "k", "1")
        assert [event.kv.value for event in await collect(watcher, 1)] == [b"1"]


async def test_closing_the_client_ends_its_watches_and_fails_its_calls(
    single: ClusterProcesses, space: str
) -> None:
    async with Client(single.endpoints) as client, client.watch_batches(space + "k") as watcher:
        # A watch that connects again after the end of its client would wait here for ever.
        waiting = asyncio.create_task(anext(watcher, None))
        await asyncio.wait([waiting], timeout=0.05)
        await client.close()
        async with asyncio.timeout(DEADLINE_S):
            assert await waiting is None
        with pytest.raises(ClientClosedError):
            await client.get(space + "k")


async def test_two_watches_receive_the_same_events(client: Client, space: str) -> None:
    async with client.watch_batches(prefix(space)) as one, client.watch_batches(prefix(space)) as other:
        await client.put(space + "k", "1")
        assert await collect(one, 1) == await collect(other, 1)
