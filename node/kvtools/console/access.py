"""Finds out what the user may read, and lists users and roles."""

from collections.abc import Sequence

from kvclient.errors import KvClientError, PermissionDeniedError
from kvclient.keys import KeyRange, everything, prefix_end
from kvnode.pb import auth_pb2

from kvtools.console.messages import Answers, Json, to_wire
from kvtools.console.store import NO_END, Store, merged, overlap

__all__ = ["access", "learn_permissions"]


async def _is_enabled(store: Store) -> bool:
    try:
        return (await store.client.auth.status()).enabled
    except PermissionDeniedError:
        return True


async def learn_permissions(store: Store) -> None:
    """Set ``store.readable`` and ``writable`` from the user's own roles, which every user may read."""
    if not store.user:
        return
    readable = writable = [everything()]
    try:
        if await _is_enabled(store):
            roles = (await store.client.auth.user(store.user)).roles
            if "root" not in roles:
                granted = [perm for role in roles for perm in (await store.client.auth.role(role)).perm]
                readable, writable = (
                    merged(
                        [KeyRange(perm.key, perm.range_end) for perm in granted if perm.permType != excluded]
                    )
                    for excluded in (auth_pb2.Permission.WRITE, auth_pb2.Permission.READ)
                )
    except KvClientError:
        return  # The next read fails too, and the page shows why.
    store.readable, store.writable = readable, overlap(readable, writable)


def _permission(granted: auth_pb2.Permission) -> Json:
    key, end = granted.key, granted.range_end
    if key in (b"", b"\x00") and end == NO_END:
        shape = "all"
    else:
        shape = (
            "key" if not end else "prefix" if end == prefix_end(key) else "from" if end == NO_END else "range"
        )
    kind = auth_pb2.Permission.Type.Name(granted.permType)
    return {"access": kind, "shape": shape, "first": to_wire(key), "end": to_wire(end)}


async def access(store: Store) -> Answers:
    """Answer with all users and roles, or with only this user and its roles if listing is forbidden."""
    auth = store.client.auth
    names: Sequence[str]
    try:
        names = (await auth.users()).users
        role_names = list((await auth.roles()).roles)
        is_own = False
    except PermissionDeniedError:
        if not store.user:
            raise
        names = [store.user]
        role_names = list((await auth.user(store.user)).roles)
        is_own = True
    yield {
        "is_enabled": await _is_enabled(store),
        "is_own": is_own,
        "users": [{"name": name, "roles": list((await auth.user(name)).roles)} for name in names],
        "roles": [
            {"name": name, "permissions": [_permission(perm) for perm in (await auth.role(name)).perm]}
            for name in role_names
        ],
    }
