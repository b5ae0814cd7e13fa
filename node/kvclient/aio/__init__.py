"""The client for asyncio.  It has the methods of the synchronous client, and the rest of etcd's API."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import TypeVar, overload

from kvnode.pb import rpc_pb2

from kvclient._base.arguments import LOCK_TIMEOUT_ADVICE, refusing
from kvclient._base.receipt_keys import RECEIPTS
from kvclient._recipes.election import Election
from kvclient._recipes.hosts import Host
from kvclient._recipes.lock import Mutex
from kvclient._recipes.mirror import Mirror
from kvclient._recipes.registration import REGISTRATION_TTL_S, Registration
from kvclient._recipes.session import DEFAULT_TTL_S, Session
from kvclient._recipes.settings import LastGood, Model
from kvclient._recipes.state import State
from kvclient._recipes.tenure import OnLost
from kvclient._recipes.tracker import STALE_AFTER_S, Tracker
from kvclient._recipes.update import DELETE, UPDATE_TIMEOUT_S, NewValue, NewValues, Records, Update
from kvclient._services.auth import AuthCalls
from kvclient._services.callbacks import check_callback
from kvclient._services.changes import OnChange, Watch, check_watch
from kvclient._services.client import BaseClient
from kvclient._services.cluster import ClusterCalls
from kvclient._services.history import HistoryCalls, When
from kvclient._services.lease import HasLease
from kvclient._services.maintenance import MaintenanceCalls
from kvclient._services.quotas import QuotaCalls
from kvclient._services.watch import WatchBatch, Watcher
from kvclient._transport.connection import Connections
from kvclient.aio._settings import Settings
from kvclient.aio._view import View
from kvclient.aio.leases import Candidate, Lease, Leases, Lock
from kvclient.keys import Keys, as_bytes, as_text, prefix
from kvclient.methods import RANGE
from kvclient.records import Record, TxnResult, records_of

__all__ = [
    "DELETE",
    "Candidate",
    "Client",
    "Election",
    "Lease",
    "Lock",
    "Mirror",
    "Mutex",
    "Registration",
    "Session",
    "Settings",
    "State",
    "View",
    "Watch",
    "WatchBatch",
    "Watcher",
]

T = TypeVar("T")


class Client(BaseClient):
    """An asynchronous client of one cluster.  Use it in an ``async with`` block, or call ``close``.

    It connects at the first call, and serves one event loop at a time.  Every call raises `KvClientError` or
    a subclass when it fails.
    """

    _starts_watches_at_once = True

    # Placeholders for `unittest.mock.create_autospec`, which sees only the class.  Each client replaces them.
    auth = object.__new__(AuthCalls)
    cluster = object.__new__(ClusterCalls)
    history = object.__new__(HistoryCalls)
    quotas = object.__new__(QuotaCalls)
    lease: Leases = object.__new__(Leases)
    maintenance = object.__new__(MaintenanceCalls)

    def _attach(self, connections: Connections) -> None:
        super()._attach(connections)
        self.lease = Leases(connections)
        self.lease._client = self

    async def get(
        self,
        key: str | bytes,
        *,
        revision: int = 0,
        at: When | None = None,
        is_serializable: bool = False,
        timeout_s: float | None = None,
    ) -> Record | None:
        """Like `kvclient.sync.Client.get`."""
        if at is not None:
            revision = await self._revision_at(at, revision, timeout_s)
        request = rpc_pb2.RangeRequest(key=as_bytes(key), revision=revision, serializable=is_serializable)
        records = records_of((await self._connections.unary(RANGE, request, timeout_s=timeout_s)).kvs)
        return records[0] if records else None

    async def put(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        lease: int | HasLease | None = None,
        lease_id: int = 0,
        ttl_s: int | None = None,
        timeout_s: float | None = None,
    ) -> int:
        """Like `kvclient.sync.Client.put`."""
        put = await self._put(key, value, lease=lease, lease_id=lease_id, ttl_s=ttl_s, timeout_s=timeout_s)
        return put.header.revision

    async def delete(self, key: Keys, *, timeout_s: float | None = None) -> bool:
        """Like `kvclient.sync.Client.delete`."""
        return (await self._delete(key, timeout_s=timeout_s)).deleted > 0

    async def txn(
        self,
        compare: Sequence[rpc_pb2.Compare] = (),
        success: Sequence[rpc_pb2.RequestOp] = (),
        failure: Sequence[rpc_pb2.RequestOp] = (),
        *,
        timeout_s: float | None = None,
    ) -> TxnResult:
        """Like `kvclient.sync.Client.txn`."""
        return TxnResult.from_message(await self._txn(compare, success, failure, timeout_s=timeout_s))

    def watch(
        self,
        key: Keys,
        *,
        start_revision: int = 0,
        since: When | None = None,
        timeout_s: float | None = None,
        callback: OnChange | None = None,
        prev_kv: bool = False,
    ) -> Watch:
        """Like `kvclient.sync.Client.watch`.  ``callback`` runs in a task, and may be ``async``."""
        check_watch(timeout_s, callback)
        watcher = self.watch_batches(
            key, start_revision=start_revision, since=since, prev_kv=prev_kv, timeout_s=timeout_s
        )
        return Watch(watcher, callback)

    def watch_prefix(
        self,
        start: str | bytes,
        *,
        start_revision: int = 0,
        since: When | None = None,
        timeout_s: float | None = None,
        callback: OnChange | None = None,
        prev_kv: bool = False,
    ) -> Watch:
        """Watch all keys that begin with ``start``."""
        return self.watch(
            prefix(start),
            start_revision=start_revision,
            since=since,
            timeout_s=timeout_s,
            callback=callback,
            prev_kv=prev_kv,
        )

    @overload
    async def update(
        self,
        key: str | bytes,
        function: Callable[[Record | None], str | bytes | Awaitable[str | bytes]],
        *,
        timeout_s: float = ...,
        receipts: str | None = ...,
        ttl_s: int | None = ...,
    ) -> Record: ...
    @overload
    async def update(
        self,
        key: str | bytes,
        function: Callable[[Record | None], NewValue | Awaitable[NewValue]],
        *,
        timeout_s: float = ...,
        receipts: str | None = ...,
        ttl_s: int | None = ...,
    ) -> Record | None: ...
    async def update(
        self,
        key: str | bytes,
        function: Callable[[Record | None], NewValue | Awaitable[NewValue]],
        *,
        timeout_s: float = UPDATE_TIMEOUT_S,
        receipts: str | None = RECEIPTS,
        ttl_s: int | None = None,
    ) -> Record | None:
        """Like `kvclient.sync.Client.update`.  ``function`` may be a coroutine function."""
        check_callback("function", function)
        name = as_text(as_bytes(key))

        async def change(old: Records) -> NewValues:
            value = function(old[name])
            return {name: await value if isinstance(value, Awaitable) else value}

        records = await self.update_many([name], change, timeout_s=timeout_s, receipts=receipts, ttl_s=ttl_s)
        return records[name]

    async def update_many(
        self,
        keys: Iterable[str | bytes],
        function: Callable[[Records], NewValues | Awaitable[NewValues]],
        *,
        timeout_s: float = UPDATE_TIMEOUT_S,
        receipts: str | None = RECEIPTS,
        ttl_s: int | None = None,
    ) -> Records:
        """Like `kvclient.sync.Client.update_many`."""
        check_callback("function", function)
        update = Update(self, Host(self._connections), keys, timeout_s, receipts, ttl_s)
        records = None
        try:
            while records is None:
                values = function(await update.read())
                records = await update.write(await values if isinstance(values, Awaitable) else values)
        except BaseException:
            update.close()
            raise
        return records

    def view(
        self,
        start: str | bytes,
        *,
        callback: Callable[[State], object] | None = None,
        stale_after_s: float = STALE_AFTER_S,
    ) -> View:
        """Like `kvclient.sync.Client.view`.  ``callback`` runs in a task, and may be a coroutine function."""
        check_callback("callback", callback)
        return View(partial(Tracker, self, start, stale_after_s), callback)

    def settings(
        self, start: str | bytes, model: Model[T], *, stale_after_s: float = STALE_AFTER_S
    ) -> Settings[T]:
        """Like `kvclient.sync.Client.settings`."""
        return Settings(partial(Tracker, self, start, stale_after_s), LastGood(start, model))

    def registration(
        self, key: str | bytes, value: str | bytes, *, ttl_s: int = REGISTRATION_TTL_S
    ) -> Registration:
        """Like `kvclient.sync.Client.registration`."""
        return Registration(self, key, value, ttl_s)

    @refusing("timeout", LOCK_TIMEOUT_ADVICE)
    def lock(
        self,
        name: str,
        *,
        ttl_s: int = DEFAULT_TTL_S,
        timeout_s: float | None = None,
        on_lost: OnLost | None = None,
        raise_if_lost: bool = True,
    ) -> Lock:
        """Like `kvclient.sync.Client.lock`.  ``on_lost`` runs in a task, and may be a coroutine function."""
        check_callback("on_lost", on_lost)
        return Lock(self, name, ttl_s, timeout_s, on_lost, raise_if_lost)

    def election(self, name: str, *, ttl_s: int = DEFAULT_TTL_S, on_lost: OnLost | None = None) -> Candidate:
        """Like `kvclient.sync.Client.election`."""
        check_callback("on_lost", on_lost)
        return Candidate(self, name, ttl_s, on_lost)
