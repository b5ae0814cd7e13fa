"""Stores users and roles, and checks permissions.

They are part of the replicated state, so they change only when entries are applied, and are the same on every
member.  Every change increases the auth revision.  Comparing it shows whether a caller was identified before
the last change.
"""

import sys
from bisect import bisect_right, insort
from collections.abc import Callable, Collection, Iterable
from typing import Final, NamedTuple, TypeAlias

from kvnode.auth.caller import Caller
from kvnode.auth.errors import (
    AuthRevisionOldError,
    InvalidManagementError,
    PermissionDeniedError,
    PermissionNotGrantedError,
    RoleEmptyError,
    RoleExistsError,
    RoleNotFoundError,
    RoleNotGrantedError,
    RootRoleMissingError,
    RootUserMissingError,
    UserEmptyError,
    UserExistsError,
    UserNotFoundError,
)
from kvnode.auth.ranges import RangeSet, is_grantable
from kvnode.auth.records import ROOT, Permission, Role, User
from kvnode.storage.engine import ReadView, WriteBatch
from kvnode.storage.keyspace import ROLE_PREFIX, USER_PREFIX, meta_key, prefix_end, role_key, user_key

__all__ = ["AuthStore"]

ENABLED_KEY: Final = meta_key("auth_enabled")
REVISION_KEY: Final = meta_key("auth_revision")

_FIRST_REVISION: Final = 1
#: The memory of a role or a permission, besides names and keys.  A user takes three times as much.
RECORD_BYTES: Final = 300

#: The first and the last of several keys.
Span: TypeAlias = tuple[bytes, bytes]


class _AllowedRanges(NamedTuple):
    """The combined permissions of a user's roles."""

    read: RangeSet
    write: RangeSet


class AuthStore:
    """Users, roles and permission checks.

    ``is_enabled`` and ``revision`` are plain attributes because every request reads them.
    """

    def __init__(
        self,
        users: Iterable[User] = (),
        roles: Iterable[Role] = (),
        *,
        revision: int = _FIRST_REVISION,
        is_enabled: bool = False,
    ) -> None:
        self._users = {user.name: user for user in users}
        self._roles = {role.name: role for role in roles}
        self.memory_bytes = sum(map(_bytes_of, self._users.values()))
        self.memory_bytes += sum(map(_bytes_of, self._roles.values()))
        self.revision = revision
        #: Counts changes.  Unlike the revision, it also rises at ``enable``, and at every ``replace``.
        self.change_count = 0
        self.is_enabled = is_enabled
        self._password_ids = {name: user.password_id() for name, user in self._users.items()}
        #: By user, an auth revision since which the password is unchanged.  It isn't stored and differs
        #: between members, so applying entries must not depend on it.
        self._password_revisions = dict.fromkeys(self._users, revision)
        #: Cache by user; cleared by every change.
        self._allowed: dict[str, _AllowedRanges] = {}

    @classmethod
    def open(cls, engine: ReadView) -> "AuthStore":
        """Read the users and roles of a state database."""
        users = [User.decode(value) for _, value in engine.iterate(USER_PREFIX, prefix_end(USER_PREFIX))]
        roles = [Role.decode(value) for _, value in engine.iterate(ROLE_PREFIX, prefix_end(ROLE_PREFIX))]
        revision = engine.get(REVISION_KEY)
        return cls(
            users,
            roles,
            revision=_FIRST_REVISION if revision is None else int.from_bytes(revision, "big"),
            is_enabled=engine.get(ENABLED_KEY) is not None,
        )

    # Reading.

    def user(self, name: str) -> User | None:
        return self._users.get(name)

    def role(self, name: str) -> Role | None:
        return self._roles.get(name)

    def password_id(self, name: str) -> str | None:
        """``User.password_id``, from a cache; None if there is no such user."""
        return self._password_ids.get(name)

    def has_same_password(self, caller: Caller) -> bool:
        """Whether this member knows that the user has kept its password since it was identified."""
        revision = self._password_revisions.get(caller.user)
        return revision is not None and revision <= caller.auth_revision

    def user_names(self) -> list[str]:
        """The names of all users, in order."""
        return sorted(self._users)

    def role_names(self) -> list[str]:
        """The names of all roles, in order."""
        return sorted(self._roles)

    # Permission checks.  They allow everything while auth is off.

    def check_read(self, caller: Caller, key: bytes, range_end: bytes = b"") -> None:
        """Raise unless the caller may read every key of a range; raises as ``check_write``."""
        if self.is_enabled:
            allowed = self._allowed_ranges(caller)
            if allowed is not None and not allowed.read.covers(key, range_end):
                raise PermissionDeniedError

    def check_write(self, caller: Caller, key: bytes, range_end: bytes = b"") -> None:
        """Raise unless the caller may put and delete every key of a range.

        Raises:
            UserEmptyError: the request has no user.
            AuthRevisionOldError: users or roles have changed since the caller was identified.
            PermissionDeniedError: the user's permissions don't cover the range, or the user doesn't exist.
        """
        if self.is_enabled:
            allowed = self._allowed_ranges(caller)
            if allowed is not None and not allowed.write.covers(key, range_end):
                raise PermissionDeniedError

    def check_read_keys(self, caller: Caller, keys: Collection[bytes], span: Span | None = None) -> None:
        """Run ``check_read`` for each key.  Without keys, any caller is allowed.

        ``span`` is a lower and an upper bound of the keys, both inclusive.  Passing it saves a scan.
        """
        self._check_keys(caller, keys, span, is_write=False)

    def check_write_keys(self, caller: Caller, keys: Collection[bytes], span: Span | None = None) -> None:
        """Run ``check_write`` for each key, like ``check_read_keys``."""
        self._check_keys(caller, keys, span, is_write=True)

    def write_check(self, caller: Caller) -> Callable[[bytes], bool] | None:
        """Return a predicate for the keys that the caller may write, or None for root.

        Predicates that compare equal allow the same keys.
        """
        allowed = self._allowed_ranges(caller)
        return None if allowed is None else allowed.write.covers

    def _check_keys(
        self, caller: Caller, keys: Collection[bytes], span: Span | None, *, is_write: bool
    ) -> None:
        if not self.is_enabled or not keys:
            return
        allowed = self._allowed_ranges(caller)
        if allowed is not None:
            covers = (allowed.write if is_write else allowed.read).covers
            first, last = span or (min(keys), max(keys))
            # Usually one permission covers all.  To check 100,000 keys one by one takes 70 ms.
            if not covers(first, last + b"\0") and not all(map(covers, keys)):
                raise PermissionDeniedError

    def check_root(self, caller: Caller) -> None:
        """Raise unless the caller has the role root.

        As in etcd, the caller's auth revision doesn't matter: only the current roles count.  Otherwise each
        change by an administrator would make the next one fail.

        Raises:
            UserEmptyError: the request has no user.
            UserNotFoundError: there is no such user.
            PermissionDeniedError: the user doesn't have the role.
        """
        if not self.is_enabled:
            return
        if not caller.user:
            raise UserEmptyError
        user = self._users.get(caller.user)
        if user is None:
            raise UserNotFoundError
        if not user.is_root:
            raise PermissionDeniedError

    def is_root(self, caller: Caller) -> bool:
        """Whether ``check_root`` allows the caller."""
        user = self._users.get(caller.user)
        return not self.is_enabled or (user is not None and user.is_root)

    def _allowed_ranges(self, caller: Caller) -> _AllowedRanges | None:
        """Return the caller's permissions; None if the caller may do everything."""
        if not caller.auth_revision:
            raise UserEmptyError
        if caller.auth_revision < self.revision:
            raise AuthRevisionOldError
        user = self._users.get(caller.user)
        if user is None:
            raise PermissionDeniedError
        if user.is_root:
            return None
        allowed = self._allowed.get(user.name)
        if allowed is None:
            allowed = self._allowed[user.name] = self._union_of(user)
        return allowed

    def _union_of(self, user: User) -> _AllowedRanges:
        permissions = [
            permission
            for name in user.roles
            if (role := self._roles.get(name)) is not None
            for permission in role.permissions
        ]
        return _AllowedRanges(
            RangeSet((p.key, p.range_end) for p in permissions if p.allows_read),
            RangeSet((p.key, p.range_end) for p in permissions if p.allows_write),
        )

    # Changes.  Each either raises and changes nothing, or makes the whole change in memory and in ``batch``.

    def enable(self, batch: WriteBatch) -> None:
        """Turn auth on, unless it is on already.

        Raises:
            RootUserMissingError, RootRoleMissingError: without them nobody could turn auth off again.
        """
        if self.is_enabled:
            return
        root = self._users.get(ROOT)
        if root is None:
            raise RootUserMissingError
        if not root.is_root:
            raise RootRoleMissingError
        self.is_enabled = True
        self.change_count += 1
        batch.put(ENABLED_KEY, b"\1")

    def disable(self, batch: WriteBatch) -> bool:
        """Turn auth off.  Return whether it was on."""
        if not self.is_enabled:
            return False
        self.is_enabled = False
        batch.delete(ENABLED_KEY)
        self._changed(batch)
        return True

    def replace(self, source: "AuthStore", batch: WriteBatch) -> None:
        """Become a copy of ``source``."""
        for key in (*map(user_key, self._users), *map(role_key, self._roles), ENABLED_KEY):
            batch.delete(key)
        revisions = dict.fromkeys(source._users, source.revision)
        for name, revision in self._password_revisions.items():
            if self.password_id(name) == source.password_id(name):
                revisions[name] = min(revision, source.revision)
        self._password_revisions = revisions
        self._users, self._roles, self._password_ids = {}, {}, {}
        self.memory_bytes = 0
        for user in source._users.values():
            self._put_user(user, batch)
        for role in source._roles.values():
            self._put_role(role, batch)
        self.is_enabled = source.is_enabled
        if source.is_enabled:
            batch.put(ENABLED_KEY, b"\1")
        # ``_changed`` adds the 1 again.
        self.revision = source.revision - 1
        self._changed(batch)

    def add_user(self, user: User, batch: WriteBatch) -> None:
        """Add a user.

        Raises:
            UserEmptyError: the name is empty.
            UserExistsError: the name is taken.
        """
        if not user.name:
            raise UserEmptyError
        if user.name in self._users:
            raise UserExistsError
        self._put_user(user, batch)
        self._changed(batch)
        self._password_revisions[user.name] = self.revision

    def delete_user(self, name: str, batch: WriteBatch) -> None:
        """Remove a user.

        Raises:
            InvalidManagementError: the user is ``root`` and auth is on.
            UserNotFoundError: there is no such user.
        """
        if self.is_enabled and name == ROOT:
            raise InvalidManagementError
        self._require_user(name)
        self.memory_bytes -= _bytes_of(self._users[name])
        del self._users[name]
        del self._password_ids[name]
        del self._password_revisions[name]
        batch.delete(user_key(name))
        self._changed(batch)

    def change_password(self, name: str, password_hash: bytes, batch: WriteBatch) -> None:
        """Change a user's password.  A user without a password stays without one.

        Raises:
            UserNotFoundError: there is no such user.
        """
        user = self._require_user(name)
        kept = b"" if user.has_no_password else password_hash
        self._put_user(user._replace(password_hash=kept), batch)
        self._changed(batch)
        self._password_revisions[name] = self.revision

    def grant_role(self, name: str, role: str, batch: WriteBatch) -> None:
        """Grant a role to a user, unless the user has it already.

        Raises:
            UserNotFoundError, RoleNotFoundError: there is no such user or role.
        """
        user = self._require_user(name)
        # The role root works even if nobody has created it.
        if role != ROOT and role not in self._roles:
            raise RoleNotFoundError
        if role in user.roles:
            return
        roles = list(user.roles)
        insort(roles, role)
        self._put_user(user._replace(roles=tuple(roles)), batch)
        self._changed(batch)

    def revoke_role(self, name: str, role: str, batch: WriteBatch) -> None:
        """Revoke a role from a user.

        Raises:
            InvalidManagementError: user and role are both ``root`` and auth is on.
            UserNotFoundError: there is no such user.
            RoleNotGrantedError: the user doesn't have the role.
        """
        if self.is_enabled and name == ROOT and role == ROOT:
            raise InvalidManagementError
        user = self._require_user(name)
        if role not in user.roles:
            raise RoleNotGrantedError
        self._put_user(_without_role(user, role), batch)
        self._changed(batch)

    def add_role(self, name: str, batch: WriteBatch) -> None:
        """Add a role.

        Raises:
            RoleEmptyError: the name is empty.
            RoleExistsError: the name is taken.
        """
        if not name:
            raise RoleEmptyError
        if name in self._roles:
            raise RoleExistsError
        self._put_role(Role(name), batch)
        self._changed(batch)

    def delete_role(self, name: str, batch: WriteBatch) -> None:
        """Remove a role, and revoke it from all its users.

        Raises:
            InvalidManagementError: the role is ``root`` and auth is on.
            RoleNotFoundError: there is no such role.
        """
        if self.is_enabled and name == ROOT:
            raise InvalidManagementError
        self._require_role(name)
        self.memory_bytes -= _bytes_of(self._roles[name])
        del self._roles[name]
        batch.delete(role_key(name))
        for user in list(self._users.values()):
            if name in user.roles:
                self._put_user(_without_role(user, name), batch)
        self._changed(batch)

    def grant_permission(self, name: str, permission: Permission, batch: WriteBatch) -> None:
        """Grant a permission to a role.  It replaces a permission on exactly the same range.

        Raises:
            InvalidManagementError: the range is empty.
            RoleNotFoundError: there is no such role.
        """
        if not is_grantable(permission.key, permission.range_end):
            raise InvalidManagementError
        role = self._require_role(name)
        permissions = list(role.permissions)
        for place, granted in enumerate(permissions):
            if granted[:2] == permission[:2]:
                permissions[place] = permission
                break
        else:
            place = bisect_right(permissions, permission.key, key=lambda granted: granted.key)
            permissions.insert(place, permission)
        self._put_role(Role(name, tuple(permissions)), batch)
        self._changed(batch)

    def revoke_permission(self, name: str, key: bytes, range_end: bytes, batch: WriteBatch) -> None:
        """Revoke a permission on exactly this range.

        Raises:
            RoleNotFoundError: there is no such role.
            PermissionNotGrantedError: the role has no such permission.
        """
        role = self._require_role(name)
        kept = tuple(p for p in role.permissions if (p.key, p.range_end) != (key, range_end))
        if len(kept) == len(role.permissions):
            raise PermissionNotGrantedError
        self._put_role(Role(name, kept), batch)
        self._changed(batch)

    def _require_user(self, name: str) -> User:
        user = self._users.get(name)
        if user is None:
            raise UserNotFoundError
        return user

    def _require_role(self, name: str) -> Role:
        role = self._roles.get(name)
        if role is None:
            raise RoleNotFoundError
        return role

    def _put_user(self, user: User, batch: WriteBatch) -> None:
        self.memory_bytes += _bytes_of(user) - _bytes_of(self._users.get(user.name))
        self._users[user.name] = user
        self._password_ids[user.name] = user.password_id()
        batch.put(user_key(user.name), user.encode())

    def _put_role(self, role: Role, batch: WriteBatch) -> None:
        self.memory_bytes += _bytes_of(role) - _bytes_of(self._roles.get(role.name))
        self._roles[role.name] = role
        batch.put(role_key(role.name), role.encode())

    def _changed(self, batch: WriteBatch) -> None:
        self.revision += 1
        self.change_count += 1
        self._allowed.clear()
        batch.put(REVISION_KEY, self.revision.to_bytes(8, "big"))


def _bytes_of(record: User | Role | None) -> int:
    if record is None:
        return 0
    if isinstance(record, User):
        return 3 * RECORD_BYTES + sum(map(sys.getsizeof, (record.name, *record.roles)))
    sizes = [RECORD_BYTES + len(granted.key) + len(granted.range_end) for granted in record.permissions]
    return RECORD_BYTES + sys.getsizeof(record.name) + sum(sizes)


def _without_role(user: User, role: str) -> User:
    return user._replace(roles=tuple(name for name in user.roles if name != role))
