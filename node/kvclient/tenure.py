"""Notices when the holder of a lock, or the leader of an election, loses its place."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final, TypeAlias

from kvnode.pb import rpc_pb2

from kvclient.arguments import check_type
from kvclient.callbacks import check_callback, notify_async
from kvclient.errors import KvClientError
from kvclient.keys import as_text
from kvclient.lease import in_background
from kvclient.queueing import Place, find, leave, wait_until_gone
from kvclient.session import Session
from kvclient.txn import compare_create

__all__ = ["OnLost", "Tenure"]

logger = logging.getLogger(__name__)

OnLost: TypeAlias = Callable[[], object]

# Most locks are released sooner, and then cost no watch.  This is also the pause between two watches.
_WATCH_AFTER_S: Final = 0.25
_CLEANUP_POLL_S: Final = 0.01
_GONE: Final = "its lease has ended, or its key was deleted"


class Tenure:
    """Base of `Mutex` and `Election`: the time during which a session is the first in a queue."""

    def __init__(self, session: Session, name: bytes, on_lost: OnLost | None) -> None:
        check_type("session", session, Session, "a Session, such as Session(client)")
        check_callback("on_lost", on_lost)
        self._session = session
        self._name = name
        self._on_lost = on_lost
        self._held: Place | None = None
        self._was_lost = False
        #: The watch of the key, and the session's renewals.  The place is lost when one of them ends.
        self._guards: list[asyncio.Task[None]] = []

    @property
    def is_lost(self) -> bool:
        """Whether the session has ended, or the key was deleted.  It stays true after the release."""
        return self._was_lost or (self._held is not None and self._session.is_lost)

    @property
    def held_condition(self) -> rpc_pb2.Compare:
        """A condition for transactions: this session still holds the lock, or leads.

        Raises:
            RuntimeError: It was not acquired, or was released.
        """
        if (place := self._held) is None:
            raise RuntimeError("the lock is not held")
        return compare_create(place.key, "=", place.create_revision)

    async def owned(self) -> bool:
        """Ask the cluster whether this session holds the lock, or leads."""
        place = self._held
        if place is None or self.is_lost:
            return False
        is_there = await find(self._session.client, place) is not None
        if not is_there and place is self._held:
            self._lose()
        return is_there

    @asynccontextmanager
    async def _attempt(self) -> AsyncIterator[None]:
        """Wait for the session's cancelled attempts, which delete the key that this one would use."""
        attempts, name = self._session._attempts, self._name
        # Polled, because a timeout inside an attempt takes its cancellation back, and that attempt goes on.
        while any(other.cancelling() > count for other, count in attempts.get(name, {}).items()):
            await asyncio.sleep(_CLEANUP_POLL_S)
        task = asyncio.current_task()
        assert task is not None
        attempts.setdefault(name, {})[task] = task.cancelling()
        try:
            yield
        finally:
            del attempts[name][task]
            if not attempts[name]:
                del attempts[name]

    def _begin(self, place: Place, *, was_lost: bool = False) -> None:
        self._stop_guarding()
        self._held, self._was_lost = place, was_lost
        self._guards = [in_background(self._watch_key(place)), *filter(None, [self._session._task])]
        for guard in self._guards:
            guard.add_done_callback(self._guard_ended)

    async def _leave(self, place: Place) -> bool:
        """Delete the key, and return whether it was still there.  After an error, the tenure goes on."""
        held, self._held = self._held, None
        self._stop_guarding()
        try:
            was_there = await leave(self._session.client, place)
        except KvClientError:
            if held and not self._held:
                self._begin(held, was_lost=self._was_lost)
            raise
        if held and not was_there:
            self._lose()
        return was_there

    async def _finish(self) -> None:
        """Check the key for the last time, before the end of the session deletes it."""
        self._stop_guarding()
        try:
            with suppress(KvClientError):  # Without an answer, the last renewal still vouches for the lease.
                if self._held and not await self.owned():
                    self._lose()
        finally:
            self._held = None

    async def _watch_key(self, place: Place) -> None:
        while True:
            await asyncio.sleep(_WATCH_AFTER_S)
            with suppress(KvClientError, TimeoutError):
                # A watch on a frozen member is silent, so start again as often as the lease is renewed.
                async with asyncio.timeout(max(self._session._ttl_s / 3, 1)):
                    return await wait_until_gone(self._session.client, place)

    def _guard_ended(self, guard: asyncio.Task[None]) -> None:
        if guard not in self._guards:
            return
        if not guard.cancelled() and isinstance(error := guard.exception(), KvClientError | None):
            self._lose(str(error or _GONE))
        else:  # The program itself has closed the session or the client.
            self._was_lost = True
            self._stop_guarding()

    def _lose(self, reason: str = _GONE) -> None:
        was_known, self._was_lost = self._was_lost, True
        if not was_known:
            if self._on_lost is not None and self._guards:
                in_background(notify_async(self._on_lost))
            else:
                logger.warning("the lock or election %r was lost: %s", as_text(self._name), reason)
        self._stop_guarding()

    def _stop_guarding(self) -> None:
        guards, self._guards = self._guards, []
        for guard in guards:
            guard.remove_done_callback(self._guard_ended)
        if guards:
            guards[0].cancel()
