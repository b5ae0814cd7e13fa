"""Decides the most that each account may keep: its ceiling.

An account is the etcd user and role that the operator makes for a KVUser. The operator recognizes accounts by
their role names and keeps no separate list, so this also works for data that was restored or copied.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Any

from kvoperator.model.auth import Permissions
from kvoperator.model.follow import Phase
from kvoperator.model.grants import Grant
from kvoperator.model.observed import ChildKind, Observed
from kvoperator.model.permissions import narrowed
from kvoperator.model.reading import SpecError
from kvoperator.model.status import from_timestamp
from kvoperator.model.users import Identity, asked_permissions, is_new

__all__ = ["Wishes", "ceiling", "may_have_predecessor"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Wishes:
    """What the KVUsers and grants of some namespaces ask of one cluster."""

    kvusers: Mapping[Identity, Mapping[str, Any]]
    """By the account that each would have in this cluster."""
    elsewhere: Collection[Identity]
    """Those of them that belong to another cluster in the same namespace."""
    grants: Mapping[str, Grant]
    unread: Mapping[str, str]
    """The namespaces whose grants are unknown, with the error."""

    @property
    def own_accounts(self) -> list[Identity]:
        return [account for account in self.kvusers if account not in self.elsewhere]


def ceiling(
    account: Identity, present: Permissions, wishes: Wishes, *, keeps_moved: bool, is_abandoned: bool
) -> Permissions | None:
    """The part of ``present`` that may stay; None if the account must go. What is unknown narrows nothing.

    ``is_abandoned`` says that a deleted KVUser has left the account, and that its successor of the same name
    hasn't replaced the login in time.
    """
    kvuser = wishes.kvusers.get(account)
    if kvuser is None or is_abandoned or (account in wishes.elsewhere and not keeps_moved):
        return None
    if grant := wishes.grants.get(account.tenant):
        present = narrowed(present, grant.permissions)
    elif account.tenant and account.tenant not in wishes.unread:
        return None
    with suppress(SpecError):
        present = narrowed(present, asked_permissions(kvuser))
    return present


def may_have_predecessor(kvuser: Mapping[str, Any], observed: Observed) -> bool:
    """Whether this cluster may have made the KVUser's account for an earlier KVUser of the same name.

    A cluster makes no account before it has its client Service, and a standby none before its promotion. So
    an older KVUser inherits the account that came with the data.
    """
    if not is_new(kvuser):
        return False
    service = observed.children.get(ChildKind.CLIENT_SERVICE)
    first_s = from_timestamp(service["metadata"].get("creationTimestamp")) if service else inf
    follow = observed.status.sections.get("follow", {})
    if follow.get("phase") == Phase.PROMOTED:  # this section was last written at the promotion
        first_s = max(first_s, from_timestamp(follow.get("checkTime")))
    return from_timestamp(kvuser["metadata"].get("creationTimestamp")) > first_s
