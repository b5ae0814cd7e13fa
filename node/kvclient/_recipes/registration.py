"""Keeps a key in the store for as long as its owner lives."""

import asyncio
import logging
from typing import Final, Self

from kvnode.backoff import Backoff

from kvclient._base.arguments import whole_seconds
from kvclient._base.tasks import first_of, in_background
from kvclient._recipes.one_stream import OneStream
from kvclient._recipes.session import Session
from kvclient._services.client import Client
from kvclient._transport.repeating import Repeater
from kvclient.errors import ClientClosedError, KvClientError, LeaseNotFoundError, without_frames
from kvclient.keys import KeyRange, as_bytes, as_text, as_value
from kvclient.txn import compare_lease, compare_mod, op_put

__all__ = ["REGISTRATION_TTL_S", "Registration"]

logger = logging.getLogger("kvclient._registration")

REGISTRATION_TTL_S: Final = 10


class Registration:
    """Like `kvclient.sync.Registration`, for an ``async with`` block."""

    def __init__(self, client: Client, key: str | bytes, value: str | bytes, ttl_s: int) -> None:
        if whole_seconds("ttl_s", ttl_s) < 1:
            raise ValueError(f"ttl_s must be at least 1 second, not {ttl_s}")
        self._client, self._key, self._ttl_s = client, as_bytes(key), ttl_s
        self._first_value = self._value = as_value(value)
        self._session: Session | None = None
        self._task: asyncio.Task[None] | None = None
        self._has_key = False

    @property
    def is_registered(self) -> bool:
        session = self._session
        return self._has_key and session is not None and not session.is_lost

    async def __aenter__(self) -> Self:
        if self._session is not None:
            raise RuntimeError("this registration is in use already")
        session = self._session = self._new_session()
        self._value = self._first_value
        try:
            await session.start()
            # The condition keeps a late copy of this request from replacing a newer value.
            is_new = compare_lease(self._key, "!=", session.lease_id)
            put = op_put(self._key, self._value, lease_id=session.lease_id)
            await Repeater(self._client._connections).send(lambda: self._client.txn([is_new], [put]))
        except BaseException:
            await self.__aexit__()
            raise
        self._has_key, self._task = True, in_background(self._keep(session))
        return self

    async def __aexit__(self, *_: object) -> None:
        session, self._session, self._has_key = self._session, None, False
        if self._task is not None:
            self._task.cancel()
            self._task = None
        if session is not None:
            await session.close()

    def _new_session(self, lease_id: int = 0) -> Session:
        session = Session(self._client, ttl_s=self._ttl_s, lease_id=lease_id)
        session._reporters += 1  # ``_note_loss`` warns, and the lease may outlast an outage.
        return session

    async def _keep(self, session: Session) -> None:
        backoff = Backoff(0.05, 2)
        failure: KvClientError | None = None
        while self._session is session:
            try:
                if isinstance(failure, LeaseNotFoundError) or session.is_lost:
                    self._note_loss("its lease was not renewed in time")
                    session = self._session = await self._renewed(session)
                failure = await first_of(session.lost(), self._guard_key(session, backoff))
            except KvClientError as error:
                failure = without_frames(error)
            if isinstance(failure, LeaseNotFoundError):
                self._note_loss(str(failure))
            await asyncio.sleep(backoff.take_s())

    async def _renewed(self, former: Session) -> Session:
        """After an outage the cluster still has the lease.  Keeping it spares the watchers a deletion."""
        try:
            lease_id = (await self._client.lease.keep_alive_once(former.lease_id)).ID
        except LeaseNotFoundError:
            lease_id = 0
        session = self._new_session(lease_id)
        await session.start()
        in_background(former.orphan())
        return session

    async def _guard_key(self, session: Session, backoff: Backoff) -> KvClientError:
        async with OneStream(self._client._connections, KeyRange(self._key)) as watcher:
            while True:
                await self._mend_key(session.lease_id)
                backoff.reset()
                if await anext(watcher, None) is None:
                    raise ClientClosedError

    async def _mend_key(self, lease_id: int) -> None:
        found = await self._client.get(self._key)
        if found is None:
            self._note_loss("its lease has ended, or its key was deleted")
        elif found.lease in (0, lease_id):
            self._value, self._has_key = found.value, True
        else:  # Two owners would otherwise overwrite each other without end.
            self._note_loss("another process has registered the same key")
        if found is None or not found.lease:
            is_unchanged = compare_mod(self._key, "=", found.mod_revision if found else 0)
            await self._client.txn([is_unchanged], [op_put(self._key, self._value, lease_id=lease_id)])

    def _note_loss(self, reason: str) -> None:
        if self._has_key:
            text = "the registration %r was lost, and comes back as soon as it can: %s"
            logger.warning(text, as_text(self._key), reason)
        self._has_key = False
