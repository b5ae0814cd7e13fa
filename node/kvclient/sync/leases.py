"""Leases, locks and elections of the synchronous client.  They work with and without ``with``.

Only the process that has acquired a lock, entered a lease or campaigned renews and ends it.  A forked child
can use the same objects for locks and campaigns of its own.
"""

import os
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Self

from kvclient import election, lock
from kvclient.arguments import also_named, check_seconds, whole_seconds
from kvclient.client import Client
from kvclient.errors import LeaseNotFoundError, LockHeldError, LockLostError, NotElectedError
from kvclient.keys import as_bytes, as_text
from kvclient.queueing import first_in
from kvclient.records import Record
from kvclient.session import Session
from kvclient.sync.runner import Runner

__all__ = ["Election", "Lease", "Lock"]


@dataclass(eq=False)
class _Hold:
    """A session, and who has started it."""

    session: Session
    revision: int = 0
    pid: int = field(default_factory=os.getpid)
    thread_id: int = field(default_factory=threading.get_ident)

    @property
    def is_inherited(self) -> bool:
        return self.pid != os.getpid()

    @property
    def is_lost(self) -> bool:
        # A child doesn't learn when its parent loses the lease, so it must not rely on it.
        return self.is_inherited or self.session.is_lost


class _InSession:
    """Base of objects that depend on a lease."""

    def __init__(self, thread: Runner, client: Client, ttl_s: int) -> None:
        self._runner = thread
        self._client = client
        self._ttl_s = whole_seconds("ttl_s", ttl_s)
        # Threads that share an object each have their own lease, so that one can't end another's.
        self._holds: list[_Hold] = []

    @property
    def is_lost(self) -> bool:
        """Whether the lease has expired, or somebody has deleted the key.  Each renewal updates this."""
        hold = self._current()
        return hold is not None and hold.is_lost

    def __exit__(self, *_: object) -> None:
        if hold := self._current():
            self._end(hold)

    def _current(self) -> _Hold | None:
        """Return the calling thread's hold, or else another thread's, or else the parent process's."""
        me = threading.get_ident()
        return min(reversed(self._holds), key=lambda h: (h.is_inherited, h.thread_id != me), default=None)

    def _own(self) -> _Hold | None:
        hold = self._current()
        return None if hold is None or hold.is_inherited else hold

    def _begin(self, lease_id: int = 0) -> _Hold:
        hold = _Hold(Session(self._client, ttl_s=self._ttl_s, lease_id=lease_id))
        self._runner.run(hold.session.start())
        self._runner.hold(hold)
        return hold

    def _end(self, hold: _Hold) -> bool:
        """Revoke the lease, which deletes the keys that depend on it.  Return whether it had lasted."""
        with suppress(ValueError):  # Another thread is ending it too.
            self._holds.remove(hold)
        if hold.is_inherited:
            return False
        try:
            return self._runner.run(hold.session.close())
        finally:
            self._runner.let_go(hold)


class Lease(_InSession):
    """A lease.  The keys that were put with it are deleted when it ends.

    A ``with`` block renews it in the background, and revokes it at the end.  Without ``with``, it is granted
    at its first use, and expires ``ttl_s`` after that or after the last ``refresh``.
    """

    _id = 0
    #: The process whose next ``with`` block takes over the lease, instead of granting a new one.
    _granted_by = 0

    @property
    def id(self) -> int:
        return self._id or self._runner.run(self._grant())

    @property
    def is_lost(self) -> bool:
        """Whether the lease has expired.  Without ``with``, this asks the cluster."""
        if hold := self._own():
            return hold.is_lost
        return bool(self._granted_by or self._holds) and self.remaining_ttl < 0

    @property
    def remaining_ttl(self) -> int:
        """The seconds until the lease expires; -1 if it has ended."""
        return self._runner.run(self._client.lease.time_to_live(self.id)).TTL

    @property
    def keys(self) -> list[str]:
        """The keys that end with the lease."""
        response = self._runner.run(self._client.lease.time_to_live(self.id, keys=True))
        return sorted(map(as_text, response.keys))

    def refresh(self) -> None:
        """Give the lease its full TTL again.

        Raises:
            LeaseNotFoundError: The lease has ended.
        """
        self._runner.run(self._client.lease.keep_alive_once(self.id))

    def revoke(self) -> None:
        """End the lease now.  It is not an error if it has ended already."""
        try:
            if self._id:
                self._runner.run(self._client.lease.revoke(self._id))
        except LeaseNotFoundError:
            pass
        self._granted_by = 0

    def __enter__(self) -> Self:
        hold = self._begin(self._id if self._granted_by == os.getpid() else 0)
        self._id, self._granted_by = hold.session.lease_id, 0
        self._holds.append(hold)
        return self

    async def _grant(self) -> int:
        granted = await self._client.lease.grant(self._ttl_s)
        if not self._id:  # Otherwise another thread was faster, and this lease expires unused.
            self._id, self._granted_by = granted.ID, os.getpid()
        return self._id


class Lock(_InSession):
    """A lock that one thread of one process holds at a time, with the methods of ``threading.Lock``.

    While it is held, the client renews it in the background.  It is not reentrant.
    """

    def __init__(
        self, thread: Runner, client: Client, name: str, ttl_s: int, timeout_s: float | None = None
    ) -> None:
        super().__init__(thread, client, ttl_s)
        if timeout_s is not None:
            check_seconds("timeout_s", timeout_s)
        self._name = as_bytes(name, "the name of a lock")
        self._timeout_s = timeout_s
        self._last_revision = 0

    @property
    def revision(self) -> int:
        """A fencing token, higher for each holder.

        Send it to other services, so that they can refuse requests from earlier holders.
        """
        hold = self._current()
        return hold.revision if hold else self._last_revision

    @also_named(timeout_s="timeout", blocking_timeout="timeout")
    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Wait for the lock, and return whether it was acquired.

        Args:
            blocking: False doesn't wait.
            timeout: The most seconds to wait; -1 means no limit.  The default is the lock's ``timeout_s``.
        """
        if blocking not in (True, False):
            raise TypeError(f"blocking must be True or False; for a timeout, write timeout={blocking!r}")
        if timeout is not None and timeout != -1:
            check_seconds("timeout", timeout)
            if not blocking:
                raise ValueError("a call with blocking=False doesn't wait, so it can't have a timeout")
        limit_s = self._timeout_s if timeout is None else None if timeout == -1 else timeout
        try:
            self._acquire(limit_s if blocking else 0)
        except LockHeldError:
            return False
        return True

    def release(self) -> None:
        """Release the lock.

        Raises:
            RuntimeError: It was not acquired.
            LockLostError: It had expired, so somebody else may have held it meanwhile.
        """
        hold = self._own()
        if hold is None:
            raise RuntimeError("the lock is not held")
        if not self._end(hold):
            raise LockLostError("the lock was lost before it was released")

    def locked(self) -> bool:
        """Return whether anybody holds the lock, in any process."""
        return bool(self._runner.run(first_in(self._client, self._name)).kvs)

    def owned(self) -> bool:
        """Return whether this object holds the lock.  Unlike ``is_lost``, this asks the cluster."""
        hold = self._own()
        if hold is None or hold.is_lost:
            return False
        first = self._runner.run(first_in(self._client, self._name)).kvs
        return bool(first) and first[0].lease == hold.session.lease_id

    is_acquired = owned  # python-etcd3's name

    def refresh(self) -> None:
        """Renew the lock now.  The client also does this by itself.

        Raises:
            LockLostError: The lock is not held.
        """
        hold = self._own()
        if hold is None or not self.owned():
            raise LockLostError("the lock is not held")
        self._runner.run(self._client.lease.keep_alive_once(hold.session.lease_id))

    def __enter__(self) -> Self:
        self._acquire(self._timeout_s)
        return self

    def _acquire(self, timeout_s: float | None) -> None:
        hold = self._begin()
        try:
            mutex = lock.Mutex(hold.session, self._name)
            self._runner.run(mutex.lock(timeout_s=timeout_s))
        except BaseException:
            self._end(hold)
            raise
        hold.revision = self._last_revision = mutex.revision
        hold.session._required_key = mutex.key
        self._holds.append(hold)


class Election(_InSession):
    """One candidate in an election.  It leads until it resigns, its ``with`` block ends, or it is lost."""

    def __init__(self, thread: Runner, client: Client, name: str, ttl_s: int) -> None:
        super().__init__(thread, client, ttl_s)
        self._name = as_bytes(name, "the name of an election")
        self._election = election.Election(Session(client), self._name)
        self._is_elected = False
        self._is_in_block = False
        # By process, because a fork may copy a lock while another thread holds it.
        self._joining: dict[int, threading.RLock] = {}

    @property
    def is_leader(self) -> bool:
        """Whether this candidate was elected, has not resigned, and has not lost its lease."""
        return self._is_elected and self._own() is not None and not self.is_lost

    def campaign(self, value: str | bytes, *, timeout_s: float | None = None) -> bool:
        """Wait until this process leads.  All clients can read ``value`` with ``leader``.

        Returns False if ``timeout_s`` has passed first.  The candidate has then left the election.

        Raises:
            NotElectedError: The candidate resigned, or lost its lease, during the wait.
        """
        with self._joining.setdefault(os.getpid(), threading.RLock()):
            if self.is_lost:
                self._leave()
            session = (self._own() or self._join()).session
        self._is_elected = False
        try:
            self._is_elected = self._runner.run(self._election.campaign(value, timeout_s=timeout_s))
            session._required_key = self._election.key
        finally:
            if not self._is_elected and not self._is_in_block:
                self._leave()
        return self._is_elected

    def proclaim(self, value: str | bytes) -> None:
        """As the leader, change the value that ``leader`` returns.

        Raises:
            NotElectedError: This candidate doesn't lead.
        """
        if not self.is_leader:
            raise NotElectedError("election: not leader")
        self._runner.run(self._election.proclaim(value))

    def resign(self) -> None:
        """Let the next candidate lead."""
        self._is_elected = False
        if hold := self._own():
            hold.session._required_key = b""
            try:
                self._runner.run(self._election.resign())
            finally:
                if not self._is_in_block:
                    self._leave()

    def leader(self) -> Record:
        """Return the leader's record.  Its value is the one that the leader passed to ``campaign``.

        Raises:
            NoLeaderError: There is no leader.
        """
        return Record.from_message(self._runner.run(self._election.leader()).kvs[0])

    def __enter__(self) -> Self:
        if self._own() is None:
            self._join()
        self._is_in_block = True
        return self

    def __exit__(self, *_: object) -> None:
        self._is_in_block = False
        self._leave()

    def _join(self) -> _Hold:
        hold = self._begin()
        self._is_elected = False
        self._election = election.Election(hold.session, self._name)
        self._holds.append(hold)
        return hold

    def _leave(self) -> None:
        self._is_elected = False
        for hold in self._holds.copy():
            self._end(hold)
