"""Lets the locks of a busy client use a lease in turn, so that each needs two requests instead of four.

A lease is passed on only until its first renewal is due.  So it still has nearly its whole TTL, and no
restore from backup can come between two of its locks.  A client that locks rarely keeps no lease.
"""

import asyncio
from math import inf
from typing import Final
from weakref import WeakKeyDictionary

from kvclient._base.real_time import monotonic
from kvclient._base.tasks import Releases, in_background
from kvclient._recipes.session import Session
from kvclient._services.client import Client

__all__ = ["SpareSessions"]

# A client is busy if it releases two locks within this time.  A spare lease is revoked after it.
_BUSY_S: Final = 0.25


class SpareSessions:
    """One client's sessions that have no keys.  Only for its event loop."""

    def __init__(self) -> None:
        self._free: list[Session] = []
        self._released_s = -inf
        self._expiry: asyncio.Task[None] | None = None

    @staticmethod
    def of(client: Client) -> "SpareSessions":
        releases = client._connections.releases  # A restart or a fork replaces it.
        return _spares.get(releases) or _spares.setdefault(releases, SpareSessions())

    def take(self, ttl_s: int) -> Session | None:
        for session in reversed(self._free):
            if session._ttl_s == ttl_s and session._is_fresh:
                self._free.remove(session)
                return session
        return None

    def note_release(self) -> bool:
        """Return whether the client is busy."""
        previous_s, self._released_s = self._released_s, monotonic()
        return self._released_s < previous_s + _BUSY_S

    def keep(self, session: Session) -> None:
        self._free.append(session)
        session.client._connections.releases.at_close.add(self._close_all)
        if self._expiry is None:
            self._expiry = in_background(self._close_later())

    async def _close_later(self) -> None:
        try:
            await asyncio.sleep(_BUSY_S)
        except asyncio.CancelledError:  # The event loop ends, so the leases expire by themselves.
            self._free.clear()
            raise
        finally:
            self._expiry = None
        await self._close_all()

    async def _close_all(self) -> None:
        sessions, self._free = self._free, []
        await asyncio.gather(*(session.close() for session in sessions))


_spares: Final[WeakKeyDictionary[Releases, SpareSessions]] = WeakKeyDictionary()
