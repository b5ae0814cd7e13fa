"""After a restore or a hibernation, refuses the operator's users until the operator has checked them.

This state is called the hold.  A KVUser may have been deleted while no member ran, and its user must not get
in.  So the operator starts the members with the name of a role that doesn't exist yet.  It removes the stale
users, and then adds that role, which ends the hold.  Each member applies the removals first.  A member that
restarts later finds the role in its data, and needs no operator.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeVar

from kvnode.api.gate import Gate
from kvnode.api.port import Call, Method, UnaryCall, UnaryHandler, UnaryMethod
from kvnode.auth.errors import AuthError
from kvnode.status import KvError, StatusCode

__all__ = ["AWAITED_ROLE_VARIABLE", "UserHold"]

AWAITED_ROLE_VARIABLE: Final = "KVNODE_AWAITED_ROLE"
#: The operator's users have a role with this prefix.
_OPERATOR_ROLE_PREFIX: Final = "kvuser:"

_CallT = TypeVar("_CallT", bound=Call)
_ResultT = TypeVar("_ResultT")


class UserHeldError(KvError):
    """The request had no effect, and may be retried."""

    code = StatusCode.UNAVAILABLE
    prefix = ""  # etcd has no such message
    text = "the operator has not checked this user since the cluster woke or was restored"


class UserHold:
    """Refuses the operator's users until ``awaited_role`` exists.  If that is empty, it refuses nobody."""

    def __init__(self, gate: Gate, awaited_role: str) -> None:
        self._gate = gate
        self._awaited_role = awaited_role

    def _is_on(self) -> bool:
        if self._awaited_role and self._gate.applier.auth.role(self._awaited_role) is not None:
            self._awaited_role = ""
        return bool(self._awaited_role)

    def check_user(self, name: str) -> None:
        applier = self._gate.applier
        user = applier.auth.user(name)
        # A standby has its source's users and roles, so nobody can add the role there.
        if not self._is_on() or user is None or user.is_root or applier.following.is_on:
            return
        if any(role.startswith(_OPERATOR_ROLE_PREFIX) for role in user.roles):
            raise UserHeldError

    def _check(self, call: Call) -> None:
        with suppress(AuthError):  # each method has its own answer for a caller without a login
            if self._is_on() and (caller := self._gate.caller(call)) is not None:
                self.check_user(caller.user)

    def guard(self, method: Method) -> Method:
        """Return the method with the check in front."""
        if not self._is_on():
            return method
        if isinstance(method, UnaryMethod):
            return method._replace(handler=self._unary(method.handler))
        per_message = None if method.per_message is None else self._stream(method.per_message)
        return method._replace(handler=self._stream(method.handler), per_message=per_message)

    def _unary(self, handler: UnaryHandler) -> UnaryHandler:
        def serve(payload: bytes, call: UnaryCall) -> None:
            if self._awaited_role:
                self._check(call)
            handler(payload, call)

        return serve

    def _stream(self, open_stream: Callable[[_CallT], _ResultT]) -> Callable[[_CallT], _ResultT]:
        def serve(call: _CallT) -> _ResultT:
            if self._awaited_role:
                self._check(call)
            return open_stream(call)

        return serve
