"""Keeps track of who the console's user is, and what it may read and write.

Both change while the console runs: a mounted Secret may name another user, and roles are edited.
"""

import asyncio
import time
from contextlib import suppress
from math import inf
from typing import Final

from kvclient._transport.refusals import certificate_user
from kvclient.errors import KvClientError, PermissionDeniedError
from kvclient.keys import KeyRange, everything
from kvnode.pb import auth_pb2

from kvtools.console.messages import RefusedError
from kvtools.console.store import Store, merged, overlap

__all__ = ["Permissions", "is_auth_enabled", "learn_permissions", "present_user"]

_MAX_AGE_S: Final = 1.0
#: Roles can't be read without a quorum.  A page goes on with those from before once the monitor has noticed
#: that, so that its first reads are local ones, or else after this long.
_PATIENCE_S: Final = 5.0
_QUORUM_POLL_S: Final = 0.2


async def is_auth_enabled(store: Store) -> bool:
    try:
        return (await store.client.auth.status()).enabled
    except PermissionDeniedError:
        return True


def present_user(store: Store) -> str:
    """Return the user of the client's last login, or else of its certificate."""
    connections = store.client._connections
    tls = connections._tls
    return connections.tokens.user or certificate_user(tls.cert_file if tls else None) or store.user


async def learn_permissions(store: Store) -> None:
    """Set ``store.user``, ``readable`` and ``writable``.  Every user may read its own roles.

    Raises:
        KvClientError: They can't be read, and stay as they were.
    """
    readable = writable = [everything()]
    if present_user(store) and await is_auth_enabled(store):
        while True:
            user = present_user(store)
            try:
                roles = (await store.client.auth.user(user)).roles
                break
            except PermissionDeniedError:
                if present_user(store) == user:  # Otherwise that very call has logged in under a new name.
                    raise
        store.user = user
        if "root" not in roles:
            granted = [perm for role in roles for perm in (await store.client.auth.role(role)).perm]
            readable, writable = (
                merged([KeyRange(perm.key, perm.range_end) for perm in granted if perm.permType != excluded])
                for excluded in (auth_pb2.Permission.WRITE, auth_pb2.Permission.READ)
            )
    store.readable, store.writable = readable, overlap(readable, writable)


class Permissions:
    """Reads the permissions again when they are old or in doubt, once for all pages."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._is_known = False
        self._failure = ""
        self._reading: asyncio.Task[None] | None = None
        self._begun_s = -inf

    async def require(self) -> None:
        """Make sure that the store has recent permissions, or else the last that could be read.

        Raises:
            RefusedError: None have ever been read.
        """
        reading = self._start(_MAX_AGE_S if self._is_known else 0)
        until_s = time.monotonic() + _PATIENCE_S
        while not (await asyncio.wait([reading], timeout=_QUORUM_POLL_S))[0]:
            if not self._store.has_quorum or (self._is_known and time.monotonic() >= until_s):
                break
        if not self._is_known and not await self._may_read_all():
            why = self._failure or "no majority of the members answers"
            raise RefusedError(f"the console can't find out which keys you may read: {why}")

    async def refresh(self, timeout_s: float) -> None:
        """Read them now.  A reading that is under way may be from before a change, so it doesn't count."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                if self._reading is not None:
                    await asyncio.wait([self._reading])
                await asyncio.wait([self._start(0)])

    def close(self) -> None:
        if self._reading is not None:
            self._reading.cancel()

    def _start(self, max_age_s: float) -> asyncio.Task[None]:
        now_s = time.monotonic()
        if self._reading is None or (self._reading.done() and now_s - self._begun_s >= max_age_s):
            self._reading, self._begun_s = asyncio.create_task(self._read()), now_s
        return self._reading

    async def _read(self) -> None:
        try:
            await learn_permissions(self._store)
        except KvClientError as error:
            self._failure = error.text
        else:
            self._is_known, self._failure = True, ""

    async def _may_read_all(self) -> bool:
        """A member answers this alone, so that root sees its keys even without a quorum."""
        with suppress(KvClientError):
            await self._store.client.range(everything(), count_only=True, is_serializable=True)
            return True
        return False
