"""Compares the accounts that the operator has made with the KVUsers that exist.

Only the accounts themselves record what the operator has made, so the comparison also holds for data that was
asleep, restored or copied from another cluster.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from kvoperator.cluster.plan.changes import Change, Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.model import auth
from kvoperator.model.conditions import Condition, ConditionType, condition
from kvoperator.model.follow import is_following
from kvoperator.model.users import Identity, UsersCondition, identity_of_role

__all__ = ["RemoveAccounts", "is_orphan", "plan_removal", "plan_unchecked", "plan_users"]

_RETRY_S: Final = 2.0


class _Reason(StrEnum):
    MATCH = "UsersMatch"
    INHERITED = "InheritedUsers"
    ORPHANED = "UsersWithoutKVUser"
    UNCHECKED = "UsersNotChecked"


@dataclass(frozen=True, slots=True)
class RemoveAccounts:
    accounts: tuple[Identity, ...]


def is_orphan(account: Identity, kvusers: Collection[Identity]) -> bool:
    """A KVUser of another cluster keeps its account, or a switch to a standby would lock applications out.

    Such an account gives way to a KVUser of this cluster that wants its name.
    """
    if account in kvusers:
        return False
    is_claimed = any((one.cluster, one.user) == (account.cluster, account.user) for one in kvusers)
    return is_claimed or all(one.role != account.role for one in kvusers)


def plan_users(
    context: Context, roles: Iterable[str], kvusers: Collection[Identity]
) -> Proposal[RemoveAccounts]:
    """``kvusers`` are all those of the namespace."""
    observed = context.observed
    accounts = [found for role in sorted(roles) if (found := identity_of_role(observed.name, role))]
    if not accounts:
        return Proposal()
    orphans = tuple(one for one in accounts if is_orphan(one, kvusers))
    reason, message = _Reason.MATCH, "each user that the operator has made has its KVUser"
    if is_following(context.spec.follow, observed.status):
        claimed = {one.user for one in kvusers if one.cluster == observed.name}
        if doomed := [one for one in orphans if one.user not in claimed]:
            reason = _Reason.ORPHANED
            message = (
                f"create KVUsers for these users, or they lose access at the promotion: {_names(doomed)}"
            )
    elif orphans:
        return _remove(context, orphans)
    elif inherited := [one for one in accounts if one not in kvusers]:
        reason = _Reason.INHERITED
        message = (
            f"these users keep old passwords and permissions, because their KVUsers name another cluster: "
            f"{_names(inherited)}. Create KVUsers with these user names for this cluster"
        )
    return Proposal(conditions=_conditions(context, reason, message))


def plan_unchecked(context: Context, error: str) -> Proposal[RemoveAccounts]:
    shown = _conditions(context, _Reason.UNCHECKED, f"the operator can't list the roles: {error}")
    return Proposal(conditions=shown, requeue_after_s=_RETRY_S)


def plan_removal(role: str, users: Mapping[str, frozenset[str] | None]) -> list[auth.AuthChange]:
    """``users`` has the roles of the account's user and stand-in. One with only other roles is a person's.

    The role goes last: it shows that the users are the operator's.
    """
    own = (name for name, roles in users.items() if roles is not None and (role in roles or not roles))
    return [*map(auth.DeleteUser, own), auth.DeleteRole(role)]


def _remove(context: Context, orphans: tuple[Identity, ...]) -> Proposal[RemoveAccounts]:
    before = context.observed.status.conditions
    change = Change(
        action=RemoveAccounts(orphans),
        subject="accounts",
        description=f"removing the users {_names(orphans)}",
        needs_second_look=False,  # the lane itself lists the KVUsers again
        # A cluster that wakes or is restored becomes Ready only afterwards.
        is_routine=any((one.type, one.status) == (ConditionType.READY, "True") for one in before),
    )
    message = f"these users have no KVUser, and are not removed yet: {_names(orphans)}"
    return Proposal(changes=(change,), conditions=_conditions(context, _Reason.ORPHANED, message))


def _names(accounts: Iterable[Identity]) -> str:
    return ", ".join(one.user for one in accounts)


def _conditions(context: Context, reason: _Reason, message: str) -> tuple[Condition]:
    generation = context.observed.generation
    return (condition(UsersCondition.MATCH, reason is _Reason.MATCH, reason, message, generation=generation),)
