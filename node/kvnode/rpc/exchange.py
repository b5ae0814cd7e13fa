"""One HTTP request and its answer, for any version of HTTP.

Request bodies are received as fast as the server reads them, and answers may be streamed as fast as the
client reads them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Any, Final, Protocol

from kvnode.base.pieces import add_piece
from kvnode.net.tls.contexts import common_name
from kvnode.rpc.local import is_local
from kvnode.rpc.sockets import address_text

__all__ = [
    "BUFFER_BYTES",
    "EXCHANGE_BYTES",
    "BodyTooLargeError",
    "Carrier",
    "Exchange",
    "Headers",
    "headers_bytes",
]

#: Bytes of a body, or of waiting requests, that may be held before the client must stop sending.
BUFFER_BYTES: Final = 256 * 1024
#: Memory for a request, excluding headers and body.  Sized for the worst case, a watch over a WebSocket.
EXCHANGE_BYTES: Final = 24 * 1024

Headers = Sequence[tuple[str, str]]


class BodyTooLargeError(Exception):
    """A body has ``size_bytes`` or more, which is above the limit."""

    def __init__(self, size_bytes: int) -> None:
        super().__init__(f"the body is too large: {size_bytes} bytes")
        self.size_bytes = size_bytes


def headers_bytes(headers: Sequence[tuple[bytes, bytes]]) -> int:
    """Return the memory of header fields: each is kept as bytes and as text, in several small objects."""
    return sum(256 + 2 * (len(name) + len(value)) for name, value in headers)


class Carrier(Protocol):
    """Carries an exchange: an HTTP/1.1 connection, or an HTTP/2 stream."""

    @property
    def is_full(self) -> bool:
        """Whether the client is too slow to take more at the moment."""
        ...

    async def drained(self) -> None:
        """Wait until the client can take more."""
        ...

    def extra(self, name: str) -> Any:
        """Return the transport's ``get_extra_info(name)``."""
        ...

    def send_continue(self) -> None:
        """Send 100 Continue if the client waits for it before it sends the body."""
        ...

    def apply_backpressure(self) -> None:
        """Pause the client while the buffered body exceeds ``max_body_buffer_bytes``, or else resume it."""
        ...

    def hold_answer(self, size_bytes: int) -> None:
        """Set how much memory is charged for an unwritten answer.  Replaces the previous amount."""
        ...

    def send(self, status: int, headers: list[tuple[str, str]], body: bytes, *, is_whole: bool) -> None:
        """Send the headers of an answer, and the first data.  With ``is_whole``, nothing follows."""
        ...

    def send_data(self, data: bytes) -> None:
        """Send a piece of an answer's body."""
        ...

    def switch(self, headers: Headers) -> None:
        """Send the answer that switches this connection to another protocol."""
        ...

    def close(self) -> None:
        """Close after sending everything that was written."""
        ...


class Exchange:
    """One request and its answer."""

    __slots__ = (
        "_connection",
        "_data_arrived",
        "_is_complete",
        "_kept_bytes",
        "_pieces",
        "_unread_bytes",
        "headers",
        "headers_sent",
        "max_body_buffer_bytes",
        "method",
        "more_headers",
        "target",
    )

    def __init__(
        self, connection: Carrier, method: str, target: str, headers: Sequence[tuple[bytes, bytes]]
    ) -> None:
        self._connection = connection
        self.method = method
        self.target = target
        #: Names in lower case.
        self.headers = headers
        #: Added to the headers of any answer.
        self.more_headers: Headers = ()
        #: Whether the answer's headers were sent.
        self.headers_sent = False
        self._pieces: deque[bytes] = deque()
        self._unread_bytes = 0
        self._is_complete = False
        self._data_arrived: asyncio.Event | None = None
        #: Bytes of the body that the handler has read, but still keeps in memory.
        self._kept_bytes = 0
        #: Bytes of the body that may be held before the client must wait.
        self.max_body_buffer_bytes = BUFFER_BYTES

    def header(self, name: bytes) -> str | None:
        """Return a header's first value; ``name`` is in lower case."""
        for found, value in self.headers:
            if found == name:
                return value.decode("latin-1")
        return None

    @property
    def is_tls(self) -> bool:
        """Whether the client's connection is encrypted."""
        return self._connection.extra("ssl_object") is not None

    @property
    def peer(self) -> str:
        """The client's address, for logs."""
        return address_text(self._connection.extra("peername"))

    @property
    def is_local(self) -> bool:
        return is_local(self._connection.extra("sockname"))

    @property
    def common_name(self) -> str | None:
        """Common name of the client's verified certificate."""
        return common_name(self._connection.extra("peercert"))

    # The request's body.

    async def read(self) -> bytes:
        """Return the next piece of the body; empty at its end."""
        while not self._pieces:
            if self._is_complete:
                return b""
            await self._wait_for_data()
        piece = self._pieces.popleft()
        self._unread_bytes -= len(piece)
        self._connection.apply_backpressure()
        return piece

    async def read_all(self, limit: int) -> bytes:
        """Return the whole body.

        Raises:
            BodyTooLargeError: It has more than ``limit`` bytes.
        """
        content_length = self.header(b"content-length")
        if content_length is not None and int(content_length) > limit:
            raise BodyTooLargeError(int(content_length))
        # The pieces stay here until all have arrived, so that ``held_bytes`` includes them.
        self.max_body_buffer_bytes = limit
        self._connection.apply_backpressure()
        while self._unread_bytes <= limit and not self._is_complete:
            await self._wait_for_data()
        if self._unread_bytes > limit:
            self.max_body_buffer_bytes = BUFFER_BYTES
            raise BodyTooLargeError(self._unread_bytes)
        body = self._pieces[0] if len(self._pieces) == 1 else b"".join(self._pieces)
        self._pieces.clear()
        self._unread_bytes = 0
        # The caller now holds the body, or something made from it.
        self.keep(len(body))
        return body

    def keep(self, size_bytes: int) -> None:
        """Include in ``held_bytes`` this many bytes that the handler has read, but still keeps in memory."""
        self._kept_bytes = size_bytes
        self.max_body_buffer_bytes = BUFFER_BYTES + size_bytes
        self._connection.apply_backpressure()

    async def _wait_for_data(self) -> None:
        self._connection.send_continue()
        self._data_arrived = asyncio.Event()
        await self._data_arrived.wait()

    # The answer.

    def hold_answer(self, size_bytes: int) -> None:
        """Set how much memory is charged for an unwritten answer.  Replaces the previous amount."""
        self._connection.hold_answer(size_bytes)

    def respond(self, status: int, body: bytes, content_type: str, headers: Headers = ()) -> None:
        """Send a complete answer."""
        self.headers_sent = True
        all_headers = [("Content-Length", str(len(body))), *headers, *self.more_headers]
        if content_type:
            all_headers.append(("Content-Type", content_type))
        # The answer to HEAD has the same headers, but no body.
        self._connection.send(status, all_headers, body if self.method != "HEAD" else b"", is_whole=True)

    def begin(self, status: int, content_type: str, headers: Headers = ()) -> None:
        """Send the headers of a streamed answer.  The answer ends when the handler returns."""
        self.headers_sent = True
        all_headers = [*headers, *self.more_headers]
        if content_type:
            all_headers.append(("Content-Type", content_type))
        self._connection.send(status, all_headers, b"", is_whole=False)

    async def write(self, data: bytes) -> None:
        """Send a piece of the answer; wait while the client is too slow to take more."""
        self._connection.send_data(data)
        await self._connection.drained()

    @property
    def is_full(self) -> bool:
        """Whether the client is too slow to take more at the moment."""
        return self._connection.is_full

    def switch(self, headers: Headers) -> None:
        """Switch to another protocol; ``read`` and ``write`` then transfer plain bytes."""
        self.headers_sent = True
        self._is_complete = False
        self._connection.switch(headers)

    def hang_up(self) -> None:
        """Close the connection once everything is sent; this cancels the coroutine that serves it."""
        self._connection.close()

    def try_write(self, data: bytes) -> bool:
        """Send a piece if that needs no waiting.  Return whether it was sent."""
        if self.is_full:
            return False
        self._connection.send_data(data)
        return True

    # Called by the carrier.

    def feed(self, data: bytes) -> None:
        """Add a piece of the body that has arrived."""
        if self._pieces:
            add_piece(self._pieces, data)
        else:
            self._pieces.append(data)
        self._unread_bytes += len(data)
        if self._data_arrived is not None:
            self._data_arrived.set()

    def discard(self) -> None:
        """Free the body at once; the handler may end only later."""
        self._pieces.clear()
        self._unread_bytes = 0
        # Mark the body as incomplete.  Otherwise the handler could take the emptied buffer for an empty
        # request, and serve it.
        self._is_complete = False

    def complete(self) -> None:
        self._is_complete = True
        if self._data_arrived is not None:
            self._data_arrived.set()

    @property
    def held_bytes(self) -> int:
        """Bytes of the body that are unread, or that the handler still keeps in memory."""
        return self._unread_bytes + self._kept_bytes
