"""A repeated lock reuses its lease, without hiding a loss or delaying a successor."""

import asyncio
import itertools
import subprocess
import sys
from contextlib import ExitStack

import pytest
from kvclient import LockLostError, aio, sync
from kvclient._base import tasks
from kvclient._recipes import former_places, spares, tenure
from kvtest.faulty_relay import FaultyRelay
from kvtest.waiting import DEADLINE_S, wait_until

PATIENT = {"timeout_s": DEADLINE_S, "dial_timeout_s": DEADLINE_S}
#: So long that no renewal counts as a request, and every lease is fresh.
TTL_S = 100_000
FIRST_RENEWAL = "kvclient._services.lease._FIRST_RENEWAL_S"


@pytest.fixture(autouse=True)
def _every_lock_is_short_and_repeated(monkeypatch):
    monkeypatch.setattr(FIRST_RENEWAL, 10 * DEADLINE_S)
    monkeypatch.setattr(spares, "SPARE_S", 10 * DEADLINE_S)


@pytest.fixture
def kv(single):
    with sync.Client(single.endpoints, **PATIENT) as connected:
        yield connected


@pytest.fixture
def lives(single):
    return lambda lease: int(single[0].post("/v3/lease/timetolive", {"ID": str(lease)}).get("TTL", 0)) > 0


def lease_of(lock):
    return int(lock.held_condition.key.rpartition(b"/")[2], 16)


def take(kv, name, ttl_s=TTL_S):
    with kv.lock(name, ttl_s=ttl_s) as lock:
        return lease_of(lock)


def spare(kv, name):
    take(kv, name)
    return take(kv, name)


def test_the_second_lock_leaves_its_lease_until_the_client_closes(single, kv, space, lives):
    with sync.Client(single.endpoints, **PATIENT) as own:
        first, *later = (take(own, f"{space}{number}") for number in range(4))
        assert (lives(first), len(set(later)), lives(later[0])) == (False, 1, True)
        assert kv.get_keys(space) == []
        assert take(own, space, TTL_S + 1) != later[0]
    assert not lives(later[0])


def test_an_unused_lease_is_revoked(kv, space, lives, monkeypatch):
    monkeypatch.setattr(spares.Spares, "note_release", lambda _: True)
    monkeypatch.setattr(spares, "SPARE_S", 0.01)
    lease = take(kv, space)
    wait_until(lambda: not lives(lease))


def test_an_old_lease_is_not_reused(kv, space, lives, monkeypatch):
    old = spare(kv, space)
    monkeypatch.setattr(spares, "FRESH_SHARE", 1)
    assert take(kv, space) != old
    wait_until(lambda: not lives(old))


def test_a_lease_that_was_revoked_while_idle_is_replaced(single, kv, space, caplog):
    lease = spare(kv, space)
    single[0].post("/v3/lease/revoke", {"ID": str(lease)})
    assert take(kv, space) != lease
    assert "lost" not in caplog.text


@pytest.mark.parametrize("timeout_s", [None, 0])
def test_a_lease_that_runs_out_while_the_cluster_stalls_is_replaced(
    kv, space, lives, caplog, monkeypatch, timeout_s
):
    lease, join, losses = spare(kv, space), former_places.join, []
    (session,) = spares.spares_of(kv._client)._idle

    async def stalled_join(*arguments):
        session._expires_s = 0
        return await join(*arguments)

    monkeypatch.setattr(former_places, "join", stalled_join)
    with kv.lock(space, ttl_s=TTL_S, timeout_s=timeout_s, on_lost=lambda: losses.append(1)) as lock:
        assert (lock.is_lost, lock.owned(), lives(lease)) == (False, True, False)
    assert (losses, "lost" in caplog.text) == ([], False)


@pytest.mark.parametrize("loss", ["key", "lease"])
def test_a_loss_is_reported_and_the_next_lock_is_sound(single, kv, space, loss):
    lease, lock = spare(kv, space), kv.lock(space, ttl_s=TTL_S)
    lock.acquire()
    assert lease_of(lock) == lease
    kv.delete_prefix(space) if loss == "key" else single[0].post("/v3/lease/revoke", {"ID": str(lease)})
    with pytest.raises(LockLostError):
        lock.release()
    assert lock.is_lost
    assert take(kv, space) != lease


def test_an_earlier_lock_cannot_touch_the_next(kv, space):
    spare(kv, space)
    with kv.lock(space, ttl_s=TTL_S) as earlier:
        condition, holder = earlier.held_condition, earlier._current()
    with kv.lock(space, ttl_s=TTL_S) as later:
        assert later.held_condition.key == condition.key
        assert later.revision > earlier.revision
        assert not kv.txn([condition]).succeeded
        earlier._end(holder)  # as a second thread that releases at the same time
        assert later.owned()


async def test_the_slower_of_two_releases_cannot_touch_the_next_lock(single, space, monkeypatch):
    async with aio.Client(single.endpoints, **PATIENT) as own:
        async with own.lock(space, ttl_s=TTL_S):
            pass
        earlier = own.lock(space, ttl_s=TTL_S)
        await earlier.acquire()
        find, may_go_on, reads = tenure.find, asyncio.Event(), itertools.count()

        async def find_late_the_second_time(*arguments):
            if next(reads) == 1:
                await may_go_on.wait()
            return await find(*arguments)

        monkeypatch.setattr(tenure, "find", find_late_the_second_time)
        holder = earlier._current()
        faster, slower = (asyncio.create_task(earlier._end(holder)) for _ in range(2))  # as two threads do
        assert await faster
        monkeypatch.setattr(tenure, "find", find)
        async with own.lock(space, ttl_s=TTL_S) as later:
            may_go_on.set()
            await slower
            assert await later.owned()


@pytest.mark.parametrize("moment", ["before", "after", "late"])
@pytest.mark.parametrize(
    "number", range(6, 11), ids=["check", "release", "acquire", "next-check", "next-release"]
)
def test_a_lost_request_or_answer_leaves_no_key_and_is_no_loss(
    single, kv, space, number, moment, monkeypatch
):
    monkeypatch.setattr("kvclient._recipes.tenure._WATCH_AFTER_S", DEADLINE_S)
    port = int(single.endpoints[0].rpartition(":")[2])
    with FaultyRelay(port, number, moment) as relay, sync.Client(relay.endpoint, **PATIENT) as own:
        for _ in range(3):
            take(own, space)
            assert kv.get_keys(space) == []
        assert relay.was_reached
        with own.lock(space, ttl_s=TTL_S) as lock:
            relay.deliver()
            assert lock.owned()
        assert kv.get_keys(space) == []


@pytest.mark.parametrize("moment", ["before", "after"])
def test_a_lost_request_or_answer_hides_no_loss(single, kv, space, moment, monkeypatch):
    monkeypatch.setattr("kvclient._recipes.tenure._WATCH_AFTER_S", DEADLINE_S)
    port = int(single.endpoints[0].rpartition(":")[2])
    with FaultyRelay(port, 6, moment) as relay, sync.Client(relay.endpoint, **PATIENT) as own:
        take(own, space)
        with pytest.raises(LockLostError), own.lock(space, ttl_s=TTL_S):
            kv.delete_prefix(space)
        assert relay.was_reached


async def test_tasks_never_share_a_lease_and_a_closing_client_leaves_none(single, space, lives):
    held, seen = set(), set()

    async def work(name):
        for _ in range(5):
            async with client.lock(space + name, ttl_s=TTL_S) as lock:
                lease = lease_of(lock)
                assert lease not in held
                held.add(lease)
                seen.add(lease)
                await client.get(space)
                held.remove(lease)

    async with aio.Client(single.endpoints, **PATIENT) as client:
        await asyncio.gather(*map(work, "aabc"))
        lock = client.lock(space, ttl_s=TTL_S)
        await lock.acquire()
        release = asyncio.create_task(lock.release())
        await asyncio.sleep(0)
    await release
    assert len(seen) <= 5
    assert not any(map(lives, seen))


@pytest.mark.parametrize("ending", ["closed", "stopped", "cancelled"])
def test_a_lock_in_a_new_event_loop_renews_the_spare_lease(single, space, lives, ending, monkeypatch):
    client, granted = aio.Client(single.endpoints, **PATIENT), {}

    async def job(is_long=False):
        async with client.lock(space, ttl_s=TTL_S) as lock:
            session = lock._current().session
            expires_s = granted.setdefault(session, session._expires_s)
            async with asyncio.timeout(DEADLINE_S):
                while is_long and session._expires_s == expires_s:
                    await asyncio.sleep(0.01)
            return lease_of(lock)

    def in_new_loop(work):
        if ending == "cancelled":
            return asyncio.run(work)
        loop = asyncio.new_event_loop()
        loops.callback(loop.close)
        result = loop.run_until_complete(work)
        assert not asyncio.all_tasks(loop) & tasks._background
        if ending == "closed":
            loop.close()
        return result

    with ExitStack() as loops:
        _, lease, same = (in_new_loop(job()) for _ in range(3))
        monkeypatch.setattr(FIRST_RENEWAL, 0.01)
        assert lease == same == in_new_loop(job(is_long=True))
        assert not lives(lease)  # Only a short lock leaves its lease.
        in_new_loop(client.close())


PROGRAM = f"""
import os, sys
from kvclient import sync
from kvclient._recipes import spares
from kvclient._services import lease

spares.SPARE_S = lease._FIRST_RENEWAL_S = 1000
kv = sync.Client(sys.argv[1], **{PATIENT})

def take():
    with kv.lock(sys.argv[2], ttl_s={TTL_S}) as lock:
        return lock.held_condition.key

take()
key = take()
"""


def run(single, space, ending):
    command = [sys.executable, "-c", PROGRAM + ending, single.endpoints[0], space]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
    assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr


def test_a_forked_child_neither_uses_nor_revokes_its_parents_lease(single, space):
    ending = """
if not os.fork():
    keys = take(), take(), take()
    kv.close()
    os._exit(key in keys or keys[1] != keys[2])
assert os.wait()[1] == 0
assert take() == key
kv.close()
"""
    run(single, space, ending)


@pytest.mark.parametrize("ending", ["", "os._exit(0)"], ids=["exit", "crash"])
def test_a_process_that_ends_with_a_spare_lease_delays_nobody(single, kv, space, ending):
    run(single, space, ending)
    with kv.lock(space, timeout_s=0) as lock:
        assert lock.owned()
