"""A lock or an election has one holder at a time, through resignations, signals, cuts and restores.

Leases last for ten minutes here, so that none expires on a busy machine. The tests revoke a lease instead.
"""

import asyncio
import random
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

import pytest
from kvclient import KvClientError, LeaseNotFoundError, LockLostError, aio, prefix, sync
from kvclient._services import lease
from kvclient.aio import _job
from kvnode.pb import rpc_pb2
from kvtest.commands import call_kvctl
from kvtest.effort import effort
from kvtest.one_address import MovableAddress
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until

TTL_S = 600
PATIENT = {"timeout_s": DEADLINE_S, "dial_timeout_s": DEADLINE_S}
NAME = "plan"


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(_job, "_PAUSE_S", 0.02)
    monkeypatch.setattr(lease, "_RENEWALS_PER_TTL", 2 * TTL_S, raising=False)


class Store:
    """One member that can be replaced by a snapshot of itself."""

    def __init__(self, cluster, admin):
        self.member, self.url, self.admin = cluster[0], cluster[0].client_url, admin
        self._file = str(cluster.directory / "snapshot")

    async def save(self):
        await self._snapshot("save", self._file)

    async def restore(self, *, bumps=True):
        member, revision = self.member, (await self.admin.range("any")).header.revision
        names = "name", "data-dir", "initial-cluster", "initial-advertise-peer-urls"
        flags = [f"--{name}={member.flags[name]}" for name in names]
        if bumps:
            flags += [f"--bump-revision={revision}", "--mark-compacted"]
        member.kill()
        member.wipe()
        await self._snapshot("restore", self._file, *flags)
        member.start()
        await asyncio.to_thread(member.wait_ready)
        await until(lambda: self.admin.range("any"), ignoring=KvClientError)

    async def queue(self):
        return sorted((await self.admin.range(prefix(NAME + "/"))).kvs, key=lambda pair: pair.create_revision)

    async def has_queue(self, length):
        async def probe():
            return len(await self.queue()) == length

        await until(probe, what=f"the queue has {length} keys")

    async def passing(self, *conditions):
        """Which of these conditions hold, at one revision."""
        each = [rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(compare=[one])) for one in conditions]
        return [answer.response_txn.succeeded for answer in (await self.admin.txn([], each)).responses]

    async def _snapshot(self, *arguments):
        patience = "--dial-timeout=120s", "--command-timeout=120s"
        done = await asyncio.to_thread(call_kvctl, [self.url], *patience, "snapshot", *arguments)
        assert done.code == 0, done.error_text


@pytest.fixture
async def store(tmp_path):
    with ClusterProcesses(tmp_path) as cluster:
        async with aio.Client(cluster.endpoints, **PATIENT) as admin:
            yield Store(cluster, admin)


async def test_a_restore_makes_no_second_leader_of_a_candidate_that_had_resigned(store, monkeypatch):
    monkeypatch.setattr(aio.Session, "_on_new_stream", lambda _: None)  # Only the campaign finds the old key.
    with (
        sync.Client(store.url, **PATIENT) as kv,
        kv.election(NAME, ttl_s=TTL_S) as a,
        kv.election(NAME, ttl_s=TTL_S) as b,
    ):
        a.campaign("a")
        former = a.revision
        waiting = asyncio.create_task(asyncio.to_thread(b.campaign, "b"))
        await store.has_queue(2)
        await store.save()
        a.resign()
        await waiting
        await store.restore()
        await until(lambda: b.is_lost, what="b notices the older key")
        await until(lambda: asyncio.to_thread(a.campaign, "a"), ignoring=KvClientError)
        assert (a.is_leader, b.is_leader, a.revision > former) == (True, False, True)
        assert await store.passing(a.held_condition, b.held_condition) == [True, False]


@pytest.mark.parametrize("bumps", [pytest.param(True, marks=pytest.mark.nightly), False])
async def test_after_a_restore_a_session_deletes_just_the_keys_that_it_had_given_up(store, bumps):
    async with aio.Client(store.url, **PATIENT) as client, aio.Session(client, ttl_s=TTL_S) as session:
        kept, released, deleted = (aio.Mutex(session, f"{NAME}/{name}") for name in "abc")
        for mutex in kept, released, deleted:
            await mutex.lock()
        lookalike = f"{NAME}/data/{session.lease_id:x}"
        await client.put(lookalike, "", lease_id=session.lease_id)
        await store.save()
        await released.unlock()
        await store.admin.delete(deleted.key)
        await until(lambda: deleted.is_lost)
        await store.restore(bumps=bumps)
        await store.has_queue(2)
        assert [pair.key for pair in await store.queue()] == [kept.key, lookalike.encode()]
        assert await until(kept.owned, ignoring=KvClientError)
        with pytest.raises(LockLostError):
            await deleted.unlock()
        async with released:
            assert await store.passing(released.held_condition, kept.held_condition) == [True, True]


async def test_after_sigterm_each_task_of_a_job_cleans_up_before_the_process_resigns(store):
    program = Path(__file__).with_name("programs") / "task_group_job.py"
    process = await asyncio.create_subprocess_exec(
        sys.executable, program, store.url, NAME, stdout=asyncio.subprocess.PIPE
    )
    try:
        output, _ = await asyncio.wait_for(process.communicate(), DEADLINE_S)
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    assert (process.returncode, output.decode().splitlines()) == (0, ["still leads"] * 20)
    assert await store.queue() == []


class Link(MovableAddress):
    is_up = True

    def passes(self, data, *, is_answer):
        return self.is_up

    def go_down(self):
        self.is_up = False
        self.cut()


class Journal:
    """Who is at work, by the create revision of its key. Other processes append to the same file."""

    def __init__(self, path):
        self.path = path
        path.touch()

    def note(self, text):
        with open(self.path, "a") as file:
            file.write(text + "\n")

    def at_work(self):
        """Return the holders' names by revision. Fail if two have ever worked at once.

        Nobody can stop a holder at the moment at which the cluster drops its key. From then on it doesn't
        count, and only its ``held_condition`` is tested.
        """
        working, dropped = {}, []
        lines = self.path.read_text().split("\n")[:-1]
        for number, (verb, first, *rest) in enumerate(map(str.split, lines)):
            if verb == "start":
                working[int(first)] = rest[0]
            elif verb == "end":
                working.pop(int(first), None)
            elif verb == "expire":
                dropped.append((range(int(first), int(first) + 1), set()))
            elif verb == "restore":
                dropped.append((range(int(first) + 1), set(map(int, rest))))
            counted = [
                one for one in working if all(one not in span or one in kept for span, kept in dropped)
            ]
            assert len(counted) <= 1, "two holders are at work:\n" + "\n".join(lines[: number + 1])
        return working


class Contender:
    """``tenure`` has the ``held_condition`` while it is at work in this process."""

    tenure = None

    def __init__(self, name, link, journal, rng):
        self.name, self.link, self.journal, self.rng = name, link, journal, rng

    def wake(self):
        pass


class Job(Contender):
    @asynccontextmanager
    async def running(self):
        async with aio.Client(self.link.url, **PATIENT) as client, AsyncExitStack() as self._block:
            self._election = client.election(NAME, ttl_s=TTL_S)
            await self._block.enter_async_context(self._election.job(self._work, self.name))
            yield

    async def _work(self):
        revision, self.tenure = self._election.revision, self._election
        self.journal.note(f"start {revision} {self.name}")
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.1)  # its cleanup
            self.tenure = None
            self.journal.note(f"end {revision}")

    async def give_up(self):
        if self.rng.random() < 0.7:
            await self._election.resign()
        else:
            await self._block.aclose()
            await self._block.enter_async_context(self._election.job(self._work, self.name))


class Script(Contender):
    @asynccontextmanager
    async def running(self):
        await self._start()
        try:
            yield
        finally:
            self._process.kill()
            await self._process.wait()

    async def _start(self):
        program = Path(__file__).with_name("programs") / "leader_job.py"
        arguments = program, self.link.url, NAME, self.journal.path, self.rng.randrange(400)
        self._process = await asyncio.create_subprocess_exec(sys.executable, *map(str, arguments))

    async def give_up(self):
        self._process.terminate()
        assert await self._process.wait() == 0
        await self._start()


class Keeper(Contender):
    """Keeps one lease for all its attempts, and sometimes rests between them."""

    @asynccontextmanager
    async def running(self):
        self._is_awake, self._has_stopped = asyncio.Event(), asyncio.Event()
        self.wake()
        async with aio.Client(self.link.url, **PATIENT) as client:
            task = asyncio.create_task(self._contend(client))
            try:
                yield
            finally:
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task

    async def _contend(self, client):
        while True:
            with suppress(KvClientError):
                async with aio.Session(client, ttl_s=TTL_S) as session:
                    while not session.is_lost:
                        await self._is_awake.wait()
                        with suppress(KvClientError):
                            await self._hold(session)
                        await asyncio.sleep(0.02)
            await asyncio.sleep(0.02)

    async def _hold(self, session):
        if self.name == "lock":
            tenure = aio.Mutex(session, NAME, on_lost=self._stop)
            await tenure.lock()
        else:
            tenure = aio.Election(session, NAME, on_lost=self._stop)
            await tenure.campaign(self.name)
        self.tenure, self._revision = tenure, tenure.held_condition.create_revision
        self.journal.note(f"start {self._revision} {self.name}")
        self._has_stopped.clear()
        await self._has_stopped.wait()
        release = tenure.unlock if self.name == "lock" else tenure.resign
        while True:
            try:
                return await release()
            except KvClientError as error:
                if not error.is_temporary:
                    raise
            await asyncio.sleep(0.02)

    def _stop(self):
        self.tenure = None
        self.journal.note(f"end {self._revision}")
        self._has_stopped.set()

    def wake(self):
        self._is_awake.set()

    async def give_up(self):
        if self.rng.random() < 0.5:
            self._is_awake.clear()
        self._stop()


class Day:
    def __init__(self, store, journal, contenders, rng):
        self.store, self.journal, self.rng = store, journal, rng
        self.contenders = {each.name: each for each in contenders}

    async def holder(self, *, besides=0):
        """Wait until the owner of the first key is at work. Return the key and its owner."""

        async def probe():
            queue, working = await self.store.queue(), self.journal.at_work()
            if queue and (revision := queue[0].create_revision) in working and revision != besides:
                return queue[0], self.contenders[working[revision]]
            return None

        found = await until(probe, what="the first in the queue knows that it is")
        conditions = []
        for each in self.contenders.values():
            with suppress(KvClientError, RuntimeError):  # It is giving up.
                conditions += [each.tenure.held_condition] if each.tenure else []
        assert sum(await self.store.passing(*conditions)) <= 1
        return found

    async def give_up(self):
        key, holder = await self.holder()
        await holder.give_up()
        await self.holder(besides=key.create_revision)

    async def short_cut(self):
        self.rng.choice(list(self.contenders.values())).link.cut()

    async def long_cut(self):
        key, holder = await self.holder()
        holder.link.go_down()
        self.journal.note(f"expire {key.create_revision}")
        with suppress(LeaseNotFoundError):  # A job that a restore has displaced may have just cleaned up.
            await self.store.admin.lease.revoke(key.lease)
        await self.holder(besides=key.create_revision)
        holder.link.is_up = True
        await until(lambda: key.create_revision not in self.journal.at_work(), what="it notices the loss")

    async def restore(self):
        admin = self.store.admin
        for each in self.contenders.values():
            each.link.go_down()
        revision = await admin.put("barrier", "")
        alive = {each.ID for each in (await admin.lease.list()).leases}
        await self.store.restore()
        kept = [pair.create_revision for pair in await self.store.queue()]
        self.journal.note(f"restore {revision} {' '.join(map(str, kept))}")
        ended = {each.ID for each in (await admin.lease.list()).leases} - alive
        for each in self.contenders.values():
            each.link.is_up = True
        for lease_id in sorted(ended):  # Nobody renews these.
            with suppress(KvClientError):
                await admin.lease.revoke(lease_id)
        await until(lambda: all(one in kept or one > revision for one in self.journal.at_work()))
        await self.holder()


@pytest.mark.costly
async def test_two_holders_are_never_at_work(store, tmp_path, seed_offset):
    print("seed", seed := seed_offset + 1)
    rng, journal = random.Random(seed), Journal(tmp_path / "journal")
    kinds = {"job-1": Job, "job-2": Job, "process": Script, "lock": Keeper, "election": Keeper}
    async with AsyncExitStack() as stack:
        contenders = []
        for name in rng.sample(sorted(kinds), len(kinds)):
            link = stack.enter_context(Link(store.member))
            contenders.append(kinds[name](name, link, journal, random.Random(rng.random())))
            await stack.enter_async_context(contenders[-1].running())
        day = Day(store, journal, contenders, rng)
        # Only now is everybody sure to be in the queue. A waiter whose key a restore has removed may notice
        # that only when its turn comes.
        await store.has_queue(len(contenders))
        for _ in range(effort(10)):
            for each in contenders:
                each.wake()
            steps = [day.give_up] * len(contenders) + [day.short_cut, day.short_cut, day.long_cut]
            rng.shuffle(steps)
            steps.insert(rng.randrange(len(steps)), store.save)
            for step in (*steps, day.restore):
                journal.note(f"step {step.__name__}")
                await step()
        await day.give_up()
