"""Detects when a session loses a lock, or the leadership of an election.

Contenders wait in a queue of keys (see `queueing`).  A `Place` is one key in it, and the oldest key wins.
The winner's key may be deleted, or its lease may expire, at any time.  So two tasks act as monitors: a watch
on the key, and the session's lease renewal.  If either task ends, the lock is lost.

A restore from backup may bring back an older key.  That key wins again, so the lock is lost then too.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final, TypeAlias

from kvnode.backoff import Backoff
from kvnode.pb import rpc_pb2

from kvclient._base.arguments import check_type
from kvclient._base.tasks import in_background
from kvclient._recipes.queueing import (
    Place,
    find,
    find_first,
    key_in,
    wait_to_be_first,
    wait_while_first,
)
from kvclient._recipes.session import Session
from kvclient._services.callbacks import check_callback, notify_async
from kvclient._transport.retry import is_temporary
from kvclient.errors import KvClientError, LeaseNotFoundError
from kvclient.keys import as_text
from kvclient.txn import compare_create

__all__ = ["OnLost", "Tenure"]

logger = logging.getLogger(__name__)

OnLost: TypeAlias = Callable[[], object]

# Delay before the holder watches its key, so that a short lock needs no watch.  Also the pause before a
# retry.
_WATCH_AFTER_S: Final = 0.25
_CLEANUP_POLL_S: Final = 0.01
# How many times `_sweep` looks for a leftover key.  With pauses that grow to 2 s, that takes a minute.
_SWEEP_READS: Final = 35
_DEFAULT_LOSS_REASON: Final = "its lease has ended, its key was deleted, or the cluster was restored"


class Tenure:
    """Base of `Mutex` and `Election`: joins a queue, and tracks whether the session is still first."""

    def __init__(self, session: Session, name: bytes, on_lost: OnLost | None) -> None:
        check_type("session", session, Session, "a Session, such as Session(client)")
        check_callback("on_lost", on_lost)
        self._session = session
        self._name = name
        self._on_lost = on_lost
        self._held_place: Place | None = None
        self._was_lost = False
        #: The cluster has shown that the held place is gone, or is no longer the first.
        self._was_displaced = False
        #: Whether the owner ends the session after a loss, as soon as its work has stopped.  Until then, a
        #: key that still exists keeps the next holder waiting.
        self._ends_session_after_loss = False
        #: The task that watches the key, and then the session's renewal task.
        self._monitors: list[asyncio.Task[None]] = []

    @property
    def is_lost(self) -> bool:
        """Whether the session has ended, or the key was deleted.  It stays true after the release."""
        return self._session._telling(self._has_ended())

    def _has_ended(self) -> bool:
        return self._was_lost or (self._held_place is not None and self._session._has_ended())

    @property
    def held_condition(self) -> rpc_pb2.Compare:
        """A condition for transactions: this session still holds the lock, or leads.

        Raises:
            RuntimeError: It was not acquired, or was released.
        """
        if (place := self._held_place) is None:
            raise RuntimeError("the lock is not held")
        if self._was_displaced:
            return compare_create(place.key, "<", 0)  # Never true.  After a restore, the key may exist.
        return compare_create(place.key, "=", place.create_revision)

    async def owned(self) -> bool:
        """Ask the cluster whether this session holds the lock, or leads."""
        is_held = await self._confirm(partial(find_first, self._session.client, self._name))
        return not self.is_lost and is_held

    async def _confirm(self, look_up: Callable[[Place], Awaitable[object]]) -> bool:
        place = self._held_place
        if place is None or self._has_ended():
            return False
        is_held = await look_up(place) is not None
        if not is_held:
            self._displace(place)
        return is_held

    @asynccontextmanager
    async def _attempt(self) -> AsyncIterator[None]:
        """Register an attempt to acquire ``name``, after the session's cancelled attempts have finished.

        All attempts of one session use the same key.  A cancelled attempt deletes that key as it unwinds,
        which would remove a new attempt from the queue too.
        """
        attempts = self._session._attempts
        name = self._name
        # Poll instead of awaiting the tasks: `asyncio.timeout` may uncancel an attempt, which then continues.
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

    async def _join(self, value: bytes) -> Place:
        session = self._session
        return await session._former_places.join(
            session.client, self._name, await session.granted_id(), value, self._start_sweep
        )

    async def _wait_for_turn(self, place: Place) -> rpc_pb2.ResponseHeader | None:
        """Wait until ``place`` is first in the queue.

        Return None if its key has been deleted by then, or as soon as the session is lost.
        """
        session = self._session
        if (renewal_task := session._task) is None:
            # The session may have been closed while the response to `join` was in flight.
            return None if session._is_revoked else await wait_to_be_first(session.client, self._name, place)
        wait_task = in_background(self._wait_through_outages(place))
        try:
            await asyncio.wait([wait_task, renewal_task], return_when=asyncio.FIRST_COMPLETED)
            if not (session.is_lost or session._is_revoked):
                # After `Session.orphan`, renewals have stopped but the lease lives on, so keep waiting.
                await asyncio.wait([wait_task])
            # Being first is not enough if the session is lost.  After an outage the cluster extends all
            # leases, so the key may still exist although the session has stopped renewing it.
            return wait_task.result() if wait_task.done() and not session.is_lost else None
        finally:
            wait_task.cancel()

    async def _wait_through_outages(self, place: Place) -> rpc_pb2.ResponseHeader | None:
        while True:
            try:
                return await wait_to_be_first(self._session.client, self._name, place)
            except KvClientError as error:
                if not is_temporary(error):
                    raise
            await asyncio.sleep(_WATCH_AFTER_S)

    def _start_sweep(self) -> None:
        session = self._session
        if earlier := session._sweeps.get(self._name):
            earlier.cancel()
        if session._task is not None:
            session._sweeps[self._name] = in_background(self._sweep(session._task))

    async def _sweep(self, renewal_task: asyncio.Task[None]) -> None:
        """Delete the session's key from the queue if nothing uses it.

        If a request to join or leave gets no response, the key may exist without a waiter or holder.  The
        session keeps renewing its lease, so it would block all other contenders.  A delayed request may
        create the key later, so this checks repeatedly.
        """
        session = self._session
        name = self._name
        backoff = Backoff(0.05, 2)
        reads = 0
        while reads < _SWEEP_READS and not renewal_task.done():
            with suppress(KvClientError):
                found = await session.client._get(key_in(name, session.lease_id))
                is_in_use = name in session._attempts or name in session._held_names.values()
                if found and not is_in_use and session._task is renewal_task:
                    await session._former_places.leave(session.client, found.key, found.create_revision)
                reads += 1
            await asyncio.wait([renewal_task], timeout=backoff.take_s())

    def _begin(self, place: Place, *, was_lost: bool = False) -> None:
        self._stop_monitoring()
        self._held_place, self._was_lost = place, was_lost
        self._was_displaced &= was_lost
        self._session._is_loss_known &= was_lost
        self._session._held_names[self] = self._name
        self._monitors = [in_background(self._watch_key(place)), *filter(None, [self._session._task])]
        for monitor in self._monitors:
            monitor.add_done_callback(self._on_monitor_done)

    async def _ended(self) -> None:
        """Wait until the lock or the lead is lost or given up."""
        while self._monitors and not any(monitor.done() for monitor in self._monitors):
            await asyncio.wait(self._monitors, return_when=asyncio.FIRST_COMPLETED)

    async def _leave(self, place: Place) -> bool:
        """Delete the key, and return whether it was still there.

        If the request fails, the key may still exist.  A held lock then stays held, and monitoring resumes.
        """
        was_lost = self._has_ended()
        held, self._held_place = self._held_place, None
        self._stop_monitoring()
        try:
            was_there = await self._delete(place)
        except KvClientError:
            if held and not self._held_place:
                self._begin(held, was_lost=self._was_lost)
            raise
        if was_there is None:
            was_there = not was_lost
        if held and self._was_displaced:
            was_there = False
        if held and not was_there:
            self._lose()
        return was_there

    async def _delete(self, place: Place) -> bool | None:
        try:
            return await self._session._former_places.leave(
                self._session.client, place.key, place.create_revision
            )
        except (KvClientError, asyncio.CancelledError):
            self._start_sweep()
            raise

    async def _finish(self, *, deletes: bool = False) -> bool:
        """Check the key for the last time, before the end of the session deletes it.

        With ``deletes``, then delete it, and return whether that has surely freed the session.  The deletion
        can't replace the check: if it must be repeated, it doesn't show who has deleted the key.
        """
        self._stop_monitoring()
        if sweep := self._session._sweeps.get(self._name):
            sweep.cancel()
        session, place, was_deleted = self._session, self._held_place, None
        try:
            # If the check fails, rely on the last renewal, which shows that the lease is alive.
            with suppress(KvClientError):
                # Unlike `owned`, this doesn't read the whole queue, which would slow down a busy lock.
                if place and not await self._confirm(partial(find, session.client)):
                    self._lose()
                elif place and deletes and not sweep:
                    was_deleted = await session._former_places.leave(
                        session.client, place.key, place.create_revision
                    )
        finally:
            self._held_place = None
        return bool(was_deleted)

    async def _watch_key(self, place: Place) -> None:
        while True:
            await asyncio.sleep(_WATCH_AFTER_S)
            with suppress(KvClientError, TimeoutError):
                # A watch on a frozen member is silent, so restart it at the lease's renewal interval.
                async with asyncio.timeout(max(self._session._ttl_s / 3, 1)):
                    await wait_while_first(self._session.client, self._name, place)
                    break
        self._displace(place)

    def _displace(self, place: Place) -> None:
        """Give up a held place that is gone, or is no longer the first."""
        if place is not self._held_place:
            return
        self._was_displaced = True
        if not self._ends_session_after_loss:
            # If its key stayed, it would become the first again, and nobody would know.
            self._session._former_places.add(place.key, place.create_revision)
            self._session._delete_former_places()
        self._lose()

    def _on_monitor_done(self, monitor: asyncio.Task[None]) -> None:
        if monitor not in self._monitors:
            return
        if not monitor.cancelled() and isinstance(error := monitor.exception(), KvClientError | None):
            self._was_displaced |= isinstance(error, LeaseNotFoundError)
            self._lose(str(error or _DEFAULT_LOSS_REASON))
        else:  # The program itself has closed the session or the client.
            self._was_lost = True
            self._stop_monitoring()

    def _lose(self, reason: str = _DEFAULT_LOSS_REASON) -> None:
        was_known, self._was_lost = self._was_lost, True
        if not was_known:
            if self._on_lost is not None and self._monitors:
                self._session._is_loss_known = True
                in_background(notify_async(self._on_lost))
            else:
                logger.warning("the lock or election %r was lost: %s", as_text(self._name), reason)
        self._stop_monitoring()

    def _stop_monitoring(self) -> None:
        self._session._held_names.pop(self, None)
        monitors, self._monitors = self._monitors, []
        for monitor in monitors:
            monitor.remove_done_callback(self._on_monitor_done)
        if monitors:
            monitors[0].cancel()
