"""Streams whose messages are answered one by one, such as lease renewals (``api.port.PerMessageHandler``).

Each message goes to a unary handler, so the stream needs no task.  A *turn* is one iteration of the event
loop, in which clients get a limited time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from kvnode.api.port import RpcError
from kvnode.base.turn import URGENT_SHARES
from kvnode.rpc.http2.calls import PREFIX_BYTES, Call, Route
from kvnode.rpc.http2.requests import RequestHead
from kvnode.server.errors import StoppedError
from kvnode.server.unexpected import refusal_for
from kvnode.status import KvError, StatusCode

if TYPE_CHECKING:
    from kvnode.api.port import PerMessageHandler, UnaryHandler
    from kvnode.rpc.http2.connection import Connection

__all__ = ["PerMessageStream"]

#: The memory of a message that waits for its answer, besides its payload.
WAITING_BYTES: Final = 256


class _Message:
    """One message, and its answer once it is known.  It implements ``api.port.UnaryCall``."""

    __slots__ = ("answer", "error", "on_cancelled", "size_bytes", "stream")

    def __init__(self, stream: PerMessageStream, size_bytes: int) -> None:
        self.stream = stream
        self.size_bytes = size_bytes
        self.answer: bytes | None = None
        self.error: KvError | None = None
        self.on_cancelled: Callable[[], object] | None = None

    def reply(self, payload: bytes, rest: Sequence[bytes] = ()) -> None:
        self.answer = b"".join((payload, *rest)) if rest else payload
        self.stream.send_answers()

    def fail(self, code: StatusCode, message: str) -> None:
        self.error = RpcError(code, message)
        self.stream.send_answers()

    def on_cancel(self, callback: Callable[[], object]) -> None:
        self.on_cancelled = callback

    @property
    def metadata(self) -> Mapping[str, str]:
        return self.stream.metadata

    @property
    def peer(self) -> str:
        return self.stream.peer

    @property
    def common_name(self) -> str | None:
        return self.stream.common_name

    @property
    def deadline_s(self) -> float | None:
        return self.stream.deadline_s

    @property
    def is_cancelled(self) -> bool:
        return self.stream.is_cancelled


class PerMessageStream(Call):
    """One stream.  Each message is processed when it arrives; the answers keep the messages' order."""

    __slots__ = (
        "_deferred",
        "_handler",
        "_has_read_error",
        "_is_stopping",
        "_on_end",
        "_request_ended",
        "_route",
        "_unanswered",
        "_withheld_window_bytes",
    )

    def __init__(
        self, connection: Connection, stream_id: int, head: RequestHead, route: Route[PerMessageHandler]
    ) -> None:
        super().__init__(connection, stream_id, head)
        self.overhead_bytes += 2 * 1024  # the two queues
        self._route = route
        self._handler: UnaryHandler | None = None
        self._on_end: Callable[[], object] | None = None
        #: Size of the processed requests whose responses are still queued for a slow client.  These bytes
        #: return to the flow-control window only when the queue is empty, which applies backpressure.
        self._withheld_window_bytes = 0
        self._has_read_error = False
        #: The client will send no more messages.
        self._request_ended = False
        #: The server is stopping, so the stream ends once the messages received so far are answered.
        self._is_stopping = False
        #: Items to process in a later turn.  Each is a message, a (compression flag, compressed message)
        #: pair, an error, or None for the end of the request.
        self._deferred: deque[bytes | tuple[int, bytes] | RpcError | None] = deque()
        #: Messages whose answers were not sent yet.
        self._unanswered: deque[_Message] = deque()

    def opened(self) -> None:
        route = self._route
        route.stats.started += 1
        self.head.client(route.host.stats).streams += 1
        self._watch_deadline(route.host.deadlines)
        try:
            encoding_error = self._encoding_error()
            if encoding_error is not None:
                raise encoding_error
            self._handler = route.handler(self)
        except Exception as error:
            self._fail(refusal_for(error, route.path))

    def on_end(self, callback: Callable[[], object]) -> None:
        self._on_end = callback

    # The request.

    def receive(self, data: bytes, start: int, stop: int, is_last: bool) -> None:
        size = stop - start
        if self.is_over or self._has_read_error:
            self.connection.receiver.mark_consumed(self, size)
            return
        # Fast path: the frame holds exactly one uncompressed message.
        if (
            not self._pieces
            and size >= PREFIX_BYTES
            and not data[start]
            and int.from_bytes(data[start + 1 : start + PREFIX_BYTES], "big") == size - PREFIX_BYTES
            and size <= self.connection.limits.max_message_bytes
        ):
            message = data[start + PREFIX_BYTES : stop]
            self.connection.receiver.hold(self, WAITING_BYTES)
            if self._deferred:
                self._deferred.append(message)
            else:
                self._process(message)
        else:
            try:
                for flag, body in self._take_messages(data, start, stop):
                    if self.is_local_closed:
                        return
                    self.connection.receiver.hold(self, WAITING_BYTES)
                    self._enqueue((flag, body) if flag else body)
            except RpcError as error:
                self._has_read_error = True
                self._enqueue(error)
        if is_last:
            self.receive_end()

    def receive_end(self) -> None:
        if not self._has_read_error:
            self._enqueue(None)

    def _enqueue(self, item: bytes | tuple[int, bytes] | RpcError | None) -> None:
        """Process a message, an error, or the end of the request (None), in order."""
        self._deferred.append(item)
        if len(self._deferred) == 1:
            self._process_deferred()

    def _process_deferred(self) -> None:
        """Process queued items, over several event loop turns: one frame may hold thousands of messages."""
        deferred = self._deferred
        turn = self.connection.host.turn
        while deferred:
            if turn.is_over(URGENT_SHARES):
                turn.postpone(self._process_deferred)
                return
            self._process(deferred.popleft())

    def _process(self, item: bytes | tuple[int, bytes] | RpcError | None) -> None:
        handler = self._handler
        if self.is_over or handler is None:
            return
        if item is None:
            self._request_ended = True
            self.send_answers()
            return
        size_bytes = 0 if isinstance(item, RpcError) else len(item[1] if isinstance(item, tuple) else item)
        message = _Message(self, size_bytes + PREFIX_BYTES + WAITING_BYTES)
        self._unanswered.append(message)
        if isinstance(item, RpcError):
            message.fail(item.code, item.message)
            return
        try:
            payload = self._payload(item[0], item[1]) if isinstance(item, tuple) else item
        except RpcError as error:
            message.fail(error.code, error.message)
            return
        self._route.stats.received += 1
        self._route.host.stats.received_bytes += len(payload)
        try:
            handler(payload, message)
        except Exception as error:
            self._fail(refusal_for(error, self._route.path))

    # The answers.

    def send_answers(self) -> None:
        """Send the answers that are known, in the order of their messages; an error ends the stream."""
        unanswered = self._unanswered
        while unanswered and not self.is_over:
            message = unanswered[0]
            if message.error is not None:
                self._fail(message.error)
                return
            answer = message.answer
            if answer is None:
                return
            unanswered.popleft()
            self._route.stats.sent += 1
            self._route.host.stats.sent_bytes += len(answer)
            if not self.headers_sent:
                self._send_head()
            self._send_message(self._route.host, [answer], len(answer))
            if self.pending is not None:
                self._withheld_window_bytes += message.size_bytes
            else:
                self.connection.receiver.mark_consumed(self, message.size_bytes)
        if self._request_ended and self._mark_over(StatusCode.OK):
            if not self.headers_sent:
                self._send_head()
            self.connection.sender.finish(self, self.connection.sender.answer_headers.next_ok)
        elif self._is_stopping:
            self._fail(StoppedError())

    def writable(self) -> None:
        withheld_bytes, self._withheld_window_bytes = self._withheld_window_bytes, 0
        self.connection.receiver.mark_consumed(self, withheld_bytes)

    def discard(self) -> None:
        self._pieces = []
        self._deferred.clear()

    def stop(self) -> None:
        self._is_stopping = True
        self.send_answers()

    def give_up(self) -> None:
        """End at once, without waiting for the answers."""
        self._fail(StoppedError())
        self.cancelled()

    def cancelled(self) -> None:
        self.is_cancelled = True
        if self._mark_over(StatusCode.CANCELLED):
            for message in self._unanswered:
                if message.on_cancelled is not None:
                    message.on_cancelled()
        self._unanswered.clear()  # they refer to this stream

    def _fail(self, error: KvError) -> None:
        if self._mark_over(error.code):
            self._send_status(error.code, error.message)

    def _mark_over(self, code: StatusCode) -> bool:
        """Mark the call as ended, and count its status.  Return False if it had already ended."""
        if self.is_over:
            return False
        self.is_over = True
        self._route.stats.handled[code] += 1
        on_end, self._on_end = self._on_end, None
        if on_end is not None:
            on_end()
        return True
