"""Leases, locks and elections of the synchronous client.  They work with and without ``with``.

Only the process that has acquired a lock, entered a lease or campaigned renews and ends it.  A forked child
can use the same objects for locks and campaigns of its own.
"""

import os
import threading
from collections.abc import Iterator
from itertools import groupby
from typing import Self

from kvclient._recipes.holders import BaseElection, BaseLease, BaseLock, Holder, Leased
from kvclient._recipes.queueing import first_in
from kvclient._recipes.tenure import OnLost
from kvclient._services.callbacks import check_callback, notify
from kvclient._services.client import BaseClient
from kvclient.errors import LockHeldError, LockLostError
from kvclient.records import Record
from kvclient.sync._view import View
from kvclient.sync.runner import Runner

__all__ = ["Election", "Lease", "Lock"]


class _InThread(Leased):
    _runner: Runner

    def _caller(self) -> object:
        return threading.current_thread()

    def _begin(self, lease_id: int = 0) -> Holder:
        holder = self._new_holder(lease_id)
        try:
            self._runner.run(holder.session.start())
        except BaseException:  # Ctrl-C may come just after the renewals have begun.
            self._runner.run_later(holder.session.close)
            raise
        self._runner.hold(holder)
        return holder

    def _end(self, holder: Holder) -> bool:
        self._remove(holder)
        if holder.is_inherited:
            return False
        try:
            return self._runner.run(holder.end())
        finally:
            self._runner.let_go(holder)

    def __exit__(self, _kind: object = None, error: object = None, *_: object) -> None:
        if holder := self._current():
            self._end(holder)
            self._on_exit(holder, error)


class Lease(_InThread, BaseLease):
    """A lease.  The keys that were put with it are deleted when it ends.

        with kv.lease(ttl_s=10) as lease:
            kv.put("workers/a", "busy", lease=lease)

    A ``with`` block renews it in the background, and revokes it at the end.  Without ``with``, it is granted
    at its first use, and expires ``ttl_s`` after that or after the last ``refresh``.

    If the lease is lost, its block ends with `LeaseNotFoundError`, unless `is_lost` has told you.
    """

    def __init__(self, thread: Runner, client: BaseClient, ttl_s: int) -> None:
        super().__init__(client, ttl_s)
        self._runner = thread

    @property
    def id(self) -> int:
        return self._id or self._runner.run(self._grant())

    @property
    def is_lost(self) -> bool:
        """Whether the lease has expired.  Without ``with``, this asks the cluster."""
        if holder := self._own_holder():
            return holder.is_lost
        if self._granting_pid or self._holders:
            return self.remaining_ttl < 0
        return bool(self._last and self._last.was_lost)

    @property
    def remaining_ttl(self) -> int:
        """The seconds until the lease expires; -1 if it has ended."""
        return self._runner.run(self._client.lease.time_to_live(self.id)).TTL

    @property
    def keys(self) -> list[str]:
        """The keys that end with the lease."""
        return self._runner.run(self._keys(self.id))

    def refresh(self) -> None:
        """Give the lease its full TTL again.

        Raises:
            LeaseNotFoundError: The lease has ended.
        """
        self._runner.run(self._client.lease.keep_alive_once(self.id))

    def revoke(self) -> None:
        """End the lease now.  It is not an error if it has ended already."""
        if self._id:
            self._runner.run(self._revoke())

    def __enter__(self) -> Self:
        self._on_enter(self._begin(self._id_to_enter()))
        return self


class Lock(_InThread, BaseLock):
    """A lock that one thread of one process holds at a time, with the methods of ``threading.Lock``.

        with kv.lock("billing") as lock:
            kv.txn([lock.held_condition], [op_put("invoices/7", "sent")])

    While it is held, the client renews it in the background.  It is not reentrant.
    """

    def __init__(
        self,
        thread: Runner,
        client: BaseClient,
        name: str,
        ttl_s: int,
        timeout_s: float | None = None,
        on_lost: OnLost | None = None,
        raise_if_lost: bool = True,
    ) -> None:
        super().__init__(client, name, ttl_s, timeout_s, _in_new_thread(on_lost), raise_if_lost)
        self._runner = thread

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Wait for the lock, and return whether it was acquired.

        Args:
            blocking: False doesn't wait.
            timeout: The most seconds to wait; -1 means no limit.  The default is the lock's ``timeout_s``.
        """
        try:
            self._acquire(self._wait_limit_s(blocking, timeout))
        except LockHeldError:
            return False
        return True

    def release(self) -> None:
        """Release the lock.

        Raises:
            RuntimeError: It was not acquired.
            LockLostError: It had expired or its key was deleted, so somebody else may have held it.
        """
        if not self._end(self._require_holder()):
            raise LockLostError("the lock was lost before it was released")

    def locked(self) -> bool:
        """Return whether anybody holds the lock, in any process."""
        return bool(self._runner.run(first_in(self._client, self._name)).kvs)

    def owned(self) -> bool:
        """Return whether this object holds the lock.  Unlike ``is_lost``, this asks the cluster."""
        holder = self._own_holder()
        return bool(
            holder and holder.tenure and not holder.is_lost and self._runner.run(holder.tenure.owned())
        )

    def refresh(self) -> None:
        """Renew the lock now.  The client also does this by itself.

        Raises:
            LockLostError: The lock is not held.
        """
        self._runner.run(self._refresh(self._own_holder()))

    def __enter__(self) -> Self:
        self._acquire(self._timeout_s)
        return self

    def _acquire(self, timeout_s: float | None) -> None:
        holder = self._new_holder()
        try:
            self._runner.hold(holder)
            self._runner.run(self._lock(holder, timeout_s))
        except BaseException:
            self._end(holder)
            raise
        self._add(holder)


class Election(_InThread, BaseElection):
    """One candidate in an election.  It leads until it resigns, its ``with`` block ends, or it is lost.

    A lost lead ends the block with `NotElectedError`, unless the program has learnt of the loss: through
    ``is_lost``, ``is_leader``, ``on_lost`` or an error of ``proclaim``.

    Example:
        with kv.election("scheduler") as election:
            election.campaign("host-a")
            kv.txn([election.held_condition], [op_put("plan", "v2")])
    """

    def __init__(
        self, thread: Runner, client: BaseClient, name: str, ttl_s: int, on_lost: OnLost | None = None
    ) -> None:
        super().__init__(client, name, ttl_s, _in_new_thread(on_lost))
        self._runner = thread
        # One lock per PID, because a fork may copy a lock while another thread holds it.
        self._joining: dict[int, threading.RLock] = {}

    def campaign(self, value: str | bytes, *, timeout_s: float | None = None) -> bool:
        """Wait until this process leads.  All clients can read ``value`` with ``leader``.

        Returns False if ``timeout_s`` has passed first.  The candidate has then left the election.

        Raises:
            NotElectedError: The candidate resigned, or lost its lease, during the wait.
        """
        with self._joining.setdefault(os.getpid(), threading.RLock()):
            if self.is_lost:
                self._leave()
            self._join()
        self._is_elected = False
        try:
            self._is_elected = self._runner.run(self._election.campaign(value, timeout_s=timeout_s))
        except KeyboardInterrupt:  # The campaign may have won at the same moment.
            self._runner.run_later(self._election.resign)
            raise
        finally:
            if not self._is_elected and not self._is_in_block:
                self._leave()
        return self._is_elected

    def proclaim(self, value: str | bytes) -> None:
        """As the leader, change the value that ``leader`` returns.

        Raises:
            NotElectedError: This candidate doesn't lead.
        """
        self._runner.run(self._require_leader().proclaim(value))

    def resign(self) -> None:
        """Let the next candidate lead."""
        self._is_elected = False
        if self._own_holder():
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

    def observe(self) -> Iterator[Record | None]:
        """Yield the leader's record now, and whenever the leader or its value changes.  None means no leader.

        This needs no campaign and no lease.  Like a `View`, it outlasts outages, compactions and restores,
        a slow loop skips to the newest leader, and the loop ends when the client is closed.
        """
        # No `with`: the view closes itself without waiting, also if the garbage collector ends this loop.
        for leader, _ in groupby(map(self._leader_in, View(self._runner, self._new_tracker, None))):
            yield leader

    def __enter__(self) -> Self:
        self._join()
        self._is_in_block = True
        return self

    def __exit__(self, _kind: object = None, error: object = None, *_: object) -> None:
        holder, self._is_in_block = self._own_holder(), False
        self._leave()
        self._on_exit(holder, error)

    def _join(self) -> None:
        if self._own_holder() is None:
            self._on_join(self._begin())

    def _leave(self) -> None:
        self._is_elected = False
        for holder in self._holders.copy():
            self._end(holder)


def _in_new_thread(on_lost: OnLost | None) -> OnLost | None:
    """Wrap ``on_lost`` so that it runs in a new thread.

    In the client's thread, a callback could not use the client, and would block all lease renewals.
    """
    check_callback("on_lost", on_lost, can_await=False)
    if on_lost is None:
        return None
    return lambda: threading.Thread(target=notify, args=[on_lost], daemon=True).start()
