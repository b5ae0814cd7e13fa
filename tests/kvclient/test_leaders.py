"""Following an election, and jobs that only the leader runs."""

import asyncio
from contextlib import aclosing

import pytest
from kvclient import ConnectionFailedError, aio, sync
from kvclient.aio import _job
from kvclient.txn import op_put
from kvtest.processes import ClusterProcesses
from kvtest.programs import program
from kvtest.waiting import until

ETCD = program("etcd")
STORES = [
    pytest.param(None, id="kvcluster"),
    pytest.param([ETCD], id="etcd", marks=pytest.mark.skipif(not ETCD, reason="no etcd")),
]


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(_job, "_PAUSE_S", 0.02)


@pytest.mark.parametrize("command", STORES)
async def test_observers_follow_without_a_lease_through_a_restart_and_a_compaction(tmp_path, command):
    async def next_leader():
        one, other = await anext(of_task), await asyncio.to_thread(next, of_thread)
        assert one == other
        return one and one.text

    with ClusterProcesses(tmp_path, command=command) as cluster, sync.Client(cluster.endpoints) as kv:
        of_thread = kv.election("e").observe()
        async with (
            aio.Client(cluster.endpoints) as client,
            aclosing(client.election("e").observe()) as of_task,
        ):
            assert await next_leader() is None
            assert not (await client.lease.list()).leases
            async with client.election("e", ttl_s=600) as first:
                await first.campaign("a")
                assert await next_leader() == "a"
                kv.put("e/0", "b")  # it waits, although its key sorts first
                kv.put("elsewhere", "")
                await first.proclaim("A")
                assert await next_leader() == "A"
            assert await next_leader() == "b"

            cluster.stop()
            # The member moves on where the observers can't see it.
            with ClusterProcesses(tmp_path, command=command) as hidden:
                async with aio.Client(hidden.endpoints) as other:
                    await other.put("e/1", "c")
                    await other.delete("e/0")
                    await other.compact((await other.put("elsewhere")).header.revision)
            cluster.start()
            assert await next_leader() == "c"
            kv.delete("e/1")
            assert await next_leader() is None
        kv.close()
        assert list(of_thread) == []
    with sync.Client(cluster.endpoints, timeout_s=0.1) as kv, pytest.raises(ConnectionFailedError):
        next(kv.election("e").observe())


class Worker:
    """A job that records its terms, and needs ``may_end`` to clean up."""

    def __init__(self, client, name, value, events, **options):
        self.election = client.election(name, **options)
        self.job = self.election.job(self._work, value)
        self.may_end = asyncio.Event()
        self.may_end.set()
        self._value, self._events = value, events

    async def _work(self):
        self._events.append(f"{self._value} starts")
        try:
            await asyncio.Event().wait()
        finally:
            self._events.append(f"{self._value} is cancelled")
            await self.may_end.wait()
            self._events.append(f"{self._value} ends")


async def candidates(client, name):
    return [one.text for one in sorted(await client.get_prefix(name), key=lambda one: one.create_revision)]


async def has_candidates(client, name, *values):
    async def probe():
        return await candidates(client, name) == list(values)

    await until(probe, what=f"the candidates are {values}")


@pytest.mark.parametrize("is_exit_cancelled", [False, True])
async def test_the_next_leader_starts_only_after_the_job_has_cleaned_up(
    client, space, caplog, monkeypatch, is_exit_cancelled
):
    monkeypatch.setattr(_job, "_SLOW_END_S", 0.05)
    events = []
    a, b = (Worker(client, space, value, events) for value in "ab")
    await a.job.__aenter__()
    await until(lambda: events)
    async with b.job:
        await has_candidates(client, space, "a", "b")
        a.may_end.clear()
        leaving = asyncio.create_task(a.job.__aexit__(None, None, None))
        await until(lambda: "still runs, although it was cancelled" in caplog.text)
        if is_exit_cancelled:
            leaving.cancel()
        assert (await client.txn([a.election.held_condition], [op_put(space[:-1], "")])).succeeded
        a.may_end.set()
        await until(lambda: "b starts" in events)
        await asyncio.wait([leaving])
    assert events == ["a starts", "a is cancelled", "a ends", "b starts", "b is cancelled", "b ends"]
    assert await candidates(client, space) == []


async def test_a_waiting_candidate_leaves_at_once(client, space):
    events = []
    async with client.election(space) as leader:
        await leader.campaign("leader")
        async with Worker(client, space, "a", events).job:
            await has_candidates(client, space, "leader", "a")
        assert (await candidates(client, space), events) == (["leader"], [])


async def test_a_lost_lead_cancels_the_job_and_the_campaign_starts_again(client, space):
    events = []
    async with Worker(client, space, "a", events, on_lost=lambda: events.append("lost")).job:
        await until(lambda: events)
        await client.delete_prefix(space)
        await until(lambda: len(events) == 5)
        assert sorted(events[1:4]) == ["a ends", "a is cancelled", "lost"]
        assert events[4] == "a starts"


@pytest.mark.parametrize("failure", [KeyError, asyncio.CancelledError])
async def test_a_failed_job_is_logged_and_a_finished_one_keeps_the_lead(client, space, caplog, failure):
    election, terms = client.election(space), []

    async def work():
        terms.append(election.revision)
        if len(terms) == 1:
            raise failure

    async with election.job(work, "a"):
        await until(lambda: len(terms) == 2)
        assert not await client.election(space).campaign("b", timeout_s=0.2)
        assert terms[0] < terms[1] == terms[-1] == election.revision
    assert [record.exc_info[0] for record in caplog.records] == [failure]


async def test_an_election_object_runs_one_job_at_a_time(client, space):
    events = []
    worker = Worker(client, space, "a", events)
    second = worker.election.job(worker._work, "b")
    async with worker.job:
        await until(lambda: events)
        for job in second, worker.job:
            with pytest.raises(RuntimeError, match="has a job already"):
                await job.__aenter__()
        assert (events, await candidates(client, space)) == (["a starts"], ["a"])
    async with second:
        await has_candidates(client, space, "b")


async def test_closing_the_client_ends_the_job_and_resigns(single, client, space):
    events = []
    async with aio.Client(single.endpoints) as own, Worker(own, space, "a", events).job:
        await until(lambda: events)
        await own.close()
        assert (events[-1], await candidates(client, space)) == ("a ends", [])


@pytest.mark.impatient
async def test_a_job_stops_during_an_outage_and_comes_back(tmp_path, caplog):
    events = []
    with ClusterProcesses(tmp_path) as cluster:
        async with aio.Client(cluster.endpoints) as client, Worker(client, "e", "a", events, ttl_s=2).job:
            await until(lambda: events[-1:] == ["a starts"])
            cluster.stop()
            caplog.clear()
            await until(lambda: events[-1] == "a ends" and "has failed, and starts again" in caplog.text)
            await asyncio.to_thread(cluster.start)
            await until(lambda: events[-1] == "a starts")
