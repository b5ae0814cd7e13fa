"""A program that calls the synchronous client, also from coroutines."""

import asyncio
import sys

from kvclient import Client, Record

ENDPOINT, SPACE = sys.argv[1:]
KEY = SPACE + "key"

with Client(ENDPOINT, timeout_s=30) as kv, kv.watch_prefix(SPACE) as changes:
    revision = kv.put(KEY, "1")
    assert next(changes).record.mod_revision == revision
    with kv.lease(ttl_s=30) as lease, kv.lock(SPACE + "lock") as lock:
        kv.put(KEY, "2", lease_id=lease.id)
        assert lock.revision > revision
        assert not lock.is_lost
    with kv.election(SPACE + "election") as election:
        election.campaign("me")
        assert election.leader().text == "me"

kv = Client(ENDPOINT, timeout_s=30)


def read():
    return kv.get(KEY)


def wait_for(changes):
    """Named like a function of asyncio."""
    return next(changes)


async def echo(value):
    return value


async def handler() -> None:
    """Coroutines call it too, and await other things nearby."""
    assert read() is None
    kv.put(KEY, "3")
    assert isinstance(await echo(kv.get(KEY)), Record)
    assert (await asyncio.to_thread(kv.get, KEY)).text == "3"
    assert (await asyncio.gather(echo(kv.get(KEY))))[0].text == "3"
    result = kv.get(KEY)
    result = echo(result.text)
    assert await result == "3"
    with kv.watch(KEY) as changes:
        assert kv.delete(KEY) is True
        assert next(changes).is_deletion
    assert wait_for(kv.watch(KEY, start_revision=revision)).record.text == "1"
    kv.close()


asyncio.run(handler())
print("done")
