"""What the leases, locks and elections of `kvclient.sync` and `kvclient.aio` have in common.

Threads or tasks that share such an object each have their own lease, so that one can't end another's.
"""

import asyncio
import os
import weakref
from abc import ABC, abstractmethod
from contextlib import suppress
from dataclasses import dataclass, field

from kvnode.pb import rpc_pb2

from kvclient._base.arguments import check_seconds, whole_seconds
from kvclient._recipes.election import Election
from kvclient._recipes.lock import Mutex
from kvclient._recipes.session import Session
from kvclient._recipes.spares import spares_of
from kvclient._recipes.state import State
from kvclient._recipes.tenure import OnLost
from kvclient._recipes.tracker import STALE_AFTER_S, Tracker
from kvclient._services.client import BaseClient
from kvclient._services.lease import LEASE_LOST, is_success
from kvclient.errors import LeaseNotFoundError, LockLostError, NotElectedError
from kvclient.keys import as_bytes, as_text
from kvclient.records import Record

__all__ = ["BaseElection", "BaseLease", "BaseLock", "Holder", "Leased"]


@dataclass(eq=False)
class Holder:
    """A session, the thread or task that started it, and its lock or election (``tenure``)."""

    session: Session
    owner: weakref.ref[object]
    tenure: Mutex | Election | None = None
    was_lost: bool = False
    pid: int = field(default_factory=os.getpid)
    _ending: asyncio.Task[bool] | None = None

    @property
    def is_inherited(self) -> bool:
        return self.pid != os.getpid()

    @property
    def is_lost(self) -> bool:
        # A forked child doesn't learn when its parent loses the lease, so it must not rely on it.
        return self.is_inherited or self.session._telling(self.has_ended())

    def has_ended(self) -> bool:
        """Like `is_lost`, but the program doesn't learn the result."""
        return self.session._has_ended() or bool(self.tenure and self.tenure._has_ended())

    async def end(self) -> bool:
        """Delete the lease's keys, usually by revoking it.  Return whether nothing was lost."""
        # Two threads may call this at once.  A second release could hit the lock that reuses the lease.
        self._ending = self._ending or self.session.client._connections.releases.start(self._end())
        if not self._ending.done():
            await asyncio.wait([self._ending])
        return self._ending.result()

    async def _end(self) -> bool:
        session, spares, is_free = self.session, spares_of(self.session.client), False
        try:
            if self.tenure:
                is_repeated = isinstance(self.tenure, Mutex) and spares.note_release()
                is_free = await self.tenure._finish(deletes=is_repeated and session._can_pause())
        finally:
            if is_free and session._can_pause() and not self.has_ended():
                self.was_lost = False
                await spares.keep(session)
            else:
                self.was_lost = not await session.close() or self.has_ended()
        return not self.was_lost


class Leased(ABC):
    """Base of objects that depend on a lease.  It keeps a `Holder` for each thread or task that uses it."""

    def __init__(self, client: BaseClient, ttl_s: int) -> None:
        self._client = client
        self._ttl_s = whole_seconds("ttl_s", ttl_s)
        self._holders: list[Holder] = []
        #: The most recently removed holder, so that ``is_lost`` can still be read after a release.
        self._last: Holder | None = None

    @abstractmethod
    def _caller(self) -> object:
        """Return the running thread or task."""

    def _new_holder(self, lease_id: int = 0) -> Holder:
        session = Session(self._client, ttl_s=self._ttl_s, lease_id=lease_id)
        return Holder(session, weakref.ref(self._caller()))

    def _current(self) -> Holder | None:
        """Return the caller's holder, or else another thread's or task's, or else the parent process's."""
        me = self._caller()
        return min(reversed(self._holders), key=lambda h: (h.is_inherited, h.owner() is not me), default=None)

    def _own_holder(self) -> Holder | None:
        """Like `_current`, but never a holder that was inherited through a fork."""
        holder = self._current()
        return None if holder is None or holder.is_inherited else holder

    def _on_exit(self, holder: Holder | None, error: object) -> None:
        if holder and holder.was_lost and is_success(error):
            self._raise_unless_handled(holder)

    def _raise_unless_handled(self, holder: Holder) -> None:
        if not holder.session._is_loss_known:
            raise LeaseNotFoundError(LEASE_LOST)

    def _remove(self, holder: Holder) -> None:
        holder.was_lost |= not holder.is_inherited and holder.has_ended()
        try:
            self._holders.remove(holder)
        except ValueError:  # It never got the lock, or another thread is ending it too.
            return
        self._last = holder


class BaseLease(Leased):
    _id = 0
    #: The PID of the process that granted the lease outside a block, or 0.  Its next ``with`` block reuses
    #: the lease instead of granting a new one.
    _granting_pid = 0

    def _id_to_enter(self) -> int:
        return self._id if self._granting_pid == os.getpid() else 0

    def _on_enter(self, holder: Holder) -> None:
        self._id = holder.session.lease_id
        self._granting_pid = 0
        self._holders.append(holder)

    async def _grant(self) -> int:
        granted = await self._client.lease.grant(self._ttl_s)
        if not self._id:  # Otherwise another caller was faster, and this lease expires unused.
            self._id, self._granting_pid = granted.ID, os.getpid()
        return self._id

    async def _revoke(self) -> None:
        for holder in self._holders.copy():
            if holder.session.lease_id == self._id:
                # The revocation is deliberate, so it gets neither a warning nor an error.
                holder.session._loss_reporters += 1
                holder.session._is_loss_known = True
        try:
            await self._client._connections.releases.run(self._client.lease.revoke(self._id))
        except LeaseNotFoundError:
            pass
        self._granting_pid = 0

    async def _keys(self, lease_id: int) -> list[str]:
        return sorted(map(as_text, (await self._client.lease.time_to_live(lease_id, keys=True)).keys))


class BaseLock(Leased):
    def __init__(
        self,
        client: BaseClient,
        name: str,
        ttl_s: int,
        timeout_s: float | None,
        on_lost: OnLost | None,
        raise_if_lost: bool,
    ) -> None:
        super().__init__(client, ttl_s)
        if timeout_s is not None:
            check_seconds("timeout_s", timeout_s)
        self._name = as_bytes(name, "the name of a lock")
        self._timeout_s = timeout_s
        self._on_lost = on_lost
        self._raise_if_lost = raise_if_lost
        # Each thread's or task's latest holder.  A caller must learn that it lost the lock even if another
        # caller has since acquired it through this object.
        self._latest_holder_of: weakref.WeakKeyDictionary[object, Holder] = weakref.WeakKeyDictionary()

    @property
    def is_lost(self) -> bool:
        """Whether the lease may have expired, or the key was deleted.  Only ``acquire`` resets it."""
        own_holder = self._latest_holder_of.get(self._caller())
        current = self._caller_holder()
        if own_holder and own_holder.was_lost:
            return True
        if current:
            return current.is_lost
        return own_holder is None and bool(self._last and self._last.was_lost)

    @property
    def revision(self) -> int:
        """A fencing token, higher for each holder.

        Send it to other services, so that they can refuse requests from earlier holders.
        """
        holder = self._caller_holder() or self._last
        return holder.tenure.revision if holder and holder.tenure else 0

    @property
    def held_condition(self) -> rpc_pb2.Compare:
        """A condition for transactions: the caller still holds the lock.

        Raises:
            RuntimeError: The lock was not acquired, or was released.
        """
        holder = self._caller_holder()
        if holder is None or holder.is_inherited or holder.tenure is None:
            raise RuntimeError("the lock is not held")
        return holder.tenure.held_condition

    def _caller_holder(self) -> Holder | None:
        """Return the holder on whose behalf the calling thread or task runs.

        Threads or tasks may share one lock object.  If A loses the lock and B then acquires it, both have a
        holder until A releases, and each gets its own.

        A third caller, such as a worker thread, may be acting for either.  It gets the oldest holder, so that
        A's work is never fenced with B's valid lock.  A holder is skipped if its owner has ended, or has
        acquired the lock again.
        """
        current = self._current()
        if current is None or current.owner() is self._caller():
            return current
        for holder in self._holders.copy():
            if (
                not holder.is_inherited
                and (owner := holder.owner())
                and self._latest_holder_of.get(owner) is holder
            ):
                return holder
        return current

    def _raise_unless_handled(self, holder: Holder) -> None:
        if self._raise_if_lost:
            raise LockLostError("the lock was lost before it was released")

    def _require_holder(self) -> Holder:
        if holder := self._own_holder():
            return holder
        raise RuntimeError("the lock is not held")

    def _wait_limit_s(self, blocking: bool, timeout: float | None) -> float | None:
        if blocking not in (True, False):
            raise TypeError(f"blocking must be True or False; for a timeout, write timeout={blocking!r}")
        if timeout is not None and timeout != -1:
            check_seconds("timeout", timeout)
            if not blocking:
                raise ValueError("a call with blocking=False doesn't wait, so it can't have a timeout")
        if not blocking:
            return 0
        return self._timeout_s if timeout is None else None if timeout == -1 else timeout

    async def _lock(self, holder: Holder, timeout_s: float | None) -> None:
        own = holder.session
        if spare := spares_of(self._client).take(self._ttl_s):
            with suppress(LeaseNotFoundError):  # It was revoked while it held nothing.
                mutex = await self._lock_with(spare, holder, timeout_s)
                if not spare._has_ended():
                    return
                mutex._stop_monitoring()  # It ran out while the cluster stalled, so the lock was never held.
            holder.tenure = None
            await spare.close()
        await self._lock_with(own, holder, timeout_s)

    async def _lock_with(self, session: Session, holder: Holder, timeout_s: float | None) -> Mutex:
        # The mutex reports a lost lease, so the session need not log it.
        session._loss_reporters += 1
        mutex = Mutex(session, self._name, on_lost=self._on_lost)
        holder.session, holder.tenure = session, mutex
        await mutex.lock(timeout_s=timeout_s)
        return mutex

    def _add(self, holder: Holder) -> None:
        self._holders.append(holder)
        self._latest_holder_of[self._caller()] = holder

    async def _refresh(self, holder: Holder | None) -> None:
        if not (holder and holder.tenure and await holder.tenure.owned()):
            raise LockLostError("the lock is not held")
        await self._client.lease.keep_alive_once(holder.session.lease_id)


class BaseElection(Leased):
    def __init__(self, client: BaseClient, name: str, ttl_s: int, on_lost: OnLost | None) -> None:
        super().__init__(client, ttl_s)
        self._name = as_bytes(name, "the name of an election")
        self._on_lost = on_lost
        self._election = Election(Session(client), self._name)
        self._is_elected = False
        self._is_in_block = False

    @property
    def is_lost(self) -> bool:
        """Whether the lease may have expired, or the key was deleted.  The next campaign resets it."""
        holder = self._current()
        return holder.is_lost if holder else bool(self._last and self._last.was_lost)

    @property
    def is_leader(self) -> bool:
        """Whether this candidate was elected, has not resigned, and has not lost its lease."""
        return self._is_elected and self._own_holder() is not None and not self.is_lost

    @property
    def revision(self) -> int:
        """A fencing token, higher for each leader; 0 unless this candidate was elected."""
        return self._election.revision if self._is_elected else 0

    @property
    def held_condition(self) -> rpc_pb2.Compare:
        """A condition for transactions: this candidate still leads.

        Raises:
            NotElectedError: It was not elected, or has resigned.
        """
        if not (self._is_elected and self._own_holder()):
            raise NotElectedError("election: not leader")
        return self._election.held_condition

    def _raise_unless_handled(self, holder: Holder) -> None:
        if holder.tenure and holder.tenure._has_ended() and not holder.session._is_loss_known:
            raise NotElectedError(f"the lead of {as_text(self._name)!r} was lost before the end of its block")

    def _on_join(self, holder: Holder) -> None:
        self._is_elected = False
        # The election reports a lost lease, so the session need not log it.
        holder.session._loss_reporters += 1
        holder.tenure = self._election = Election(holder.session, self._name, on_lost=self._on_lost)
        self._holders.append(holder)

    def _new_tracker(self, state: State | None = None) -> Tracker:
        """Return a tracker of the candidates' keys."""
        return Tracker(self._client, self._name + b"/", STALE_AFTER_S, state)

    @staticmethod
    def _leader_in(state: State) -> Record | None:
        return min(state.values(), key=lambda record: record.create_revision, default=None)

    def _require_leader(self) -> Election:
        if not self.is_leader:
            raise NotElectedError("election: not leader")
        return self._election
