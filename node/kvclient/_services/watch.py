"""A watch that survives reconnects: it continues on any endpoint, after the last revision received.

Each watcher has its own stream.  This costs the server more streams, but has two advantages: a slow consumer
doesn't delay other watchers, because flow control is per stream, and a progress response applies to exactly
one watcher.
"""

import asyncio
import logging
import re
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, suppress
from copy import copy
from dataclasses import dataclass
from typing import Any, Final, Self

from grpc import aio
from kvnode.backoff import Backoff
from kvnode.pb import kv_pb2, rpc_pb2
from kvnode.status import StatusCode

from kvclient._base.tasks import in_background, isolated
from kvclient._services.history import HistoryCalls, When
from kvclient._services.takeover import Origin
from kvclient._transport.channel import is_cancelled
from kvclient._transport.connection import Connections, error_from_rpc
from kvclient._transport.namespace import absolute, relative
from kvclient.errors import (
    ClientClosedError,
    CompactedError,
    ConnectionFailedError,
    KvClientError,
    WatchCanceledError,
    was_refused,
    without_frames,
)
from kvclient.methods import WATCH
from kvclient.records import Change, changes_of
from kvclient.tokens import token_metadata

__all__ = ["WatchBatch", "Watcher"]

logger = logging.getLogger(__name__)

_FIRST_BACKOFF_S: Final = 0.05
_MAX_BACKOFF_S: Final = 1.0
# While users and roles are being changed, a new token may be outdated before it is used.
_TOKEN_RENEWALS: Final = 3
# The watch ID in the answer to a request for progress.  Regular reports have the ID of their watch.
_ALL_WATCHES: Final = -1

# Errors that another attempt, on this or another endpoint, would only repeat.
_FINAL: Final = frozenset(
    {
        StatusCode.INVALID_ARGUMENT,
        StatusCode.NOT_FOUND,
        StatusCode.PERMISSION_DENIED,
        StatusCode.UNAUTHENTICATED,
        StatusCode.UNIMPLEMENTED,
        StatusCode.OUT_OF_RANGE,
        StatusCode.FAILED_PRECONDITION,
    }
)

_GO_ERROR = re.compile(r"rpc error: code = (\w+) desc = (.*)", re.DOTALL)

Stream = aio.StreamStreamCall[rpc_pb2.WatchRequest, rpc_pb2.WatchResponse]


@dataclass(frozen=True, slots=True)
class WatchBatch:
    """One message from the server: events of whole revisions, in order, or only progress."""

    revision: int
    """The store's revision when the server sent the message.  For progress, all events up to this revision
    have been delivered."""
    events: Sequence[kv_pb2.Event]
    response: rpc_pb2.WatchResponse

    @property
    def is_progress(self) -> bool:
        return not self.events

    @property
    def changes(self) -> list[Change]:
        """The events, as the synchronous client gives them."""
        return changes_of(self.events)


class Watcher:
    """An async iterator of `WatchBatch`, without gaps or repetitions, until it or its client is closed.

    Use it as an async context manager.  Entering it waits until the server has started the watch, so that
    every later write is seen; leaving it ends the watch.  Cancelling an ``await``, for example by a timeout,
    loses no events.  Only one task may iterate.

    After the watch has been established once, it reconnects without a time limit.

    Raises:
        CompactedError: The next events were compacted.  A new watch can start at its ``compact_revision`` at
            the earliest.
        WatchCanceledError: The server refused or ended the watch, or the cluster has lost its history.
        ConnectionFailedError: At the start, no endpoint could be connected.
        TimeoutError: Nothing came for ``timeout_s``.  The iteration can go on after it.
    """

    def __init__(
        self,
        connections: Connections,
        request: rpc_pb2.WatchCreateRequest,
        *,
        require_leader: bool,
        since: When | None = None,
        timeout_s: float | None = None,
    ) -> None:
        self._connections = connections
        self._request = request
        self._origin = Origin(
            connections, request.key, checks_history=require_leader and connections.reconnects
        )
        self._since = since
        self._timeout_s = timeout_s
        # With this, a member that has lost its leader ends the stream instead of sending nothing.
        self._metadata = (("hasleader", "true"),) if require_leader else ()
        self.next_revision = request.start_revision
        """Where a new watch would have to start to continue this one; 0 before it is established."""
        self._was_established = False
        self._restarts = 0
        self._is_closed = False
        self._stack = AsyncExitStack()
        self._stream: Stream | None = None
        self._new_stream: Stream | None = None
        # Connects and reads.  Only this task uses the stream, so closing only has to end the task.
        self._task: asyncio.Task[WatchBatch | None] | None = None
        self._unawaited_start: asyncio.Future[None] | None = None
        self.endpoint = ""
        """The current or last endpoint."""
        self.created: rpc_pb2.WatchResponse | None = None
        """The server's response to the creation of the watch on the current stream."""

    @property
    def is_connected(self) -> bool:
        """Whether a server has confirmed the watch, and its stream is not known to have ended."""
        return self._stream is not None

    async def __aenter__(self) -> Self:
        self._let_calls_pass()
        return await self._started()

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchBatch:
        with suppress(ClientClosedError):
            while not self._is_closed or self._task:
                if batch := await self._result(self._next_batch, self._timeout_s):
                    return batch
        raise StopAsyncIteration

    async def request_progress(self) -> None:
        """Request a progress batch.  The server sends it when all events so far are delivered.

        A server that is behind may not answer, so request it again after a while.
        """
        stream = self._stream
        if stream is None:
            return
        try:
            await isolated(
                stream.write(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()))
            )
        except (aio.AioRpcError, asyncio.InvalidStateError):
            pass  # The iterating task gets the same failure and reconnects.
        except asyncio.CancelledError:
            # Raise only if this task was cancelled.  grpc raises the same error for a cancelled stream.
            if is_cancelled():
                raise

    async def close(self) -> None:
        """End the watch; the iterator stops."""
        self._is_closed = True
        await self._stop()

    def continued(self) -> "Watcher":
        """Return a new watcher that starts where this one is."""
        request = rpc_pb2.WatchCreateRequest()
        request.CopyFrom(self._request)
        request.start_revision = self.next_revision
        watcher = Watcher(self._connections, request, require_leader=bool(self._metadata), since=self._since)
        watcher._is_closed, watcher._timeout_s = self._is_closed, self._timeout_s
        watcher._origin = copy(self._origin)
        return watcher

    # -- private ---------------------------------------------------------------

    def _start_now(self) -> None:
        """Start a watch "from now on" in the background.  The client's next calls wait until it runs."""
        if self.next_revision or self._since is not None:
            return
        try:
            self._unawaited_start = asyncio.get_running_loop().create_future()
        except RuntimeError:
            return  # Without an event loop, it starts at its first use.
        self._connections.call_after(self._unawaited_start)
        self._task = in_background(self._establish())
        self._task.add_done_callback(lambda _: self._let_calls_pass())

    async def _started(self) -> Self:
        try:
            await self._result(self._establish)
        except BaseException:
            await self._stop()
            raise
        return self

    def _let_calls_pass(self) -> None:
        if self._unawaited_start:
            self._unawaited_start.cancel()

    async def _result(
        self, work: Callable[[], Coroutine[Any, Any, WatchBatch | None]], timeout_s: float | None = None
    ) -> WatchBatch | None:
        """Return the result of ``work``, or None if the watch has only started or is closed.

        If the caller is cancelled or times out, ``work`` continues, and the next call gets its result.
        """
        if self._task is None:
            if self._is_closed:
                return None
            self._task = in_background(work())
        task = self._task
        await asyncio.wait([task], timeout=timeout_s)
        if not task.done():
            raise TimeoutError(f"the watch got no change within {timeout_s} s")
        self._task = None
        self._is_closed |= task.cancelled()
        return None if task.cancelled() else task.result()

    async def _stop(self) -> None:
        task, self._task = self._task, None
        try:
            if task is not None:
                task.cancel()
                await asyncio.wait([task])
        finally:
            await self._drop()

    async def _next_batch(self) -> WatchBatch:
        while True:
            if self._stream is None:
                await self._establish()
                continue
            try:
                response = await self._receive(self._stream)
            except KvClientError as error:
                await self._lost(error)
                continue
            if response.canceled:
                self._is_closed = True
                await self._drop()
                cancellation = self._cancellation(response)
                await self._connections.explain(cancellation, self._request)
                raise cancellation
            if response.created:
                continue
            self._advance(response)
            if response.events or self._request.progress_notify or response.watch_id == _ALL_WATCHES:
                return WatchBatch(response.header.revision, response.events, response)

    async def _establish(self) -> None:
        """Open a stream on any endpoint, and wait until the server confirms the watch."""
        if self._since is not None and not self.next_revision:
            self.next_revision = await HistoryCalls(self._connections).first_revision_since(self._since)
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + self._connections.timeout_s
        backoff = Backoff(_FIRST_BACKOFF_S, _MAX_BACKOFF_S)
        renewals = _TOKEN_RENEWALS
        token = ""
        # A frozen member uses up a whole timeout, so try a majority of the endpoints even after the deadline.
        spare_attempts = len(self._connections.endpoints) // 2
        while True:
            try:
                token = await self._connections.tokens.current()
                await self._open(token)
                self._was_established = True
                return
            except KvClientError as error:
                without_frames(error)
                await self._drop()
                if is_cancelled():  # grpc has raised the stream's error instead
                    raise asyncio.CancelledError from None
                if renewals and await self._logged_in_after(error, token, backoff):
                    renewals -= 1
                    continue
                if _is_final(error):
                    await self._connections.explain(error, self._request)
                    raise
                # Before the first success, fail instead of retrying forever, as the address may be mistyped.
                spare_attempts -= 1
                is_late = spare_attempts < 0 and loop.time() >= deadline_s
                if not self._was_established and (is_late or isinstance(error, ConnectionFailedError)):
                    raise
                logger.debug(
                    "watch not established", extra={"reason": error.text, "endpoint": error.endpoint}
                )
            await asyncio.sleep(backoff.take_s())

    async def _logged_in_after(self, error: KvClientError, token: str, backoff: Backoff) -> bool:
        """Log in again if ``error`` requires it, and return whether to retry the watch.

        An established watch keeps retrying the login.  After a password change, all the user's clients log in
        at once, so the member may be busy.
        """
        while True:
            try:
                return await self._connections.tokens.renewed_after(error, token)
            except KvClientError as failure:
                if not self._was_established or _is_final(failure) or is_cancelled():
                    raise
            await asyncio.sleep(backoff.take_s())

    async def _open(self, token: str) -> None:
        # No local variable may refer to the stream or its channel.  A fork can pause the history check below,
        # and must be able to free both meanwhile.
        response = await self._create(token)
        try:
            await self._origin.continue_at(self.endpoint, response.header, self.next_revision)
        except WatchCanceledError:
            self._is_closed = True
            raise
        # Set only now, or the answer to ``request_progress`` could arrive before the watch's confirmation.
        self._stream = self._new_stream
        self.created = response
        if self.next_revision == 0:
            # The watch starts at the revision after the one in this response.
            self.next_revision = response.header.revision + 1

    async def _create(self, token: str) -> rpc_pb2.WatchResponse:
        if self._was_established and self._restarts != self._connections.restarts:
            raise ClientClosedError
        self._restarts = self._connections.restarts
        channel, self.endpoint = await self._connections.channel(self._stack, drop=self._drop)
        stream: Stream = channel.stream_stream(WATCH.path, WATCH.serialize, WATCH.deserialize)(
            metadata=aio.Metadata(*self._metadata, *token_metadata(token))
        )
        self._stack.callback(stream.cancel)
        self._new_stream = stream
        request = rpc_pb2.WatchCreateRequest()
        request.CopyFrom(absolute(self._request, self._connections.prefix))
        request.start_revision = self.next_revision
        # Otherwise a quiet watch would reconnect at its last event, which may have been compacted long ago.
        request.progress_notify = True
        try:
            async with asyncio.timeout(self._connections.timeout_s):
                with self._connections.gate.uninterrupted():
                    await self._write(stream, rpc_pb2.WatchRequest(create_request=request))
                    response = await self._receive(stream)
        except TimeoutError:
            self._connections.avoid(self.endpoint)
            raise KvClientError(
                "the watch was not confirmed within the timeout",
                code=StatusCode.UNAVAILABLE,
                endpoint=self.endpoint,
            ) from None
        except KvClientError as error:
            self._leave_endpoint(error)
            raise
        if response.canceled or not response.created:
            raise self._cancellation(response)
        if (current := self._connections.current).endpoint.text == self.endpoint:
            self._connections.note_cluster(current, response.header.cluster_id)
        return response

    async def _write(self, stream: Stream, request: rpc_pb2.WatchRequest) -> None:
        try:
            await stream.write(request)
        except aio.AioRpcError as error:
            raise error_from_rpc(error, self.endpoint) from None
        except asyncio.InvalidStateError:
            pass  # The stream has ended already, and reading returns the reason.

    async def _receive(self, stream: Stream) -> rpc_pb2.WatchResponse:
        try:
            response = await stream.read()
        except aio.AioRpcError as error:
            raise error_from_rpc(error, self.endpoint) from None
        except asyncio.CancelledError:
            if is_cancelled():
                raise
            # The stream was cancelled: by a cancelled ``request_progress``, by closing the client, or by a
            # fork.
            response = None
        if not isinstance(response, rpc_pb2.WatchResponse):
            raise KvClientError("the stream has ended", code=StatusCode.UNAVAILABLE, endpoint=self.endpoint)
        return relative(response, self._connections.prefix)

    def _advance(self, response: rpc_pb2.WatchResponse) -> None:
        self._origin.note(response.header.revision, response.header.raft_term)
        if response.events:
            self.next_revision = response.events[-1].kv.mod_revision + 1
        else:
            # Progress: all events up to this revision have been delivered.
            self.next_revision = max(self.next_revision, response.header.revision + 1)

    async def _lost(self, error: KvClientError) -> None:
        await self._drop()
        if _is_final(error):
            raise error
        self._leave_endpoint(error)
        logger.info(
            "watch lost, reconnecting",
            extra={"reason": error.text, "endpoint": error.endpoint, "next_revision": self.next_revision},
        )

    def _leave_endpoint(self, error: KvClientError) -> None:
        if self.endpoint in self._connections.endpoints:  # The Secret may have replaced it.
            self._connections.note_failure(self._connections.named(self.endpoint), error)
        self._connections.avoid(self.endpoint)

    async def _drop(self) -> None:
        self._stream = self._new_stream = None
        stack, self._stack = self._stack, AsyncExitStack()
        await stack.aclose()

    def _cancellation(self, response: rpc_pb2.WatchResponse) -> KvClientError:
        if response.compact_revision:
            return CompactedError(
                "etcdserver: mvcc: required revision has been compacted",
                endpoint=self.endpoint,
                compact_revision=response.compact_revision,
                response=response,
            )
        reason, code = response.cancel_reason or "watch canceled by the server", StatusCode.CANCELLED
        match = _GO_ERROR.fullmatch(reason)
        if match:
            code, reason = _go_code(match[1]), match[2]
        return WatchCanceledError(reason, code=code, endpoint=self.endpoint)


def _is_final(error: KvClientError) -> bool:
    if isinstance(error, CompactedError | WatchCanceledError):
        return True
    if error.code is StatusCode.RESOURCE_EXHAUSTED and "larger than max" in error.text:
        return True  # A new stream would start with the same message.
    return error.code in _FINAL and not was_refused(error.text)


def _go_code(name: str) -> StatusCode:
    """Return the status code for its name in Go, such as ``PermissionDenied`` for PERMISSION_DENIED."""
    spelled = re.sub(r"(?<!^)(?=[A-Z])", "_", name).upper()
    return StatusCode.__members__.get(spelled, StatusCode.UNKNOWN)
