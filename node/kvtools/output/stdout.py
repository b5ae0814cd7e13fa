"""Writes to standard output as bytes, because keys and values may not be text.

A terminal would obey escape sequences that somebody has stored in a key, a value or a name, so they are
escaped on a terminal.  Pipes and files get the exact bytes.
"""

from __future__ import annotations

import os
import sys
from itertools import islice

TYPE_CHECKING = False  # see `kvtools.ctl.key_requests`
if TYPE_CHECKING:
    import re
    from collections.abc import Iterable

__all__ = [
    "echo",
    "flush",
    "for_stderr",
    "is_terminal",
    "replace_closed_streams",
    "visible",
    "write_bytes",
    "write_line",
    "write_lines",
    "write_raw",
]

# Control characters except for tabs and line breaks, and bytes that aren't UTF-8.
_UNSAFE = r"[\x00-\x08\x0b\x0c\x0e-\x1f\x80-\x9f\udc80-\udcff]|\r(?!\n)"
_LINES_PER_WRITE = 128


def replace_closed_streams() -> None:
    """Open the null device for each standard stream that is closed, as Go does for etcdctl.

    Python has None in its place, and the next socket or file would get the stream's descriptor.
    """
    for name, mode in ("stdin", "r"), ("stdout", "w"), ("stderr", "w"):
        if getattr(sys, name) is None:
            stream = open(os.devnull, mode, encoding="utf-8", errors="backslashreplace")  # noqa: SIM115
            os.set_inheritable(stream.fileno(), True)
            setattr(sys, name, stream)


def echo(text: str = "", *, err: bool = False, nl: bool = True) -> None:
    """Like ``click.echo``, which a command must not use, because any message may quote stored text."""
    import click  # The probes start without it.

    click.echo(visible(text) if (sys.stderr if err else sys.stdout).isatty() else text, err=err, nl=nl)


def write_line(text: str) -> None:
    """Write a line of text."""
    write_bytes(text.encode("utf-8", "surrogateescape"))


def write_bytes(data: bytes) -> None:
    """Write bytes and a line break."""
    write_raw(data + b"\n")


def write_lines(lines: Iterable[bytes]) -> None:
    """Like `write_bytes` for each line, but faster: each write asks the kernel whether this is a terminal."""
    rest = iter(lines)
    while batch := list(islice(rest, _LINES_PER_WRITE)):
        write_bytes(b"\n".join(batch))


def write_raw(data: bytes) -> None:
    """Write bytes without a line break."""
    if is_terminal():
        data = visible(data.decode("utf-8", "surrogateescape")).encode()
    sys.stdout.buffer.write(data)


def visible(text: str) -> str:
    """Return ``text`` with escapes such as ``\\x1b`` for the characters that a terminal would obey."""
    import re  # It would take a quarter of a short command's time.

    return re.sub(_UNSAFE, _escaped, text)


def for_stderr(text: str) -> str:
    """Escape a message that contains a server's text, if standard error is a terminal."""
    return visible(text) if sys.stderr.isatty() else text


def _escaped(match: re.Match[str]) -> str:
    number = ord(match[0])
    return f"\\u{number:04x}" if 0x80 <= number <= 0x9F else f"\\x{number & 0xFF:02x}"


def flush() -> None:
    """Flush the output, so that a program that reads it from a pipe gets it now."""
    sys.stdout.flush()


def is_terminal() -> bool:
    return sys.stdout.isatty()
