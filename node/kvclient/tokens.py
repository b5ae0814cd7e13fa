"""The client's credentials: user and password, and the token that it gets for them.

The cluster replicates tokens, so one token works on all members.  The client gets it before the first call.
It gets a new one when a server reports that the call has no user, that the token is unknown, or that users
and roles have changed since the token was issued.  Servers report these errors before they do anything, so
the call may be retried.

If authentication is turned on later, a server attributes a call without a token to the user of the client
certificate.  So a client with a password also logs in when such a call is refused.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from kvnode.pb import rpc_pb2

from kvclient._base.secret import STAND_IN_SUFFIXES, without_stand_in
from kvclient._base.single_flight import SingleFlight
from kvclient.errors import AuthenticationFailedError, KvClientError

__all__ = ["Credentials", "Metadata", "Tokens", "token_metadata"]

Metadata = tuple[tuple[str, str], ...]

_NOT_ENABLED: Final = "etcdserver: authentication is not enabled"
_USER_EMPTY: Final = "etcdserver: user name is empty"
_OLD_REVISION: Final = "etcdserver: revision of auth store is old"
_INVALID_TOKEN: Final = "etcdserver: invalid auth token"
_WRONG_USER: Final = ("etcdserver: user name not found", "etcdserver: permission denied")


@dataclass(frozen=True, slots=True)
class Credentials:
    """A user name and a password.  The password is never in the object's text form."""

    user: str
    password: str = field(repr=False)


class Tokens:
    """The token that all calls of a client share.

    Args:
        credentials: None for a client that has none, or that authenticates with its certificate.
        authenticate: sends an AuthenticateRequest, without a token.
        latest: returns the credentials for each login, if they can change.
    """

    def __init__(
        self,
        credentials: Credentials | None,
        authenticate: Callable[[rpc_pb2.AuthenticateRequest], Awaitable[rpc_pb2.AuthenticateResponse]],
        latest: Callable[[], Credentials | None] | None = None,
    ) -> None:
        self._latest_credentials = latest
        self.has_certificate = False
        """Whether to fall back to the client certificate, without a token, if the password is refused."""
        self.old_password: str | None = None
        """Tried if the password is refused, for a copy of a cluster that still has the old password."""
        self._credentials = credentials
        self.authenticate = authenticate
        self._token = ""
        self._is_known = credentials is None
        self._logins = SingleFlight()

    @property
    def known(self) -> str | None:
        """Like `current`, but None if that would have to log in."""
        return self._token if self._is_known else None

    @property
    def user(self) -> str:
        """The user of the token; empty if calls have none."""
        return self._credentials.user if self._credentials and self._token else ""

    async def current(self) -> str:
        """Return the token to send; empty if there is none, for example while authentication is off.

        Raises:
            AuthenticationFailedError: the user or the password is wrong.
        """
        if not self._is_known:
            await self._logins.run(self._fetch, lambda: not self._is_known)
        return self._token

    def expire(self) -> None:
        """Log in again before the next call, which goes to another cluster."""
        self._is_known = self._credentials is None

    def is_refused(self, error: KvClientError, used: str) -> bool:
        """Whether a call that failed with the token ``used`` may succeed after a login."""
        needs_login = error.text in _WRONG_USER and not used and self._credentials is not None
        return needs_login or error.text in (_USER_EMPTY, _INVALID_TOKEN, _OLD_REVISION)

    async def renewed_after(self, error: KvClientError, used: str) -> bool:
        """Get a new token if ``error`` requires it.  Return whether to retry the call.

        ``used`` is the token of the failed call.
        """
        if not self.is_refused(error, used):
            return False
        await self._logins.run(self._fetch, lambda: self._token == used)
        # With a certificate there is no token to renew, and the next attempt uses the new revision.
        return bool(self._token or (used and self.has_certificate)) or error.text == _OLD_REVISION

    async def _fetch(self) -> None:
        previous = self._credentials
        if self._latest_credentials is not None:
            self._credentials = self._latest_credentials()
        if self._credentials is None:
            self._token = ""
            return
        try:
            self._token = await self._log_in(self._credentials, previous)
        except KvClientError as error:
            # A mounted Secret gets a new password up to a minute after the cluster.
            can_use_certificate = self.has_certificate and isinstance(error, AuthenticationFailedError)
            if error.text != _NOT_ENABLED and not can_use_certificate:
                raise
            self._token = ""
        self._is_known = True

    async def _log_in(self, latest: Credentials, previous: Credentials | None) -> str:
        request = rpc_pb2.AuthenticateRequest(name=latest.user, password=latest.password)
        try:
            return (await self.authenticate(request)).token
        except AuthenticationFailedError:
            if self.old_password:
                request.password = self.old_password
            elif latest != previous:
                # The Secret has just changed, so a rotation may be under way, in which only a stand-in has
                # the new password.  A pod can see that password before the operator has updated the user
                # name in the Secret.  So try the stand-ins.
                for suffix in STAND_IN_SUFFIXES:
                    request.name = without_stand_in(latest.user) + suffix
                    self._credentials = Credentials(request.name, request.password)
                    with suppress(AuthenticationFailedError):
                        return (await self.authenticate(request)).token
                raise
            else:
                raise
        return (await self.authenticate(request)).token


def token_metadata(token: str) -> Metadata:
    """Return the call metadata for a token."""
    return (("token", token),) if token else ()
