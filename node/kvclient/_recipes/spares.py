"""Keeps the session of a short lock for the client's next lock, which then takes three calls, not four.

A spare lease has no keys, so it delays nobody, even if its process dies.  It isn't renewed, because the
next lock may run in another event loop.
"""

import asyncio
import os
from math import inf
from typing import cast

from kvclient._base import real_time as time
from kvclient._recipes.session import Session
from kvclient._services.client import BaseClient

__all__ = ["Spares", "spares_of"]

#: How long a session waits for the next lock.
SPARE_S = 2.0
#: A lock gets only a lease that has this much of its TTL left.
FRESH_SHARE = 0.9


class Spares:
    """The spare sessions of one client.  Only its event loop may use them."""

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._released_s = -inf
        self._idle: dict[Session, asyncio.TimerHandle] = {}

    def note_release(self) -> bool:
        """Return whether the last release was recent.  A program that locks once leaves no lease behind."""
        earlier_s, self._released_s = self._released_s, time.monotonic()
        return self._released_s < earlier_s + SPARE_S

    async def keep(self, session: Session) -> None:
        await session._pause()
        self._idle[session] = asyncio.get_running_loop().call_later(SPARE_S, self._drop, session)
        session.client._connections.releases.at_close.add(self._close)

    def take(self, ttl_s: int) -> Session | None:
        for session in reversed(self._own()):
            if session._ttl_s == ttl_s:
                if session._expires_s > time.monotonic() + FRESH_SHARE * ttl_s:
                    self._idle.pop(session).cancel()
                    session._unpause()
                    return session
                self._drop(session)
        return None

    def _own(self) -> list[Session]:
        """A forked child must neither use nor revoke its parent's leases."""
        if self._pid != os.getpid():
            self._pid, self._idle = os.getpid(), {}
        return list(self._idle)

    def _drop(self, session: Session) -> None:
        if session in self._idle and self._pid == os.getpid():
            self._idle.pop(session).cancel()
            session.client._connections.releases.start(session.client.lease.revoke(session.lease_id))

    async def _close(self) -> None:
        for session in self._own():
            self._drop(session)


def spares_of(client: BaseClient) -> Spares:
    releases = client._connections.releases
    if releases.spares is None:
        releases.spares = Spares()
    return cast(Spares, releases.spares)
