"""Checks whether the user of an open stream may still read its keys."""

from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager

from kvnode.api.gate import Gate, token_of
from kvnode.api.port import Call
from kvnode.auth.caller import Caller
from kvnode.auth.errors import AuthError, PasswordChangedError, PermissionDeniedError
from kvnode.status import KvError

__all__ = ["StreamPermissions"]


class StreamPermissions:
    """The permissions of the user who opened a stream.

    The token is checked only when the client sends a request.  After that, only the user's current
    permissions and password matter.  So neither an expired token nor a change for other users ends the
    stream.
    """

    __slots__ = ("_call", "_gate", "_password_id", "_user")

    def __init__(self, gate: Gate, call: Call) -> None:
        self._gate = gate
        self._call = call
        #: None until the stream has been used while auth was on.
        self._user: str | None = None
        #: Identifies the password that the token was issued for.  None with a certificate.
        self._password_id: str | None = None

    def admit(self, key: bytes, range_end: bytes) -> None:
        """Raise ``AuthError`` unless the call's credentials are valid, and allow reading a range."""
        caller = self._gate.caller(self._call)
        if caller is not None:
            self._gate.member.applier.auth.check_read(caller, key, range_end)
            self._remember(caller.user)

    def check_root(self) -> None:
        """Raise ``AuthError`` unless the user has the role root, and still has the token's password."""
        auth = self._gate.member.applier.auth
        if self._user is None and (caller := self._gate.caller(self._call)) is not None:
            self._remember(caller.user)
        auth.check_root(Caller(self._user or "", auth.revision))
        self._check_password()

    def _remember(self, user: str) -> None:
        self._user = user
        if token_of(self._call) is not None:
            self._password_id = self._gate.member.applier.auth.password_id(user)

    def _check_password(self) -> None:
        auth = self._gate.member.applier.auth
        if auth.is_enabled and self._password_id not in (None, auth.password_id(self._user or "")):
            raise PasswordChangedError

    def refusal(self, key: bytes, range_end: bytes, deleted: Container[str] = ()) -> AuthError | None:
        """Return why the user may no longer read a range, or None.  ``deleted`` names newly deleted users."""
        auth = self._gate.member.applier.auth
        if self._user is not None and self._user in deleted and auth.is_enabled:
            return PermissionDeniedError()
        try:
            if self._user is None:
                self.admit(key, range_end)
            else:
                auth.check_read(Caller(self._user, auth.revision), key, range_end)
                self._check_password()
        except AuthError as error:
            return error
        return None

    @contextmanager
    def guarding(
        self, key: bytes, range_end: bytes, end: Callable[[KvError], None]
    ) -> Iterator[Callable[[], None]]:
        """Call ``end`` once the user may no longer read a range.

        ``end`` may be called a few turns of the event loop late.  So before each answer, call the function
        that this yields.  It raises if the user has lost the permission.
        """
        refusals: list[AuthError] = []

        def listen(deleted: Container[str]) -> Iterator[None]:
            refusal = self.refusal(key, range_end, deleted)
            if refusal is not None:
                refusals.append(refusal)
                end(refusal)
            yield None

        def check() -> None:
            refusal = refusals[0] if refusals else self.refusal(key, range_end)
            if refusal is not None:
                raise refusal

        listeners = self._gate.member.state.auth_changes.listeners
        listeners.add(listen)
        try:
            yield check
        finally:
            listeners.discard(listen)
