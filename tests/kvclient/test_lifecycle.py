"""Clients, views and registrations: started with or without a block, again, and in forked workers."""

import asyncio
import gc
import subprocess
import sys
from pathlib import Path

import pytest
from kvclient import ClientClosedError, TlsConfig, aio, sync
from kvclient.txn import op_put
from kvtest.certificates import TestAuthority
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until


@pytest.fixture
def other(single):
    with sync.Client(single.endpoints) as client:
        yield client


def test_all_three_start_again(single, other, space):
    kv, told = sync.Client(single.endpoints), []
    view, registration = kv.view(space, callback=told.append), kv.registration(space + "me", "", ttl_s=600)
    watch = kv.watch(space)
    for _ in range(2):
        with kv, view, registration:
            wait_until(lambda: "me" in view and told[-1:] == [view.state])
        assert other.get(space + "me") is None
        with pytest.raises(ClientClosedError):
            kv.get(space)
        for thing in (kv, view, registration) * 2:
            assert thing.start() is thing
        wait_until(lambda: "me" in view and not view.state.is_stale)
        assert (list(watch), "you" in view, view.state.text("you", None)) == ([], False, None)
        kv.close()
        assert (other.get(space + "me"), registration.is_registered) == (None, False)
    with pytest.raises(KeyError):
        view.state.text("you")


def test_all_three_start_again_in_other_event_loops(single, other, space):
    kv, told = aio.Client(single.endpoints), []
    view, registration = kv.view(space, callback=told.append), kv.registration(space + "me", "", ttl_s=600)

    async def use():
        record = await kv.update(space + "me", lambda old: old.text + "+")
        await view.wait(lambda state: state.get("me") == record, timeout_s=DEADLINE_S)
        assert ("me" in view, bool(told)) == (True, True)

    async def with_blocks():
        async with kv, view, registration:
            await use()

    async def without_blocks():
        for thing in kv, view, registration:
            await thing.start()
        await use()
        await kv.close()

    for lifespan in (with_blocks, without_blocks) * 2:
        told.clear()
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:  # leaves pytest's loop alone
            runner.run(lifespan())
        assert other.get(space + "me") is None


def test_a_registered_key_keeps_its_lease_and_goes_with_its_block(other, space, caplog):
    for _ in range(5):
        with other.registration(space, "up", ttl_s=600):
            assert other.get(space, revision=other.put(space, "draining")).lease_id
            assert other.compare_and_swap(space, "draining", "drained")
            other.txn(success=[op_put(space, "detached")])
        assert other.get(space) is None
    other.put(space, "permanent")
    assert (other.get(space).lease_id, caplog.text) == (0, "")


def test_a_registration_refuses_a_second_block_and_warns_if_it_had_none(other, space, caplog):
    with other.registration(space, "") as registration:
        with pytest.raises(RuntimeError, match="in use"), registration:
            pass
        assert registration.is_registered
    del registration
    other.registration(space, "")
    gc.collect()
    assert caplog.text.count(f"{space!r} was never started") == 1


async def test_an_error_at_the_start_reaches_the_caller_as_itself(tmp_path):
    async with aio.Client("127.0.0.1:1", tls=TlsConfig(ca_file=tmp_path / "missing")) as kv:
        for thing in kv.view("a"), kv.registration("a", ""):
            with pytest.raises(FileNotFoundError):
                await thing.start()


@pytest.mark.costly
def test_a_later_error_reaches_the_caller_as_itself_and_a_view_recovers(tmp_path):
    files, ca_file = TestAuthority(tmp_path).issue("member"), tmp_path / "link"
    ca_file.symlink_to(files.ca_file)
    tls = TlsConfig(ca_file=ca_file, cert_file=files.cert_file, key_file=files.key_file)
    with ClusterProcesses(tmp_path, tls=files) as cluster, sync.Client(cluster.endpoints, tls=tls) as kv:
        view, watch = kv.view(""), kv.watch("a", callback=print)
        ca_file.unlink()
        cluster.stop()
        with pytest.raises(FileNotFoundError):
            view.wait(bool, timeout_s=DEADLINE_S)
        wait_until(lambda: watch.error)
        with pytest.raises(FileNotFoundError):
            watch.close()
        ca_file.symlink_to(files.ca_file)
        cluster.start()
        kv.put("a", "")
        wait_until(lambda: "a" in view and view.error is None)


def test_workers_of_all_kinds_of_forks(tmp_path):
    with ClusterProcesses(tmp_path) as cluster, sync.Client(cluster.endpoints) as kv:
        program = Path(__file__).parent / "programs/workers.py"
        arguments = map(str, (cluster.endpoints[0], cluster[0].pid, DEADLINE_S))
        subprocess.run([sys.executable, program, *arguments], check=True)
        assert kv.get_keys("web/") == []


def test_a_fork_waits_for_the_thread_that_shuts_grpc_down():
    """The real thread is too brief to meet on purpose, so the main thread takes its name."""
    program = """
from pathlib import Path
from kvclient._transport.forking import _grpc_ends_within
assert _grpc_ends_within(0)
Path("/proc/self/comm").write_text("grpc_shutdown")
assert not _grpc_ends_within(0)
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_view_comes_back_with_its_client_unless_it_was_closed_itself(other, space):
    view, closed = other.view(space), other.view(space)
    closed.close()
    other.close()
    with other:
        other.put(space + "a", "")
        assert ("a" in view, "a" in closed) == (True, False)


@pytest.mark.nightly
async def test_a_restart_revives_no_lock_or_watch(client, space):
    async with client:
        watch = await client.watch_prefix(space).__aenter__()
        await client.lock(space, ttl_s=2).acquire()
    async with client, client.lock(space, timeout_s=DEADLINE_S):
        assert not [change async for change in watch if change.is_deletion]


async def test_each_start_of_a_registration_waits_for_its_key(client, space):
    async def start():
        return (await registration.start()).is_registered

    registration = client.registration(space, "", ttl_s=600)
    assert await asyncio.gather(start(), start()) == [True, True]
