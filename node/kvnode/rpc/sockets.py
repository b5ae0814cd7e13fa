"""Asks the kernel about a client's socket."""

import contextlib
import socket
import struct
from typing import Any, Final

__all__ = ["address_text", "discard_unsent", "queued_bytes"]

#: SO_MEMINFO, which Python has no name for.  Its answer begins with the memory of the receive queue; the
#: sixth number is the memory of the send queue.
_MEMINFO: Final = 55
_QUEUES: Final = struct.Struct("I16xI")


def address_text(address: Any) -> str:
    """Return a transport's ``peername`` for logs."""
    return ":".join(map(str, address[:2])) if isinstance(address, tuple) else "unix"


def queued_bytes(transport: Any) -> tuple[int, int]:
    """Return the memory of a socket's receive queue, and of its send queue plus the transport's buffer.

    The kernel's queues count against a container's memory limit too.
    """
    unread_bytes = unsent_bytes = 0
    try:
        if (sock := transport.get_extra_info("socket")) is not None:
            unread_bytes, unsent_bytes = _QUEUES.unpack(_memory_of(sock.fileno()))
    except (OSError, ValueError, RuntimeError, struct.error):
        pass  # the socket is closed, or the kernel is older than 4.12
    return unread_bytes, unsent_bytes + transport.get_write_buffer_size()


def _memory_of(descriptor: int) -> bytes:
    # Wrap the descriptor in a temporary socket object, and detach it afterwards so that the descriptor stays
    # open.  uvloop's ``getsockopt`` works the same way, but uses ``socket.socket``, which is slower to create
    # than ``SocketType``.
    borrowed = socket.SocketType(0, 0, 0, descriptor)
    try:
        return borrowed.getsockopt(socket.SOL_SOCKET, _MEMINFO, _QUEUES.size)
    finally:
        borrowed.detach()


def discard_unsent(transport: Any) -> None:
    """Make closing the socket drop unsent data, which the kernel would otherwise keep for minutes."""
    with contextlib.suppress(OSError, ValueError, RuntimeError):
        if (sock := transport.get_extra_info("socket")) is not None:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
