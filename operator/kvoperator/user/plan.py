"""Plans the changes that make the cluster's users and role match a KVUser.

A user has only one password, and pods see an updated Secret a minute or more late. Changing the password
directly would lock them out for that time. A certificate in the Secret is no help, because many programs
don't use it. A rotation therefore uses a second user with the same role, the stand-in.

For the user "app", the stand-in "app+next" gets the new password first, and the Secret switches to that name.
"app" keeps the old password until the grace period ends, and then gets the new one too. The Secret goes on
naming the stand-in, because each change of it may restart pods. The next rotation uses "app+next2", and the
two then take turns.

A certificate can't be revoked, so it ends with the user that it names. A Secret that replaces a deleted one
has a certificate for a new user. But certificates from 0.10.0 name "app" itself, which is therefore retired:
it stays only to reserve the name, without a role.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from kvoperator.model import auth
from kvoperator.model.permissions import covers, plan_permissions
from kvoperator.model.users import Identity
from kvoperator.user.spec import UserSpec

__all__ = [
    "Account",
    "Accounts",
    "is_foreign",
    "next_turn",
    "plan_accounts",
    "plan_certificate_user",
    "plan_retirement",
]


@dataclass(frozen=True, slots=True)
class Account:
    roles: frozenset[str]
    has_password: bool = False
    """The account's password is the wanted one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Accounts:
    """One KVUser's role permissions and users in the cluster."""

    permissions: auth.Permissions | None
    """None if the role doesn't exist."""
    users: Mapping[str, Account]


def is_foreign(existing: Accounts, *, was_created: bool) -> bool:
    """Whether somebody else created a user of this name.

    ``was_created`` is True if the KVUser's status says that the operator created its account in this cluster.
    """
    return existing.permissions is None and not was_created and bool(existing.users)


def next_turn(identity: Identity, existing: Accounts, login: str, last_turn: int) -> int:
    """Which stand-in gets a new password. Pods log in as ``login``, or as the one from the last rotation."""
    if login in identity.stand_ins:
        return 1 - identity.stand_ins.index(login)
    last = existing.users.get(identity.stand_ins[last_turn])
    return last_turn if last is None or last.has_password else 1 - last_turn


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
    spec: UserSpec,
    existing: Accounts,
    login: str,
    password: str | None,
    *,
    keeps_old: bool,
    is_retired: bool,
    is_takeover: bool,
) -> list[auth.AuthChange]:
    """The changes, in the order in which to make them.

    ``login`` is the user that the Secret names. With ``keeps_old``, only that one gets the password, and the
    others keep theirs.

    With ``is_takeover``, the existing users belong to an earlier KVUser of this name. They are recreated
    unless they have the right password, because that is the only way to remove a password, or to give one to
    a passwordless user.
    """
    identity = spec.identity
    role = identity.role
    changes: list[auth.AuthChange] = [auth.AddRole(role)] if existing.permissions is None else []
    present = existing.permissions or {}
    changes += plan_permissions(role, present, _widened(present, spec.permissions))
    for name in identity.users:
        account = existing.users.get(name)
        if (account is None and name not in (identity.user, login)) or (is_retired and name == identity.user):
            continue
        is_kept = keeps_old and name != login
        if is_takeover and account is not None and not account.has_password:
            # This comes first, so that the old login ends even if the members refuse another change.
            changes.insert(0, auth.DeleteUser(name))
            account = None
        changes += _plan_user(role, name, account, password, is_kept=is_kept)
    return changes


def _plan_user(
    role: str, name: str, account: Account | None, password: str | None, *, is_kept: bool
) -> list[auth.AuthChange]:
    if account is None:
        return [auth.AddUser(name, password), *_give_only(role, name, frozenset())]
    if password is None or account.has_password or is_kept:
        return [*_give_only(role, name, account.roles)]
    # SetPassword fails if somebody has recreated the user as passwordless, and the changes after it are then
    # skipped. Revoke unwanted roles first, so that the user loses them even in that case.
    return [
        *(auth.RevokeRole(name, other) for other in sorted(account.roles - {role})),
        auth.SetPassword(name, password),
        *_give_only(role, name, account.roles & {role}),
    ]


def plan_certificate_user(identity: Identity, existing: Accounts, name: str) -> list[auth.AuthChange]:
    """The changes that let the Secret's certificate log in. ``name`` is its `Identity.certificate_user`."""
    if account := existing.users.get(name):
        return _give_only(identity.role, name, account.roles)
    return [auth.AddUser(name, None), *_give_only(identity.role, name, ())] if name else []


def plan_retirement(
    identity: Identity, existing: Accounts, unknown_password: str | None, *, keeps_old: bool
) -> list[auth.AuthChange]:
    """The changes that make the KVUser's own user useless.

    It is created again, because that ends any tokens that are left, and their clients log in with the new
    Secret. If it only lost its role, they would be refused for good.
    """
    user = identity.user
    if (account := existing.users.get(user)) is None:
        return [auth.AddUser(user, unknown_password)]
    if keeps_old:
        return [auth.RevokeRole(user, other) for other in sorted(account.roles - {identity.role})]
    return [auth.DeleteUser(user), auth.AddUser(user, unknown_password)] if account.roles else []


def _give_only(role: str, user: str, present: Collection[str]) -> list[auth.AuthChange]:
    grants = [] if role in present else [auth.GrantRole(user, role)]
    return [*grants, *(auth.RevokeRole(user, other) for other in sorted(present) if other != role)]
