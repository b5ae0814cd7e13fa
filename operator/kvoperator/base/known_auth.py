"""What the operator remembers of a cluster's users and roles, so that it reads only what has changed.

Every change raises the cluster's auth revision by one. The operator counts its own changes. While they
explain the revision, nobody else has changed anything, and all earlier checks still hold.
"""

import asyncio
from collections import Counter
from collections.abc import Container
from dataclasses import replace
from math import inf
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from kvoperator.clients.accounts import AccountsApi
from kvoperator.model import auth
from kvoperator.model.permissions import covers
from kvoperator.model.users import Identity, identity_of_role

__all__ = ["KnownAuth"]

_MAX_BYTES: Final = 8 << 20
"""For the permissions of a cluster's accounts that have no KVUser."""
_PERMISSION_BYTES: Final = 200


class _Stamp:
    """Equals only itself."""


class _Claim(NamedTuple):
    uid: str
    permissions: auth.Permissions
    stamp: object


class KnownAuth:
    def __init__(self) -> None:
        self.status: auth.AuthStatus | None = None
        self.read_s = -inf
        """When ``status`` was read."""
        self.unclaimed_s: dict[Identity, float] = {}
        """Since when each account of a deleted KVUser has waited for its successor."""
        self.narrowings = Counter[str]()
        """By role. A KVUser's status waits for these."""
        self._claims: dict[str, _Claim] = {}
        self._origin: auth.AuthStatus | None = None
        """The status without the operator's own changes."""
        self._begun_changes = self._done_changes = 0
        self._roles: dict[str, auth.Permissions] | None = None
        self._unread_roles: dict[str, _Stamp] = {}
        self._listing = _Stamp()
        self._stamps = WeakValueDictionary[str, _Stamp]()
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    def stamp(self, account: Identity) -> object:
        """Stays equal until anybody but its KVUser's reconciler may have changed the account."""
        return self._stamps.setdefault(account.role, _Stamp())

    def touch(self, account: Identity) -> None:
        """Have the account's KVUser checked again."""
        self._stamps.pop(account.role, None)

    def claim(self, account: Identity, uid: str, permissions: auth.Permissions, stamp: object = None) -> None:
        """Note whose login the account has, what it counts on, and at which stamp its users were checked."""
        self._claims[account.role] = _Claim(uid, permissions, stamp)

    def claimant(self, account: Identity) -> str | None:
        claim = self._claims.get(account.role)
        return claim.uid if claim else None

    def is_checked(self, account: Identity) -> bool:
        claim = self._claims.get(account.role)
        return claim is not None and claim.stamp is self.stamp(account)

    def note_narrowing(self, account: Identity, kept: auth.Permissions) -> None:
        """The KVUser needs another login only if it has lost something that it counts on."""
        self.narrowings[account.role] += 1
        claim = self._claims.get(account.role)
        if claim is None or not covers(kept, claim.permissions):
            self.touch(account)

    def lock(self, account: Identity) -> asyncio.Lock:
        """Hold it to read and change an account. KVUsers that ask for one user name share it."""
        return self._locks.setdefault(account.user, asyncio.Lock())

    def forget_roles(self) -> None:
        self._roles, self._listing, self.read_s = None, _Stamp(), -inf

    async def read_status(self, accounts: AccountsApi, now_s: float) -> auth.AuthStatus:
        done_before = self._done_changes
        status = await accounts.status()
        # The answer may or may not include the changes that were in flight.
        origins = [
            replace(status, revision=status.revision - own)
            for own in range(done_before, self._begun_changes + 1)
        ]
        if self._origin not in origins:
            self._origin = origins[-1]
            self._stamps.clear()
            self.forget_roles()
        self.status, self.read_s = status, now_s
        return status

    async def change(self, accounts: AccountsApi, change: auth.AuthChange) -> None:
        self._begun_changes += 1
        try:
            await accounts.change(change)
        except BaseException:
            self._begun_changes -= 1  # if it was made after all, it looks like somebody else's
            raise
        self._done_changes += 1
        if isinstance(change, auth.AddRole | auth.DeleteRole | auth.GrantPermission | auth.RevokePermission):
            self._note_role(change)

    def _note_role(
        self, change: auth.AddRole | auth.DeleteRole | auth.GrantPermission | auth.RevokePermission
    ) -> None:
        roles, role = self._roles, change.role
        if isinstance(change, auth.DeleteRole):
            self._claims.pop(role, None)
            del self.narrowings[role]
        if roles is None or role in self._unread_roles:  # a read in flight may have missed the change
            self._unread_roles[role] = _Stamp()
            return
        present = roles.pop(role, {})
        match change:
            case auth.AddRole():
                roles[role] = {}
            case auth.GrantPermission(_, keys, access):
                roles[role] = {**present, keys: access}
            case auth.RevokePermission(_, keys):
                roles[role] = {other: access for other, access in present.items() if other != keys}

    def permissions_of(self, account: Identity) -> auth.Permissions | None:
        """None if the role doesn't exist, or the roles aren't listed yet."""
        return (self._roles or {}).get(account.role)

    @property
    def roles(self) -> dict[str, auth.Permissions] | None:
        """The result of `read_roles`, if it still holds."""
        return None if self._unread_roles else self._roles

    async def read_roles(self, accounts: AccountsApi, wanted: Container[str]) -> dict[str, auth.Permissions]:
        """All roles, the accounts' with their permissions. After a failure, the next call continues.

        Only the roles in ``wanted`` have a KVUser. A member could invent any number of others, so beyond
        a limit those stay unread, which doesn't delay their removal.
        """
        roles, listing = self._roles, self._listing
        if roles is None:
            roles = {role: {} for role in await accounts.roles()}
            for role in roles:
                if identity_of_role("", role):
                    self._unread_roles[role] = _Stamp()
            if self._listing is listing:
                self._roles = roles
        others_bytes = sum(_bytes_in(roles[role]) for role in roles if role not in wanted)
        for role, stamp in list(self._unread_roles.items()):
            if (permissions := await accounts.permissions_of(role)) is None:
                roles.pop(role, None)
            elif role in wanted or (others_bytes := others_bytes + _bytes_in(permissions)) <= _MAX_BYTES:
                roles[role] = permissions
            else:
                roles.setdefault(role, {})
                continue
            if self._unread_roles.get(role) is stamp:
                del self._unread_roles[role]
        return roles


def _bytes_in(permissions: auth.Permissions) -> int:
    return sum(len(start) + len(end) + _PERMISSION_BYTES for start, end in permissions)
