"""A busy synchronous client calls from the caller's thread, and keeps all its promises there."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from unittest import mock

import pytest
from kvclient import ClientClosedError, Credentials, KvClientError, LeaseNotFoundError, TlsConfig
from kvclient.sync import Client
from kvtest.certificates import TestAuthority
from kvtest.commands import call_kvctl
from kvtest.faulty_relay import FaultyRelay
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until


@pytest.fixture(autouse=True)
def stays_open(monkeypatch):
    monkeypatch.setattr("kvclient._transport.blocking._ENABLED_FOR_S", 3600)


def warm_up(kv):
    def is_direct():
        with mock.patch.object(kv._thread, "run", wraps=kv._thread.run) as run:
            kv.get("k")
        return not run.called

    wait_until(is_direct, what="calls bypass the client's thread")


@contextmanager
def fault_at_next_call(single, moment, instead=None, **options):
    with (
        FaultyRelay(single[0].port, -1, moment, instead) as relay,
        # On a busy machine, a slow read moves the client to the second endpoint. So that is the relay too.
        Client([relay.endpoint, relay.endpoint.replace("127.0.0.1", "localhost")], **options) as kv,
    ):
        warm_up(kv)
        relay._number = next(relay._numbers) + 1
        yield kv
        assert relay.was_reached


@pytest.mark.parametrize("moment", ["before", "after"])
def test_after_a_cut_a_read_is_repeated_and_a_write_is_not(single, space, moment):
    with fault_at_next_call(single, moment) as kv:
        with pytest.raises(KvClientError) as caught:
            kv.put(space, "")
        assert caught.value.is_maybe_applied
        kv.put(space, "")
    with fault_at_next_call(single, moment) as kv:
        assert kv.get(space).version == (2 if moment == "after" else 1)


def plus_one(old):
    return str(int(old.text) + 1 if old else 1)


def test_a_lone_update_needs_no_other_thread(single, space):
    # In a worker, because pytest's timeout is a signal handler.
    with Client(single.endpoints, timeout_s=DEADLINE_S) as kv, ThreadPoolExecutor() as pool:

        def is_direct():
            with mock.patch.object(kv._thread.loop, "call_soon_threadsafe", wraps=wake) as woken:
                pool.submit(kv.update, space, plus_one).result()
            return not woken.called

        warm_up(kv)
        wake = kv._thread.loop.call_soon_threadsafe
        wait_until(is_direct, what="an update bypasses the client's thread")


@pytest.mark.parametrize("moment", ["before", "after"])
@pytest.mark.parametrize("request_number", [1, 2], ids=["read", "write"])
def test_an_update_is_applied_once_after_a_cut(single, space, moment, request_number):
    with (
        FaultyRelay(single[0].port, -1, moment) as relay,
        Client(relay.endpoint, timeout_s=DEADLINE_S) as kv,
        ThreadPoolExecutor() as pool,
    ):
        kv.update(space, plus_one)
        warm_up(kv)
        relay._number = next(relay._numbers) + request_number
        assert pool.submit(kv.update, space, plus_one).result().text == kv.get(space).text == "2"
        assert relay.was_reached


@contextmanager
def signal_at_next_update(single, key, moment, handler):
    """Yield a client whose next update is interrupted by ``handler(client)`` while it writes."""

    def handle(*_):
        handled.set()
        handler(kv)

    def interrupt():
        signal.pthread_kill(threading.main_thread().ident, signal.SIGURG)
        handled.wait(DEADLINE_S)

    handled = threading.Event()
    signal.signal(signal.SIGURG, handle)
    try:
        with (
            FaultyRelay(single[0].port, -1, moment, interrupt) as relay,
            Client(relay.endpoint, timeout_s=DEADLINE_S) as kv,
        ):
            kv.update(key, plus_one)
            warm_up(kv)
            relay._number = next(relay._numbers) + 2
            yield kv
            assert handled.is_set()
    finally:
        signal.signal(signal.SIGURG, signal.SIG_DFL)


@pytest.mark.parametrize("has_conflict", [False, True], ids=["written", "conflict"])
def test_a_signal_handler_can_wait_for_an_update_of_the_same_key(single, space, has_conflict):
    def wait_for_worker(kv):
        with ThreadPoolExecutor() as pool:
            waits.append(pool.submit(kv.update, space, plus_one, timeout_s=2 * DEADLINE_S))
            waits[0].result(DEADLINE_S)

    def change(old):
        if has_conflict and not waits:
            other.put(space, old.value)
        return plus_one(old)

    waits = []
    with (
        Client(single.endpoints) as other,
        signal_at_next_update(single, space, "before", wait_for_worker) as kv,
    ):
        kv.update(space, change)
        assert kv.get(space).text == "3"


def test_the_error_of_a_signal_handler_does_not_repeat_an_update(single, space):
    def fail(kv):
        kv.put(space, "", lease_id=1)

    with signal_at_next_update(single, space, "after", fail) as kv:
        with pytest.raises(LeaseNotFoundError):
            kv.update(space, plus_one)
        assert kv.get(space).text == "2"


def test_a_finalizer_does_not_queue_behind_the_update_that_it_interrupts(single, space):
    def call(method, request):
        if request.compare and next(writes) == 0:  # The garbage collector may run at any point.
            kv.update(space, plus_one, timeout_s=3600)
        return send(method, request)

    with Client(single.endpoints, timeout_s=DEADLINE_S) as kv, ThreadPoolExecutor() as pool:
        send, writes = kv._thread.call, count()
        with mock.patch.object(kv._thread, "call", call):
            assert pool.submit(kv.update, space, plus_one).result().text == "2"


@pytest.mark.parametrize("is_raised", [True, False], ids=["ctrl-c", "handler waits"])
def test_an_interruption_within_a_lock_of_grpc_does_not_stop_other_threads(single, is_raised):
    def read_in_worker():
        worker = threading.Thread(target=kv.get, args=["k"], daemon=True)
        worker.start()
        worker.join(DEADLINE_S)
        assert not worker.is_alive()

    def leave(condition, *error):
        if threading.get_ident() == threading.main_thread().ident and next(exits) == 0:
            if is_raised:
                raise KeyboardInterrupt
            read_in_worker()
        return release(condition, *error)

    release, exits = threading.Condition.__exit__, count()
    with Client(single.endpoints, timeout_s=DEADLINE_S) as kv:
        warm_up(kv)
        with mock.patch.object(threading.Condition, "__exit__", leave), suppress(KeyboardInterrupt):
            kv.get("k")
        assert next(exits)
        read_in_worker()


def test_a_read_does_not_wait_for_a_silent_connection(single, space):
    thawed = threading.Event()
    with fault_at_next_call(single, "before", thawed.wait, timeout_s=3600) as kv:
        assert kv.get(space) is None
        kv.put(space, "")
    thawed.set()


def test_closing_ends_the_call_of_another_thread(single, space):
    held = threading.Barrier(2, timeout=DEADLINE_S)
    with (
        fault_at_next_call(single, "before", lambda: (held.wait(), held.wait())) as kv,
        ThreadPoolExecutor() as pool,
    ):
        putting = pool.submit(kv.put, space, "")
        held.wait()
        kv.close()
        assert isinstance(putting.exception(), ClientClosedError)
        held.wait()


@pytest.mark.parametrize("error", [KeyboardInterrupt, ClientClosedError])
def test_a_signal_handler_can_end_a_call(single, space, request, error):
    def handle(*_):
        kv.get(space)
        if error is KeyboardInterrupt:
            raise error
        kv.close()

    def interrupt():
        signal.pthread_kill(threading.main_thread().ident, signal.SIGURG)
        thawed.wait()

    thawed = threading.Event()
    signal.signal(signal.SIGURG, handle)
    request.addfinalizer(lambda: signal.signal(signal.SIGURG, signal.SIG_DFL))
    with fault_at_next_call(single, "before", interrupt) as kv, pytest.raises(error):
        kv.put(space, "")
    thawed.set()


@pytest.mark.costly
def test_writes_survive_a_login_and_a_restart_with_tls(tmp_path):
    files = TestAuthority(tmp_path).issue("member")
    tls = TlsConfig(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)
    flags = f"--cacert={files.ca_file}", f"--cert={files.cert_file}", f"--key={files.key_file}"
    with (
        ClusterProcesses(tmp_path, tls=files, flags={"bcrypt-cost": "4"}) as cluster,
        Client(cluster.endpoints, tls=tls, credentials=Credentials("root", "x")) as kv,
    ):
        for line in "user add root:x", "user grant-role root root", "auth enable":
            warm_up(kv)
            assert call_kvctl(cluster.endpoints, *flags, *line.split()).code == 0
            kv.put("k", "")
        cluster.stop()
        cluster.start()
        kv.put("k", "")
        warm_up(kv)
        with pytest.raises(LeaseNotFoundError):
            kv.put("k", "", lease=7)
        assert (kv.get("k").version, kv.delete("k"), kv.delete("k")) == (4, True, False)
