"""Tells from a connection's first bytes whether the caller uses TLS."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any

from kvnode.config.urls import Url
from kvnode.net.tls.failures import log_rejected

__all__ = ["OnlyPlain", "PlainOrTls", "listeners"]

#: A record of a TLS handshake starts with one of these.  Neither HTTP nor a member's first frame does.
_TLS_STARTS = (b"\x16\x03\x01", b"\x16\x03\x02", b"\x16\x03\x03")
#: Close a connection that has sent nothing in this time.
FIRST_BYTES_TIMEOUT_S = 10.0


def listeners(urls: Iterable[Url]) -> dict[Url, bool]:
    """Return the URLs that need a socket, each with whether it serves both plain and TLS connections.

    An address that is given with and without TLS has one socket, under the URL with TLS.
    """
    urls = tuple(urls)
    plain = {url.address for url in urls if not url.is_tls}
    both = {url.address for url in urls if url.is_tls and url.address in plain and (url.port or url.is_unix)}
    return {url: url.address in both for url in urls if url.is_tls or url.address not in both}


class PlainOrTls(asyncio.Protocol):
    """Passes a connection to a protocol that ``plain`` or ``secure`` creates."""

    def __init__(self, plain: Callable[[], Any], secure: Callable[[], Any]) -> None:
        self._plain = plain
        self._secure = secure
        self._transport: Any = None
        self._data = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._timer = asyncio.get_running_loop().call_later(FIRST_BYTES_TIMEOUT_S, self.abort)

    def connection_lost(self, error: Exception | None) -> None:
        self._timer.cancel()

    def data_received(self, data: bytes) -> None:
        data = self._data = self._data + data
        if len(data) < 3 and _TLS_STARTS[0].startswith(data):
            return
        self._timer.cancel()
        protocol = self._secure() if data.startswith(_TLS_STARTS) else self._plain()
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if not self._transport.is_closing():
            protocol.data_received(data)

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()


class OnlyPlain(asyncio.Protocol):
    """Checks the first bytes before ``protocol`` gets them, to log and refuse a caller that uses TLS."""

    def __init__(self, protocol: Any, endpoint: str) -> None:
        self._protocol = protocol
        self._endpoint = endpoint
        self._transport: Any = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._protocol.connection_made(transport)

    def connection_lost(self, error: Exception | None) -> None:
        self._protocol.connection_lost(error)

    def data_received(self, data: bytes) -> None:
        transport = self._transport
        transport.set_protocol(self._protocol)
        if data.startswith(_TLS_STARTS):
            reason = "the other side began a TLS handshake, but this member listens on an http:// URL"
            log_rejected(self._endpoint, transport.get_extra_info("peername"), reason)
            transport.close()
        else:
            self._protocol.data_received(data)
