"""Leases, locks and elections for asyncio.  `kvclient.sync.leases` describes their methods."""

import asyncio
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Self

from kvclient._recipes.holders import BaseElection, BaseLease, BaseLock, Holder, Leased
from kvclient._recipes.queueing import first_in
from kvclient._recipes.session import DEFAULT_TTL_S
from kvclient._recipes.tenure import OnLost, Tenure
from kvclient._services.callbacks import check_callback
from kvclient._services.client import BaseClient
from kvclient._services.lease import LeaseCalls
from kvclient.aio._job import LeaderJob
from kvclient.aio._view import View
from kvclient.errors import LockHeldError, LockLostError
from kvclient.keys import as_text, as_value
from kvclient.records import Record

__all__ = ["Candidate", "Lease", "Leases", "Lock"]


class _AsyncLeased(Leased):
    def _caller(self) -> object:
        try:
            return asyncio.current_task() or threading.current_thread()
        except RuntimeError:  # Work in another thread may read `is_lost`.
            return threading.current_thread()

    async def _begin(self, lease_id: int = 0) -> Holder:
        holder = self._new_holder(lease_id)
        await holder.session.start()
        return holder

    async def _end(self, holder: Holder) -> bool:
        self._remove(holder)
        return await holder.end()

    async def __aexit__(self, _kind: object = None, error: object = None, *_: object) -> None:
        if holder := self._own_holder():
            await self._end(holder)
            self._on_exit(holder, error)


class Lease(_AsyncLeased, BaseLease):
    """Like `kvclient.sync.Lease`, but ``remaining_ttl`` and ``keys`` are coroutine methods, not properties.

    Example:
        async with kv.lease(ttl_s=10) as lease:
            await kv.put("workers/a", "busy", lease=lease)
    """

    @property
    def id(self) -> int:
        """The lease's ID.  Raises RuntimeError before its first use."""
        if not self._id:
            raise RuntimeError("the lease has no ID yet: use `async with`, or `await lease.granted_id()`")
        return self._id

    @property
    def is_lost(self) -> bool:
        """Whether the lease may have expired in its block.  Without a block, ask `remaining_ttl`."""
        if holder := self._current():
            return holder.is_lost
        if self._last is None:
            raise RuntimeError("only `async with` keeps track of a lease: use `await lease.remaining_ttl()`")
        return self._last.was_lost

    async def granted_id(self) -> int:
        """Return `id`, after granting the lease if this is its first use."""
        return self._id or await self._grant()

    async def remaining_ttl(self) -> int:
        return (await self._client.lease.time_to_live(await self.granted_id())).TTL

    async def keys(self) -> list[str]:
        return await self._keys(await self.granted_id())

    async def refresh(self) -> None:
        await self._client.lease.keep_alive_once(await self.granted_id())

    async def revoke(self) -> None:
        if self._id:
            await self._revoke()

    async def __aenter__(self) -> Self:
        self._on_enter(await self._begin(self._id_to_enter()))
        return self


class Leases(LeaseCalls):
    """``client.lease``: call it for a `Lease`, or use the calls of etcd's Lease service."""

    _client: BaseClient

    def __call__(self, ttl_s: int = DEFAULT_TTL_S) -> Lease:
        return Lease(self._client, ttl_s)


class Lock(_AsyncLeased, BaseLock):
    """Like `kvclient.sync.Lock`: one task of one process holds it at a time.

    Example:
        async with kv.lock("billing") as lock:
            await kv.txn([lock.held_condition], [op_put("invoices/7", "sent")])
    """

    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        try:
            await self._acquire(self._wait_limit_s(blocking, timeout))
        except LockHeldError:
            return False
        return True

    async def release(self) -> None:
        if not await self._end(self._require_holder()):
            raise LockLostError("the lock was lost before it was released")

    async def locked(self) -> bool:
        return bool((await first_in(self._client, self._name)).kvs)

    async def owned(self) -> bool:
        holder = self._own_holder()
        return bool(holder and holder.tenure and await holder.tenure.owned())

    async def refresh(self) -> None:
        await self._refresh(self._own_holder())

    async def __aenter__(self) -> Self:
        await self._acquire(self._timeout_s)
        return self

    async def _acquire(self, timeout_s: float | None) -> None:
        holder = self._new_holder()
        try:
            await self._lock(holder, timeout_s)
        except BaseException:
            await self._end(holder)
            raise
        self._add(holder)


class Candidate(_AsyncLeased, BaseElection):
    """Like `kvclient.sync.Election`.  `kvclient.aio.Election` takes an existing `Session` instead.

    Example:
        async with kv.election("scheduler") as election:
            await election.campaign("host-a")
            await kv.txn([election.held_condition], [op_put("plan", "v2")])
    """

    def __init__(self, client: BaseClient, name: str, ttl_s: int, on_lost: OnLost | None) -> None:
        super().__init__(client, name, ttl_s, on_lost)
        self._join_lock = asyncio.Lock()
        self._jobs: set[LeaderJob] = set()

    async def campaign(self, value: str | bytes, *, timeout_s: float | None = None) -> bool:
        await self._join()
        self._is_elected = False
        try:
            self._is_elected = await self._election.campaign(value, timeout_s=timeout_s)
        finally:
            if not self._is_elected and not self._is_in_block:
                await self._leave()
        return self._is_elected

    async def proclaim(self, value: str | bytes) -> None:
        await self._require_leader().proclaim(value)

    async def resign(self) -> None:
        """Let the next candidate lead.  A running `job` is cancelled first, and later campaigns again."""
        await self._after_job(self._resign)

    async def leader(self) -> Record:
        return Record.from_message((await self._election.leader()).kvs[0])

    async def observe(self) -> AsyncGenerator[Record | None, None]:
        seen: object = object()
        async with View(self._new_tracker, None) as view:
            async for state in view:
                if (leader := self._leader_in(state)) != seen:
                    seen = leader
                    yield leader

    def job(
        self, function: Callable[[], Awaitable[object]], value: str | bytes
    ) -> AbstractAsyncContextManager[None]:
        """During an ``async with`` block, campaign with ``value``, and run ``function()`` while leading.

        The block starts at once in every process, and the campaign outlasts outages.  The function starts
        once in each term.  It is cancelled when the lead is lost or the block ends, and this process resigns
        only after the function has ended.  If it raises, that is logged, and this process resigns and
        campaigns again.  If it returns, this process goes on leading.  A function that returns nothing to
        await is logged as an error, and ends the campaign.
        """
        check_callback("function", function)
        term = partial(self._term, as_value(value))
        return LeaderJob(
            as_text(self._name), term, function, lambda: self._client._connections.releases, self._jobs
        )

    async def __aenter__(self) -> Self:
        await self._join()
        self._is_in_block = True
        return self

    async def __aexit__(self, _kind: object = None, error: object = None, *_: object) -> None:
        holder = None if self._jobs else self._own_holder()  # A job handles its losses.
        await self._after_job(self._exit)
        self._on_exit(holder, error)

    @asynccontextmanager
    async def _term(self, value: bytes) -> AsyncIterator[Tenure]:
        await self.__aenter__()
        try:
            await self.campaign(value)
            self._election._ends_session_after_loss = True
            yield self._election
        finally:
            await self._exit()

    async def _after_job(self, leave: Callable[[], Awaitable[None]]) -> None:
        job = next(iter(self._jobs), None)
        await (job.end_term(leave) if job else leave())

    async def _resign(self) -> None:
        self._is_elected = False
        if self._own_holder():
            try:
                await self._election.resign()
            finally:
                if not self._is_in_block:
                    await self._leave()

    async def _exit(self) -> None:
        self._is_in_block = False
        await self._leave()

    async def _join(self) -> None:
        async with self._join_lock:
            if self.is_lost:
                await self._leave()
            if self._own_holder() is None:
                self._on_join(await self._begin())

    async def _leave(self) -> None:
        self._is_elected = False
        if holder := self._own_holder():
            await self._end(holder)
