"""Keeps a key in the store for as long as its owner runs, for example for service discovery.

The key is attached to a lease.  A background task watches the key, and writes it again if it is lost.
"""

import asyncio
import logging
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Self

from kvnode.backoff import Backoff

from kvclient._base.arguments import check_ttl
from kvclient._base.mistakes import warn_of_unused_registration
from kvclient._base.single_flight import SingleFlight
from kvclient._base.tasks import first_of, in_background
from kvclient._recipes.one_stream import OneStream
from kvclient._recipes.session import Session
from kvclient._services.client import BaseClient
from kvclient._transport.retry import Repeater
from kvclient.errors import ClientClosedError, KvClientError, LeaseNotFoundError, without_frames
from kvclient.keys import KeyRange, as_bytes, as_text, as_value
from kvclient.txn import compare_lease, compare_mod, op_delete, op_put

__all__ = ["REGISTRATION_TTL_S", "Registration"]

logger = logging.getLogger(__name__)

REGISTRATION_TTL_S: Final = 10


class Registration:
    """Like `kvclient.sync.Registration`, with ``async with`` and ``await``.

    Example:
        async with kv.registration("web/a", "10.0.0.1:80"):
            await serve()
    """

    #: True from construction until the first start.  ``__del__`` warns if it is still set.
    _is_unused = False

    def __init__(self, client: BaseClient, key: str | bytes, value: str | bytes, ttl_s: int) -> None:
        check_ttl(ttl_s)
        self._client = client
        self._key = as_bytes(key)
        self._ttl_s = ttl_s
        self._first_value = self._value = as_value(value)
        self._session: Session | None = None
        self._task: asyncio.Task[None] | None = None
        #: The key's lease while this registration owns the key, otherwise 0.
        self._lease_id = 0
        self._has_other_owner = self._is_entered = False
        self._starts = SingleFlight()
        self._is_unused = True

    @property
    def is_registered(self) -> bool:
        session = self._session
        return bool(self._lease_id) and session is not None and not session.is_lost

    async def start(self) -> Self:
        """Write the key, and keep it until the registration or its client is closed."""
        await self._start()
        self._client._connections.releases.at_close.add(self.close)
        return self

    async def close(self) -> None:
        """Delete the key."""
        session, self._session, self._is_entered = self._session, None, False
        task, self._task = self._task, None
        self._set_lease(0)
        releases = self._client._connections.releases
        releases.at_close.discard(self.close)
        if task is not None:
            task.cancel()
        if session is not None:
            await releases.run(self._end(session, had_key=task is not None and not self._has_other_owner))

    async def __aenter__(self) -> Self:
        if self._is_entered:
            raise RuntimeError("this registration is in use already")
        self._is_entered = True
        await self._start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __del__(self, is_exiting: Callable[[], bool] = sys.is_finalizing) -> None:
        # No warning at exit: a server's main process may hold registrations that only its workers start.
        if self._is_unused and not is_exiting():
            warn_of_unused_registration(as_text(self._key))

    async def _start(self) -> None:
        async with self._starts.lock:
            if self._task is None or self._task.done():
                await self._register()

    async def _register(self) -> None:
        self._is_unused = self._has_other_owner = False
        self._task = None
        session = self._session = self._new_session()
        self._value = self._first_value
        try:
            await session.start()
            # The condition keeps a late copy of this request from replacing a newer value.
            is_new = compare_lease(self._key, "!=", session.lease_id)
            put = op_put(self._key, self._value, lease_id=session.lease_id)
            await Repeater(self._client._connections).send(lambda: self._client._txn([is_new], [put]))
        except BaseException:
            await self.close()
            raise
        if self._session is not session:  # It was closed meanwhile.
            await session.close()
            return
        self._set_lease(session.lease_id)
        self._task = in_background(self._keep_registered(session))

    async def _end(self, session: Session, *, had_key: bool) -> None:
        try:
            # If a write has just detached the key from its lease, revoking the lease won't delete it.
            with suppress(KvClientError):  # The session warns of an outage.
                if had_key and (pair := await self._client._get(self._key)) and not pair.lease:
                    is_unchanged = compare_mod(self._key, "=", pair.mod_revision)
                    await Repeater(self._client._connections).send(
                        lambda: self._client._txn([is_unchanged], [op_delete(self._key)])
                    )
        finally:
            await session.close()

    def _new_session(self, lease_id: int = 0) -> Session:
        session = Session(self._client, ttl_s=self._ttl_s, lease_id=lease_id)
        # Suppress the session's own warning: ``_note_loss`` warns, and the lease may outlast an outage.
        session._loss_reporters += 1
        return session

    async def _keep_registered(self, session: Session) -> None:
        backoff = Backoff(0.05, 2)
        failure: Exception | None = None
        while self._session is session:
            try:
                if isinstance(failure, LeaseNotFoundError) or session.is_lost:
                    self._note_loss("its lease was not renewed in time")
                    session = self._session = await self._renew_session(session)
                failure = await first_of(session.lost(), self._watch_key(session, backoff))
            except ClientClosedError:
                return
            except Exception as error:
                if not isinstance(error, KvClientError) and type(error) is not type(failure):
                    logger.error(
                        "the registration %r failed, and will be retried: %s", as_text(self._key), str(error)
                    )
                failure = without_frames(error)
            if isinstance(failure, LeaseNotFoundError):
                self._note_loss(str(failure))
            await asyncio.sleep(backoff.take_s())

    async def _renew_session(self, former: Session) -> Session:
        """Return a new session.  It reuses the lease if that still exists, so watchers see no deletion."""
        try:
            lease_id = (await self._client.lease.keep_alive_once(former.lease_id)).ID
        except LeaseNotFoundError:
            lease_id = 0
        session = self._new_session(lease_id)
        await session.start()
        in_background(former.orphan())
        return session

    async def _watch_key(self, session: Session, backoff: Backoff) -> KvClientError:
        async with OneStream(self._client._connections, KeyRange(self._key)) as watcher:
            while True:
                await self._repair_key(session.lease_id)
                backoff.reset()
                if await anext(watcher, None) is None:
                    raise ClientClosedError

    async def _repair_key(self, lease_id: int) -> None:
        """Write the key again if it is missing or has no lease.  Leave it alone if it has another lease."""
        value_before_read = self._value
        pair = await self._client._get(self._key)
        self._has_other_owner = pair is not None and pair.lease not in (0, lease_id)
        if pair is None:
            self._note_loss("its lease has ended, or its key was deleted")
        elif pair.lease in (0, lease_id):
            # If this client has put a new value during the read, the value that was read may be stale.  Keep
            # the new one, unless the key has no lease and is about to be rewritten below.
            if self._value is value_before_read or not pair.lease:
                self._value = pair.value
            self._set_lease(lease_id)
        else:
            # The key has another process's lease.  Don't take it back, or the two processes would overwrite
            # each other forever.
            self._note_loss("another process has registered the same key")
        if pair is None or not pair.lease:
            is_unchanged = compare_mod(self._key, "=", pair.mod_revision if pair else 0)
            await self._client._txn([is_unchanged], [op_put(self._key, self._value, lease_id=lease_id)])

    def _note_loss(self, reason: str) -> None:
        if self._lease_id:
            text = "the registration %r was lost, and will be restored as soon as possible: %s"
            logger.warning(text, as_text(self._key), reason)
        self._set_lease(0)

    def _set_value(self, value: bytes) -> None:
        self._value = value

    def _set_lease(self, lease_id: int) -> None:
        """Set the key's lease, or 0.  Also tell the client, so that its puts to the key keep that lease."""
        registered = self._client._connections.registered
        if lease_id:
            registered[self._key] = lease_id, self._set_value
        elif registered.get(self._key) == (self._lease_id, self._set_value):
            del registered[self._key]
        self._lease_id = lease_id
