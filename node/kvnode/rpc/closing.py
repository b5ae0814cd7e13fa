"""Closes a connection without cutting off its last answer.

If a socket is closed and its client sends anything more, even an HTTP/2 acknowledgement, the kernel resets
the connection and drops undelivered data.  So the server only half-closes the connection, and discards
incoming data until the client closes too (RFC 9112 section 9.6).
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any, Final

from kvnode.net.tls.stream import TlsStream
from kvnode.rpc.held import HeldMemory
from kvnode.rpc.sockets import queued_bytes

__all__ = ["LingeringClose"]

#: A client that reads nothing for this long is disconnected.
LINGER_S: Final = 5.0
#: Once all data is delivered, a client that is silent for this long has probably read it. grpc-go uses the
#: same time.
QUIET_S: Final = 1.0
#: No more than this is read and discarded.
MAX_DISCARDED_BYTES: Final = 16 * 2**20
#: The kernel memory that a connection's last control frames, such as GOAWAY, may take.  If the send queue is
#: larger, part of a response is assumed to be still undelivered.
FINAL_FRAMES_BYTES: Final = 4096


class LingeringClose(asyncio.Protocol):
    """Takes over a connection on which nothing more is written."""

    def __init__(
        self,
        transport: Any,
        memory: HeldMemory,
        registry: set[LingeringClose],
        *,
        active_s: float,
        has_listed: bool,
    ) -> None:
        """Begin to close.

        Args:
            transport: The connection.
            memory: Accounts for unsent data.  The previous protocol must have released its charges.
            registry: Contains this object until the connection is gone.
            active_s: When the client was last known to send or read, by the event loop's clock.
            has_listed: Whether the client may still be reading an answer with many keys.
        """
        self.has_listed = has_listed
        self._loop = asyncio.get_running_loop()
        self._registry = registry
        self._active_s = active_s
        self._discarded_bytes = 0
        self._transport = transport = transport.detach() if isinstance(transport, TlsStream) else transport
        self._unsent_bytes = queued_bytes(transport)[1]
        self._timer = self._loop.call_later(LINGER_S, self._check_progress)
        registry.add(self)
        transport.set_protocol(self)
        # Both fail if the client is gone already; `connection_lost` follows then.
        with contextlib.suppress(OSError, RuntimeError):
            transport.resume_reading()
            transport.write_eof()
        self._connection_memory = memory.share_of(transport)
        self._connection_memory.shed = lambda *_: self.abort()
        self._connection_memory.measure()

    def data_received(self, data: bytes) -> None:
        self._active_s = self._loop.time()
        self._discarded_bytes += len(data)
        if self._discarded_bytes > MAX_DISCARDED_BYTES:
            self._transport.pause_reading()

    def connection_lost(self, error: Exception | None) -> None:
        self._timer.cancel()
        self._registry.discard(self)
        self._connection_memory.release()

    def is_delivering(self) -> bool:
        """Whether the client could lose an answer if the connection were closed now."""
        now_s = self._loop.time()
        if queued_bytes(self._transport)[1] > FINAL_FRAMES_BYTES:
            self._active_s = now_s
        return now_s - self._active_s < QUIET_S

    def close(self) -> None:
        """Stop waiting for the client, because the server stops."""
        self._transport.close()

    def abort(self) -> None:
        """Close at once."""
        if queued_bytes(self._transport)[1] > FINAL_FRAMES_BYTES:
            self._connection_memory.abort()
        self.connection_lost(None)
        self._transport.abort()

    def _check_progress(self) -> None:
        before_bytes, self._unsent_bytes = self._unsent_bytes, queued_bytes(self._transport)[1]
        if self._unsent_bytes < before_bytes:
            self._timer = self._loop.call_later(LINGER_S, self._check_progress)
        else:
            self.abort()
