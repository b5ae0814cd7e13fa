"""The differences between a KVUser and what the cluster has.

A user has only one password, and pods see a changed Secret a minute or more late. If they can't log in with a
certificate meanwhile, a stand-in user gets the new password first, and the Secret names the stand-in. The
user itself keeps the old password until the grace period ends. The stand-in then stays, because a pod that
has started in the meantime may have its name in an environment variable.
"""

from dataclasses import dataclass

from kvoperator.model import auth
from kvoperator.user.spec import UserSpec

__all__ = ["Account", "Accounts", "is_foreign", "plan_accounts"]


@dataclass(frozen=True, slots=True)
class Account:
    roles: frozenset[str]
    has_password: bool = False
    """It has the wanted password."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Accounts:
    """What the cluster has of one KVUser. None stands for what doesn't exist."""

    permissions: auth.Permissions | None
    user: Account | None
    stand_in: Account | None


def is_foreign(existing: Accounts, *, was_created: bool) -> bool:
    """Whether somebody else has made a user of this name. ``was_created`` is what the status says."""
    return (
        existing.permissions is None and not was_created and (existing.user or existing.stand_in) is not None
    )


def plan_accounts(
    spec: UserSpec, existing: Accounts, password: str | None, *, keeps_old_password: bool, is_takeover: bool
) -> list[auth.AuthChange]:
    """The changes, in the order in which to make them.

    With ``is_takeover``, the users are those of an earlier KVUser of this name. They are made anew unless
    they have the right password: no other change takes a password away, or gives a user its first one.
    """
    identity = spec.identity
    present = existing.permissions or {}
    role = identity.role
    changes: list[auth.AuthChange] = [auth.AddRole(role)] if existing.permissions is None else []
    # Grant before revoking, so that keys in both the old and the new permissions are never refused.
    changes += (
        auth.GrantPermission(role, keys, access)
        for keys, access in spec.permissions.items()
        if present.get(keys) != access
    )
    changes += (auth.RevokePermission(role, keys) for keys in present if keys not in spec.permissions)
    users = {identity.user: existing.user}
    if keeps_old_password or existing.stand_in is not None:
        users[identity.stand_in] = existing.stand_in
    for name, account in users.items():
        is_kept = keeps_old_password and name == identity.user
        if is_takeover and account is not None and not account.has_password:
            changes.append(auth.DeleteUser(name))
            account = None
        roles = account.roles if account is not None else frozenset()
        if account is None:
            changes.append(auth.AddUser(name, password))
        elif password is not None and not account.has_password and not is_kept:
            # Revoke first: the password is refused if somebody has added the user again without one.
            changes += (auth.RevokeRole(name, other) for other in sorted(roles - {role}))
            roles &= {role}
            changes.append(auth.SetPassword(name, password))
        if role not in roles:
            changes.append(auth.GrantRole(name, role))
        changes += (auth.RevokeRole(name, other) for other in sorted(roles - {role}))
    return changes
