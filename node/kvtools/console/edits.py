"""The calls that write.  Each is a transaction that fails if the user has not seen the current state."""

from contextlib import suppress
from typing import Final

from kvclient.errors import KvClientError, PermissionDeniedError, QuotaExceededError
from kvclient.keys import KeyRange, prefix
from kvclient.txn import compare_create, compare_mod, op_delete, op_get, op_put

from kvtools.console.drafts import typed_value, what_changes
from kvtools.console.messages import Answers, RefusedError
from kvtools.console.store import Store

__all__ = ["copy", "count_keys", "delete", "put", "set_ttl"]

_CHANGED: Final = (
    "the key was changed or deleted in the meantime, so this attempt wrote nothing; look at it again"
)


def _keys(key: bytes, is_folder: bool) -> KeyRange:
    if not key:
        raise RefusedError("the key must not be empty")
    return prefix(key) if is_folder else KeyRange(key)


async def put(
    store: Store, key: bytes, text: str, revision: int, is_hex: bool = False, reveals: bool = False
) -> Answers:
    """Write the key if it was last written at ``revision``; 0 means that it must not exist."""
    value = typed_value(text, is_hex)
    write = op_put(_keys(key, False).key, value)
    write.request_put.ignore_lease = revision > 0  # Otherwise the key would lose its lease.
    response = await store.client.txn([compare_mod(key, "=", revision)], [write], [op_get(key)])
    if response.succeeded:
        yield {"revision": response.header.revision}
        return
    found = response.responses[0].response_range.kvs
    yield {"conflict": await what_changes(key, found, value, reveals)}


async def copy(store: Store, key: bytes, revision: int, target: bytes, moves: bool = False) -> Answers:
    """Give the key's value and lease to the new key ``target``.  With ``moves``, also delete the key."""
    found = (await store.get(key)).kvs
    if not found or found[0].mod_revision != revision:
        raise RefusedError(_CHANGED)
    write = op_put(_keys(target, False).key, found[0].value, lease_id=found[0].lease)
    if target == key:
        raise RefusedError("the new key must have another name")
    response = await store.client.txn(
        [compare_mod(key, "=", revision), compare_create(target, "=", 0)],
        [write, op_delete(key)] if moves else [write],
        [op_get(target, keys_only=True)],
    )
    if not response.succeeded:
        exists = response.responses[0].response_range.kvs
        raise RefusedError(
            "the new key exists already, so this attempt wrote nothing" if exists else _CHANGED
        )
    yield {"revision": response.header.revision}


async def set_ttl(store: Store, key: bytes, revision: int, ttl_s: int) -> Answers:
    """Attach the key to a new lease, or detach it if ``ttl_s`` is 0.

    The old lease is not revoked, because other keys may use it.
    """
    lease_id = (await store.client.lease.grant(ttl_s)).ID if ttl_s else 0
    write = op_put(key, lease_id=lease_id)
    write.request_put.ignore_value = True
    try:
        response = await store.client.txn([compare_mod(key, "=", revision)], [write])
    except (PermissionDeniedError, QuotaExceededError):
        # These two errors guarantee that the put was not applied.  After any other error, the key may be
        # attached to the new lease, and revoking the lease would delete the key.
        await _revoke_unused(store, lease_id)
        raise
    if not response.succeeded:
        await _revoke_unused(store, lease_id)
        raise RefusedError(_CHANGED)
    yield {"revision": response.header.revision}


async def _revoke_unused(store: Store, lease_id: int) -> None:
    if lease_id:
        with suppress(KvClientError):
            await store.client.lease.revoke(lease_id)


async def count_keys(store: Store, key: bytes, is_folder: bool) -> Answers:
    """Answer with the number of keys that a deletion would remove."""
    response = await store.client.range(_keys(key, is_folder), count_only=True)
    yield {"count": response.count, "revision": response.header.revision}


async def delete(store: Store, key: bytes, is_folder: bool, revision: int) -> Answers:
    """Delete what was counted at ``revision``, unless one of the keys has been written since."""
    keys = _keys(key, is_folder)
    unchanged = compare_mod(key, "<", revision + 1)
    unchanged.range_end = keys.range_end
    response = await store.client.txn([unchanged], [op_delete(keys)])
    yield {"deleted": response.responses[0].response_delete_range.deleted if response.succeeded else None}
