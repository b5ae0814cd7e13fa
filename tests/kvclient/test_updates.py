"""How updates take turns, and where their receipts go."""

import asyncio
import itertools
import json
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from unittest.mock import Mock

import pytest
from kvclient import Credentials, KvClientError, NoSpaceError, PermissionDeniedError, aio, methods, sync
from kvclient._recipes.receipts import Receipts
from kvnode.pb.rpc_pb2 import NOSPACE, AlarmRequest
from kvtest.commands import call_kvctl
from kvtest.faulty_relay import FaultyRelay
from kvtest.processes import PATIENT_FLAGS, ClusterProcesses
from kvtest.waiting import DEADLINE_S


def plus_one(old):
    return str(int(old.text) + 1 if old else 1)


@pytest.fixture(params=["in the caller's thread", "on the loop"])
def kv(single, request, monkeypatch):
    """Run both ways.  Otherwise the signal handler of pytest's timeout would always choose the loop."""
    if request.param != "on the loop":
        monkeypatch.setattr("kvclient.sync._host._SIGNALS", ())
    with sync.Client(single.endpoints) as client:
        yield client


@pytest.fixture
def long_turns(monkeypatch):
    monkeypatch.setattr("kvclient._recipes.update._MAX_TURN_S", DEADLINE_S)


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    """The user u may write some prefixes."""
    flags = PATIENT_FLAGS | {"bcrypt-cost": "4"}
    with ClusterProcesses(tmp_path_factory.mktemp("secured"), flags=flags) as cluster:
        lines = "user add root:x,user grant-role root root,user add u:x,role add r,user grant-role u r"
        keys = ("/shop/ --prefix", "cut- --prefix", "own/ --prefix", "q/ --prefix")
        for line in (
            *lines.split(","),
            *(f"role grant-permission r readwrite {key}" for key in keys),
            "auth enable",
        ):
            assert call_kvctl(cluster.endpoints, *line.split()).code == 0
        yield cluster


@pytest.fixture
def tenant(secured, tmp_path, monkeypatch):
    """Mounts a Secret, and returns a client for it."""

    def connect(prefix, endpoint=secured.endpoints[0]):
        entries = {
            "endpoints": endpoint,
            "username": "u",
            "password": "x",
            "KVCLUSTER_RECEIPTS_UNDER": prefix,
        }
        for name, text in entries.items():
            (tmp_path / name).write_text(text)
        return stack.enter_context(sync.Client.from_env(timeout_s=DEADLINE_S))

    monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(tmp_path))
    with ExitStack() as stack:
        yield connect


async def test_tasks_need_one_try_each_and_share_a_receipt(client, space, long_turns):
    tries = []

    async def change(old):
        tries.append(old)
        await asyncio.sleep(0)
        return {key: plus_one(record) for key, record in old.items()}

    keys = [space + "a", space + "b"]
    updates = (client.update_many(keys[::step], change, receipts=space + "r/") for step in (1, -1) * 25)
    await asyncio.gather(*updates)
    assert (len(tries), (await client.get(keys[0])).text, await client.count_prefix(space)) == (50, "50", 3)


def test_threads_need_one_try_each_also_if_functions_raise(kv, space, long_turns):
    tries = itertools.count()

    def change(old):
        if next(tries) % 2:
            raise LookupError
        return plus_one(old)

    with ThreadPoolExecutor(10) as threads:
        for _ in range(40):
            threads.submit(kv.update, space, change, receipts=space + "r/")
    assert (next(tries), kv.get(space).text, kv.count_prefix(space + "r/")) == (40, "20", 1)


def test_a_function_may_wait_for_another_update_of_its_key(kv, space):
    both = threading.Barrier(2, timeout=DEADLINE_S)

    def change(old):
        if not old:
            both.wait()
        return plus_one(old)

    with ThreadPoolExecutor() as threads:
        assert {record.text for record in threads.map(kv.update, [space] * 2, [change] * 2)} == {"1", "2"}


async def test_cancelled_updates_leave_the_queue_and_no_more_receipts(client, space, long_turns):
    for turns in range(20):
        tasks = [asyncio.create_task(client.update(space, plus_one, receipts=space + "r/")) for _ in "12"]
        for _ in range(turns * 5):
            await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
        await client.update(space, plus_one, receipts=space + "r/", timeout_s=3600)
    assert await client.count_prefix(space + "r/") == 1


def test_only_a_new_key_gets_the_ttl(kv, space):
    first = kv.update(space, plus_one, ttl_s=600)
    assert first == kv.get(space)
    assert 0 != first.lease_id == kv.update(space, plus_one, ttl_s=5).lease_id == kv.get(space).lease_id
    kv.put(space, "1")
    assert kv.update(space, plus_one, ttl_s=5).lease_id == kv.get(space).lease_id == 0
    with pytest.raises(ValueError, match="at least 1 second"):
        kv.update(space, plus_one, ttl_s=0)


def test_the_largest_transaction_needs_no_room_for_a_receipt(kv, space):
    kv.update_many([f"{space}{number}" for number in range(128)], lambda old: dict.fromkeys(old, ""))
    assert kv.count_prefix(space) == 128


async def test_an_update_works_at_a_quota_and_deletes_from_a_full_store(tmp_path):
    with ClusterProcesses(tmp_path) as cluster:
        async with aio.Client(cluster.endpoints) as old, aio.Client(cluster.endpoints) as new:
            await old.quotas.set("q/", max_keys=2)
            for key in "q/a", "q/b", "q/a":
                await old.update(key, plus_one, receipts="q/r/")
            await old.call(
                methods.ALARM, AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=1, alarm=NOSPACE)
            )
            for client, key in (old, "q/a"), (new, "q/b"):
                assert await client.update(key, lambda _: None)
                with pytest.raises(NoSpaceError):
                    await client.update(key, lambda _: "more")
                assert await client.update(key, lambda _: aio.DELETE) is await client.get(key) is None


def test_views_and_exports_have_receipts_only_if_asked_for(kv, kvctl, space):
    kv.update(space, plus_one)
    for prefix in "k", "kvclient-receipts/":
        with kv.view(prefix) as view:
            shown = str(list(view.state.values())), str(kvctl("export", prefix, "--include-leased").stdout)
        assert ["kvclient-receipts/" in text for text in shown] == [prefix != "k"] * 2


def test_a_user_does_not_see_the_receipts_in_its_prefix(secured, tenant, caplog):
    user = tenant("/shop/")
    keys = ["/shop/deep/n", "/shop/über"]
    with user.view("/shop/") as view, user.watch_prefix("/shop/") as changes:
        records = [user.update(key, plus_one) for key in keys]
        assert [next(changes).record for _ in keys] == records
        assert list(view.wait(lambda state: "über" in state).values()) == records
    assert len(user.get_prefix("/shop/~kvclient-receipts/")) == 1
    assert user.get_prefix("/shop/") == user.get_prefix("/shop/", limit=2) == records
    assert user.get_range("/shop/", "/shop/ü", reverse=True, limit=1) == records[:1]
    exported = json.loads(
        call_kvctl(secured.endpoints, "--user=u:x", "export", "/shop/", "--include-leased").stdout
    )
    assert user.get_keys("/shop/") == list(exported) == keys
    assert (user.count_prefix("/shop/"), user.delete_prefix("/shop/"), caplog.text) == (2, 2, "")


def test_a_user_with_one_prefix_survives_each_lost_answer(secured, tenant):
    for number in itertools.count():
        with (
            FaultyRelay(secured[0].port, number, "after") as relay,
            tenant("cut-", relay.endpoint) as cut,
        ):
            assert cut.update("cut-n", plus_one).text == cut.get("cut-n").text == str(number + 1)
        if not relay.was_reached:
            break


def test_recipes_need_only_their_own_keys(tenant, caplog):
    user = tenant("")
    with user.view("own/") as view, user.registration("own/me", ""):
        user.update("own/n", plus_one, receipts="own/receipts/")
        view.wait(lambda state: len(state) == 3, timeout_s=DEADLINE_S)
    assert [user.update("own/n", plus_one).text for _ in "12"] == ["2", "3"]
    assert not user.get_keys("own/~kvclient-receipts/")
    assert caplog.text.count("receipts=") == 1
    with pytest.raises(PermissionDeniedError):
        user.update("own/n", plus_one, receipts="b/")
    with pytest.raises(KvClientError, match="permission denied"):
        user.view("b/")


def test_receipts_leave_a_quota_to_its_user(secured, tenant):
    with sync.Client(secured.endpoints, credentials=Credentials("root", "x")) as root:
        root.quotas.set("q/", max_keys=2)
    user, job = tenant("q/"), tenant("q/")
    with job:
        job.update("q/a", plus_one)
    assert not user.get_keys("q/~kvclient-receipts/")
    with job:
        job.update("q/a", plus_one)
        assert (user.update("q/b", plus_one).text, job.update("q/a", plus_one).text) == ("1", "3")


def test_a_deleted_receipt_does_not_double_an_update(single, kv, space):
    def delete_and_cut():
        kv.delete_prefix(space + "r/")
        raise ConnectionResetError

    with FaultyRelay(single[0].port, 4, "after", delete_and_cut) as relay, sync.Client(relay.endpoint) as cut:
        cut.update(space, plus_one, receipts=space + "r/")
        with pytest.raises(KvClientError, match="deleted its receipt") as caught:
            cut.update(space, plus_one, receipts=space + "r/")
    assert (caught.value.is_maybe_applied, kv.get(space).text) == (True, "2")


async def test_slow_functions_that_change_nothing_run_together(client, space, long_turns, monkeypatch):
    monkeypatch.setattr("kvclient._recipes.update._SLOW_FRACTION", 0)
    rest = asyncio.Barrier(3)

    async def meet(_):
        await rest.wait()

    updates = (client.update(space, function, timeout_s=3600) for function in (lambda _: None, *[meet] * 3))
    assert await asyncio.wait_for(asyncio.gather(*updates), DEADLINE_S) == [None] * 4


@pytest.mark.parametrize("needed", ["lease", "login"])
async def test_callers_do_not_time_out_one_after_another(monkeypatch, needed):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint, login = f"127.0.0.1:{silent.getsockname()[1]}", Credentials("a", "b")
        async with aio.Client(endpoint, timeout_s=0.1, dial_timeout_s=0.1, credentials=login) as client:
            tokens, receipts = client._connections.tokens, Receipts()
            service, method, call = {
                "lease": (client.lease, "grant", lambda: receipts.take(client)),
                "login": (tokens, "authenticate", tokens.current),
            }[needed]
            monkeypatch.setattr(service, method, request := Mock(wraps=getattr(service, method)))
            for requests in 2, 4:  # one for the first caller, and one for all that came during it
                errors = await asyncio.gather(*(call() for _ in range(9)), return_exceptions=True)
                assert all(isinstance(error, KvClientError) for error in errors)
                assert request.call_count == requests
