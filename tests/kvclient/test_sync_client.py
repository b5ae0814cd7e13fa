"""The synchronous client."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from kvclient import Change, Client, ClientClosedError, ConnectionFailedError
from kvclient.errors import NoLeaderError
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until


@pytest.fixture
def kv(single: ClusterProcesses) -> Iterator[Client]:
    with Client(single.endpoints) as connected:
        yield connected


def test_a_value_can_be_read_as_bytes_and_as_text(kv: Client, space: str) -> None:
    revision = kv.put(space + "greeting", "grüß dich")
    record = kv.get(space + "greeting")
    assert record is not None
    assert (record.key, record.text, record.value) == (space + "greeting", "grüß dich", "grüß dich".encode())
    assert record.mod_revision == revision
    assert kv.get(space + "nothing") is None


def test_all_keys_with_a_prefix_can_be_read_and_deleted(kv: Client, space: str) -> None:
    for name in ("a", "b", "c"):
        kv.put(space + name, name)
    assert [record.text for record in kv.get_prefix(space)] == ["a", "b", "c"]
    assert len(kv.get_prefix(space, limit=2)) == 2
    assert kv.delete(space + "a")
    assert not kv.delete(space + "a")
    assert kv.delete_prefix(space) == 2


def test_a_watch_returns_all_changes_since_it_was_created(kv: Client, space: str) -> None:
    with kv.watch_prefix(space) as changes:
        kv.put(space + "x", "1")
        kv.delete(space + "x")
        first, second = next(changes), next(changes)
    assert (first.record.text, first.is_deletion) == ("1", False)
    assert (second.record.key, second.is_deletion) == (space + "x", True)
    assert list(changes) == []  # closed


def test_closing_a_watch_ends_the_loop_that_reads_it(kv: Client, space: str) -> None:
    changes = kv.watch(space + "quiet")
    reader = threading.Thread(target=lambda: list(changes))
    reader.start()
    changes.close()
    reader.join(DEADLINE_S)
    assert not reader.is_alive()


def wait_for_lock(kv: Client, name: str) -> None:
    with kv.lock(name):
        pass


def wait_for_leadership(kv: Client, name: str) -> None:
    with kv.election(name) as candidate:
        candidate.campaign("other")


@pytest.mark.parametrize("wait", [wait_for_lock, wait_for_leadership])
def test_closing_the_client_fails_the_calls_of_other_threads(
    kv: Client, single: ClusterProcesses, space: str, wait: Callable[[Client, str], None]
) -> None:
    """A failed call has also left the queue, so that it doesn't hold up others until its lease expires."""
    with kv.lock(space), Client(single.endpoints) as other, ThreadPoolExecutor() as threads:
        waiting = threads.submit(wait, other, space)
        wait_until(lambda: len(kv.get_prefix(space)) == 2, what="the thread waits")
        other.close()
        with pytest.raises(ClientClosedError):
            waiting.result(DEADLINE_S)
        assert len(kv.get_prefix(space)) == 1
        with pytest.raises(ClientClosedError):
            other.get("k")


def test_closing_the_client_ends_the_watches_of_other_threads(single: ClusterProcesses, space: str) -> None:
    def read(kv: Client) -> list[Change]:
        with kv.watch_prefix(space) as changes:
            kv.put(space + "k", "")
            next(changes)
            is_watching.set()
            return list(changes)

    is_watching = threading.Event()
    with Client(single.endpoints) as kv, ThreadPoolExecutor() as threads:
        reading = threads.submit(read, kv)
        assert is_watching.wait(DEADLINE_S)
        kv.close()
        assert reading.result(DEADLINE_S) == []


def test_a_client_can_be_closed_before_its_watches(
    single: ClusterProcesses, space: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Python ends the generators that are left in random order, so this needs several clients."""
    for _ in range(10):
        with Client(single.endpoints) as kv:
            watch = kv.watch(space + "k")
        assert list(watch) == []
    # grpc itself may log something when it is used in several event loops.
    assert "asynchronous generator" not in caplog.text


def test_a_key_with_a_lease_ends_with_the_block(kv: Client, space: str) -> None:
    with kv.lease() as lease:
        kv.put(space + "alive", "", lease_id=lease.id)
        assert kv.get(space + "alive") is not None
    assert kv.get(space + "alive") is None


def test_only_one_thread_at_a_time_holds_a_lock(kv: Client, space: str) -> None:
    holders: list[int] = []
    most = 0

    def work() -> None:
        nonlocal most
        with kv.lock(space + "job"):
            holders.append(1)
            most = max(most, len(holders))
            kv.put(space + "touched", "")
            holders.pop()

    threads = [threading.Thread(target=work) for _ in range(5)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(DEADLINE_S)
    assert most == 1


def test_an_election_has_a_leader_until_it_leaves(kv: Client, space: str) -> None:
    with kv.election(space + "leader") as candidate:
        candidate.campaign("host-1")
        assert candidate.leader().text == "host-1"
    with kv.election(space + "leader") as other, pytest.raises(NoLeaderError):
        other.leader()


def test_without_a_server_the_error_names_the_address(unused_tcp_port: int) -> None:
    address = f"127.0.0.1:{unused_tcp_port}"
    with Client(address) as kv, pytest.raises(ConnectionFailedError, match=address):
        kv.put("key", "value")
