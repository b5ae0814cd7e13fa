"""Views, registrations and updates. test_faults.py cuts each of their requests."""

import asyncio
import pickle
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from kvclient import ClientClosedError, KvClientError, sync
from kvclient.txn import compare_value, op_delete, op_get, op_put
from kvtest.commands import call_kvctl
from kvtest.faulty_relay import FaultyRelay
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until, wait_until

PATIENT = {"timeout_s": DEADLINE_S, "dial_timeout_s": DEADLINE_S}


@pytest.fixture
def kv(single):
    with sync.Client(single.endpoints, **PATIENT) as client:
        yield client


def plus_one(old):
    return str(int(old.text) + 1 if old else 1)


def test_a_view_shows_whole_revisions(kv, space):
    kv.txn(success=[op_put(f"{space}{number:03}", "old") for number in range(100)])
    told = []
    with kv.view(space, callback=told.append) as view:
        first = next(states := iter(view))
        revision = kv.txn(success=[op_put(space + "000", "new"), op_delete(space + "001")]).header.revision
        second = next(states)
        assert (len(first), first.text("000"), second.revision) == (100, "old", revision)
        assert list(second.values()) == kv.get_prefix(space)
        changes = [(one.is_deletion, one.previous.text) for one in second.changes_since(first)]
        assert changes == [(False, "old"), (True, "old")]
        assert pickle.loads(pickle.dumps(second)) == second
        wait_until(lambda: told[-1:] == [second])
        with pytest.raises(TimeoutError):
            view.wait(lambda state: "001" in state, timeout_s=0)
    assert (list(states), view.state.is_stale) == ([], True)
    with pytest.raises(ClientClosedError):
        view.wait(bool)


def test_reading_a_state_makes_no_difference_to_another(kv, space):
    for name in b"a", b"\xff", b"gone":
        kv.put(space.encode() + name, name)
    with kv.view(space) as one, kv.view(space) as other:
        read, unread = one.state, other.state
        assert list(read.values()) == sorted(kv.get_prefix(space), key=lambda record: record.key)
        assert not read._differs_from(unread)
        assert unread.changes_since(read) == []
    with kv.view(space) as before:
        earlier = before.state
    kv.txn(success=[op_delete(space + "gone"), op_put(space + "a", "new")])
    with kv.view(space) as after:
        assert after.state._differs_from(earlier)
        changes = [(one.record.value, one.previous.value) for one in after.state.changes_since(earlier)]
    assert changes == [(b"new", b"a"), (b"", b"gone")]


async def test_a_quiet_view_keeps_up_and_ends_with_its_client(client, space):
    view = client.view(space, stale_after_s=1)
    with pytest.raises(RuntimeError, match="async with"):
        await view.wait(bool)
    async with view:
        revision = await client.put("elsewhere", "")
        await until(lambda: view.state.revision >= revision and not view.state.is_stale)
        await client.close()
        assert not any([state async for state in view])
        assert view.state.is_stale


@pytest.mark.parametrize("is_restored", [False, True])
def test_recipes_recover_from_a_compaction_and_a_restore(tmp_path, is_restored):
    with (
        ClusterProcesses(tmp_path) as cluster,
        sync.Client(cluster.endpoints, **PATIENT) as kv,
        kv.view("a/", stale_after_s=1) as view,
    ):
        member = cluster[0]
        if is_restored:
            cluster.stop()
            shutil.copytree(member.data_dir, tmp_path / "copy")
            cluster.start()
        with kv.registration("a/me", "", ttl_s=600):
            kv.update("a/n", plus_one)
            wait_until(lambda: "n" in view.state)
            cluster.stop()
            wait_until(lambda: view.state.is_stale)
            if is_restored:
                member.wipe()
                (tmp_path / "copy").rename(member.data_dir)
            # The member moves on where the view can't see it.
            hidden = ClusterProcesses(tmp_path)
            with hidden, sync.Client(hidden.endpoints, **PATIENT) as other:
                revision = max(other.put(f"a/{number}", "") for number in range(5))
                assert is_restored or call_kvctl(hidden.endpoints, "compaction", str(revision)).code == 0
            cluster.start()
            wanted = {*"01234", "me", *"n" * (not is_restored)}
            wait_until(lambda: set(view.state) == wanted and not view.state.is_stale)
            assert kv.update("a/n", plus_one).text == ("1" if is_restored else "2")


async def test_a_registration_comes_back_with_its_last_value(client, space):
    async with client.registration(space, "starting", ttl_s=600) as first:
        await client.put(space, "ready")

        async def leased():
            return (found := await client.get(space)) and found.lease_id and found

        await client.lease.revoke((await until(leased)).lease_id)
        assert (await until(leased)).text == "ready"
        await client.delete(space)
        await until(leased)
        async with client.registration(space, "successor", ttl_s=600):
            await until(lambda: not first.is_registered)
            assert (await client.get(space)).text == "successor"
        assert (await until(leased)).text == "ready"
        await until(lambda: first.is_registered)
    assert (await client.get(space), first.is_registered) == (None, False)


@pytest.mark.nightly
async def test_a_registration_outlives_a_pause_longer_than_its_ttl(client, kv, space):
    async with client.registration(space, "", ttl_s=2) as registration:
        wait_until(lambda: not kv.get(space))  # blocks the event loop
        assert not registration.is_registered
        await until(lambda: registration.is_registered and kv.get(space))


@pytest.mark.costly
@pytest.mark.impatient
def test_an_outage_warns_of_the_registration_and_not_of_its_lease(tmp_path, caplog):
    with (
        ClusterProcesses(tmp_path) as cluster,
        sync.Client(cluster.endpoints, **PATIENT) as kv,
        kv.registration("me", "", ttl_s=2) as registration,
    ):
        cluster.stop()
        wait_until(lambda: "the registration 'me' was lost" in caplog.text)
        cluster.start()
        wait_until(lambda: registration.is_registered)
    assert "its keys with it" not in caplog.text


async def test_tasks_count_exactly(client, space):
    async def change(old):
        return plus_one(old)

    records = await asyncio.gather(*(client.update(space, change) for _ in range(12)))
    assert sorted(int(record.text) for record in records) == list(range(1, 13))


def test_an_update_keeps_leases_and_writes_all_or_nothing(kv, space):
    a, b = space + "a", space + "b"
    kv.put(a, "1", ttl_s=600)
    assert kv.get(a).lease_id == kv.update(a, plus_one).lease_id == kv.get(a).lease_id
    assert kv.update(a, plus_one) == kv.update(a, lambda _: None) == kv.get(a)
    for result, error in ({a: "", "other": ""}, ValueError), ({a: "", b: 1}, TypeError), ("", TypeError):
        with pytest.raises(error):
            kv.update_many([a, b], lambda _, result=result: result)
    assert kv.update_many([a, b], lambda old: {a: sync.DELETE, b: old[a].value}) == {a: None, b: kv.get(b)}
    assert (kv.get(a), kv.get(b).text, kv.count_prefix(space)) == (None, "3", 1)
    with pytest.raises(KvClientError, match="not applied") as lost:
        kv.update(a, lambda _: str(kv.put(a, "rival")), timeout_s=0)
    assert lost.value.is_temporary


def test_a_rivals_equal_value_is_not_taken_for_the_lost_write(single, kv, space):
    def change(old):
        kv.compare_and_swap(space, None, "1")
        return plus_one(old)

    with FaultyRelay(single[0].port, 2, "late") as relay, sync.Client(relay.endpoint, **PATIENT) as cut:
        assert cut.update(space, change).text == "2"
        kv.delete(space)  # The lost request's own comparison holds again.
        relay.deliver()
        assert kv.get(space) is None


def test_without_a_receipt_an_update_says_what_it_cannot_know(single, kv, space):
    kv.put(space, "0")
    with FaultyRelay(single[0].port, 1, "before") as relay, sync.Client(relay.endpoint, **PATIENT) as cut:
        assert cut.update(space, plus_one, receipts=None).text == "1"
    with FaultyRelay(single[0].port, 1, "after") as relay, sync.Client(relay.endpoint, **PATIENT) as cut:
        with pytest.raises(KvClientError, match="can't tell") as caught:
            cut.update(space, plus_one, receipts=None)
        assert (caught.value.is_maybe_applied, kv.get(space).text) == (True, "2")


def test_recipes_work_after_a_fork(single, space):
    program = Path(__file__).parent / "programs/forked_recipes.py"
    assert subprocess.call([sys.executable, program, single.endpoints[0], space, str(DEADLINE_S)]) == 0


def test_reads_and_previous_values(kv, space):
    a, b, c = (space + name for name in "abc")
    revision = min(kv.put(key, "old") for key in (a, b, c))
    assert (kv.get_keys(space, limit=2), kv.count_prefix(space)) == ([a, b], 3)
    assert kv.get_prefix(space, revision=revision) == kv.get_range(a, limit=1) == [kv.get(a)]
    assert [record.key for record in kv.get_range(a, c, reverse=True)] == [b, a]
    with kv.watch_prefix(space, prev_kv=True) as changes:
        replaced = [kv.get_and_put(a, "new"), kv.get_and_delete(a), kv.get_and_put(a, "")]
        assert [next(changes).previous for _ in replaced] == replaced
        assert [record and record.text for record in replaced] == ["old", "new", None]


async def test_a_transaction_is_true_only_if_its_comparisons_held(kv, client, space):
    kv.put(space, "taken")
    for value, holds in ("taken", True), ("free", False):
        parts = [compare_value(space, "=", value)], [op_get(space)], [op_get(space)]
        for result in kv.txn(*parts), await client.txn(*parts):
            assert bool(result) is result.succeeded is holds
            assert result.responses[0].response_range.kvs[0].value == b"taken"


async def test_none_is_no_value_but_empty_text_is(kv, client, space):
    kv.put(space, "kept")
    for write in kv.put, kv.get_and_put, kv.registration, op_put, partial(kv.compare_and_swap, space):
        with pytest.raises(TypeError, match="a value must be str or bytes, not NoneType"):
            write(space, None)
    with pytest.raises(TypeError, match="not NoneType"):
        await client.put(space, None)
    assert kv.update(space, lambda _: None).text == "kept"
    assert kv.get_and_put(space, "").text == "kept"
    await client.put(space, "")
    assert kv.get(space).text == ""
