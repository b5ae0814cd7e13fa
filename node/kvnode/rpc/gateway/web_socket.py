"""The gateway over WebSockets: clients send JSON requests, and get one message for each answer."""

from __future__ import annotations

import contextlib
from http.cookies import CookieError, SimpleCookie
from typing import Final

from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage, CloseConnection, Ping, TextMessage
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import LocalProtocolError, RemoteProtocolError, generate_accept_token

from kvnode.base.pieces import add_piece
from kvnode.base.turn import Turn
from kvnode.rpc.exchange import Exchange

__all__ = ["WebSocket", "web_socket_token"]

#: Web pages can't set headers, so they send their token as ``Sec-WebSocket-Protocol: Bearer, TOKEN``.
_BEARER: Final = "Bearer"
_TOKEN_COOKIE: Final = "token"
#: Bytes to parse before other tasks may run: the smallest frames have 6 bytes and take 20 us each.
_SLICE_BYTES: Final = 1024


def web_socket_token(exchange: Exchange) -> str | None:
    """Return the auth token from the ``token`` cookie or the ``Sec-WebSocket-Protocol`` header."""
    try:
        cookie = SimpleCookie(exchange.header(b"cookie") or "").get(_TOKEN_COOKIE)
    except CookieError:
        cookie = None
    if cookie is not None:
        return cookie.value
    name, comma, token = (exchange.header(b"sec-websocket-protocol") or "").partition(",")
    return token.strip() if comma and name.strip() == _BEARER else None


class WebSocket:
    """Carries a stream over a WebSocket, until ``close``."""

    def __init__(self, exchange: Exchange, limit: int, turn: Turn) -> None:
        """Accept the WebSocket; ``limit`` is the largest size of a message in bytes."""
        self._turn = turn
        self._exchange = exchange
        self._limit = limit
        self._frames = Connection(ConnectionType.SERVER)
        self._fragments: list[bytes] = []
        self._fragment_bytes = 0
        self._kept_bytes = 0
        self._messages: list[bytes] = []
        self._is_closed = False
        key = exchange.header(b"sec-websocket-key") or ""
        headers = [
            ("Upgrade", "websocket"),
            ("Connection", "Upgrade"),
            ("Sec-WebSocket-Accept", generate_accept_token(key.encode("latin-1")).decode("ascii")),
        ]
        if (exchange.header(b"sec-websocket-protocol") or "").startswith(_BEARER):
            headers.append(("Sec-WebSocket-Protocol", _BEARER))
        exchange.switch(headers)

    async def read(self) -> bytes:
        """Return a message; empty once the client has closed."""
        while not self._messages and not self._is_closed:
            self._exchange.keep(self._fragment_bytes + self._kept_bytes)
            data = await self._exchange.read()
            if not data:
                self._is_closed = True
                break
            try:
                for at in range(0, len(data), _SLICE_BYTES):
                    await self._turn.next()
                    self._frames.receive_data(data[at : at + _SLICE_BYTES])
                    self._handle_events()
            except RemoteProtocolError as error:
                hint = error.event_hint
                self._close_with(hint if isinstance(hint, CloseConnection) else _PROTOCOL_ERROR)
        self._exchange.keep(self._fragment_bytes + self._kept_bytes + sum(map(len, self._messages[:1])))
        # Append a newline, or the JSON splitter would not know that a bare number is complete.
        return self._messages.pop(0) + b"\n" if self._messages else b""

    def keep(self, size_bytes: int) -> None:
        """Keep charging for ``size_bytes`` of data that was read but is still in memory."""
        self._kept_bytes = size_bytes
        self._exchange.keep(self._fragment_bytes + size_bytes)

    def hold_answer(self, size_bytes: int) -> None:
        """Set how much memory is charged for an answer.  Replaces the previous amount."""
        self._exchange.hold_answer(size_bytes)

    async def write(self, chunk: bytes) -> None:
        """Send a message; wait while the client is too slow to take more."""
        await self._exchange.write(self._encoded(chunk))

    def try_write(self, chunk: bytes) -> bool:
        """Send a message if that needs no waiting.  Return whether it was sent."""
        return not self._exchange.is_full and self._exchange.try_write(self._encoded(chunk))

    def close(self) -> None:
        """Tell the client that there will be no more messages."""
        if not self._is_closed:
            self._close_with(CloseConnection(CloseReason.NORMAL_CLOSURE))

    def _encoded(self, chunk: bytes) -> bytes:
        if self._is_closed:
            return b""
        return self._frames.send(TextMessage(chunk.rstrip(b"\n").decode()))

    def _handle_events(self) -> None:
        for event in self._frames.events():
            if isinstance(event, TextMessage | BytesMessage):
                self._add_fragment(event)
            elif isinstance(event, Ping):
                self._exchange.try_write(self._frames.send(event.response()))
            elif isinstance(event, CloseConnection):
                self._close_with(event.response())

    def _add_fragment(self, message: TextMessage | BytesMessage) -> None:
        part = message.data.encode() if isinstance(message, TextMessage) else bytes(message.data)
        if self._fragments:
            add_piece(self._fragments, part)
        else:
            self._fragments.append(part)
        self._fragment_bytes += len(part)
        if self._fragment_bytes > self._limit:
            self._close_with(CloseConnection(CloseReason.MESSAGE_TOO_BIG))
        elif message.message_finished:
            self._messages.append(b"".join(self._fragments))
            self._fragments, self._fragment_bytes = [], 0

    def _close_with(self, event: CloseConnection) -> None:
        """Send the last frame and close the connection, which cancels the call."""
        self._is_closed = True
        with contextlib.suppress(LocalProtocolError):
            # Fails if both sides close at the same time; then there is nothing left to say.
            self._exchange.try_write(self._frames.send(event))
        self._exchange.hang_up()


_PROTOCOL_ERROR: Final = CloseConnection(CloseReason.PROTOCOL_ERROR)
