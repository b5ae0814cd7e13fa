"""The calls that write.  Each is a transaction that fails if the user has not seen the current state."""

import asyncio

from kvclient.keys import KeyRange, prefix
from kvclient.txn import compare_create, compare_mod, op_delete, op_get, op_put
from kvnode.pb import rpc_pb2

from kvtools.console.differences import compare
from kvtools.console.messages import Answers, RefusedError
from kvtools.console.store import Store

__all__ = ["delete", "put", "weigh"]


def _keys(key: bytes, is_folder: bool) -> KeyRange:
    if not key:
        raise RefusedError("the key must not be empty")
    return prefix(key) if is_folder else KeyRange(key)


async def put(
    store: Store, key: bytes, text: str, revision: int, is_hex: bool = False, reveals: bool = False
) -> Answers:
    """Write the key if it was last written at ``revision``; 0 means that it must not exist."""
    try:
        value = bytes.fromhex(text) if is_hex else text.encode()
    except ValueError:
        raise RefusedError(
            "the value must be pairs of hexadecimal digits" if is_hex else "the value is not valid Unicode"
        ) from None
    write = op_put(_keys(key, False).key, value)
    write.request_put.ignore_lease = revision > 0  # Otherwise the key would lose its lease.
    response = await store.client.txn([compare_mod(key, "=", revision)], [write], [op_get(key)])
    if response.succeeded:
        yield {"revision": response.header.revision}
        return
    found = response.responses[0].response_range.kvs
    difference = await asyncio.to_thread(
        compare, key, found[0].value if found else b"", value, reveals=reveals
    )
    yield {"conflict": {"revision": found[0].mod_revision if found else 0, "difference": difference}}


async def weigh(store: Store, key: bytes, is_folder: bool) -> Answers:
    """Answer with the number of keys that a deletion would take."""
    response = await store.client.range(_keys(key, is_folder), count_only=True)
    yield {"count": response.count, "revision": response.header.revision}


async def delete(store: Store, key: bytes, is_folder: bool, revision: int) -> Answers:
    """Delete what `weigh` counted at ``revision``, unless the folder has new keys or the key a new value."""
    keys = _keys(key, is_folder)
    unchanged: rpc_pb2.Compare = (compare_create if is_folder else compare_mod)(key, "<", revision + 1)
    unchanged.range_end = keys.range_end
    response = await store.client.txn([unchanged], [op_delete(keys)])
    yield {"deleted": response.responses[0].response_delete_range.deleted if response.succeeded else None}
