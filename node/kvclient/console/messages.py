"""The form of data between the page and the server.

JavaScript has neither byte strings nor 64-bit numbers.  So a key travels as text with one character for each
byte, and an ID as hexadecimal text.
"""

from collections.abc import AsyncGenerator
from typing import Any, TypeAlias

__all__ = ["Answers", "Json", "RefusedError", "from_wire", "hex_id", "to_wire"]

Json: TypeAlias = dict[str, Any]
#: A call may answer many times.  The page stops it when it has seen enough.
Answers: TypeAlias = AsyncGenerator[Json, None]


class RefusedError(Exception):
    """The console refuses a call.  The page shows the text."""


def to_wire(key: bytes) -> str:
    return key.decode("latin-1")


def from_wire(key: str) -> bytes:
    return key.encode("latin-1")


def hex_id(number: int) -> str:
    """Return the ID of a member or lease as kvctl accepts it; nothing for 0, which means none."""
    return f"{number:x}" if number else ""
