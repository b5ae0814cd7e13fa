"""The client for code without asyncio.

    with Client("127.0.0.1:2379") as kv:
        kv.put("greeting", "hello")
        print(kv.get("greeting").text)

Each client runs the asynchronous one in its own thread, so failover, retries and reconnects work the same.
Several threads may use the same client.
"""

import asyncio
import contextlib
import threading
from abc import ABC, abstractmethod
from collections.abc import Coroutine, Iterable, Sequence
from concurrent.futures import CancelledError
from typing import Any, Self, TypeVar

from kvnode.pb import kv_pb2, rpc_pb2

from kvclient import client as asynchronous
from kvclient import election, lock
from kvclient.endpoints import DEFAULT_ENDPOINT
from kvclient.errors import ClientClosedError, KvClientError
from kvclient.keys import Keys, prefix
from kvclient.records import Change, Record
from kvclient.session import DEFAULT_TTL_S, Session
from kvclient.tls import TlsConfig
from kvclient.tokens import Credentials
from kvclient.watch import Watcher

__all__ = ["Client", "Election", "Lease", "Lock", "Watch"]

T = TypeVar("T")


class _Thread:
    """Runs the calls of a client in an event loop with its own thread."""

    def __init__(self, client: asynchronous.Client) -> None:
        self._client = client
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._loop = self._runner.get_loop()
        self._calls: set[asyncio.Task[Any]] = set()
        # Held to start calls, so that none starts after the last one has been cancelled.
        self._starting = threading.Lock()
        self._is_stopped = False
        self._thread = threading.Thread(target=self._run_loop, name="kvclient", daemon=True)
        self._thread.start()

    def run(self, call: Coroutine[Any, Any, T]) -> T:
        """Run ``call`` in the loop and wait for its result.

        Raises:
            ClientClosedError: The client was closed, before or during the call.
        """
        with self._starting:
            if self._is_stopped:
                call.close()
                raise ClientClosedError
            future = asyncio.run_coroutine_threadsafe(self._tracked(call), self._loop)
        try:
            return future.result()
        except CancelledError:
            raise ClientClosedError from None
        except KvClientError as error:
            # Without the calls in the other thread, which would only lengthen the traceback.
            raise error.with_traceback(None) from None
        except BaseException:
            future.cancel()  # Ctrl-C only interrupts the wait, so cancel the call too
            raise

    def stop(self) -> None:
        """Cancel all calls, close the client, and end the thread."""
        with self._starting:
            if not self._is_stopped:
                self._is_stopped = True
                asyncio.run_coroutine_threadsafe(self._finish(), self._loop)
        self._thread.join()

    def _run_loop(self) -> None:
        with self._runner:  # It cancels what still runs in the background, and closes the loop.
            self._loop.run_forever()

    async def _tracked(self, call: Coroutine[Any, Any, T]) -> T:
        task = asyncio.current_task()
        assert task is not None
        self._calls.add(task)
        try:
            return await call
        finally:
            self._calls.remove(task)

    async def _finish(self) -> None:
        try:
            # A cancelled wait for a lock must still leave the queue, so the calls end before the connections.
            for call in self._calls:
                call.cancel()
            await asyncio.gather(*self._calls, return_exceptions=True)
            await self._client.close()
        finally:
            self._loop.stop()


class _Closing(ABC):
    """Base of objects that a ``with`` block closes at its end."""

    @abstractmethod
    def close(self) -> None: ...

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Client(_Closing):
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
    ) -> None:
        """
        Args:
            endpoints: ``host:port`` or a URL: one, several, or a comma-separated list.
            credentials: User and password.
            timeout_s: For each call, including retries on other members.
        """
        self._client = asynchronous.Client(endpoints, tls=tls, credentials=credentials, timeout_s=timeout_s)
        self._thread = _Thread(self._client)

    def close(self) -> None:
        """Close all connections.  In other threads, watches end and calls raise `ClientClosedError`."""
        self._thread.stop()

    def get(self, key: str | bytes, *, revision: int = 0) -> Record | None:
        """Return the record of ``key`` now, or at an earlier ``revision``; None if it doesn't exist."""
        message = self._thread.run(self._client.get(key, revision=revision))
        return None if message is None else Record.from_message(message)

    def get_prefix(self, start: str | bytes, *, limit: int = 0) -> list[Record]:
        """Return all records whose keys begin with ``start``, in key order."""
        response = self._thread.run(self._client.range(prefix(start), limit=limit))
        return [Record.from_message(message) for message in response.kvs]

    def put(self, key: str | bytes, value: str | bytes, *, lease_id: int = 0) -> int:
        """Write ``key``; return the store's revision."""
        return self._thread.run(self._client.put(key, value, lease_id=lease_id)).header.revision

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

    def watch(self, key: str | bytes, *, start_revision: int = 0) -> "Watch":
        """Watch one key from now on, or from an earlier revision."""
        return self._watch(key, start_revision)

    def watch_prefix(self, start: str | bytes, *, start_revision: int = 0) -> "Watch":
        """Watch all keys that begin with ``start``."""
        return self._watch(prefix(start), start_revision)

    def lease(self, *, ttl_s: int = DEFAULT_TTL_S) -> "Lease":
        """Return a lease that lasts for a ``with`` block.  Keys that are put with its ``id`` end with it.

        If this process dies, the lease ends after ``ttl_s``.
        """
        return Lease(self._thread, self._client, ttl_s)

    def lock(self, name: str, *, ttl_s: int = DEFAULT_TTL_S) -> "Lock":
        """Return the lock ``name``, to be held in a ``with`` block.

        If this process dies, the lock is released after ``ttl_s``.
        """
        return Lock(self._thread, self._client, name, ttl_s)

    def election(self, name: str, *, ttl_s: int = DEFAULT_TTL_S) -> "Election":
        """Return the election ``name``, to take part in within a ``with`` block.

        If this process dies while it leads, another candidate leads after ``ttl_s``.
        """
        return Election(self._thread, self._client, name, ttl_s)

    def _watch(self, keys: Keys, start_revision: int) -> "Watch":
        return Watch(self._thread, self._client.watch(keys, start_revision=start_revision))


class Watch(_Closing):
    """An iterator over changes, in order and without gaps, even if members fail.

    When the constructor returns, the server has started the watch, so no later write is missed.  Iteration
    ends when the watch or its client is closed.
    """

    def __init__(self, thread: _Thread, watcher: Watcher) -> None:
        self._thread = thread
        self._watcher = watcher
        self._changes: list[Change] = []
        thread.run(watcher.__aenter__())

    def close(self) -> None:
        """End the watch, from any thread."""
        with contextlib.suppress(ClientClosedError):  # The watch has ended with its client.
            self._thread.run(self._watcher.close())

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change:
        while not self._changes:
            try:
                batch = self._thread.run(_next(self._watcher))
            except ClientClosedError:
                batch = None
            if batch is None:
                raise StopIteration
            self._changes = [
                Change(Record.from_message(event.kv), event.type == kv_pb2.Event.DELETE)
                for event in reversed(batch)
            ]
        return self._changes.pop()


class _InSession:
    """Base of objects that depend on a lease.  The lease is renewed while the ``with`` block runs."""

    def __init__(self, thread: _Thread, client: asynchronous.Client, ttl_s: int) -> None:
        self._thread = thread
        self._session = Session(client, ttl_s=ttl_s)

    @property
    def is_lost(self) -> bool:
        """Whether the lease has expired, for example because no member could be reached for too long."""
        return self._session.is_lost

    def __enter__(self) -> Self:
        self._thread.run(self._session.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        # Revoking the lease deletes the keys that depend on it.
        self._thread.run(self._session.__aexit__())


class Lease(_InSession):
    """A lease that is renewed during a ``with`` block, and revoked at its end."""

    @property
    def id(self) -> int:
        return self._session.lease_id


class Lock(_InSession):
    """A lock that one process at a time holds.  The ``with`` block waits until it is free."""

    def __init__(self, thread: _Thread, client: asynchronous.Client, name: str, ttl_s: int) -> None:
        super().__init__(thread, client, ttl_s)
        self._mutex = lock.Mutex(self._session, name)

    @property
    def revision(self) -> int:
        """A fencing token, higher for each holder.

        Send it to other services, so that they can refuse requests from earlier holders.
        """
        return self._mutex.revision

    def __enter__(self) -> Self:
        super().__enter__()
        try:
            self._thread.run(self._mutex.lock())
        except BaseException:
            super().__exit__()
            raise
        return self


class Election(_InSession):
    """An election that one candidate at a time wins."""

    def __init__(self, thread: _Thread, client: asynchronous.Client, name: str, ttl_s: int) -> None:
        super().__init__(thread, client, ttl_s)
        self._election = election.Election(self._session, name)

    def campaign(self, value: str | bytes) -> None:
        """Wait until this process leads.  All clients can read ``value`` with ``leader``."""
        self._thread.run(self._election.campaign(value))

    def resign(self) -> None:
        """Let the next candidate lead."""
        self._thread.run(self._election.resign())

    def leader(self) -> Record:
        """Return the leader's record.  Its value is the one that the leader passed to ``campaign``.

        Raises:
            NoLeaderError: There is no leader.
        """
        return Record.from_message(self._thread.run(self._election.leader()).kvs[0])


async def _next(watcher: Watcher) -> Sequence[kv_pb2.Event] | None:
    """Return the next events; None at the end.  A coroutine can't raise StopAsyncIteration."""
    async for batch in watcher:
        return batch.events
    return None
