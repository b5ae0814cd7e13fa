"""Compares the accounts (etcd users and roles) that the operator has made with the KVUsers that exist.

An account without a KVUser is an orphan, and is removed. The operator recognizes its accounts by their role
names and keeps no separate list, so this also works for data that was hibernated, restored or copied.

A KVUser may be deleted while all members are stopped. After such a stop, the members therefore refuse all
KVUser accounts until a marker role exists, the awaited role. The operator creates it once the orphans are
gone (see `facts.access`).

A tenant is another namespace to which `spec.grants` gives a key prefix. A fenced cluster refuses writes,
because a standby has taken over.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from math import inf
from typing import Final

from kvoperator.cluster.plan.changes import Change, Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.access import awaited_roles, awaits_users, is_stopped
from kvoperator.model import auth
from kvoperator.model.conditions import Condition, ConditionStatus, ConditionType, Reason
from kvoperator.model.follow import is_following
from kvoperator.model.grants import Grant
from kvoperator.model.observed import ChildKind
from kvoperator.model.status import from_timestamp
from kvoperator.model.users import AWAITED_ROLE_PREFIX, Identity, identity_of_role

__all__ = [
    "Action",
    "AdmitUsers",
    "ConfineRoles",
    "RemoveAccounts",
    "Roles",
    "accounts_among",
    "accounts_exceeding_grants",
    "is_refusing_users",
    "plan_removal",
    "plan_unchecked",
    "plan_users",
    "plan_without_members",
    "with_unread",
]

_ALL_MATCH: Final = "each user that the operator has made has its KVUser"
_MAX_NAMED: Final = 20
_RETRY_S: Final = 2.0
_OPEN_SERVICE_DELAY_S: Final = 0.1
"""Requeue this soon after the comparison, because the next pass opens the client Service."""
_MOVE_GRACE_S: Final = 300
"""After a standby has taken over, clients use the old cluster until their pods see the new Secret."""


@dataclass(frozen=True, slots=True)
class RemoveAccounts:
    accounts: tuple[Identity, ...]


@dataclass(frozen=True, slots=True)
class AdmitUsers:
    """Add the roles that the members await, if these accounts still have their KVUsers."""

    accounts: tuple[Identity, ...]
    changes: tuple[auth.AuthChange, ...]


@dataclass(frozen=True, slots=True)
class ConfineRoles:
    """Revoke the tenants' permissions that exceed their grants.

    This isn't left to the KVUser's reconciler, because a tenant could block that.
    """

    accounts: tuple[Identity, ...]


Action = RemoveAccounts | ConfineRoles | AdmitUsers
Roles = Mapping[str, auth.Permissions]
"""All roles of a cluster. Only the tenants' roles are sure to have their permissions here."""


def accounts_among(context: Context, roles: Iterable[str]) -> tuple[Identity, ...]:
    return tuple(
        identity for role in sorted(roles) if (identity := identity_of_role(context.observed.name, role))
    )


def accounts_exceeding_grants(
    context: Context, roles: Roles, grants: Mapping[str, Grant]
) -> tuple[Identity, ...]:
    """The tenants' accounts that have permissions outside their granted prefix."""
    return tuple(
        account
        for account in accounts_among(context, roles)
        if (grant := grants.get(account.tenant)) and grant.confine(roles[account.role]) != roles[account.role]
    )


def is_refusing_users(context: Context, roles: Collection[str]) -> bool:
    """Whether a cluster that has had clients before still refuses its users."""
    observed = context.observed
    return ChildKind.CLIENT_SERVICE in observed.children and not awaited_roles(observed).issubset(roles)


def plan_without_members(context: Context, *, has_kvusers: bool) -> Proposal[Action]:
    """Close the client Service of a stopped or new cluster, whose data may still have deleted users."""
    spec, observed = context.spec, context.observed
    is_new = observed.status.cluster_id is None and ChildKind.CLIENT_SERVICE not in observed.children
    had_accounts = observed.status.condition(ConditionType.USERS_MATCH) is not None
    may_have_accounts = has_kvusers or had_accounts or spec.auth_secret or (is_new and spec.has_tls)
    must_close = awaits_users(observed) or (may_have_accounts and (is_new or is_stopped(observed)))
    if not must_close or is_following(spec.follow, observed.status):
        return Proposal()
    message = "the client Service stays closed until the users are compared with the KVUsers"
    return Proposal(conditions=_conditions(context, Reason.PENDING, message))


def plan_users(
    context: Context, roles: Roles, kvusers: Collection[Identity], grants: Mapping[str, Grant]
) -> Proposal[Action]:
    """Plan the next change to the accounts.

    ``kvusers`` come from the cluster's namespace and its tenants, and may name any cluster in that namespace.
    """
    observed = context.observed
    accounts = accounts_among(context, roles)
    orphans = tuple(account for account in accounts if account not in kvusers)
    if is_following(context.spec.follow, observed.status):
        return Proposal(conditions=_standby_conditions(context, orphans, kvusers) if accounts else ())
    if exceeding := accounts_exceeding_grants(context, roles, grants):
        return _confine(context, exceeding)
    elsewhere = (kvuser for kvuser in kvusers if kvuser.cluster != observed.name)
    moved = {replace(kvuser, cluster=observed.name) for kvuser in elsewhere}.intersection(orphans)
    grace_left_s = _move_grace_left_s(context)
    if removable := tuple(orphan for orphan in orphans if orphan not in moved or grace_left_s <= 0):
        return _remove(context, removable, has_moved=not moved.isdisjoint(removable))
    if orphans:
        message = f"these users have moved, and keep their access for {_MOVE_GRACE_S} s: {_names(orphans)}"
        return Proposal(
            conditions=_conditions(context, Reason.USERS_WITHOUT_KVUSER, message),
            requeue_after_s=grace_left_s,
        )
    has_users = context.spec.auth_secret or any(kvuser.cluster == observed.name for kvuser in kvusers)
    return Proposal(
        changes=_admit(context, roles, accounts) if has_users else (),
        conditions=_conditions(context, Reason.USERS_MATCH, _ALL_MATCH) if accounts else (),
        requeue_after_s=_OPEN_SERVICE_DELAY_S if awaits_users(observed) else inf,
    )


def _admit(
    context: Context, roles: Collection[str], accounts: tuple[Identity, ...]
) -> tuple[Change[Action], ...]:
    awaited = awaited_roles(context.observed)
    missing = sorted(awaited.difference(roles))
    if not missing or context.observed.is_fenced:  # a fenced cluster accepts no new role
        return ()
    obsolete_roles = sorted(
        role for role in roles if role.startswith(AWAITED_ROLE_PREFIX) and role not in awaited
    )
    action = AdmitUsers(accounts, (*map(auth.DeleteRole, obsolete_roles), *map(auth.AddRole, missing)))
    return (
        Change(
            action=action,
            subject="awaited roles",
            description="letting the users in",
            needs_recheck=False,
        ),
    )


def _move_grace_left_s(context: Context) -> float:
    """How much longer the users whose KVUsers now name another cluster may log in here.

    They get this grace period only on a fenced cluster, where they can't write.
    """
    observed = context.observed
    if awaits_users(observed) or not observed.is_fenced:
        return 0
    for condition in observed.status.conditions:
        if (condition.type, condition.status) == (ConditionType.USERS_MATCH, "False"):
            return from_timestamp(condition.last_transition) + _MOVE_GRACE_S - context.now_s
    return _MOVE_GRACE_S


def _standby_conditions(
    context: Context, orphans: Iterable[Identity], kvusers: Collection[Identity]
) -> tuple[Condition]:
    claimed = {kvuser.user for kvuser in kvusers if kvuser.cluster == context.observed.name}
    if unclaimed := [account for account in orphans if account.user not in claimed]:
        grants = " and their namespaces in spec.grants" if any(user.tenant for user in unclaimed) else ""
        message = (
            f"name this cluster in these users' KVUsers{grants}, or they lose access at the promotion: "
            + _names(unclaimed)
        )
        return _conditions(context, Reason.USERS_WITHOUT_KVUSER, message)
    return _conditions(context, Reason.USERS_MATCH, _ALL_MATCH)


def plan_unchecked(context: Context, error: str) -> Proposal[Action]:
    conditions = _conditions(context, Reason.USERS_NOT_CHECKED, f"the operator can't list the roles: {error}")
    return Proposal(conditions=conditions, requeue_after_s=_RETRY_S)


def with_unread(context: Context, proposal: Proposal[Action], unread: Mapping[str, str]) -> Proposal[Action]:
    """Name the namespaces whose grants are unknown. Removals go on, but a closed cluster can't open."""
    name, error = min(unread.items())
    more = f" and {len(unread) - 1} more" if len(unread) > 1 else ""
    message = f"the operator can't read namespace {name}{more}, whose users stay as they are: {error}"
    return Proposal(
        changes=tuple(change for change in proposal.changes if not isinstance(change.action, AdmitUsers)),
        conditions=_conditions(context, Reason.USERS_NOT_CHECKED, message),
    )


def plan_removal(role: str, users: Mapping[str, frozenset[str] | None]) -> list[auth.AuthChange]:
    """The changes that delete an account.

    ``users`` has the roles of the account's user and of its stand-in, a second user for password changes. A
    user that has only other roles was made by a person, and stays. The role is deleted last, because it shows
    that the users are the operator's.
    """
    own_users = (name for name, roles in users.items() if roles is not None and (role in roles or not roles))
    return [*map(auth.DeleteUser, own_users), auth.DeleteRole(role)]


def _remove(context: Context, orphans: tuple[Identity, ...], *, has_moved: bool) -> Proposal[Action]:
    before = context.observed.status
    change: Change[Action] = Change(
        action=RemoveAccounts(orphans),
        subject="accounts",
        description=f"removing the users {_names(orphans)}",
        # The lane lists the KVUsers again before it removes an account, which is normally enough. But users
        # that moved to a standby get a grace period if this cluster is fenced, and it may have been fenced
        # since the members last answered. So observe the members again in that case.
        needs_recheck=has_moved,
        # A cluster that wakes or is restored becomes Ready only afterwards.
        is_routine=before.holds(ConditionType.READY),
    )
    message = f"these users have no KVUser or no grant, and are not removed yet: {_names(orphans)}"
    return _propose_revocation(context, change, Reason.USERS_WITHOUT_KVUSER, message)


def _confine(context: Context, accounts: tuple[Identity, ...]) -> Proposal[Action]:
    change: Change[Action] = Change(
        action=ConfineRoles(accounts),
        subject="permissions",
        description=f"confining the users {_names(accounts)} to their grants",
        needs_recheck=False,
        is_routine=context.observed.status.holds(ConditionType.READY),
    )
    message = f"these users still have more than their grants: {_names(accounts)}"
    return _propose_revocation(context, change, Reason.USERS_NOT_CHECKED, message)


def _propose_revocation(
    context: Context, change: Change[Action], reason: Reason, message: str
) -> Proposal[Action]:
    has_matched = context.observed.status.holds(ConditionType.USERS_MATCH)
    # Revoking access is routine, so omit UsersMatch for now, and set it to False only if the next pass finds
    # the change still pending. A cluster without an auth Secret must keep the condition, because
    # `plan_without_members` relies on it to know that the cluster has accounts.
    if has_matched and change.is_routine and context.spec.auth_secret:
        return Proposal(changes=(change,), requeue_after_s=_RETRY_S)
    return Proposal(changes=(change,), conditions=_conditions(context, reason, message))


def _names(accounts: Iterable[Identity]) -> str:
    users = [account.user for account in accounts]
    more = f" and {len(users) - _MAX_NAMED} more" if len(users) > _MAX_NAMED else ""
    return ", ".join(users[:_MAX_NAMED]) + more


def _conditions(context: Context, reason: Reason, message: str) -> tuple[Condition]:
    if reason in (Reason.USERS_WITHOUT_KVUSER, Reason.USERS_NOT_CHECKED) and awaits_users(context.observed):
        reason, message = Reason.SERVICE_CLOSED, f"the client Service is closed: {message}"
    status = ConditionStatus.UNKNOWN if reason is Reason.PENDING else reason is Reason.USERS_MATCH
    return (context.condition(ConditionType.USERS_MATCH, status, reason, message),)
