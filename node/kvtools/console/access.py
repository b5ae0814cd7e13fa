"""Lists users and roles."""

from collections.abc import Sequence

from kvclient.errors import PermissionDeniedError
from kvclient.keys import prefix_end
from kvnode.pb import auth_pb2

from kvtools.console.messages import Answers, Json, to_wire
from kvtools.console.permissions import is_auth_enabled, present_user
from kvtools.console.store import NO_END, Store

__all__ = ["access"]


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
        if not (user := present_user(store)):
            raise
        names = [user]
        role_names = list((await auth.user(user)).roles)
        is_own = True
    yield {
        "is_enabled": await is_auth_enabled(store),
        "is_own": is_own,
        "users": [{"name": name, "roles": list((await auth.user(name)).roles)} for name in names],
        "roles": [
            {"name": name, "permissions": [_permission(perm) for perm in (await auth.role(name)).perm]}
            for name in role_names
        ],
    }
