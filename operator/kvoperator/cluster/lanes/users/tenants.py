"""Computes `status.tenants`: the other namespaces that may use the cluster, and their users.

The cluster's owner can read this without any rights in those namespaces.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final

from kvoperator.model.grants import Grant
from kvoperator.model.users import Identity

__all__ = ["tenants_section"]

_MAX_NAMED_USERS: Final = 10
"""Keeps the status and the screen of `kubectl kv status` short."""
_MAX_NAMES: Final = 4096
"""Of all tenants together, so that Kubernetes can store the status."""


def tenants_section(
    grants: Mapping[str, Grant], kvusers: Collection[Identity], watched: Collection[str]
) -> dict[str, Any] | None:
    by_tenant: dict[str, list[str]] = {}
    for kvuser in kvusers:
        by_tenant.setdefault(kvuser.tenant, []).append(kvuser.user)
    section = {}
    named = min(_MAX_NAMED_USERS, _MAX_NAMES // max(len(by_tenant), 1))
    for namespace, grant in grants.items():
        users = sorted(by_tenant.get(namespace, ()))
        section[namespace] = {
            "prefix": grant.prefix,
            "watched": namespace in watched,
            "userCount": len(users),
            "users": users[:named],
        }
    return section or None
