"""Keeps the operator's auth tokens from one reconcile pass to the next.

A login costs a member a bcrypt hash, which on a busy node takes longer than a pass waits. So a token is used
until a member refuses it, and a slow login goes on in the background for a later pass.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final

from kvclient import KvClientError
from kvclient._services.client import Client
from kvclient.errors import AuthenticationFailedError
from kvclient.tokens import Credentials
from kvnode.pb import rpc_pb2
from kvnode.status import StatusCode

__all__ = ["MemberLogins"]

_LOGIN_TIMEOUT_S: Final = 20.0
_MAX_TOKEN_LENGTH: Final = 16 << 10
_UNUSED_S: Final = 300.0
"""By default, members forget a token that is unused for this long."""

_MakeClient = Callable[[float], Client]
"""Takes the client's timeout."""


class MemberLogins:
    """The logins to all clusters. A token goes only to the cluster that issued it."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._tokens: dict[tuple[str, Credentials], tuple[float, str]] = {}
        """Each endpoint's token, and when it was last used."""
        self._logins: dict[
            tuple[frozenset[str], Credentials], tuple[float, asyncio.Task[str | KvClientError]]
        ] = {}
        """The logins whose result nobody has seen yet, and when they began."""
        self._last_cleanup_s = clock()

    def client(
        self, make: _MakeClient, endpoints: Sequence[str], user: Credentials, timeout_s: float
    ) -> Client:
        """A client that tries the known token first."""
        self._forget_unused()
        cached_tokens = [
            self._tokens[endpoint, user][1] for endpoint in endpoints if (endpoint, user) in self._tokens
        ][:1]

        async def authenticate(_: rpc_pb2.AuthenticateRequest) -> rpc_pb2.AuthenticateResponse:
            token = (
                cached_tokens.pop()
                if cached_tokens
                else await self._new_token(make, endpoints, user, timeout_s)
            )
            self._tokens |= {(endpoint, user): (self._clock(), token) for endpoint in endpoints}
            return rpc_pb2.AuthenticateResponse(token=token)

        client = make(timeout_s)
        client.tokens.authenticate = authenticate
        return client

    async def _new_token(
        self, make: _MakeClient, endpoints: Sequence[str], user: Credentials, timeout_s: float
    ) -> str:
        key = frozenset(endpoints), user
        if key not in self._logins or _has_transient_failure(self._logins[key][1]):
            self._logins[key] = self._clock(), asyncio.create_task(_log_in(make, user))
        _, login = self._logins[key]
        await asyncio.wait([login], timeout=timeout_s)
        if not login.done():
            raise KvClientError("the login has not finished yet", code=StatusCode.DEADLINE_EXCEEDED)
        self._logins.pop(key, None)
        if isinstance(result := login.result(), KvClientError):
            raise result
        return result

    def _forget_unused(self) -> None:
        if (since_s := self._clock() - _UNUSED_S) > self._last_cleanup_s:
            self._last_cleanup_s = self._clock()
            self._tokens = {key: entry for key, entry in self._tokens.items() if entry[0] > since_s}
            self._logins = {key: entry for key, entry in self._logins.items() if entry[0] > since_s}


async def _log_in(make: _MakeClient, user: Credentials) -> str | KvClientError:
    """Return the token or the error. If it raised, asyncio would log each error that no pass retrieves."""
    try:
        async with make(_LOGIN_TIMEOUT_S) as client:
            token = await client.auth.authenticate(user.user, user.password)
    except KvClientError as error:
        return error
    if len(token) > _MAX_TOKEN_LENGTH:
        return KvClientError("the member's token is too long", code=StatusCode.RESOURCE_EXHAUSTED)
    return token


def _has_transient_failure(login: asyncio.Task[str | KvClientError]) -> bool:
    """Whether the login has failed for a reason other than the password, such as a missing leader."""
    if not login.done():
        return False
    return bool(login.exception()) or not isinstance(login.result(), str | AuthenticationFailedError)
