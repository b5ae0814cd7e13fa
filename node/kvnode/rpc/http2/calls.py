"""gRPC calls over HTTP/2 streams: ``UnaryCall`` and ``StreamCall`` of ``api.port``.

A message is a flag, its length in four bytes, and its payload (gRPC over HTTP/2, "Length-Prefixed-Message").
"""

from __future__ import annotations

import asyncio
import gzip
import zlib
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Generic, TypeVar
from urllib.parse import quote_from_bytes

from kvnode.api.port import Call as PortCall
from kvnode.api.port import RpcError, StreamHandler, UnaryHandler
from kvnode.base.pieces import add_piece
from kvnode.base.turn import CANCEL_S
from kvnode.rpc.http2.frames import ErrorCode, uint32_at
from kvnode.rpc.http2.header_blocks import literal
from kvnode.rpc.http2.requests import RequestHead
from kvnode.rpc.http2.stream import PENDING_BYTES, Stream
from kvnode.rpc.stats import LOGGED_BYTES, MethodStats, RpcStats
from kvnode.rpc.stopping import is_stuck
from kvnode.server.errors import RequestTimeoutError
from kvnode.server.unexpected import refusal_for, unexpected
from kvnode.status import StatusCode

if TYPE_CHECKING:
    from kvnode.rpc.http2.connection import Connection
    from kvnode.rpc.http2.deadlines import Deadlines

__all__ = [
    "MESSAGE_BYTES",
    "PREFIX_BYTES",
    "Call",
    "CallHost",
    "MessageStream",
    "RefusedStream",
    "Route",
    "UnaryStream",
]

HandlerT = TypeVar("HandlerT")

PREFIX_BYTES: Final = 5

#: If a request's last DATA frame is larger than this, its memory is charged until the call is answered.
#: Smaller frames are covered by ``Stream.overhead_bytes``.
HELD_BYTES: Final = 1024

#: Memory that a waiting message takes besides its payload.  It matters, because clients may send millions.
MESSAGE_BYTES: Final = 48

#: Memory for a task that serves a stream, including its service's state.  Sized for the worst case, a watch.
TASK_BYTES: Final = 10 * 1024

#: Below this size, the parts of a message are joined: that costs less than sending them one by one.
JOIN_BELOW_BYTES: Final = 4096
#: A server compresses at most this much in each period, which takes up to 15 ms.  It sends other messages
#: uncompressed, as gRPC allows.
COMPRESSED_BYTES: Final = 512 * 1024
COMPRESSION_PERIOD_S: Final = 0.1

_IDENTITY: Final = (b"", b"identity")
_GZIP: Final = b"gzip"
#: Looking up a member of an enumeration is slow, and every answer needs this one.
_OK: Final = StatusCode.OK

#: Characters that need no percent-encoding (gRPC over HTTP/2, "Percent-Encoded"): printable ones but ``%``.
_PRINTABLE: Final = bytes(octet for octet in range(0x20, 0x7F) if octet != 0x25).decode("ascii")


def _prefix_of(flag: bytes, size_bytes: int) -> bytes:
    return flag + size_bytes.to_bytes(4, "big")


class MessageTooLargeError(RpcError):
    """A message above the limit; the text is grpc-go's."""

    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        super().__init__(
            StatusCode.RESOURCE_EXHAUSTED,
            f"grpc: received message larger than max ({size_bytes} vs. {limit_bytes})",
        )


class CallHost:
    """State that all calls of one server share."""

    __slots__ = ("_compressed_bytes", "_period_end_s", "deadlines", "now_s", "stats")

    def __init__(self, stats: RpcStats, deadlines: Deadlines, now_s: Callable[[], float]) -> None:
        self.stats = stats
        self.deadlines = deadlines
        self.now_s = now_s
        self._compressed_bytes = 0
        self._period_end_s = 0.0

    def may_compress(self, size_bytes: int) -> bool:
        """Return whether a message fits into this period's budget, and count it if so."""
        now_s = self.now_s()
        if now_s >= self._period_end_s:
            self._compressed_bytes = 0
            self._period_end_s = now_s + COMPRESSION_PERIOD_S
        total_bytes = self._compressed_bytes + max(size_bytes, 1024)  # a smaller message takes just as long
        if total_bytes > COMPRESSED_BYTES:
            return False
        self._compressed_bytes = total_bytes
        return True


class Route(Generic[HandlerT]):
    """A method, as the transport looks it up by path."""

    __slots__ = ("client_of", "handler", "host", "path", "stats")

    def __init__(
        self,
        path: str,
        kind: str,
        handler: HandlerT,
        host: CallHost,
        client_of: Callable[[PortCall], str] | None = None,
    ) -> None:
        self.client_of = client_of
        self.path = path
        self.handler = handler
        self.host = host
        self.stats: MethodStats = host.stats.of(path, kind)


class Call(Stream):
    """Base of all kinds of gRPC calls."""

    __slots__ = (
        "_buffered_bytes",
        "_deadline_s",
        "_encoding",
        "_needed_bytes",
        "_pieces",
        "_prefix",
        "connection",
        "is_cancelled",
        "is_over",
    )

    def __init__(self, connection: Connection, stream_id: int, head: RequestHead) -> None:
        super().__init__(
            stream_id, head, connection.sender.initial_send_window, connection.limits.stream_window_bytes
        )
        self.connection = connection
        self.is_cancelled = False
        #: Answered, failed or cancelled.
        self.is_over = False
        #: The prefix of a message that is still arriving; empty until that prefix is complete.
        self._prefix = b""
        #: The bytes received after the prefix or, while the prefix is incomplete, of the prefix itself.
        self._pieces: list[bytes] = []
        #: How many of those bytes there are, and how many are needed.
        self._buffered_bytes = 0
        self._needed_bytes = 0
        self._deadline_s: float | None = None
        self._encoding = head.encoding

    @property
    def metadata(self) -> Mapping[str, str]:
        return self.head.metadata

    @property
    def peer(self) -> str:
        return self.connection.peer

    @property
    def common_name(self) -> str | None:
        return self.connection.common_name

    def retire_connection(self) -> None:
        self.connection.retire()

    @property
    def deadline_s(self) -> float | None:
        if self._deadline_s is None:
            return None
        return max(0.0, self._deadline_s - self.connection.host.now_s())

    def _watch_deadline(self, deadlines: Deadlines) -> None:
        if self.head.timeout_s is not None and self._deadline_s is None:
            self._deadline_s = self.connection.host.now_s() + self.head.timeout_s
            deadlines.add(self, self._deadline_s)

    def deadline_passed(self) -> None:
        """End the call; the client has given up by now."""
        if not self.is_over:
            # Clients usually reset the stream themselves; if not, they get the status that Go servers send.
            self._send_status(StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded")
            self.cancelled()

    def refuse(self, reason: str) -> None:
        if not self.is_over:
            self._send_status(StatusCode.UNAVAILABLE, reason)  # so that a client resumes its watches
            self.cancelled()

    def discard(self) -> None:
        self._pieces = []

    def _take_messages(self, data: bytes, start: int, stop: int) -> Iterator[tuple[int, bytes]]:
        """Return the messages that are complete now, each as its flag and the bytes after its prefix.

        Raises:
            RpcError: A message is too large.
        """
        pieces = self._pieces
        if pieces:
            self._buffered_bytes += stop - start
            if self._buffered_bytes < self._needed_bytes:
                # A message may be larger than the flow-control window, so widen the window for the rest.
                self.connection.receiver.allow(self, self._needed_bytes - self._buffered_bytes)
                add_piece(pieces, data[start:stop])
                return
            pieces.append(data[start:stop])
            prefix, self._prefix, self._pieces = self._prefix, b"", []
            if prefix and self._buffered_bytes == self._needed_bytes:
                yield prefix[0], b"".join(pieces)
                return
            data = prefix + b"".join(pieces)
            start, stop = 0, len(data)
        limit_bytes = self.connection.limits.max_message_bytes
        while stop - start >= PREFIX_BYTES:
            body = start + PREFIX_BYTES
            size_bytes = uint32_at(data, start + 1)
            if size_bytes > limit_bytes:
                raise MessageTooLargeError(size_bytes, limit_bytes)
            end = body + size_bytes
            if end > stop:
                self.connection.receiver.allow(self, end - stop)
                self._prefix = data[start:body]
                self._pieces = [data[body:stop]]
                self._buffered_bytes = stop - body
                self._needed_bytes = size_bytes
                return
            yield data[start], data[body:end]
            start = end
        if start < stop:
            self._pieces = [data[start:stop]]
            self._buffered_bytes = stop - start
            self._needed_bytes = PREFIX_BYTES

    def _payload(self, flag: int, message: bytes) -> bytes:
        """Return a message's payload, decompressed if necessary.

        Raises:
            RpcError: It can't be read, or is too large.
        """
        if not flag:
            return message
        if flag != 1:
            raise RpcError(StatusCode.INTERNAL, f"grpc: received unexpected payload format {flag}")
        if self._encoding in _IDENTITY:
            raise RpcError(StatusCode.INTERNAL, "grpc: compressed flag set with identity or empty encoding")
        encoding_error = self._encoding_error()
        if encoding_error is not None:
            raise encoding_error
        limit_bytes = self.connection.limits.max_message_bytes
        inflate = zlib.decompressobj(wbits=31)
        try:
            inflated = inflate.decompress(message, limit_bytes + 1)
            if len(inflated) > limit_bytes:
                raise MessageTooLargeError(len(inflated), limit_bytes)
            if not inflate.eof:
                raise zlib.error("incomplete")
        except zlib.error as error:
            raise RpcError(StatusCode.INTERNAL, f"grpc: failed to decompress the message: {error}") from error
        return inflated

    @property
    def _answers_gzip(self) -> bool:
        return self._encoding == _GZIP and self.head.accepts_gzip

    def _encoding_error(self) -> RpcError | None:
        if self._encoding in _IDENTITY or self._encoding == _GZIP:
            return None
        name = self._encoding.decode("ascii", "replace")
        return RpcError(
            StatusCode.UNIMPLEMENTED, f'grpc: Decompressor is not installed for grpc-encoding "{name}"'
        )

    def _send_message(self, host: CallHost, parts: list[bytes], size_bytes: int) -> None:
        """Send a message, perhaps compressed if the client compresses its requests."""
        sender = self.connection.sender
        if self._answers_gzip and host.may_compress(size_bytes):
            compressed = gzip.compress(b"".join(parts), 1, mtime=0)
            sender.send_data(self, _prefix_of(b"\1", len(compressed)) + compressed)
        elif size_bytes < JOIN_BELOW_BYTES:
            size = size_bytes.to_bytes(4, "big")
            if len(parts) == 2:  # an event for a watcher; compiled, this is faster than a join
                sender.send_data(self, b"\0%b%b%b" % (size, parts[0], parts[1]))
            else:
                sender.send_data(self, b"\0%b%b" % (size, b"".join(parts)))
        else:
            sender.send_data(self, _prefix_of(b"\0", size_bytes) + parts[0])
            for part in parts[1:]:
                sender.send_data(self, part)

    async def _send_parts(self, head: bytes, size_bytes: int, rest: AsyncIterator[bytes]) -> None:
        """Send a message as ``api.port.SendInParts`` describes, without compression."""
        sender = self.connection.sender
        if not self.headers_sent:
            self._send_head()
        sender.send_data(self, _prefix_of(b"\0", size_bytes) + head)
        async for piece in rest:
            sender.send_data(self, piece)
            await self.drained()

    def _send_head(self) -> None:
        sender = self.connection.sender
        block = sender.answer_headers.next_head()
        if self._answers_gzip:
            block += literal(b"grpc-encoding", _GZIP)
        sender.send_head(self, block)

    def _send_status(self, code: StatusCode, message: str) -> None:
        """End the stream with an error status."""
        if self.is_local_closed:
            return
        trailers = literal(b"grpc-status", b"%d" % code)
        if message:
            text = quote_from_bytes(message.encode("utf-8", "surrogateescape"), safe=_PRINTABLE)
            trailers += literal(b"grpc-message", text.encode("ascii"))
        if code is StatusCode.UNIMPLEMENTED and self._encoding not in _IDENTITY:
            trailers += literal(b"grpc-accept-encoding", b"identity,gzip")
        sender = self.connection.sender
        headers = sender.answer_headers
        if self.headers_sent:
            sender.finish(self, lambda: headers.plain(trailers))
        else:
            # Headers and trailers in one block: "Trailers-Only".
            self.headers_sent = True
            sender.finish(self, lambda: headers.next_head() + trailers)


class UnaryStream(Call):
    """A unary call."""

    __slots__ = ("_begun_s", "_is_started", "_on_cancel", "_request_bytes", "_request_prefix", "_route")

    def __init__(
        self, connection: Connection, stream_id: int, head: RequestHead, route: Route[UnaryHandler]
    ) -> None:
        super().__init__(connection, stream_id, head)
        self._route = route
        self._on_cancel: Callable[[], object] | None = None
        self._is_started = False
        self._begun_s = 0.0
        self._request_bytes = 0
        #: The first bytes of the request, for the warning about a slow request.
        self._request_prefix = b""

    # The request.

    def receive(self, data: bytes, start: int, stop: int, is_last: bool) -> None:
        if self._is_started or self.is_over:
            self.connection.receiver.mark_consumed(self, stop - start)
            return
        if is_last and stop - start > HELD_BYTES:
            self.connection.receiver.hold(self, stop - start)
        # Fast path: the frame holds exactly one uncompressed message.
        if (
            not self._pieces
            and stop - start >= PREFIX_BYTES
            and not data[start]
            and uint32_at(data, start + 1) == stop - start - PREFIX_BYTES
            and stop - start <= self.connection.limits.max_message_bytes
        ):
            self._serve(data[start + PREFIX_BYTES : stop])
            return
        self._watch_deadline(self._route.host.deadlines)
        try:
            for flag, message in self._take_messages(data, start, stop):
                payload = self._payload(flag, message)
                if flag:
                    self.connection.receiver.hold(self, len(payload))
                self._serve(payload)
                return
        except RpcError as error:
            self._record_start()
            self.fail(error.code, error.message)
            return
        if is_last:
            self.receive_end()

    def receive_end(self) -> None:
        if not self._is_started and not self.is_over:
            self._record_start()
            self.fail(StatusCode.INTERNAL, "grpc: the stream ended without a request message")

    def refuse(self, reason: str) -> None:
        if not self._is_started:
            self._record_start()
            self.fail(StatusCode.RESOURCE_EXHAUSTED, reason)

    def _record_start(self) -> None:
        self._is_started = True
        self._route.stats.started += 1
        self.head.client(self._route.host.stats).unary += 1
        self._begun_s = self._route.host.now_s()

    def _serve(self, payload: bytes) -> None:
        route = self._route
        host = route.host
        self._is_started = True
        route.stats.started += 1
        self.head.client(host.stats).unary += 1
        host.stats.received_bytes += len(payload)
        self._request_bytes = len(payload)
        self._request_prefix = payload if len(payload) <= LOGGED_BYTES else payload[:LOGGED_BYTES]
        self._begun_s = host.now_s()
        head = self.head
        is_watched = self._deadline_s is not None
        if head.timeout_s is not None and not is_watched:
            self._deadline_s = self._begun_s + head.timeout_s
        if head.encoding:
            encoding_error = self._encoding_error()
            if encoding_error is not None:
                self.fail(encoding_error.code, encoding_error.message)
                return
        try:
            route.handler(payload, self)
        except Exception as error:
            refusal = refusal_for(error, route.path)
            self.fail(refusal.code, refusal.message)
        if self._deadline_s is not None and not is_watched and not self.is_over:
            host.deadlines.add(self, self._deadline_s)

    # The methods of `api.port.UnaryCall`.

    def reply(self, payload: bytes, rest: Sequence[bytes] = ()) -> None:
        if self.is_over:
            return
        self.is_over = True
        sender = self.connection.sender
        size_bytes = len(payload) + (sum(map(len, rest)) if rest else 0)
        self._route.host.stats.sent_bytes += size_bytes
        if not rest and not self._answers_gzip:
            sender.answer(self, payload)
        else:
            self._send_head()
            self._send_message(self._route.host, [payload, *rest], size_bytes)
            sender.finish(self, sender.answer_headers.next_ok)
        self._record_end(_OK)

    async def send_in_parts(self, head: bytes, size_bytes: int, rest: AsyncIterator[bytes]) -> None:
        await self._send_parts(head, size_bytes, rest)
        if not self.is_over:
            self.is_over = True
            self._route.host.stats.sent_bytes += size_bytes
            sender = self.connection.sender
            sender.finish(self, sender.answer_headers.next_ok)
            self._record_end(StatusCode.OK)

    def fail(self, code: StatusCode, message: str) -> None:
        if self.is_over:
            return
        self.is_over = True
        self._send_status(code, message)
        self._record_end(code)

    def on_cancel(self, callback: Callable[[], object]) -> None:
        if self.is_cancelled:
            callback()
        else:
            self._on_cancel = callback

    def cancelled(self) -> None:
        self.is_cancelled = True
        if self.is_over:
            return
        self.is_over = True
        if self._is_started:
            # A client's timer starts before its request arrives, so its reset comes just before our deadline.
            left_s = self.deadline_s
            has_timed_out = left_s is not None and left_s <= (self.head.timeout_s or 0.0) / 10
            self._record_end(StatusCode.DEADLINE_EXCEEDED if has_timed_out else StatusCode.CANCELLED)
            self._stop_work()

    def give_up_if_stuck(self) -> None:
        """Fail with the error that says that a write may still be applied."""
        route = self._route
        is_waiting = self._is_started and not (self.is_over or self.headers_sent)
        if is_waiting and is_stuck(route.path, route.host.now_s() - self._begun_s):
            error = RequestTimeoutError()
            self.fail(error.code, error.message)
            self.is_cancelled = True
            self._stop_work()

    def _stop_work(self) -> None:
        # Drop the callback: it may refer to a task, whose traceback would form a cycle with this call.
        on_cancel, self._on_cancel = self._on_cancel, None
        if on_cancel is not None:
            self.connection.host.turn.charge(CANCEL_S)
            try:
                on_cancel()
            except Exception as error:
                # Don't raise: the caller has other calls to cancel.
                unexpected(error, self._route.path)

    def _record_end(self, code: StatusCode) -> None:
        route = self._route
        stats = route.stats
        stats.handled[code] += 1
        took_s = route.host.now_s() - self._begun_s
        stats.duration_s.observe(took_s)
        if took_s > route.host.stats.slow_s > 0:
            route.host.stats.log_slow(
                route.path, route.client_of, self, self._request_prefix, self._request_bytes, took_s
            )
        self._request_prefix = b""  # the deadline heap may keep this call alive for a long time


class MessageStream(Call):
    """A call that streams requests, answers or both; a task serves it."""

    __slots__ = (
        "_is_started",
        "_kept_bytes",
        "_messages",
        "_read_error",
        "_readable",
        "_request_ended",
        "_route",
        "_task",
    )

    def __init__(
        self, connection: Connection, stream_id: int, head: RequestHead, route: Route[StreamHandler]
    ) -> None:
        super().__init__(connection, stream_id, head)
        self._route = route
        self.overhead_bytes += TASK_BYTES
        #: The memory of the last payload and its parsed form, which the handler keeps until it has the next.
        self._kept_bytes = 0
        #: Payloads for the handler.  A payload is paired with its compression flag only if the flag isn't 0,
        #: because tuples cost memory.
        self._messages: deque[bytes | tuple[int, bytes]] = deque()
        #: Set if the data after the queued messages is invalid.  Raised once the handler has read them.
        self._read_error: RpcError | None = None
        self._request_ended = False
        self._readable: asyncio.Future[None] | None = None
        route.stats.started += 1
        head.client(route.host.stats).streams += 1
        self._task: asyncio.Task[None] | None = None
        #: Whether the task has started.  A task that is cancelled before it starts runs none of its code.
        self._is_started = False
        self._watch_deadline(route.host.deadlines)
        if route.stats.kind == "bidi_stream":
            self._start_task()  # otherwise the request is a single message, which must arrive first

    def _start_task(self) -> None:
        self._task = self.connection.loop.create_task(self._run())

    async def _run(self) -> None:
        self._is_started = True
        route = self._route
        code, message = StatusCode.OK, ""
        try:
            encoding_error = self._encoding_error()
            if encoding_error is not None:
                raise encoding_error
            await route.handler(self)
        except asyncio.CancelledError:
            if not self.is_cancelled:
                raise
            code = StatusCode.CANCELLED
        except Exception as error:
            refusal = refusal_for(error, route.path)
            code, message = refusal.code, refusal.message
        finally:
            self.is_over = True
            route.stats.handled[code] += 1
        if self.is_cancelled:
            return
        if code is StatusCode.OK:
            if not self.headers_sent:
                self._send_head()
            sender = self.connection.sender
            sender.finish(self, sender.answer_headers.next_ok)
        else:
            self._send_status(code, message)

    # The request.

    def receive(self, data: bytes, start: int, stop: int, is_last: bool) -> None:
        size = stop - start
        if self.is_over or self._read_error is not None:
            self.connection.receiver.mark_consumed(self, size)
            return
        queued_before = len(self._messages)
        # Fast path: the frame holds exactly one uncompressed message.
        if (
            not self._pieces
            and size >= PREFIX_BYTES
            and not data[start]
            and uint32_at(data, start + 1) == size - PREFIX_BYTES
            and size <= self.connection.limits.max_message_bytes
        ):
            self._messages.append(data[start + PREFIX_BYTES : stop])
        else:
            try:
                for flag, message in self._take_messages(data, start, stop):
                    self._messages.append((flag, message) if flag else message)
            except RpcError as error:
                self._read_error = error
        self.connection.receiver.hold(self, MESSAGE_BYTES * (len(self._messages) - queued_before))
        if is_last:
            self._request_ended = True
            self.connection.receiver.hold(self, size)
        self._wake()

    def receive_end(self) -> None:
        self._request_ended = True
        self._wake()

    def discard(self) -> None:
        self._pieces = []
        self._messages.clear()
        self._kept_bytes = 0

    def _wake(self) -> None:
        if self._task is None:
            if self._messages or self._request_ended or self._read_error is not None:
                self._start_task()
            return
        if self._readable is not None and not self._readable.done():
            self._readable.set_result(None)

    def cancelled(self) -> None:
        if self.is_over or self.is_cancelled:
            return
        self.is_cancelled = True
        if self._task is not None:
            self.connection.host.turn.charge(CANCEL_S)
            self._task.cancel()
        if not self._is_started:
            self.is_over = True
            self._route.stats.handled[StatusCode.CANCELLED] += 1

    # The methods of `api.port.StreamCall`.

    @property
    def is_local(self) -> bool:
        return self.connection.is_local

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        messages = self._messages
        while not messages:
            if self._read_error is not None:
                raise self._read_error
            if self._request_ended:
                raise StopAsyncIteration
            self._readable = self.connection.loop.create_future()
            try:
                await self._readable
            finally:
                self._readable = None
        item = messages.popleft()
        # Let other tasks run: thousands of messages may have arrived at once.
        if self.connection.host.turn.is_over():
            await self.connection.host.turn.next()
        flag, message = item if isinstance(item, tuple) else (0, item)
        self.connection.receiver.mark_consumed(self, PREFIX_BYTES + len(message) + MESSAGE_BYTES)
        # Decompress only now: a small message may become a large one.
        payload = self._payload(flag, message)
        kept_bytes = 2 * len(payload) if len(payload) > HELD_BYTES else 0
        if kept_bytes != self._kept_bytes and not self.is_local_closed:
            self.connection.sender.hold(self, kept_bytes - self._kept_bytes)
            self._kept_bytes = kept_bytes
        self._route.stats.received += 1
        self._route.host.stats.received_bytes += len(payload)
        return payload

    def _send(self, payload: bytes, shared: bytes) -> None:
        size_bytes = len(payload) + len(shared)
        self._route.stats.sent += 1
        self._route.host.stats.sent_bytes += size_bytes
        if not self.headers_sent:
            self._send_head()
        self._send_message(self._route.host, [payload, shared], size_bytes)

    async def write(self, payload: bytes, shared: bytes = b"") -> None:
        self._send(payload, shared)
        if self.pending_bytes > PENDING_BYTES:
            await self.drained()
        elif self.connection.sender.transport is None:
            # Nothing slows the writer any more, and its cancellation comes only in a later turn.
            await asyncio.sleep(0)

    async def send_in_parts(self, head: bytes, size_bytes: int, rest: AsyncIterator[bytes]) -> None:
        self._route.stats.sent += 1
        self._route.host.stats.sent_bytes += size_bytes
        await self._send_parts(head, size_bytes, rest)

    def try_write(self, payload: bytes, shared: bytes = b"") -> bool:
        if self.pending is not None or self.connection.sender.is_paused:
            return False
        self._send(payload, shared)
        return True


class RefusedStream(Call):
    """A call that is refused as soon as its headers are known."""

    __slots__ = ("_code", "_message")

    def __init__(
        self, connection: Connection, stream_id: int, head: RequestHead, code: StatusCode, message: str
    ) -> None:
        super().__init__(connection, stream_id, head)
        self.is_over = True
        self._code = code
        self._message = message

    def opened(self) -> None:
        if self.head.is_grpc or self.head.fault:
            self._send_status(self._code, self._message)
        else:
            self.connection.sender.abandon(self, ErrorCode.REFUSED_STREAM)

    def receive(self, data: bytes, start: int, stop: int, is_last: bool) -> None:
        self.connection.receiver.mark_consumed(self, stop - start)

    def receive_end(self) -> None:
        """Ignore the end of the request."""

    def cancelled(self) -> None:
        self.is_cancelled = True
