"""Applies commands that change users, roles and tokens, and commands on behalf of a user.

Changes to tokens are returned as events, because each member keeps tokens in its own memory and lets them
expire by its own clock.
"""

import base64
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple, TypeAlias, cast

from google.protobuf.message import Message

from kvnode.apply.commands import CommandKind, decode_as_user, decode_authenticate, parse
from kvnode.apply.deferred_ranges import DeferredRanges
from kvnode.apply.errors import MalformedCommandError
from kvnode.apply.permissions import Permissions
from kvnode.apply.quotas.commands import QUOTA_CHANGE_KINDS
from kvnode.apply.written import Written
from kvnode.auth.caller import ANONYMOUS, MEMBER, Caller
from kvnode.auth.errors import (
    AuthFailedError,
    AuthNotEnabledError,
    NoPasswordUserError,
    PermissionNotGivenError,
)
from kvnode.auth.records import Permission, User
from kvnode.auth.store import AuthStore
from kvnode.pb import rpc_pb2 as pb
from kvnode.status import KvError
from kvnode.storage.engine import WriteBatch

__all__ = [
    "AUTH_CHANGE_KINDS",
    "REVOCATION_KINDS",
    "AuthCommands",
    "AuthDisabled",
    "AuthEvent",
    "TokenAssigned",
    "UserInvalidated",
]

_Result: TypeAlias = Message | Written | DeferredRanges | KvError | None
_Handler: TypeAlias = Callable[[bytes, bool], _Result]

#: The kinds of commands that change users and roles, or turn auth on or off.
AUTH_CHANGE_KINDS: Final = frozenset(
    kind for kind in CommandKind if kind.name.startswith(("AUTH_", "USER_", "ROLE_"))
)
#: The commands that only revoke access.  A fenced cluster, whose writes are blocked so that a standby can
#: take over, still accepts them, because its data can still be read.
REVOCATION_KINDS: Final = frozenset(
    (
        CommandKind.USER_DELETE,
        CommandKind.USER_REVOKE_ROLE,
        CommandKind.ROLE_DELETE,
        CommandKind.ROLE_REVOKE_PERMISSION,
    )
)


class TokenAssigned(NamedTuple):
    """From now on the token authenticates the user."""

    user: str
    token: str
    password_id: str
    #: False if this member is about to issue the token.  Otherwise the login may be old.
    is_remote: bool = False


class UserInvalidated(NamedTuple):
    """All tokens of the user are invalid: the password was changed or the user deleted."""

    user: str
    is_deleted: bool = False


class AuthDisabled(NamedTuple):
    """All tokens are invalid."""


AuthEvent: TypeAlias = TokenAssigned | UserInvalidated | AuthDisabled


class AuthCommands:
    """Adds auth to the applier's table of handlers.

    While auth is on, the table has guarded handlers: they treat a command without a user as anonymous, and
    refuse it if it touches data.  While auth is off, the table has the plain handlers, so auth costs nothing.

    Commands that only members propose (lease expiries, checkpoints) are never checked.  Alarms and
    compactions can come from either a member or a client, so a member marks its own with the special caller
    ``MEMBER``.  Trusting every command without a user would be unsafe: a lagging member that has not yet
    applied AUTH_ENABLE proposes its clients' commands without a user too.

    Args:
        auth: the users and roles.
        permissions: checks what each request needs.
        handlers: the applier's handlers by kind.  This class changes the table in place.
        gate: makes the handler of a kind refuse commands above the cluster's feature level.
        position: returns the index of the entry that is being applied.
        revision: returns the store's current revision, for headers.
    """

    def __init__(
        self,
        auth: AuthStore,
        permissions: Permissions,
        handlers: dict[int, _Handler],
        *,
        gate: Callable[[int, _Handler], _Handler],
        position: Callable[[], int],
        revision: Callable[[], int],
    ) -> None:
        self._auth = auth
        self._entry_index = position
        self._revision = revision
        self._batch: WriteBatch | None = None
        self.events: list[AuthEvent] = []
        admin: dict[int, _Handler] = {
            CommandKind.AUTH_ENABLE: self._enable,
            CommandKind.AUTH_DISABLE: self._disable,
            CommandKind.USER_ADD: self._user_add,
            CommandKind.USER_DELETE: self._user_delete,
            CommandKind.USER_CHANGE_PASSWORD: self._user_change_password,
            CommandKind.USER_GRANT_ROLE: self._user_grant_role,
            CommandKind.USER_REVOKE_ROLE: self._user_revoke_role,
            CommandKind.ROLE_ADD: self._role_add,
            CommandKind.ROLE_DELETE: self._role_delete,
            CommandKind.ROLE_GRANT_PERMISSION: self._role_grant_permission,
            CommandKind.ROLE_REVOKE_PERMISSION: self._role_revoke_permission,
        }
        self._checks: dict[int, Callable[[Caller, bytes], None]] = {
            CommandKind.PUT: permissions.check_encoded_put,
            CommandKind.DELETE_RANGE: lambda caller, payload: permissions.check_delete_range(
                caller, parse(pb.DeleteRangeRequest, payload)
            ),
            CommandKind.TXN: permissions.check_encoded_txn,
            CommandKind.LEASE_REVOKE: lambda caller, payload: permissions.check_lease_write(
                caller, parse(pb.LeaseRevokeRequest, payload).ID
            ),
        }
        for kind in (*admin, *QUOTA_CHANGE_KINDS, CommandKind.COMPACT, CommandKind.ALARM, CommandKind.FOLLOW):
            self._checks[kind] = self._check_root
        ungated: dict[int, _Handler] = handlers | admin | {CommandKind.AUTHENTICATE: self._authenticate}
        #: The handlers without permission checks.
        self._unchecked_handlers: Mapping[int, _Handler] = {
            kind: gate(kind, handler) for kind, handler in ungated.items()
        }
        self._handlers = handlers
        handlers.update(self._unchecked_handlers)
        handlers[CommandKind.AS_USER] = self._as_user
        if auth.is_enabled:
            self._guard()

    def begin(self, batch: WriteBatch) -> None:
        """Write into ``batch`` from now on, and clear the previous batch's events."""
        self._batch = batch
        self.events = []

    def replace(self, source: AuthStore) -> None:
        """Replace the users and roles with those of the cluster that this one replicates."""
        auth = self._auth
        for name in auth.user_names():
            old, new = auth.user(name), source.user(name)
            if old is None or new is None or old.password_hash != new.password_hash:
                self.events.append(UserInvalidated(name, is_deleted=new is None))
        if source.is_enabled:
            self._guard()
        elif auth.is_enabled:
            self._handlers.update(self._unchecked_handlers)
            self.events.append(AuthDisabled())
        auth.replace(source, self._open_batch)

    # Permission checks.

    def _guard(self) -> None:
        """Replace the handlers that need a permission with handlers that check it."""
        for kind in self._checks:
            self._handlers[kind] = self._with_permission_check(kind, self._unchecked_handlers[kind])

    def _with_permission_check(self, kind: int, handler: _Handler) -> _Handler:
        def refuse_or_handle(payload: bytes, wants_answer: bool) -> _Result:
            self._checks[kind](ANONYMOUS, payload)
            return handler(payload, wants_answer)

        return refuse_or_handle

    def _check_root(self, caller: Caller, payload: bytes) -> None:
        del payload
        self._auth.check_root(caller)

    def _as_user(self, payload: bytes, wants_answer: bool) -> _Result:
        caller, kind, inner = decode_as_user(payload)
        handler = self._unchecked_handlers.get(kind)
        if handler is None:
            raise MalformedCommandError(f"a command of kind {kind} on behalf of a user")
        if self._auth.is_enabled and caller != MEMBER:
            check = self._checks.get(kind)
            if check is not None:
                check(caller, inner)
        return handler(inner, wants_answer)

    # One method per kind, as in the applier.

    def _enable(self, payload: bytes, wants_answer: bool) -> _Result:
        parse(pb.AuthEnableRequest, payload)
        self._auth.enable(self._open_batch)
        self._guard()
        return self._answer(pb.AuthEnableResponse(), wants_answer)

    def _disable(self, payload: bytes, wants_answer: bool) -> _Result:
        parse(pb.AuthDisableRequest, payload)
        if self._auth.disable(self._open_batch):
            self._handlers.update(self._unchecked_handlers)
            self.events.append(AuthDisabled())
        return self._answer(pb.AuthDisableResponse(), wants_answer)

    def _authenticate(self, payload: bytes, wants_answer: bool) -> _Result:
        name, token_prefix = decode_authenticate(payload)
        if not self._auth.is_enabled:
            raise AuthNotEnabledError
        user = self._auth.user(name)
        if user is None or user.has_no_password:
            raise AuthFailedError
        # The entry's index makes the token unique.  It also tells other members which entry they must have
        # applied to know the token.
        token = f"{token_prefix}.{self._entry_index()}" if token_prefix else ""
        if token:
            self.events.append(TokenAssigned(name, token, user.password_id(), not wants_answer))
        return self._answer(pb.AuthenticateResponse(token=token), wants_answer)

    def _user_add(self, payload: bytes, wants_answer: bool) -> _Result:
        request = parse(pb.AuthUserAddRequest, payload)
        has_no_password = request.options.no_password
        password_hash = b"" if has_no_password else _decode_password_hash(request.hashedPassword)
        user = User(request.name, password_hash, has_no_password=has_no_password)
        self._auth.add_user(user, self._open_batch)
        return self._answer(pb.AuthUserAddResponse(), wants_answer)

    def _user_delete(self, payload: bytes, wants_answer: bool) -> _Result:
        name = parse(pb.AuthUserDeleteRequest, payload).name
        self._auth.delete_user(name, self._open_batch)
        self.events.append(UserInvalidated(name, is_deleted=True))
        return self._answer(pb.AuthUserDeleteResponse(), wants_answer)

    def _user_change_password(self, payload: bytes, wants_answer: bool) -> _Result:
        request = parse(pb.AuthUserChangePasswordRequest, payload)
        self._auth.change_password(
            request.name, _decode_password_hash(request.hashedPassword), self._open_batch
        )
        self.events.append(UserInvalidated(request.name))
        return self._answer(pb.AuthUserChangePasswordResponse(), wants_answer)

    def _user_grant_role(self, payload: bytes, wants_answer: bool) -> _Result:
        request = parse(pb.AuthUserGrantRoleRequest, payload)
        self._auth.grant_role(request.user, request.role, self._open_batch)
        return self._answer(pb.AuthUserGrantRoleResponse(), wants_answer)

    def _user_revoke_role(self, payload: bytes, wants_answer: bool) -> _Result:
        request = parse(pb.AuthUserRevokeRoleRequest, payload)
        self._auth.revoke_role(request.name, request.role, self._open_batch)
        return self._answer(pb.AuthUserRevokeRoleResponse(), wants_answer)

    def _role_add(self, payload: bytes, wants_answer: bool) -> _Result:
        self._auth.add_role(parse(pb.AuthRoleAddRequest, payload).name, self._open_batch)
        return self._answer(pb.AuthRoleAddResponse(), wants_answer)

    def _role_delete(self, payload: bytes, wants_answer: bool) -> _Result:
        self._auth.delete_role(parse(pb.AuthRoleDeleteRequest, payload).role, self._open_batch)
        return self._answer(pb.AuthRoleDeleteResponse(), wants_answer)

    def _role_grant_permission(self, payload: bytes, wants_answer: bool) -> _Result:
        request = parse(pb.AuthRoleGrantPermissionRequest, payload)
        if not request.HasField("perm"):
            raise PermissionNotGivenError
        permission = Permission(request.perm.key, request.perm.range_end, request.perm.permType)
        self._auth.grant_permission(request.name, permission, self._open_batch)
        return self._answer(pb.AuthRoleGrantPermissionResponse(), wants_answer)

    def _role_revoke_permission(self, payload: bytes, wants_answer: bool) -> _Result:
        request = parse(pb.AuthRoleRevokePermissionRequest, payload)
        self._auth.revoke_permission(request.role, request.key, request.range_end, self._open_batch)
        return self._answer(pb.AuthRoleRevokePermissionResponse(), wants_answer)

    @property
    def _open_batch(self) -> WriteBatch:
        if self._batch is None:
            raise RuntimeError("a command outside of a batch")
        return self._batch

    def _answer(self, response: Message, wants_answer: bool) -> Message | None:
        if not wants_answer:
            return None
        # All responses have the same header field, so the cast to one of their types works for all.
        cast(pb.AuthEnableResponse, response).header.revision = self._revision()
        return response


def _decode_password_hash(text: str) -> bytes:
    """Return the password hash to store.  Requests carry it in base64, as in etcd."""
    try:
        password_hash = base64.b64decode(text, validate=True)
    except ValueError as error:
        raise NoPasswordUserError from error
    # Python versions differ in what invalid base64 they accept, and all members must decide alike.
    if base64.b64encode(password_hash).decode() != text:
        raise NoPasswordUserError
    return password_hash
