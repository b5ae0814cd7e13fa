"""Plans the changes that make the cluster's users and role match a KVUser.

A user has only one password, and pods see an updated Secret a minute or more late. Changing the password
directly would lock them out for that time. A certificate in the Secret is no help, because many programs
don't use it. A rotation therefore uses a second user with the same role, the stand-in.

For the user "app", the stand-in "app+next" gets the new password first, and the Secret switches to that name.
"app" keeps the old password until the grace period ends. Then it gets the new one, and the Secret switches
back. The stand-in is not deleted, because a pod that started during the rotation may still have its name in
an environment variable.
"""

from dataclasses import dataclass

from kvoperator.model import auth
from kvoperator.model.permissions import covers, plan_permissions
from kvoperator.user.spec import UserSpec

__all__ = ["Account", "Accounts", "is_foreign", "plan_accounts"]


@dataclass(frozen=True, slots=True)
class Account:
    roles: frozenset[str]
    has_password: bool = False
    """The account's password is the wanted one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Accounts:
    """One KVUser's role permissions and users in the cluster. Each is None if it doesn't exist."""

    permissions: auth.Permissions | None
    user: Account | None
    stand_in: Account | None


def is_foreign(existing: Accounts, *, was_created: bool) -> bool:
    """Whether somebody else created a user of this name.

    ``was_created`` is True if the KVUser's status says that the operator created its account in this cluster.
    """
    return (
        existing.permissions is None and not was_created and (existing.user or existing.stand_in) is not None
    )


def _widened(present: auth.Permissions, wanted: auth.Permissions) -> auth.Permissions:
    """What either allows. Only `cluster.lanes.users` takes access away."""
    if covers(wanted, present):
        return wanted
    both = dict(present)
    for keys, access in wanted.items():
        if not covers(present, {keys: access}):
            auth.add_permission(both, keys, access)
    return both


def plan_accounts(
    spec: UserSpec, existing: Accounts, password: str | None, *, keeps_old_password: bool, is_takeover: bool
) -> list[auth.AuthChange]:
    """The changes, in the order in which to make them.

    With ``is_takeover``, the existing users belong to an earlier KVUser of this name. They are recreated
    unless they have the right password, because that is the only way to remove a password, or to give one to
    a passwordless user.
    """
    identity = spec.identity
    role = identity.role
    changes: list[auth.AuthChange] = [auth.AddRole(role)] if existing.permissions is None else []
    present = existing.permissions or {}
    changes += plan_permissions(role, present, _widened(present, spec.permissions))
    users = {identity.user: existing.user}
    if keeps_old_password or existing.stand_in is not None:
        users[identity.stand_in] = existing.stand_in
    for name, account in users.items():
        is_kept = keeps_old_password and name == identity.user
        if is_takeover and account is not None and not account.has_password:
            # This comes first, so that the old login ends even if the members refuse another change.
            changes.insert(0, auth.DeleteUser(name))
            account = None
        roles = account.roles if account is not None else frozenset()
        if account is None:
            changes.append(auth.AddUser(name, password))
        elif password is not None and not account.has_password and not is_kept:
            # SetPassword fails if somebody has recreated the user as passwordless, and the changes after it
            # are then skipped. Revoke unwanted roles first, so that the user loses them even in that case.
            changes += (auth.RevokeRole(name, other) for other in sorted(roles - {role}))
            roles &= {role}
            changes.append(auth.SetPassword(name, password))
        if role not in roles:
            changes.append(auth.GrantRole(name, role))
        changes += (auth.RevokeRole(name, other) for other in sorted(roles - {role}))
    return changes
