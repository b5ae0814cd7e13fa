"""Writes the frames of a large answer without copying them first."""

import contextlib
import os
from typing import Any

__all__ = ["write_parts"]


def write_parts(transport: Any, parts: list[bytes | memoryview]) -> None:
    """Write large parts with ``writev``, and copy only what the kernel doesn't take at once.

    ``writelines`` would keep the memoryviews, and so keep alive whole answers that the memory budget no
    longer counts.
    """
    sock, sent_bytes = transport.get_extra_info("socket"), 0
    is_plain = sock is not None and transport.get_extra_info("ssl_object") is None
    if is_plain and not transport.is_closing() and not transport.get_write_buffer_size():
        with contextlib.suppress(OSError):  # ``transport.write`` below handles a full or broken socket
            sent_bytes = os.writev(sock.fileno(), parts)
    if sent_bytes < sum(map(len, parts)):
        at = 0
        while sent_bytes >= len(parts[at]):
            sent_bytes -= len(parts[at])
            at += 1
        transport.write(b"".join((parts[at][sent_bytes:], *parts[at + 1 :])))
