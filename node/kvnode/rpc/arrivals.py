"""Charges a connection's memory as soon as it is accepted, before its handshake and its first request."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvnode.rpc.held import HeldMemory

__all__ = ["charged"]

#: OpenSSL's memory for an unfinished handshake.  The largest ones take twice as much, but charging that would
#: leave too little room for many ordinary clients that connect at once.
HANDSHAKE_BYTES: Final = 96 * 1024


class _ChargeOnAccept(asyncio.Protocol):
    def __init__(self, connect: Callable[[], Any], memory: HeldMemory, is_tls: bool) -> None:
        self._connect = connect
        self._memory = memory
        self._is_tls = is_tls

    def connection_made(self, transport: Any) -> None:
        share = self._memory.share_of(transport, is_tls=self._is_tls)
        share.report(0, HANDSHAKE_BYTES if self._is_tls else 0, 0)
        if not transport.is_closing():
            protocol = self._connect()
            transport.set_protocol(protocol)
            protocol.connection_made(transport)


def charged(connect: Callable[[], Any], memory: HeldMemory, *, is_tls: bool) -> Callable[[], Any]:
    """Wrap the protocol factory ``connect``, so that each new connection is charged to ``memory``."""
    return partial(_ChargeOnAccept, connect, memory, is_tls)
