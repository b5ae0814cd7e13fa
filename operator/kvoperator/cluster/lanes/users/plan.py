"""Sets the condition UsersMatch from what a withdrawal has left, and admits the users after a stop.

An orphan is an account that must go; see `ceiling`.

A KVUser may be deleted while all members are stopped. After such a stop, the members therefore refuse all
KVUser accounts until a marker role exists, the awaited role. The operator creates it once the orphans are
gone (see `facts.access`).

A tenant is another namespace to which `spec.grants` gives a key prefix. A fenced cluster refuses writes,
because a standby has taken over.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from kvoperator.cluster.lanes.users.ceiling import Wishes
from kvoperator.cluster.plan.changes import Change, Proposal
from kvoperator.cluster.plan.decision import REQUEUE_ACTED_S, Context
from kvoperator.cluster.plan.facts.access import awaited_roles, awaits_users, is_stopped
from kvoperator.model import auth
from kvoperator.model.conditions import Condition, ConditionStatus, ConditionType, Reason
from kvoperator.model.follow import is_following
from kvoperator.model.observed import ChildKind
from kvoperator.model.status import from_timestamp
from kvoperator.model.users import AWAITED_ROLE_PREFIX, Identity, identity_of_role, is_new

__all__ = [
    "AdmitUsers",
    "Outcome",
    "Roles",
    "accounts_among",
    "is_blocked",
    "move_grace_left_s",
    "plan_removal",
    "plan_unchecked",
    "plan_users",
    "plan_without_members",
    "time_to_claim_s",
    "unread_tenants",
]

_ALL_MATCH: Final = "every user that the operator created has a KVUser"
_MAX_NAMED: Final = 20
_RETRY_S: Final = 2.0
_OPEN_SERVICE_DELAY_S: Final = 0.1
"""Requeue this soon after the comparison, because the next pass opens the client Service."""
_MOVE_GRACE_S: Final = 300
"""After a standby has taken over, clients use the old cluster until their pods see the new Secret."""
_CLAIM_S: Final = 10.0
"""A KVUser that is replaced, but keeps its password, needs only one pass to take over without a gap."""

Roles = Mapping[str, auth.Permissions]
"""All roles of a cluster. Only those of accounts are sure to have their permissions here."""


@dataclass(frozen=True, slots=True)
class AdmitUsers:
    """Add the roles that the members await, if all accounts are still within their ceilings."""

    changes: tuple[auth.AuthChange, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The accounts after a round of `withdrawal`."""

    accounts: tuple[Identity, ...] = ()
    orphans: tuple[Identity, ...] = ()
    too_wide: tuple[Identity, ...] = ()
    error: str = ""
    has_acted: bool = False
    is_cache_behind: bool = False
    awaits_successors: bool = False
    """A KVUser that was created again still has time to replace the old login."""

    @property
    def requeue_after_s(self) -> float:
        if self.has_acted:
            return REQUEUE_ACTED_S
        return _RETRY_S if self.error or self.is_cache_behind or self.awaits_successors else inf


def accounts_among(context: Context, roles: Iterable[str]) -> tuple[Identity, ...]:
    return tuple(
        identity for role in sorted(roles) if (identity := identity_of_role(context.observed.name, role))
    )


def time_to_claim_s(context: Context, roles: Collection[str]) -> float:
    """How long a deleted KVUser's login may wait for its successor. A cluster that wakes never admits it."""
    observed = context.observed
    return 0 if awaits_users(observed) or not awaited_roles(observed).issubset(roles) else _CLAIM_S


def is_blocked(kvuser: Mapping[str, Any]) -> bool:
    """Whether the KVUser has an account, and a problem of its own."""
    return not is_new(kvuser) and any(
        ready["status"] == "False" and ready.get("reason") != Reason.CLUSTER_NOT_READY
        for ready in kvuser["status"].get("conditions") or ()
    )


def unread_tenants(wishes: Wishes, outcome: Outcome) -> list[str]:
    return sorted({account.tenant for account in outcome.accounts if account.tenant in wishes.unread})


def plan_without_members(context: Context, *, has_kvusers: bool) -> Proposal[AdmitUsers]:
    """Close the client Service of a stopped or new cluster, whose data may still have deleted users."""
    spec, observed = context.spec, context.observed
    is_fresh = observed.status.cluster_id is None and ChildKind.CLIENT_SERVICE not in observed.children
    had_accounts = observed.status.condition(ConditionType.USERS_MATCH) is not None
    may_have_accounts = has_kvusers or had_accounts or spec.auth_secret or (is_fresh and spec.has_tls)
    must_close = awaits_users(observed) or (may_have_accounts and (is_fresh or is_stopped(observed)))
    if not must_close or is_following(spec.follow, observed.status):
        return Proposal()
    message = "the client Service stays closed until the users are compared with the KVUsers"
    return Proposal(conditions=_conditions(context, Reason.PENDING, message))


def plan_users(context: Context, roles: Roles, wishes: Wishes, outcome: Outcome) -> Proposal[AdmitUsers]:
    observed, accounts = context.observed, outcome.accounts
    if unread := unread_tenants(wishes, outcome):
        return _report_unread(context, wishes, unread)
    if is_following(context.spec.follow, observed.status):
        return Proposal(conditions=_standby_conditions(context, accounts, wishes) if accounts else ())
    if outcome.orphans or outcome.too_wide:
        return _report_excess(context, outcome)
    if outcome.awaits_successors:  # too brief to report, but the condition must not turn True
        before = observed.status.condition(ConditionType.USERS_MATCH)
        return Proposal(conditions=(before,) if before else ())
    if moved := [account for account in accounts if account in wishes.elsewhere]:
        message = f"these users have moved, and keep their access for {_MOVE_GRACE_S} s: {_names(moved)}"
        return Proposal(
            conditions=_conditions(context, Reason.USERS_WITHOUT_KVUSER, message),
            requeue_after_s=max(move_grace_left_s(context), _RETRY_S),
        )
    return Proposal(
        changes=_admit(context, roles) if context.spec.auth_secret or wishes.own_accounts else (),
        conditions=_conditions(context, Reason.USERS_MATCH, _ALL_MATCH) if accounts else (),
        requeue_after_s=_OPEN_SERVICE_DELAY_S if awaits_users(observed) else inf,
    )


def _admit(context: Context, roles: Collection[str]) -> tuple[Change[AdmitUsers], ...]:
    awaited = awaited_roles(context.observed)
    missing = sorted(awaited.difference(roles))
    if not missing or context.observed.is_fenced:  # a fenced cluster accepts no new role
        return ()
    obsolete_roles = sorted(
        role for role in roles if role.startswith(AWAITED_ROLE_PREFIX) and role not in awaited
    )
    action = AdmitUsers((*map(auth.DeleteRole, obsolete_roles), *map(auth.AddRole, missing)))
    return (
        Change(
            action=action,
            subject="awaited roles",
            description="admitting the users",
            needs_recheck=False,
        ),
    )


def move_grace_left_s(context: Context) -> float:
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


def _standby_conditions(context: Context, accounts: Iterable[Identity], wishes: Wishes) -> tuple[Condition]:
    claimed = {account.user for account in wishes.own_accounts}
    if unclaimed := [account for account in accounts if account.user not in claimed]:
        grants = " and their namespaces in spec.grants" if any(user.tenant for user in unclaimed) else ""
        message = (
            f"name this cluster in these users' KVUsers{grants}, or they lose access at the promotion: "
            + _names(unclaimed)
        )
        return _conditions(context, Reason.USERS_WITHOUT_KVUSER, message)
    return _conditions(context, Reason.USERS_MATCH, _ALL_MATCH)


def plan_unchecked(context: Context, what: str) -> Proposal[AdmitUsers]:
    conditions = _conditions(context, Reason.USERS_NOT_CHECKED, f"the operator can't list {what}")
    return Proposal(conditions=conditions, requeue_after_s=_RETRY_S)


def plan_removal(role: str, users: Mapping[str, frozenset[str] | None]) -> list[auth.AuthChange]:
    """The changes that delete an account.

    ``users`` has the roles of the account's user, and of its further users for certificates and password
    changes. A user that has only other roles was made by a person, and stays. The role is deleted last,
    because it shows that the users are the operator's.
    """
    own_users = (name for name, roles in users.items() if roles is not None and (role in roles or not roles))
    return [*map(auth.DeleteUser, own_users), auth.DeleteRole(role)]


def _report_unread(context: Context, wishes: Wishes, unread: list[str]) -> Proposal[AdmitUsers]:
    names = unread[0] + (f" and {len(unread) - 1} more" if len(unread) > 1 else "")
    error = wishes.unread[unread[0]]
    message = f"the operator can't read namespace {names}, whose users stay as they are: {error}"
    return Proposal(conditions=_conditions(context, Reason.USERS_NOT_CHECKED, message))


def _report_excess(context: Context, outcome: Outcome) -> Proposal[AdmitUsers]:
    if outcome.orphans:
        reason = Reason.USERS_WITHOUT_KVUSER
        message = (
            f"these users have no KVUser or no grant, and are not removed yet: {_names(outcome.orphans)}"
        )
    else:
        reason = Reason.USERS_NOT_CHECKED
        message = (
            "these users still have more access than their KVUsers or grants allow: "
            f"{_names(outcome.too_wide)}"
        )
    conditions = _conditions(context, reason, message + (outcome.error and f" ({outcome.error})"))
    before = context.observed.status
    if not before.holds(
        ConditionType.READY
    ):  # a cluster that wakes or is restored becomes Ready only afterwards
        return Proposal(conditions=conditions, waits_for="pending revocations")
    # One failed call is routine, so omit UsersMatch for now, and set it to False only in the next pass. A
    # cluster without an auth Secret must keep the condition, because `plan_without_members` relies on it to
    # know that the cluster has accounts.
    if before.holds(ConditionType.USERS_MATCH) and context.spec.auth_secret:
        return Proposal(requeue_after_s=_RETRY_S)
    return Proposal(conditions=conditions)


def _names(accounts: Iterable[Identity]) -> str:
    users = [account.user for account in accounts]
    more = f" and {len(users) - _MAX_NAMED} more" if len(users) > _MAX_NAMED else ""
    return ", ".join(users[:_MAX_NAMED]) + more


def _conditions(context: Context, reason: Reason, message: str) -> tuple[Condition]:
    if reason in (Reason.USERS_WITHOUT_KVUSER, Reason.USERS_NOT_CHECKED) and awaits_users(context.observed):
        reason, message = Reason.SERVICE_CLOSED, f"the client Service is closed: {message}"
    status = ConditionStatus.UNKNOWN if reason is Reason.PENDING else reason is Reason.USERS_MATCH
    return (context.condition(ConditionType.USERS_MATCH, status, reason, message),)
