"""What the operator remembers of a cluster's users and roles, so that it reads only what has changed.

Every change raises the cluster's auth revision by one. The operator counts its own changes. While they
explain the revision, nobody else has changed anything, and all earlier checks still hold.
"""

import asyncio
from dataclasses import replace
from math import inf
from weakref import WeakValueDictionary

from kvoperator.clients.accounts import AccountsApi
from kvoperator.model import auth
from kvoperator.model.users import Identity, identity_of_role

__all__ = ["KnownAuth"]


class _Stamp:
    """Equals only itself."""


class KnownAuth:
    def __init__(self) -> None:
        self.status: auth.AuthStatus | None = None
        self.read_s = -inf
        """When ``status`` was read."""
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
            self._unread_roles[change.role] = _Stamp()

    @property
    def roles(self) -> dict[str, auth.Permissions] | None:
        """The result of `read_roles`, if it still holds."""
        return None if self._unread_roles else self._roles

    async def read_roles(self, accounts: AccountsApi) -> dict[str, auth.Permissions]:
        """All roles, the tenants' with their permissions. After a failure, the next call continues."""
        roles, listing = self._roles, self._listing
        if roles is None:
            roles = {role: {} for role in await accounts.roles()}
            for role in roles:
                if (account := identity_of_role("", role)) and account.tenant:
                    self._unread_roles[role] = _Stamp()
            if self._listing is listing:
                self._roles = roles
        for role, stamp in list(self._unread_roles.items()):
            if (permissions := await accounts.permissions_of(role)) is None:
                roles.pop(role, None)
            else:
                roles[role] = permissions
            if self._unread_roles.get(role) is stamp:
                del self._unread_roles[role]
        return roles
