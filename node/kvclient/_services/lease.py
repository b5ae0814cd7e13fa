"""Leases: grant, revoke, and renewal that survives reconnects."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing
from math import inf
from typing import Final, Protocol, Self, runtime_checkable

from grpc import aio
from kvnode.pb import rpc_pb2
from kvnode.status import StatusCode

from kvclient import methods
from kvclient._base import real_time as time
from kvclient._base.arguments import check_lease_id, whole_seconds
from kvclient._base.tasks import in_background, isolated
from kvclient._transport.connection import Connections, error_from_rpc
from kvclient._transport.retry import Repeater
from kvclient.errors import (
    AuthenticationFailedError,
    ClientClosedError,
    KvClientError,
    LeaseNotFoundError,
    PermissionDeniedError,
    without_frames,
)
from kvclient.tokens import token_metadata

__all__ = ["LEASE_LOST", "HasLease", "LeaseCalls", "LeaseKeeper", "is_success"]

logger = logging.getLogger(__name__)

_BACKOFF_S: Final = 0.1
# A new lease is first renewed after this time.  Most locks end sooner, and so need no stream.
_FIRST_RENEWAL_S: Final = 0.25
_MIN_PAUSE_S: Final = 0.5
_RENEWALS_PER_TTL: Final = 3
# While users and roles are being changed, a new token may be outdated before it is used.
_TOKEN_RENEWALS: Final = 3

LEASE_LOST: Final = "the lease was lost before the end of its block, and its keys with it"
_GONE_TEXT: Final = "etcdserver: requested lease not found"

Stream = aio.StreamStreamCall[rpc_pb2.LeaseKeepAliveRequest, rpc_pb2.LeaseKeepAliveResponse]


def is_success(error: object) -> bool:
    """Whether a block that ends with this exception, or None, looks like a success."""
    return error is None or (isinstance(error, SystemExit) and error.code in (None, 0))


@runtime_checkable
class HasLease(Protocol):
    """A `kvclient.aio.Lease` or a `Session`."""

    async def granted_id(self) -> int: ...


class LeaseCalls:
    """Calls of the Lease service; reached as ``client.lease``."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections

    async def grant(
        self, ttl_s: int, *, lease_id: int = 0, timeout_s: float | None = None
    ) -> rpc_pb2.LeaseGrantResponse:
        """Create a lease.  The server chooses the ID if ``lease_id`` is 0, and may extend a short TTL."""
        request = rpc_pb2.LeaseGrantRequest(TTL=whole_seconds("ttl_s", ttl_s), ID=lease_id)
        repeater = Repeater(self._connections, timeout_s)

        def attempt() -> Awaitable[rpc_pb2.LeaseGrantResponse]:
            return self._connections.unary(methods.LEASE_GRANT, request, timeout_s=repeater.timeout_s)

        # A retry is safe if the server chooses the ID: a lease whose answer was lost expires unused.  If the
        # caller chooses it, a retry couldn't tell who created the existing lease.
        response = await (attempt() if lease_id else repeater.send(attempt))
        if response.error:
            raise KvClientError(response.error)
        return response

    async def revoke(self, lease_id: int, *, timeout_s: float | None = None) -> rpc_pb2.LeaseRevokeResponse:
        """Revoke the lease, which deletes the keys attached to it.

        Raises:
            LeaseNotFoundError: The lease doesn't exist.
        """
        request = rpc_pb2.LeaseRevokeRequest(ID=lease_id)
        repeater = Repeater(self._connections, timeout_s)
        try:
            return await repeater.send(
                lambda: self._connections.unary(methods.LEASE_REVOKE, request, timeout_s=repeater.timeout_s)
            )
        except LeaseNotFoundError:
            if not repeater.is_in_doubt:
                raise
            return rpc_pb2.LeaseRevokeResponse()

    async def time_to_live(
        self, lease_id: int, *, keys: bool = False, timeout_s: float | None = None
    ) -> rpc_pb2.LeaseTimeToLiveResponse:
        """Return the seconds left (``TTL`` -1: no such lease), and with ``keys`` the attached keys."""
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id, keys=keys)
        return await self._connections.unary(methods.LEASE_TIME_TO_LIVE, request, timeout_s=timeout_s)

    async def list(self, *, timeout_s: float | None = None) -> rpc_pb2.LeaseLeasesResponse:
        """Return the IDs of all leases."""
        request = rpc_pb2.LeaseLeasesRequest()
        return await self._connections.unary(methods.LEASE_LEASES, request, timeout_s=timeout_s)

    async def keep_alive_once(self, lease_id: int) -> rpc_pb2.LeaseKeepAliveResponse:
        """Renew a lease once.

        Raises:
            LeaseNotFoundError: The lease is gone.
        """
        async with aclosing(self.keep_alive(lease_id)) as renewals:
            return await anext(renewals)

    async def keep_alive(
        self, lease_id: int, *, ttl_s: int = 0, on_renewal: Callable[[float], None] | None = None
    ) -> AsyncGenerator[rpc_pb2.LeaseKeepAliveResponse, None]:
        """Renew a lease after every third of its TTL, as long as the iteration continues.

        If an endpoint fails, this tries others until the lease may have expired.  If the loop may end
        early, wrap the iterator in ``contextlib.aclosing``, so that the stream is closed too.
        ``on_renewal`` gets the seconds for which the lease is now certain to last.
        Until the first answer reports the TTL, ``ttl_s`` is assumed, or the client's timeout if that is 0.

        Raises:
            LeaseNotFoundError: The lease is gone.
            KvClientError: The lease could not be renewed within its TTL.
        """
        async with aclosing(_RenewalStream(self._connections, lease_id).renewals(ttl_s, on_renewal)) as each:
            async for response in each:
                yield response

    def keep(self, lease_id: int) -> "LeaseKeeper":
        """Return a keeper that renews the lease in the background during an ``async with`` block."""
        check_lease_id(lease_id)
        return LeaseKeeper(self, lease_id)


class LeaseKeeper:
    """Renews a lease in a background task.  It doesn't revoke the lease at the end.

        granted = await kv.lease.grant(10)
        async with kv.lease.keep(granted.ID):
            await kv.put("workers/a", "busy", lease_id=granted.ID)

    If the lease is lost, the block ends with `LeaseNotFoundError`, unless `is_lost` or `lost` has told you.
    """

    def __init__(self, calls: LeaseCalls, lease_id: int) -> None:
        self.lease_id = lease_id
        self._calls = calls
        self._task: asyncio.Task[None] | None = None
        self._expires_s = inf
        #: Until this time, the task only sleeps.
        self._first_renewal_s = -inf
        #: How many callers report a loss themselves.  The keeper logs it only if there is none.
        self._loss_reporters = 0
        #: Whether the program has been told of a loss.  Otherwise the end of its block raises.
        self._is_loss_known = False

    @property
    def is_lost(self) -> bool:
        """Whether the lease is gone, or could not be renewed in time."""
        return self._telling(self._has_ended())

    def _telling(self, is_lost: bool) -> bool:
        self._is_loss_known |= is_lost
        return is_lost

    def _has_ended(self) -> bool:
        # Check the clock too: after a frozen process or a blocked event loop, the task hasn't noticed yet.
        task = self._task
        return task is not None and (task.done() or time.monotonic() > self._expires_s)

    async def lost(self) -> KvClientError:
        """Wait until the lease is lost and return why."""
        task = self._task
        if task is None:
            raise RuntimeError("the lease is not being renewed")
        self._loss_reporters += 1
        try:
            await asyncio.wait([task])
        finally:
            self._loss_reporters -= 1
        self._is_loss_known = True
        error = None if task.cancelled() else task.exception()
        if isinstance(error, KvClientError):
            return error
        raise error or RuntimeError("the keeper was closed")

    async def __aenter__(self) -> Self:
        self._start_renewing(inf)
        return self

    async def __aexit__(self, _kind: object = None, error: object = None, *_: object) -> None:
        if not await self._end() and not self._is_loss_known and is_success(error):
            raise LeaseNotFoundError(LEASE_LOST)

    async def _end(self) -> bool:
        """Stop renewing, and return whether the lease has lasted."""
        has_ended = self._has_ended()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
        return not has_ended

    def _start_renewing(self, expires_s: float, ttl_s: float = 0, *, is_new: bool = False) -> None:
        self._expires_s, self._is_loss_known = expires_s, False
        delay_s = min(_FIRST_RENEWAL_S, ttl_s / 10) * is_new
        self._first_renewal_s = time.monotonic() + delay_s
        self._task = in_background(self._renew_forever(ttl_s, delay_s))

    async def _renew_forever(self, ttl_s: float, delay_s: float) -> None:
        stream = _RenewalStream(self._calls._connections, self.lease_id)
        openings = 0
        try:
            async with aclosing(stream.renewals(ttl_s, self._on_renewal, delay_s)) as renewals:
                async for _ in renewals:
                    if openings != stream.openings:
                        openings = stream.openings
                        self._on_new_stream()
        except KvClientError as error:
            self._warn_of_loss(str(error))
            raise

    def _on_new_stream(self) -> None:
        """Called after the first renewal on each stream.  The cluster may have been restored before it."""

    def _warn_of_loss(self, reason: str) -> None:
        if not self._loss_reporters:
            logger.warning("the lease %x was lost, and its keys with it: %s", self.lease_id, reason)

    def _on_renewal(self, remaining_s: float) -> None:
        self._expires_s = time.monotonic() + remaining_s


class _RenewalStream:
    """One lease's keep-alive stream, opened on any endpoint that answers."""

    def __init__(self, connections: Connections, lease_id: int) -> None:
        self._connections = connections
        self._request = rpc_pb2.LeaseKeepAliveRequest(ID=lease_id)
        self._stack = AsyncExitStack()
        self._stream: Stream | None = None
        self._endpoint = ""
        self._token = ""
        self._restarts = connections.restarts
        #: How often the stream was opened.
        self.openings = 0

    async def renewals(
        self, ttl_s: float, on_renewal: Callable[[float], None] | None, delay_s: float = 0
    ) -> AsyncGenerator[rpc_pb2.LeaseKeepAliveResponse, None]:
        """See `LeaseCalls.keep_alive`.  The first renewal waits for ``delay_s``."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + (ttl_s or self._connections.timeout_s)
        if delay_s:
            await asyncio.sleep(delay_s)  # It lasts longer if the program blocks the event loop.
        try:
            while True:
                sent_at_s = loop.time()
                response = await self.renew(deadline_s)
                # Count from before the request, so that the deadline is never after the server's.
                deadline_s = sent_at_s + response.TTL
                if on_renewal:
                    on_renewal(deadline_s - loop.time())
                yield response
                pause_s = max(response.TTL / _RENEWALS_PER_TTL, _MIN_PAUSE_S)
                await asyncio.sleep(max(sent_at_s + pause_s - loop.time(), 0))
        finally:
            await self._drop()

    async def renew(self, deadline_s: float) -> rpc_pb2.LeaseKeepAliveResponse:
        """Renew once, and retry until ``deadline_s`` on the loop's clock."""
        loop = asyncio.get_running_loop()
        logins_left = _TOKEN_RENEWALS
        while True:
            try:
                # Wait for at most half of the remaining time, so that there is time to try another member.
                # Never wait longer than the lease may live, because its locks then belong to others.
                remaining_s = deadline_s - loop.time()
                async with asyncio.timeout(max(remaining_s / 2, min(remaining_s, _MIN_PAUSE_S))):
                    response = await self._renew_once()
            except TimeoutError:
                failure = KvClientError(
                    "the lease was not renewed in time",
                    code=StatusCode.DEADLINE_EXCEEDED,
                    endpoint=self._endpoint or None,
                )
            except KvClientError as error:
                failure = without_frames(error)
            else:
                if response.TTL <= 0:
                    raise LeaseNotFoundError(_GONE_TEXT, code=StatusCode.NOT_FOUND, endpoint=self._endpoint)
                return response
            await self._drop()
            try:
                async with asyncio.timeout_at(deadline_s):
                    if logins_left and await self._connections.tokens.renewed_after(failure, self._token):
                        logins_left -= 1
                        continue
            except TimeoutError:
                pass
            except KvClientError as error:
                # The login may fail from overload: after a password change, all the user's clients log in at
                # once.
                failure = without_frames(error)
            self._connections.avoid(self._endpoint)
            is_final = isinstance(
                failure, PermissionDeniedError | AuthenticationFailedError | LeaseNotFoundError
            )
            if is_final or loop.time() + _BACKOFF_S >= deadline_s:
                raise failure
            await asyncio.sleep(_BACKOFF_S)

    async def _renew_once(self) -> rpc_pb2.LeaseKeepAliveResponse:
        stream = self._stream
        if stream is None:
            if self._restarts != self._connections.restarts:
                raise ClientClosedError
            self._token = await self._connections.tokens.current()
            channel, self._endpoint = await self._connections.channel(self._stack, drop=self._drop)
            method = methods.LEASE_KEEP_ALIVE
            stream = self._stream = channel.stream_stream(method.path, method.serialize, method.deserialize)(
                metadata=aio.Metadata(*token_metadata(self._token))
            )
            self._stack.callback(stream.cancel)
            self.openings += 1
        try:
            with self._connections.gate.uninterrupted():
                await isolated(stream.write(self._request))
                response = await isolated(stream.read())
        except aio.AioRpcError as error:
            raise error_from_rpc(error, self._endpoint) from None
        except asyncio.InvalidStateError:
            response = None
        if not isinstance(response, rpc_pb2.LeaseKeepAliveResponse):
            raise KvClientError(
                "the server closed the stream", code=StatusCode.UNAVAILABLE, endpoint=self._endpoint
            )
        return response

    async def _drop(self) -> None:
        self._stream = None
        stack, self._stack = self._stack, AsyncExitStack()
        await stack.aclose()
