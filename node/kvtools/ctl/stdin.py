"""Reads lines from standard input, and finds input that a command would otherwise leave unread."""

import io
import os
import select
import sys
import time
from typing import Final

from kvclient.keys import as_text

from kvtools.ctl.values import BLANKS

__all__ = ["read_line", "remaining_lines"]

#: How long to wait for the end of a pipe.  Its writer may keep it open until kvctl has answered.
_PIPE_WAIT_S: Final = 1.0
#: How long to wait for the rest of a text that was pasted into a terminal.
_PASTE_WAIT_S: Final = 0.05
_PIECE_BYTES: Final = 1 << 16


def read_line() -> str | None:
    """Return the next line without the blanks around it, or None at the end of the input.

    Raises:
        ValueError: The input is not in UTF-8.
    """
    line = sys.stdin.buffer.readline()
    try:
        return line.decode("utf-8-sig").strip(BLANKS) if line else None
    except UnicodeDecodeError:
        raise ValueError("standard input is not UTF-8; save it in that encoding") from None


def remaining_lines() -> list[str]:
    """Return the unread lines that aren't empty.  A long input is truncated."""
    try:
        rest = _read_pending(sys.stdin.fileno())
    except io.UnsupportedOperation:  # A program that calls kvctl has replaced sys.stdin.
        rest = sys.stdin.buffer.read()
    return [text for line in as_text(rest).split("\n") if (text := line.strip(BLANKS))]


def _read_pending(descriptor: int) -> bytes:
    if sys.platform == "win32":  # On Windows, select() works only on sockets.
        return b"" if os.isatty(descriptor) else sys.stdin.buffer.read()
    deadline_s = time.monotonic() + (_PASTE_WAIT_S if os.isatty(descriptor) else _PIPE_WAIT_S)
    rest = b""
    was_blocking = os.get_blocking(descriptor)
    os.set_blocking(descriptor, False)
    try:
        while (piece := sys.stdin.buffer.read(_PIECE_BYTES)) != b"":
            rest = (rest + (piece or b"")).lstrip()  # None: nothing has arrived yet
            if len(rest) >= _PIECE_BYTES:
                return rest.rpartition(b"\n")[0] or rest
            if (wait_s := deadline_s - time.monotonic()) <= 0:
                break
            select.select([descriptor], [], [], wait_s)
    finally:
        os.set_blocking(descriptor, was_blocking)
    return rest
