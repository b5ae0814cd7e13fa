"""The wire format between the page and the server.

JavaScript has neither byte strings nor 64-bit numbers.  So a key travels as text with one character for each
byte, and an ID as hexadecimal text.  A number from 2^53 on, such as a revision, travels as decimal text.
"""

import time
from collections.abc import AsyncGenerator, Callable
from typing import Any, Final, TypeAlias

__all__ = ["Answers", "Json", "RefusedError", "exact", "from_wire", "hex_id", "pace", "to_wire"]

Json: TypeAlias = dict[str, Any]
#: A call may answer many times.  The page stops it when it has seen enough.
Answers: TypeAlias = AsyncGenerator[Json, None]
# The minimum time between progress reports, because the page redraws after each answer.
_REPORT_EVERY_S: Final = 0.2


class RefusedError(Exception):
    """The console refuses a call.  The page shows the text."""


def to_wire(key: bytes) -> str:
    return key.decode("latin-1")


def from_wire(key: str) -> bytes:
    return key.encode("latin-1")


def exact(data: object) -> object:
    """Return the data with a string for each number that JavaScript would round."""
    if isinstance(data, dict):
        return {name: exact(value) for name, value in data.items()}
    if isinstance(data, list | tuple):
        return list(map(exact, data))
    return str(data) if isinstance(data, int) and data >= 2**53 else data


def hex_id(number: int) -> str:
    """Return the ID of a member or lease as kvctl accepts it; "" for 0, which means none."""
    return f"{number:x}" if number else ""


def pace() -> Callable[[], bool]:
    """Return a function that tells whether the next report is due."""
    due_s = 0.0

    def is_due() -> bool:
        nonlocal due_s
        if time.monotonic() < due_s:
            return False
        due_s = time.monotonic() + _REPORT_EVERY_S
        return True

    return is_due
