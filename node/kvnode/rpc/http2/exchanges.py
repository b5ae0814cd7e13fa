"""Plain HTTP over HTTP/2: probes, metrics and the gateway, for clients that don't speak gRPC."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from kvnode.base.turn import CANCEL_S
from kvnode.rpc.exchange import BUFFER_BYTES, EXCHANGE_BYTES, Exchange, Headers
from kvnode.rpc.http2.connection import Connection
from kvnode.rpc.http2.frames import ErrorCode
from kvnode.rpc.http2.header_blocks import literal
from kvnode.rpc.http2.requests import RequestHead
from kvnode.rpc.http2.stream import Stream
from kvnode.server.unexpected import unexpected

__all__ = ["HttpStream"]

#: A handler may respond without reading the request body.  A body of up to this size is still received and
#: discarded before the stream ends.  Resetting the stream instead would save almost nothing, and would hide
#: the client's protocol errors.
SMALL_BODY_BYTES: Final = 64 * 1024


class HttpStream(Stream):
    """The stream of one plain HTTP request, which a coroutine serves.

    The coroutine sees only an ``Exchange``: a request and response that are independent of the HTTP version.
    This class moves the exchange's data to and from HTTP/2 frames.
    """

    __slots__ = (
        "_discarded_bytes",
        "_ends_after_body",
        "_exchange",
        "_held_answer_bytes",
        "_task",
        "connection",
    )

    def __init__(
        self,
        connection: Connection,
        stream_id: int,
        head: RequestHead,
        serve: Callable[[Exchange], Awaitable[None]],
    ) -> None:
        super().__init__(
            stream_id, head, connection.sender.initial_send_window, connection.limits.stream_window_bytes
        )
        self.connection = connection
        self.overhead_bytes += EXCHANGE_BYTES
        self._held_answer_bytes = 0
        #: The answer is complete; the stream ends as soon as the request does.
        self._ends_after_body = False
        self._discarded_bytes = 0
        headers = list(head.fields)
        if head.authority and not any(name == b"host" for name, _ in headers):
            headers.append((b"host", head.authority))
        exchange = Exchange(self, head.method.decode("latin-1"), head.path.decode("latin-1"), headers)
        #: Set to None when the handler ends.  The exchange refers back to this stream, so otherwise both
        #: would stay in memory until the cycle collector runs.
        self._exchange: Exchange | None = exchange
        self._task: asyncio.Task[None] | None = connection.loop.create_task(self._run(serve, exchange))

    async def _run(self, serve: Callable[[Exchange], Awaitable[None]], exchange: Exchange) -> None:
        try:
            await self.connection.host.turn.next()
            await serve(exchange)
        except asyncio.CancelledError:
            return  # re-raising would create a reference cycle between the task and its traceback
        except Exception as error:
            unexpected(error, exchange.target)
            if exchange.headers_sent:
                # A normal end would tell the client that the broken answer is complete.
                self.connection.sender.abandon(self, ErrorCode.INTERNAL_ERROR)
                return
        self._exchange = None
        if not exchange.headers_sent:
            exchange.respond(500, b"Internal Server Error\n", "text/plain; charset=utf-8")
        elif self.make_trailers is None and not self._ends_after_body:
            # ``finish`` takes a function that returns the trailers.  ``bytes`` returns b"", which means no
            # trailers.
            self.connection.sender.finish(self, bytes)

    def _finish(self) -> None:
        if self.is_remote_closed or (self.head.content_length or 0) > SMALL_BODY_BYTES:
            self.connection.sender.finish(self, bytes)
        else:
            self._ends_after_body = True

    # The stream.

    def receive(self, data: bytes, start: int, stop: int, is_last: bool) -> None:
        exchange = self._exchange
        if self._ends_after_body:
            self._discarded_bytes += stop - start
            if self._discarded_bytes > SMALL_BODY_BYTES and not is_last:
                self.connection.sender.finish(self, bytes)
                return
            self.connection.receiver.mark_consumed(self, stop - start)
        elif exchange is not None:
            if is_last:
                self.connection.receiver.hold(self, stop - start)
            exchange.feed(data[start:stop])
            self.apply_backpressure()
        if is_last:
            self.receive_end()

    def receive_end(self) -> None:
        if self._exchange is not None:
            self._exchange.complete()
        if self._ends_after_body:
            self.connection.sender.finish(self, bytes)

    def cancelled(self) -> None:
        if self._task is not None:
            self.connection.host.turn.charge(CANCEL_S)
            self._task.cancel()
        self.discard()
        self._task = None
        self._exchange = None

    def refuse(self, reason: str) -> None:
        if not self.is_remote_closed:
            self.connection.sender.abandon(self, ErrorCode.ENHANCE_YOUR_CALM)
            self.cancelled()

    def discard(self) -> None:
        if self._exchange is not None:
            self._exchange.discard()

    # The methods of `exchange.Carrier`.

    @property
    def is_full(self) -> bool:
        return self.pending is not None or self.connection.sender.is_paused

    def extra(self, name: str) -> Any:
        transport = self.connection.transport
        return transport.get_extra_info(name) if transport is not None else None

    def send_continue(self) -> None:
        """Do nothing: HTTP/2 clients can send the body at once, within their initial window."""

    def apply_backpressure(self) -> None:
        exchange = self._exchange
        if exchange is None or self.is_local_closed or self.connection.transport is None:
            return
        self.connection.receiver.mark_consumed(self, self.unread_bytes - exchange.held_bytes)
        if exchange.max_body_buffer_bytes > BUFFER_BYTES:
            self.connection.receiver.allow(self, exchange.max_body_buffer_bytes - exchange.held_bytes)

    def hold_answer(self, size_bytes: int) -> None:
        if not self.is_local_closed and self.connection.transport is not None:
            self.connection.sender.hold_answer(self, size_bytes - self._held_answer_bytes)
            self._held_answer_bytes = size_bytes

    def send(self, status: int, headers: list[tuple[str, str]], body: bytes, *, is_whole: bool) -> None:
        status_text = b"%d" % status
        # HPACK: a literal field whose name is static table entry 8, ``:status``.
        block = b"\x08" + bytes((len(status_text),)) + status_text
        for name, value in headers:
            lower = name.lower()
            if lower not in ("connection", "transfer-encoding"):
                block += literal(lower.encode("ascii"), value.encode("latin-1"))
        connection = self.connection
        connection.sender.send_head(self, connection.sender.answer_headers.plain(block))
        if body:
            connection.sender.send_data(self, body)
        if is_whole:
            self._finish()

    def send_data(self, data: bytes) -> None:
        self.connection.sender.send_data(self, data)

    def switch(self, headers: Headers) -> None:
        """Refuse: WebSockets are offered over HTTP/1.1 only."""
        self.connection.sender.abandon(self, ErrorCode.INTERNAL_ERROR)

    def close(self) -> None:
        self.connection.sender.abandon(self, ErrorCode.CANCEL)
        self.cancelled()
