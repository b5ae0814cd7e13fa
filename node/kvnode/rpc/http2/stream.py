"""What all HTTP/2 streams have in common."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from kvnode.rpc.http2.errors import Http2StreamError
from kvnode.rpc.http2.frames import ErrorCode
from kvnode.rpc.http2.requests import RequestHead

__all__ = ["PENDING_BYTES", "Stream"]

#: The memory of a stream that no task serves, without its headers and data.
STREAM_BYTES: Final = 1024
#: A stream's handler has to wait while more data than this are queued for the client.
PENDING_BYTES: Final = 64 * 1024


class Stream:
    """One request and its answer; subclasses process the request's body."""

    __slots__ = (
        "_writable",
        "answer_bytes",
        "head",
        "headers_sent",
        "held_bytes",
        "id",
        "id_bytes",
        "is_local_closed",
        "is_remote_closed",
        "make_trailers",
        "overhead_bytes",
        "pending",
        "pending_bytes",
        "receive_window",
        "received_bytes",
        "send_window",
        "unread_bytes",
    )  # fmt: skip

    def __init__(self, stream_id: int, head: RequestHead, send_window: int, receive_window: int) -> None:
        self.id = stream_id
        self.id_bytes = stream_id.to_bytes(4, "big")
        self.head = head
        self.send_window = send_window
        #: How much the client may still send, and how much of what it has sent is still unread.
        self.receive_window = receive_window
        self.unread_bytes = 0
        self.received_bytes = 0
        self.is_remote_closed = False
        self.is_local_closed = False
        #: Whether the answer's headers were sent.
        self.headers_sent = False
        #: Outgoing data that is queued, for example because of flow control.
        self.pending: deque[bytes | memoryview] | None = None
        self.pending_bytes = 0
        #: Returns the trailers.  None while more data may come.
        self.make_trailers: Callable[[], bytes] | None = None
        self._writable: asyncio.Future[None] | None = None
        #: This stream's part of its connection's ``held_bytes``.
        self.held_bytes = 0
        #: How much of that belongs to the answer.  A part counts in full until all of it is sent.
        self.answer_bytes = 0
        #: The memory of the stream itself.
        self.overhead_bytes = STREAM_BYTES + head.size_bytes

    def opened(self) -> None:
        """Called once the connection has registered the stream, which may be answered from now on."""

    def receive(self, data: bytes, start: int, stop: int, is_last: bool) -> None:
        """Process ``data[start:stop]`` of the request's body."""
        raise NotImplementedError  # abstract: implemented by each kind of stream

    def receive_end(self) -> None:
        """Process the end of the request, if it came without data."""
        raise NotImplementedError  # abstract: implemented by each kind of stream

    def cancelled(self) -> None:
        """Stop working: the client no longer wants an answer, or is gone."""
        raise NotImplementedError  # abstract: implemented by each kind of stream

    def refuse(self, reason: str) -> None:
        """End the call for lack of memory, unless its request may already be taking effect."""

    def discard(self) -> None:
        """Free the request's data: the stream is over, but a timer or a task may still refer to it."""

    async def drained(self) -> None:
        """Wait while more than ``PENDING_BYTES`` are queued for the client."""
        while self.pending_bytes > PENDING_BYTES:
            self._writable = asyncio.get_running_loop().create_future()
            await self._writable

    def writable(self) -> None:
        """Called when all waiting data were sent."""
        if self._writable is not None and not self._writable.done():
            self._writable.set_result(None)

    def stop(self) -> None:
        """Called when the server stops; a stream that would last forever ends itself."""

    def check_length(self, size_bytes: int, is_last: bool) -> None:
        """Compare the body's size with the ``content-length`` (RFC 9113 section 8.1.1)."""
        content_length = self.head.content_length
        if content_length is not None:
            self.received_bytes += size_bytes
            if self.received_bytes > content_length or (is_last and self.received_bytes != content_length):
                raise Http2StreamError(self.id, ErrorCode.PROTOCOL_ERROR)
