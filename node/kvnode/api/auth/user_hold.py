"""Refuses the operator's users until it has removed those whose KVUsers were deleted while no member ran.

The operator names a role when it starts the members, and adds that role after the removals.  So each member
applies the removals first, and one that restarts later finds the role in its data and needs no operator.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeVar

from kvnode.api.gate import Gate
from kvnode.api.port import Call, Method, UnaryCall, UnaryHandler, UnaryMethod
from kvnode.auth.errors import AuthError
from kvnode.status import KvError, StatusCode

__all__ = ["AWAITED_ROLE_VARIABLE", "UserHold"]

#: Not a flag, because older members would refuse to start.
AWAITED_ROLE_VARIABLE: Final = "KVNODE_AWAITED_ROLE"
_HELD_ROLES: Final = "kvuser:"

_CallT = TypeVar("_CallT", bound=Call)
_ResultT = TypeVar("_ResultT")


class UserHeldError(KvError):
    """The request had no effect, and may be repeated."""

    code = StatusCode.UNAVAILABLE
    prefix = ""  # etcd has no such message
    text = "the operator has not checked this user since the cluster woke or was restored"


class UserHold:
    """Holds nobody if ``awaited_role`` is empty, or once that role has been seen."""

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
        if any(role.startswith(_HELD_ROLES) for role in user.roles):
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
        series = None if method.series is None else self._opening(method.series)
        return method._replace(handler=self._opening(method.handler), series=series)

    def _unary(self, handler: UnaryHandler) -> UnaryHandler:
        def serve(payload: bytes, call: UnaryCall) -> None:
            if self._awaited_role:
                self._check(call)
            handler(payload, call)

        return serve

    def _opening(self, open_stream: Callable[[_CallT], _ResultT]) -> Callable[[_CallT], _ResultT]:
        def serve(call: _CallT) -> _ResultT:
            if self._awaited_role:
                self._check(call)
            return open_stream(call)

        return serve
