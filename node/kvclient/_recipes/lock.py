"""Locks among processes, by etcd's recipe: the session that has waited longest gets the lock next."""

import asyncio
import contextlib
import os
import socket
from typing import Self

from kvnode.pb import rpc_pb2

from kvclient._base.arguments import check_seconds
from kvclient._recipes.queueing import Place
from kvclient._recipes.session import Session
from kvclient._recipes.tenure import OnLost, Tenure
from kvclient.errors import KvClientError, LockHeldError, LockLostError, LockTimeoutError
from kvclient.keys import as_bytes, as_text

__all__ = ["Mutex"]


def _holder_name() -> bytes:
    """The value of a lock's key.  It is only for people: every client orders the queue by revision."""
    return os.fsencode(f"{socket.gethostname()}, process {os.getpid()}")


class Mutex(Tenure):
    """The lock ``name``, which is also an async context manager.

        async with Session(kv) as session, Mutex(session, "billing") as mutex:
            await kv.txn([mutex.held_condition], [op_put("invoices/7", "sent")])

    The lock is lost when the session's lease expires, although the holder may still be running.  So put
    ``held_condition`` into every transaction that only the holder may run.

    The session holds the lock.  Tasks that share a session exclude each other only with ``async with``.

    Args:
        timeout_s: The most seconds to wait for the lock; None means no limit.
        on_lost: A function or coroutine function to call if the lock is lost while it is held.
    """

    def __init__(
        self,
        session: Session,
        name: str | bytes,
        *,
        timeout_s: float | None = None,
        on_lost: OnLost | None = None,
    ) -> None:
        super().__init__(session, as_bytes(name, "the name of a lock"), on_lost)
        if timeout_s is not None:
            check_seconds("timeout_s", timeout_s)
        self._timeout_s = timeout_s
        self._local_lock = session.turn(self._name)
        self._place: Place | None = None

    @property
    def key(self) -> bytes:
        """The key of the held lock; empty while it isn't held."""
        return self._place.key if self._place else b""

    @property
    def revision(self) -> int:
        """The store's revision when the lock was acquired: a fencing token, higher for each holder."""
        return self._place.header.revision if self._place else 0

    @property
    def is_held(self) -> rpc_pb2.Compare:
        """Another name for `held_condition`."""
        return self.held_condition

    async def try_lock(self) -> None:
        """Acquire the lock if it is free; don't wait for it.

        Raises:
            LockHeldError: Another session has it.
        """
        async with self._attempt():
            place = await self._join(_holder_name())
            if not place.is_first:
                await self._delete(place)
                raise LockHeldError("the lock is held by another session")
        self._place = place
        self._begin(place)

    async def lock(self, *, timeout_s: float | None = None) -> None:
        """Wait for the lock.  Cancelling the wait leaves the queue.

        Raises:
            LockLostError: The session ended during the wait.
            LockTimeoutError: Another session still had the lock after ``timeout_s``.
        """
        if timeout_s is None:
            timeout_s = self._timeout_s
        else:
            check_seconds("timeout_s", timeout_s)
        async with self._attempt():
            place = await self._join(_holder_name())
            if not place.is_first:
                try:
                    async with asyncio.timeout(timeout_s):
                        header = await self._wait_for_turn(place)
                    if header is None:
                        self._session._is_loss_known = True
                        raise LockLostError("the session ended while it waited for the lock")
                except BaseException as error:
                    with contextlib.suppress(KvClientError):
                        await self._delete(place)
                    if isinstance(error, TimeoutError):
                        raise self._timeout_error() from None
                    raise
                place = Place(place.key, place.create_revision, header, True, b"")
        self._place = place
        self._begin(place)

    async def unlock(self) -> None:
        """Release the lock.

        Raises:
            LockLostError: This session no longer held it.
            KvClientError: The session may still hold it, so call this again, or close the session.
        """
        place, self._place = self._place, None
        if place is None:
            raise RuntimeError("the lock is not held")
        try:
            was_held = await self._leave(place)
        except KvClientError:
            self._place = self._place or place
            raise
        if self._session._telling(not was_held):
            raise LockLostError("the lock was lost before it was released")

    async def __aenter__(self) -> Self:
        began_s = asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._local_lock.acquire()
        except TimeoutError:
            raise self._timeout_error() from None
        waited_s = asyncio.get_running_loop().time() - began_s
        try:
            if self._timeout_s is None:
                await self.lock()
            else:
                await self.lock(timeout_s=max(self._timeout_s - waited_s, 0))
        except BaseException:
            self._local_lock.release()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            await self.unlock()
        finally:
            self._local_lock.release()

    def _timeout_error(self) -> LockTimeoutError:
        return LockTimeoutError(f"the lock {as_text(self._name)!r} was not released within the timeout")
