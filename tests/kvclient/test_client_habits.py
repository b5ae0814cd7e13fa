"""What users of threading.Lock, redis-py and python-etcd3 expect, with and without ``with``."""

import asyncio
import copy
import gc
import pickle
import pkgutil
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from types import SimpleNamespace

import kvclient
import pytest
from kvclient import Client, LockLostError, LockTimeoutError, aio, errors
from kvclient.txn import compare_mod, op_put
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until


@pytest.fixture
def kv(single: ClusterProcesses) -> Iterator[Client]:
    with Client(single.endpoints, timeout_s=DEADLINE_S) as connected:
        yield connected


def test_keys_expire_with_a_ttl_or_a_lease_outside_a_block(kv: Client, space: str) -> None:
    lease = kv.lease(3)
    kv.put(space + "leased", "", lease=lease)
    kv.put(space + "put", "", ttl_s=1)
    assert kv.compare_and_swap(space + "swapped", None, "", ttl_s=1)
    wait_until(lambda: not kv.get_prefix(space), what="the keys expire")
    assert lease.is_lost
    with pytest.raises(kvclient.LeaseNotFoundError):
        lease.refresh()


def test_a_lease_can_be_refreshed_revoked_and_entered_later(kv: Client, space: str) -> None:
    lease = kv.lease(ttl_s=600)
    kv.put(space, "", lease_id=lease.id)
    lease.refresh()
    assert (lease.keys, lease.is_lost) == ([space], False)
    assert 0 < lease.remaining_ttl <= 600
    with lease:
        assert lease.keys == [space]
    assert kv.get(space) is None
    with lease:
        kv.put(space, "", lease_id=lease.id)
        lease.revoke()
        assert kv.get(space) is None


def test_a_lock_has_the_methods_of_other_locks(kv: Client, space: str) -> None:
    mine, other = kv.lock(space), kv.lock(space, timeout_s=0.05)
    for _ in range(2):
        assert not mine.locked()
        assert mine.acquire(timeout=0)
        assert (mine.owned(), other.owned(), other.locked()) == (True, False, True)
        assert not mine.acquire(blocking=False)
        assert not other.acquire()
        assert not other.acquire(timeout=0.01)
        with pytest.raises(LockTimeoutError, match="not released within the timeout"), other:
            pass
        assert len(kv.get_prefix(space)) == 1
        mine.refresh()
        with ThreadPoolExecutor() as threads:
            threads.submit(mine.release).result()
    with pytest.raises(RuntimeError, match="not held"):
        mine.release()


def test_threads_can_share_a_lock_object(kv: Client, space: str) -> None:
    lock = kv.lock(space + "lock")

    def count(_: int) -> None:
        with lock:
            record = kv.get(space + "count")
            kv.put(space + "count", (record.text if record else "") + "x")

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(count, range(8)))
    assert kv.get(space + "count").text == "x" * 8


def test_releasing_a_lost_lock_raises_and_spares_the_next_holder(kv: Client, space: str) -> None:
    lock = kv.lock(space)
    lock.acquire()
    lease_id = kv.get_prefix(space)[0].lease_id
    kv._thread.run(kv._client.lease.revoke(lease_id))
    with ThreadPoolExecutor() as threads:
        assert threads.submit(lock.acquire).result()
    with pytest.raises(LockLostError):
        lock.release()
    assert lock.owned()
    lock.release()


def test_only_one_candidate_wins_outside_a_block(kv: Client, space: str) -> None:
    first, second = kv.election(space), kv.election(space)
    assert first.campaign("first")
    assert not second.campaign("second", timeout_s=0.05)
    first.proclaim("still first")
    assert (first.is_leader, second.is_leader, second.leader().text) == (True, False, "still first")
    first.resign()
    assert second.campaign("second", timeout_s=0)
    assert not first.is_leader
    second.resign()


def test_threads_that_share_an_election_are_one_candidate(kv: Client, space: str) -> None:
    election = kv.election(space)
    with ThreadPoolExecutor(4) as threads:
        assert all(threads.map(lambda _: election.campaign("me", timeout_s=DEADLINE_S), range(4)))
    assert election.is_leader
    assert len(kv.get_prefix(space)) == 1


def test_resigning_ends_a_waiting_campaign(kv: Client, space: str) -> None:
    kv.election(space).campaign("first")
    second = kv.election(space)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(second.campaign, "second", timeout_s=DEADLINE_S)
        wait_until(lambda: second._election.key, what="the second candidate waits")
        second.resign()
        assert isinstance(waiting.exception(), kvclient.NotElectedError)
    assert len(kv.get_prefix(space)) == 1


def test_a_holder_learns_that_its_key_was_deleted(kv: Client, space: str) -> None:
    with (
        kv.lock(space + "lock", ttl_s=6, raise_if_lost=False) as lock,
        kv.election(space + "deleted", ttl_s=6) as election,
    ):
        election.campaign("me")
        kv.delete_prefix(space)
        wait_until(lambda: lock.is_lost and not election.is_leader, what="both notice it")
        assert election.campaign("me again")
        assert election.is_leader


async def test_a_release_that_failed_can_be_repeated(single: ClusterProcesses, space: str) -> None:
    async with aio.Client(single.endpoints, timeout_s=DEADLINE_S) as client, aio.Session(client) as session:
        mutex, election = aio.Mutex(session, space + "lock"), aio.Election(session, space + "election")
        await mutex.lock()
        await election.campaign("me")
        for release in (mutex.unlock, election.resign):
            async with aio.Client(f"unix:///nonexistent/{space}") as session.client:
                with pytest.raises(kvclient.ConnectionFailedError):
                    await release()
            session.client = client
            await release()
        assert not (await client.range(kvclient.prefix(space))).kvs


def test_a_lock_that_waits_for_data_says_so(kv: Client, space: str, caplog: pytest.LogCaptureFixture) -> None:
    kv.put(space + "users/alice", "")
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(kv.lock(space + "users").acquire, timeout=DEADLINE_S)
        wait_until(lambda: "users/alice' is deleted, which never" in caplog.text, what="it warns")
        kv.delete(space + "users/alice")
        assert waiting.result()


def test_an_unused_client_can_be_copied(single: ClusterProcesses, space: str) -> None:
    with copy.deepcopy(Client(single.endpoints, timeout_s=DEADLINE_S)) as kv:
        assert kv.get(space) is None


def test_green_threads_are_refused(kv: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    # The real gevent is no dependency, and would patch the whole test process.
    monkeypatch.setitem(sys.modules, "gevent.monkey", SimpleNamespace(is_module_patched="threading".__eq__))
    with pytest.raises(RuntimeError, match="needs real threads"):
        kv.get("k")


def test_a_dropped_client_ends_its_thread_unless_it_holds_a_lock(
    single: ClusterProcesses, space: str
) -> None:
    before = set(threading.enumerate())

    def started() -> list[threading.Thread]:
        return [thread for thread in set(threading.enumerate()) - before if thread.name == "kvclient"]

    Client(single.endpoints, timeout_s=DEADLINE_S).watch(space)
    gc.collect()
    wait_until(lambda: not started(), what="the thread ends")
    with Client(single.endpoints, timeout_s=DEADLINE_S) as kv:
        kv.lock(space).acquire()
        gc.collect()
        assert kv.lock(space).locked()


async def test_asynchronous_locks_and_elections_start_their_sessions(client: aio.Client, space: str) -> None:
    first, second = aio.Session(client), aio.Session(client)
    with pytest.raises(RuntimeError, match="no lease yet"):
        await client.put(space, "", lease_id=first.lease_id)
    await aio.Mutex(first, space + "lock").lock()
    with pytest.raises(LockTimeoutError):
        await aio.Mutex(second, space + "lock").lock(timeout_s=0.05)
    assert await aio.Election(first, space + "election").campaign("first")
    assert not await aio.Election(second, space + "election").campaign("second", timeout_s=0.05)
    assert await first.close()
    assert await second.close()
    assert (await client.range(kvclient.prefix(space))).count == 0


async def test_tasks_that_share_a_session_exclude_each_other(client: aio.Client, space: str) -> None:
    async def count() -> None:
        async with aio.Mutex(session, space + "lock"):
            record = await client.get(space + "count")
            await client.put(space + "count", (record.value if record else b"") + b"x")

    async with aio.Session(client) as session:
        await asyncio.gather(*(count() for _ in range(4)))
    assert (await client.get(space + "count")).value == b"xxxx"


def test_compare_and_swap_takes_a_value_a_record_or_none(kv: Client, space: str) -> None:
    assert not kv.compare_and_swap(space, "", "1")
    assert kv.compare_and_swap(space, None, "1")
    assert not kv.compare_and_swap(space, None, "2")
    before = kv.get(space)
    assert kv.compare_and_swap(space, "1", "1")
    assert not kv.compare_and_swap(space, before, "2")
    assert kv.compare_and_swap(space, kv.get(space), "3")
    assert kv.get(space).text == "3"


async def test_a_write_that_fails_leaves_no_lease(client: aio.Client, space: str) -> None:
    before = {lease.ID for lease in (await client.lease.list()).leases}
    assert not await client.compare_and_swap(space, "other", "", ttl_s=600)
    with pytest.raises(kvclient.KvClientError):
        await client.put("", "", ttl_s=600)
    assert {lease.ID for lease in (await client.lease.list()).leases} <= before


MISTAKES: dict[str, Callable[[Client], object]] = {
    "sign of a comparison must be one of '=', '!=', '<', '>', not '>='": lambda _: compare_mod("k", ">=", 1),
    "mod_revision to compare with must be an int, not str": lambda _: compare_mod("k", "=", "1"),
    "a value must be str or bytes, not int": lambda kv: kv.put("k", 1),
    "a key must be str or bytes, not NoneType": lambda kv: kv.delete_prefix(None),
    "ttl_s must be at least 1 second": lambda kv: kv.put("k", "", ttl_s=0),
    "ttl_s must be a whole number of seconds, not 0.5": lambda kv: kv.lease(0.5),
    "can't be combined with another lease": lambda kv: kv.put("k", "", ttl_s=1, lease_id=1),
    "lease_id must be the ID of a lease": lambda kv: kv.put("k", "", lease_id="1"),
    "a list of comparisons and two lists of operations": lambda kv: kv.txn([op_put("k")]),
    "for a timeout, write timeout=10": lambda kv: kv.lock("k").acquire(10),
    "can't have a timeout": lambda kv: kv.lock("k").acquire(False, 1),
    "timeout_s must be 0 or more seconds": lambda kv: kv.lock("k", timeout_s=-2),
    "ttl_s, redis-py's timeout": lambda kv: kv.lock("k", timeout=5),
    "a client can't be pickled": lambda kv: pickle.dumps(kv.lock("k")),
    "endpoints must be a str such as": lambda _: Client(2379),
    "credentials must be Credentials": lambda _: Client(credentials=("user", "password")),
    "tls must be a TlsConfig": lambda _: Client(tls=True),
    "session must be a Session": lambda kv: aio.Mutex(kv, "k"),
}


@pytest.mark.parametrize("sentence", MISTAKES)
def test_a_wrong_argument_gets_a_sentence(kv: Client, sentence: str) -> None:
    with pytest.raises((TypeError, ValueError), match=sentence):
        MISTAKES[sentence](kv)


async def test_a_wrong_choice_names_the_right_ones(client: aio.Client) -> None:
    with pytest.raises(ValueError, match="access must be one of 'read'"):
        await client.auth.grant_permission("role", "rw", "k")


def test_every_error_of_the_library_is_exported() -> None:
    for found in pkgutil.walk_packages(kvclient.__path__, "kvclient."):
        if ".follow" in found.name:  # The client's own wheel lacks it.
            continue
        module = import_module(found.name)
        for name in getattr(module, "__all__", ()):
            if name.endswith("Error"):
                assert getattr(kvclient, name) is getattr(module, name)


@pytest.mark.parametrize(
    "error",
    [errors.ClientClosedError(), errors.ForkError(), LockTimeoutError("late", endpoint="there")],
    ids=lambda error: type(error).__name__,
)
def test_errors_can_be_sent_to_other_processes(error: Exception) -> None:
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy)) == (type(error), str(error))
