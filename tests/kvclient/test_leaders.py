"""Following an election, and jobs that only the leader runs."""

import asyncio
from contextlib import aclosing

import pytest
from kvclient import ConnectionFailedError, aio, sync
from kvclient._services import lease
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
                    await other.compact(await other.put("elsewhere", ""))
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


@pytest.mark.parametrize("how", ["resign", "cancelled resign", "block"])
async def test_resigning_waits_for_the_cleanup_and_the_job_campaigns_again(client, space, caplog, how):
    events = []
    a, b = (Worker(client, space, value, events) for value in "ab")
    async with a.job:
        await until(lambda: events)
        async with b.job:
            await has_candidates(client, space, "a", "b")
            a.may_end.clear()
            leaving = asyncio.create_task(a.election.__aexit__() if how == "block" else a.election.resign())
            await until(lambda: "a is cancelled" in events)
            if how == "cancelled resign":
                leaving.cancel()
            assert (await client.txn([a.election.held_condition], [op_put(space[:-1], "")])).succeeded
            a.may_end.set()
            await asyncio.wait([leaving])
            await has_candidates(client, space, "b", "a")
            await until(lambda: "b starts" in events)
            assert events == ["a starts", "a is cancelled", "a ends", "b starts"]
    assert not caplog.messages


async def test_a_job_can_resign_in_its_work_and_in_its_cleanup(client, space):
    election, held = client.election(space), []

    async def work():
        try:
            await election.resign()
            held.append("not cancelled")
        finally:
            await election.resign()
            held.append((await client.txn([election.held_condition], [])).succeeded)

    async with election.job(work, "a"):
        await until(lambda: len(held) >= 2)
    assert held[:2] == [True, True]


@pytest.mark.parametrize("is_cleaning_up", [False, True])
def test_the_end_of_asyncio_run_cuts_no_cleanup_and_no_renewal(single, space, monkeypatch, is_cleaning_up):
    monkeypatch.setattr(lease, "_RENEWALS_PER_TTL", 6000)
    monkeypatch.setattr(lease, "_MIN_PAUSE_S", 0.01)
    seen = []

    async def main():
        async def work():
            session = election._election._session
            try:
                is_at_work.set()
                await asyncio.Event().wait()
            finally:
                is_at_work.clear()
                await until(lambda: seen)
                expires_s = session._expires_s
                await until(lambda: session._expires_s > expires_s + 0.05, what="the lease is renewed")
                seen.append((await client.txn([election.held_condition], [])).succeeded)

        async def serve():
            async with client, election.job(work, "a"):
                await asyncio.Event().wait()

        client, is_at_work = aio.Client(single.endpoints), asyncio.Event()
        election = client.election(space, ttl_s=300)
        tasks = [asyncio.create_task(serve())]
        await is_at_work.wait()
        if is_cleaning_up:
            tasks.append(asyncio.create_task(election.resign()))
            await until(lambda: not is_at_work.is_set())
        seen.append("main ends")

    asyncio.run(main())
    with sync.Client(single.endpoints) as kv:
        assert (seen, kv.count_prefix(space)) == (["main ends", True], 0)


async def test_a_plain_function_and_a_job_without_a_block_are_named(client, space, caplog):
    calls = []
    async with (job := client.election(space).job(lambda: calls.append(1), "a")):
        await asyncio.wait([job._task])
        assert (calls, await candidates(client, space)) == ([1], [])
    client.election(space).job(asyncio.Event().wait, "a")
    assert "is a plain function" in caplog.messages[0]
    assert "was never started" in caplog.messages[1]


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
            await until(lambda: events[-1] == "a ends" and "failed, and will be retried" in caplog.text)
            await asyncio.to_thread(cluster.start)
            await until(lambda: events[-1] == "a starts")
