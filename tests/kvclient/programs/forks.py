"""Forks like a server with preloaded workers, while its client is busy."""

import asyncio
import multiprocessing
import os
import sys
import threading

from kvclient import Client, ConnectionFailedError, aio

ENDPOINT, SPACE, FORKS = sys.argv[1:]

kv = Client(ENDPOINT, timeout_s=30)
lock = kv.lock(SPACE + "lock")


def in_child(work) -> None:
    child = os.fork()
    if not child:
        work()
        sys.exit()  # with all of Python's cleaning up
    assert os.waitpid(child, 0)[1] == 0


def put(name: str) -> int:
    return kv.put(SPACE + name, "")


def fail() -> None:
    raise ConnectionFailedError([("there", "no")])


def worker() -> None:
    revision = put("child")
    assert any(change.record.mod_revision == revision for change in idle)
    assert lock.is_lost
    assert not lock.acquire(blocking=False)
    kv.put(SPACE + "leased", "", lease_id=lease.id)
    with Client(ENDPOINT, timeout_s=30) as own:
        assert own.get(SPACE + "child")


def write() -> None:
    while not is_done.wait(0.005):
        written.append(put("count"))


def wait_for_lock() -> None:
    with kv.lock(SPACE + "lock"):
        assert is_done.is_set()


async def connect() -> None:
    async with aio.Client(ENDPOINT, timeout_s=30) as client:
        async with client.view(SPACE):
            if not (child := os.fork()):
                os._exit(0)
            os.waitpid(child, 0)  # grpc's fork handler may crash it
        await client.get("k")


in_child(lambda: put("before the first call"))

is_done, written, seen = threading.Event(), [], []
idle, busy = kv.watch(SPACE + "child"), kv.watch(SPACE + "count")


def read() -> None:
    for change in busy:
        if change.is_deletion:
            return
        seen.append(change.record.mod_revision)


threads = [threading.Thread(target=work, daemon=True) for work in (write, read, wait_for_lock)]
with lock, kv.lease() as lease:
    for thread in threads:
        thread.start()
    for _ in range(int(FORKS)):
        in_child(worker)  # It leaves this block too, which must not end the parent's lock or lease.
    assert lock.owned()
    assert lease.keys == [SPACE + "leased"]
    is_done.set()
threads[0].join()
kv.put(SPACE + "count", "")
kv.delete(SPACE + "count")
for thread in threads:
    thread.join()
assert seen[:-1] == written

with multiprocessing.get_context("fork").Pool(2) as pool:
    assert len(set(pool.map(put, "abcd"))) == 4
    errors = []
    pool.apply_async(fail, error_callback=errors.append).wait()
    assert (str(errors[0]), errors[0].failures) == ("cannot connect to there: no", (("there", "no"),))

asyncio.run(connect())
in_child(lambda: put("after the asynchronous client was closed"))
print("done")
