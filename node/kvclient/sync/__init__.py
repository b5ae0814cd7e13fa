"""The client for code without asyncio.

    with Client("127.0.0.1:2379") as kv:
        kv.put("greeting", "hello")
        if record := kv.get("greeting"):
            print(record.text)

Each client runs the asynchronous one in its own thread, so failover, retries and reconnects work the same.
Several threads may use the same client, and so may forked processes.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Self

from kvnode.pb import rpc_pb2

from kvclient import client as asynchronous
from kvclient.arguments import LOCK_TIMEOUT_ADVICE, also_named, check_watch, refusing
from kvclient.callbacks import check_callback
from kvclient.changes import OnChange
from kvclient.connection import ConnectionOptions
from kvclient.endpoints import DEFAULT_ENDPOINT
from kvclient.environment import FollowedSecret, client_from_env
from kvclient.history import When
from kvclient.keys import Keys, prefix
from kvclient.records import Record
from kvclient.session import DEFAULT_TTL_S
from kvclient.sync.leases import Election, Lease, Lock
from kvclient.sync.quotas import Quotas
from kvclient.sync.runner import Runner
from kvclient.sync.watches import Watch
from kvclient.tenure import OnLost
from kvclient.tls import TlsConfig
from kvclient.tokens import Credentials

__all__ = ["Client", "Election", "Lease", "Lock", "Watch"]


class Client:
    """A client of one cluster.  Use it in a ``with`` block, or call ``close``.

    Every call raises `KvClientError` or a subclass when it fails.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] = DEFAULT_ENDPOINT,
        *,
        tls: TlsConfig | None = None,
        credentials: Credentials | None = None,
        timeout_s: float = 5.0,
        dial_timeout_s: float = 2.0,
        connecting: ConnectionOptions | None = None,
    ) -> None:
        """
        Args:
            endpoints: ``host:port`` or a URL: one, several, or a comma-separated list.
            credentials: User and password.
            timeout_s: For each call, including retries on other members.
            dial_timeout_s: For connecting to one endpoint.
            connecting: All connection options; replaces ``dial_timeout_s``.
        """
        self._client = asynchronous.Client(
            endpoints,
            tls=tls,
            credentials=credentials,
            timeout_s=timeout_s,
            dial_timeout_s=dial_timeout_s,
            connecting=connecting,
        )
        self._thread = Runner(self._client._connections)

    @property
    def quotas(self) -> Quotas:
        """The quotas for prefixes."""
        return Quotas(self._thread, self._client.quotas)

    @classmethod
    def from_env(cls, *, timeout_s: float = 5.0, connecting: ConnectionOptions | None = None) -> Self:
        """Return a client for the mounted Secret of a KVUser; see `kvclient.aio.Client.from_env`."""
        return client_from_env(cls, timeout_s=timeout_s, connecting=connecting)

    def _follow(self, secret: FollowedSecret) -> None:
        self._client._follow(secret)

    def close(self) -> None:
        """Close all connections.  In other threads, watches end and calls raise `ClientClosedError`."""
        self._thread.stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def get(self, key: str | bytes, *, revision: int = 0, at: When | None = None) -> Record | None:
        """Return the record of ``key`` now, at ``revision`` or ``at`` a time; None if it doesn't exist."""
        message = self._thread.run(self._client.get(key, revision=revision, at=at))
        return None if message is None else Record.from_message(message)

    def get_prefix(self, start: str | bytes, *, limit: int = 0, at: When | None = None) -> list[Record]:
        """Return all records whose keys begin with ``start``, in key order."""
        response = self._thread.run(self._client.range(prefix(start), limit=limit, at=at))
        return [Record.from_message(message) for message in response.kvs]

    def revision_at(self, when: When) -> int:
        """Return the revision at the start of the second of ``when``: a datetime, an age or a Unix time.

        Raises:
            UnknownTimeError: The time is compacted, in the future, or not recorded.
            NoHistoryError: The server records no times.
        """
        return self._thread.run(self._client.history.revision_at(when))

    def time_of(self, revision: int) -> datetime | None:
        """Return the second in which a revision was made, in UTC; None if that is unknown."""
        return self._thread.run(self._client.history.time_of(revision))

    @also_named(ttl="ttl_s", ex="ttl_s")
    def put(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        lease: int | Lease | None = None,
        lease_id: int | Lease = 0,
        ttl_s: int | None = None,
    ) -> int:
        """Write ``key``; return the store's revision.  With ``ttl_s``, the key is deleted after that time."""
        putting = self._client.put(key, value, lease_id=_id_of(lease, lease_id), ttl_s=ttl_s)
        return self._thread.run(putting).header.revision

    @also_named(ttl="ttl_s")
    def compare_and_swap(
        self,
        key: str | bytes,
        expected: str | bytes | Record | None,
        value: str | bytes,
        *,
        lease: int | Lease | None = None,
        lease_id: int | Lease = 0,
        ttl_s: int | None = None,
    ) -> bool:
        """Write ``key`` only if it is as expected; return whether it was.

        Args:
            expected: The value that the key must have; or a result of ``get``, and then nobody may have
                written the key since; or None, and then the key must not exist.
        """
        return self._thread.run(
            self._client.compare_and_swap(key, expected, value, lease_id=_id_of(lease, lease_id), ttl_s=ttl_s)
        )

    def delete(self, key: str | bytes) -> bool:
        """Delete ``key``; return whether it existed."""
        return self._thread.run(self._client.delete(key)).deleted > 0

    def delete_prefix(self, start: str | bytes) -> int:
        """Delete all keys that begin with ``start``; return how many there were."""
        return self._thread.run(self._client.delete(prefix(start))).deleted

    def txn(
        self,
        compare: Sequence[rpc_pb2.Compare] = (),
        success: Sequence[rpc_pb2.RequestOp] = (),
        failure: Sequence[rpc_pb2.RequestOp] = (),
    ) -> rpc_pb2.TxnResponse:
        """Run ``success`` if every comparison holds, else ``failure``.  `kvclient.txn` builds the parts."""
        return self._thread.run(self._client.txn(compare, success, failure))

    def watch(
        self,
        key: str | bytes,
        *,
        start_revision: int = 0,
        since: When | None = None,
        timeout_s: float | None = None,
        callback: OnChange | None = None,
    ) -> Watch:
        """Watch one key from now on, from an earlier revision, or ``since`` a time.

        Args:
            timeout_s: Iteration raises TimeoutError if no change comes for so long.  You can go on after it.
            callback: Gets each `Change` in order, in a thread of the watch.  Its errors are logged.
        """
        return self._watch(key, start_revision, since, timeout_s, callback)

    def watch_prefix(
        self,
        start: str | bytes,
        *,
        start_revision: int = 0,
        since: When | None = None,
        timeout_s: float | None = None,
        callback: OnChange | None = None,
    ) -> Watch:
        """Watch all keys that begin with ``start``."""
        return self._watch(prefix(start), start_revision, since, timeout_s, callback)

    @also_named(ttl="ttl_s")
    def lease(self, ttl_s: int = DEFAULT_TTL_S) -> Lease:
        """Return a lease.  Keys that are put with it end with it.

        A ``with`` block keeps it alive.  Otherwise, or if this process dies, it ends after ``ttl_s``.
        """
        return Lease(self._thread, self._client, ttl_s)

    @refusing("timeout", LOCK_TIMEOUT_ADVICE)
    @also_named(ttl="ttl_s", blocking_timeout="timeout_s")
    def lock(
        self,
        name: str,
        *,
        ttl_s: int = DEFAULT_TTL_S,
        timeout_s: float | None = None,
        on_lost: OnLost | None = None,
        raise_if_lost: bool = False,
    ) -> Lock:
        """Return the lock ``name``, to be held in a ``with`` block, or from ``acquire`` to ``release``.

        Args:
            ttl_s: If this process dies, the lock is released after this time.
            timeout_s: The most seconds to wait for the lock.  ``with`` then raises `LockTimeoutError`.
            on_lost: Is called in another thread if the lock is lost while it is held.
            raise_if_lost: Let the end of a ``with`` block raise `LockLostError`, as ``release`` does.
        """
        return Lock(self._thread, self._client, name, ttl_s, timeout_s, on_lost, raise_if_lost)

    @also_named(ttl="ttl_s")
    def election(self, name: str, *, ttl_s: int = DEFAULT_TTL_S, on_lost: OnLost | None = None) -> Election:
        """Return the election ``name``, to take part in with ``campaign``.

        If this process dies while it leads, another candidate leads after ``ttl_s``.  ``on_lost`` is called
        in another thread if this candidate stops leading without having resigned.
        """
        return Election(self._thread, self._client, name, ttl_s, on_lost)

    def _watch(
        self,
        keys: Keys,
        start_revision: int,
        since: When | None,
        timeout_s: float | None,
        callback: OnChange | None,
    ) -> Watch:
        check_watch(timeout_s, callback)
        check_callback("callback", callback, can_await=False)
        watcher = self._client.watch(keys, start_revision=start_revision, since=since, timeout_s=timeout_s)
        return Watch(self._thread, watcher, callback)


def _id_of(lease: int | Lease | None, lease_id: int | Lease) -> int:
    if lease is None:
        lease = lease_id
    elif lease_id:
        raise TypeError("lease is another name for lease_id: give only one of them")
    return lease.id if isinstance(lease, Lease) else lease
