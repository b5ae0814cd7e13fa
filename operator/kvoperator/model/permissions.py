"""Compares, intersects and changes the permissions of roles."""

from typing import Final

from kvoperator.model.auth import (
    Access,
    AuthChange,
    GrantPermission,
    Permissions,
    RevokePermission,
    add_permission,
)

__all__ = ["covers", "narrowed", "plan_permissions"]

_Keys = tuple[bytes, bytes]
_USES: Final[tuple[Access, ...]] = ("read", "write")
_NO_END: Final = b"\0"


def covers(outer: Permissions, inner: Permissions) -> bool:
    """Whether ``outer`` allows everything that ``inner`` does. Adjacent ranges are not joined."""
    return inner.items() <= outer.items() or all(
        any(use in held and _common_keys(keys, other) == keys for other, held in outer.items())
        for keys, access in inner.items()
        for use in _USES
        if use in access
    )


def narrowed(permissions: Permissions, limit: Permissions) -> Permissions:
    """The part of ``permissions`` that ``limit`` allows too, in the same order."""
    if permissions.items() <= limit.items():
        return permissions
    kept: dict[_Keys, Access] = {}
    for keys, access in permissions.items():
        if covers(limit, {keys: access}):
            add_permission(kept, keys, access)
            continue
        for other, allowed in limit.items():
            for use in _USES:
                if use in access and use in allowed and (common := _common_keys(keys, other)):
                    add_permission(kept, common, use)
    return kept


def plan_permissions(role: str, present: Permissions, wanted: Permissions) -> list[AuthChange]:
    """Give before taking, so that what both allow is never refused in between.

    A grant replaces the access to its range, so it can take away too.
    """
    both = dict(present)
    for keys, access in wanted.items():
        add_permission(both, keys, access)
    return [
        *(GrantPermission(role, keys, both[keys]) for keys in wanted if both[keys] != present.get(keys)),
        *(GrantPermission(role, keys, wanted[keys]) for keys in wanted if both[keys] != wanted[keys]),
        *(RevokePermission(role, keys) for keys in present if keys not in wanted),
    ]


def _common_keys(one: _Keys, other: _Keys) -> _Keys | None:
    """An empty end stands for a single key."""
    start = max(one[0], other[0])
    ends = [end or key + b"\0" for key, end in (one, other) if end != _NO_END]
    if any(end <= start for end in ends):
        return None
    return start, min(ends, default=_NO_END) if one[1] and other[1] else b""
