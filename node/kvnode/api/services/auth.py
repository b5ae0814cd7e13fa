"""The Auth service: login, users, roles and permissions."""

from __future__ import annotations

import asyncio
import base64
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, cast

from google.protobuf.message import Message

from kvnode.api.admission import MAX_WAITING
from kvnode.api.auth.passwords import Passwords
from kvnode.api.auth.user_hold import UserHold
from kvnode.api.errors import RequestTooLargeError, retryable_if_overloaded
from kvnode.api.gate import Gate
from kvnode.api.load.flow import Flow, host_of
from kvnode.api.load.window import Window
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import Call
from kvnode.api.requests.writing import AwaitedWrite
from kvnode.api.slots import slot_in
from kvnode.apply.commands import CommandKind, encode_authenticate
from kvnode.apply.intent import Intent
from kvnode.auth.caller import ANONYMOUS, Caller
from kvnode.auth.errors import (
    AuthFailedError,
    AuthNotEnabledError,
    CertificateOnlyError,
    ClientHashError,
    RoleNotFoundError,
    UserNotFoundError,
)
from kvnode.auth.records import ROOT, ROOT_PERMISSION, User
from kvnode.pb import rpc_pb2 as pb

__all__ = ["AuthService"]

_PATH = "/etcdserverpb.Auth/"

#: The most logins in flight in the Raft log, where they delay other clients' writes.
_LOGINS_IN_LOG = 128

logger = logging.getLogger(__name__)


class AuthService:
    """etcdserverpb.Auth.

    Only root may change anything.  This is checked when a change is applied, so that a member that lags
    behind neither accepts a former administrator nor refuses a new one.
    """

    def __init__(self, gate: Gate, passwords: Passwords, hold: UserHold) -> None:
        self._gate = gate
        self._member = gate.member
        self._passwords = passwords
        self._hold = hold
        gate.admission.windows["logins"] = passwords.window
        self._login_window = Window(asyncio.get_running_loop().call_soon, _LOGINS_IN_LOG, MAX_WAITING)

    def rpcs(self) -> Sequence[Rpc]:
        def admin(name: str, serve: Callable[[Any, Call], Awaitable[Message]], *, audit: str) -> Rpc:
            return self._gate.unary(
                _PATH + name, serve, Policy(Access.ANY_USER, Token.CONFIRMED, audit=audit)
            )

        def change(name: str, kind: CommandKind, *, audit: str) -> Rpc:
            return admin(name, partial(self._change, kind), audit=audit)

        # Cancellable, because otherwise anybody could fill the queue with logins and leave.
        unary = partial(self._gate.unary, is_cancellable=True)
        anybody = partial(Policy, Access.ANYBODY, Token.LOCAL)
        return (
            unary(f"{_PATH}AuthStatus", self.status, anybody(audit="")),
            unary(f"{_PATH}Authenticate", self.authenticate, anybody(audit="name")),
            admin("AuthEnable", self.enable, audit=""),
            change("AuthDisable", CommandKind.AUTH_DISABLE, audit=""),
            admin("UserAdd", self.user_add, audit="name"),
            admin("UserGet", self.user_get, audit="name"),
            admin("UserList", self.user_list, audit=""),
            admin("UserChangePassword", self.user_change_password, audit="name"),
            change("UserDelete", CommandKind.USER_DELETE, audit="name"),
            change("UserGrantRole", CommandKind.USER_GRANT_ROLE, audit="user role"),
            change("UserRevokeRole", CommandKind.USER_REVOKE_ROLE, audit="name role"),
            admin("RoleGet", self.role_get, audit="role"),
            admin("RoleList", self.role_list, audit=""),
            change("RoleAdd", CommandKind.ROLE_ADD, audit="name"),
            change("RoleDelete", CommandKind.ROLE_DELETE, audit="role"),
            change(
                "RoleGrantPermission",
                CommandKind.ROLE_GRANT_PERMISSION,
                audit="name perm permType key range_end",
            ),
            change("RoleRevokePermission", CommandKind.ROLE_REVOKE_PERMISSION, audit="role key range_end"),
        )

    async def status(self, request: pb.AuthStatusRequest, call: Call) -> pb.AuthStatusResponse:
        """Return whether auth is on; anybody may ask, because they could find out by trying."""
        await self._member.consensus.confirm_linearizable()
        auth = self._member.applier.auth
        return pb.AuthStatusResponse(enabled=auth.is_enabled, authRevision=auth.revision)

    async def enable(self, request: pb.AuthEnableRequest, call: Call) -> Message:
        response = await self._change(CommandKind.AUTH_ENABLE, request, call)
        await self._member.catching_up.wait_for_others()
        return response

    async def authenticate(self, request: pb.AuthenticateRequest, call: Call) -> pb.AuthenticateResponse:
        """Return a token for a name and a password.

        The password is compared here and never enters the log.  The user's record may change before the token
        is assigned; if so, the password is compared again.
        """
        return await retryable_if_overloaded(self._authenticate(request, call))

    async def _authenticate(self, request: pb.AuthenticateRequest, call: Call) -> pb.AuthenticateResponse:
        member = self._member
        await member.consensus.confirm_linearizable()
        check_password = partial(self._check_password, request.name, request.password, host_of(call.peer))
        user, auth_revision = await check_password()
        while True:
            payload = encode_authenticate(request.name, member.tokens.new_prefix())
            async with slot_in(self._login_window, Flow(host_of(call.peer), request.name)):
                answer = await member.consensus.propose_and_wait(
                    CommandKind.AUTHENTICATE, payload, waiter=call
                )
            if member.applier.auth.revision == auth_revision:
                break
            checked = Caller(user.name, auth_revision)
            user, auth_revision = await check_password()
            if member.applier.auth.has_same_password(checked):
                break  # the change has left the token valid
        response = cast(pb.AuthenticateResponse, answer)
        response.token = member.tokens.issue(user.name, auth_revision, response.token, user.password_id())
        return response

    async def _check_password(self, name: str, password: str, host: bytes) -> tuple[User, int]:
        """Return the user, and the auth revision at which the password was right."""
        auth = self._member.applier.auth
        if not auth.is_enabled:
            raise AuthNotEnabledError
        user, auth_revision = auth.user(name), auth.revision
        if user is not None and user.has_no_password:
            user = None  # Another answer, or a quicker one, would reveal that the user exists.
        # Each login leaves a token on every member.  Once a user has many, bypass the password cache, so that
        # bcrypt's cost limits the rate of new tokens.
        may_share = self._member.tokens.has_room(name, self._member.memory.ceilings.table)
        password_hash = None if user is None else user.password_hash
        is_right = await self._passwords.matches(name, password, password_hash, host, may_share=may_share)
        if user is None or not is_right:
            logger.warning("a login with a wrong name or password was refused", extra={"user": name[:100]})
            raise AuthFailedError
        # After a restore or a hibernation, this refuses users that the operator has not checked yet.
        self._hold.check_user(name)
        return user, auth_revision

    # Users.

    async def user_add(self, request: pb.AuthUserAddRequest, call: Call) -> Message:
        """Add a user; only the password's hash enters the log."""
        password = request.password
        if request.hashedPassword and not (password or request.options.no_password):
            raise ClientHashError  # ignoring the hash would leave the user with the empty password
        request.password = request.hashedPassword = ""
        if not request.options.no_password:
            request.hashedPassword = await self._hashed(password, call)
        return await self._change(CommandKind.USER_ADD, request, call)

    async def user_change_password(self, request: pb.AuthUserChangePasswordRequest, call: Call) -> Message:
        """Change a user's password; with an empty one, the user can no longer log in."""
        password = request.password
        if request.hashedPassword and not password:
            raise ClientHashError
        request.password = request.hashedPassword = ""
        if password:
            request.hashedPassword = await self._hashed(password, call)
            await self._confirm_root(call)
            self._check_takes_password(request.name)
        response = await self._change(CommandKind.USER_CHANGE_PASSWORD, request, call)
        if password:
            self._check_takes_password(request.name)  # the user may have been added meanwhile
        return response

    def _check_takes_password(self, name: str) -> None:
        """Refuse a password for a user who was created without one.

        Apply accepts such a change, and could refuse it only with a new feature level.
        """
        user = self._member.applier.auth.user(name)
        if user is not None and user.has_no_password:
            raise CertificateOnlyError

    async def user_get(self, request: pb.AuthUserGetRequest, call: Call) -> pb.AuthUserGetResponse:
        """Return a user's roles; only root and the user may ask."""
        caller = self._gate.caller(call) or ANONYMOUS
        await self._member.consensus.confirm_linearizable()
        auth = self._member.applier.auth
        if caller.user != request.name:
            auth.check_root(caller)
        user = auth.user(request.name)
        if user is None:
            raise UserNotFoundError
        return pb.AuthUserGetResponse(roles=user.roles)

    async def user_list(self, request: pb.AuthUserListRequest, call: Call) -> pb.AuthUserListResponse:
        """List the users; only root may ask."""
        await self._confirm_root(call)
        return pb.AuthUserListResponse(users=self._member.applier.auth.user_names())

    # Roles.

    async def role_get(self, request: pb.AuthRoleGetRequest, call: Call) -> pb.AuthRoleGetResponse:
        """Return a role's permissions; only root and the role's users may ask."""
        caller = self._gate.caller(call) or ANONYMOUS
        await self._member.consensus.confirm_linearizable()
        auth = self._member.applier.auth
        if not _has_role(auth.user(caller.user), request.role):
            auth.check_root(caller)
        role = auth.role(request.role)
        if role is None:
            raise RoleNotFoundError
        permissions = (ROOT_PERMISSION,) if role.name == ROOT else role.permissions
        return pb.AuthRoleGetResponse(perm=[permission.message() for permission in permissions])

    async def role_list(self, request: pb.AuthRoleListRequest, call: Call) -> pb.AuthRoleListResponse:
        """List the roles; only root may ask."""
        await self._confirm_root(call)
        return pb.AuthRoleListResponse(roles=self._member.applier.auth.role_names())

    async def _confirm_root(self, call: Call) -> None:
        caller = self._gate.caller(call) or ANONYMOUS
        await self._member.consensus.confirm_linearizable()
        # Auth may have been enabled in the meantime.
        self._member.applier.auth.check_root(caller)

    async def _hashed(self, password: str, call: Call) -> str:
        return base64.b64encode(await self._passwords.hashed(password, self._gate.flow(call))).decode()

    async def _change(self, kind: CommandKind, request: Message, call: Call) -> Message:
        payload = request.SerializeToString()
        if len(payload) > self._member.config.max_request_bytes:
            raise RequestTooLargeError
        write = AwaitedWrite(self._gate, call, Intent(kind, payload, []), self._gate.caller(call))
        return await write.response()


def _has_role(user: User | None, role: str) -> bool:
    return user is not None and role in user.roles
