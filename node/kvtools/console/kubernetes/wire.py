"""Reads protobuf's wire format without a schema."""

from contextlib import suppress
from typing import Any, Final

from kvnode.base.proto_fields import fields

__all__ = ["by_number", "guessed", "signed"]

_MAX_DEPTH: Final = 30


def signed(number: int) -> int:
    return number - (1 << 64) if number >= 1 << 63 else number


def by_number(data: bytes, depth: int = 0) -> dict[str, Any]:
    """Return a message of an unknown type, with field numbers for names."""
    found: dict[str, list[Any]] = {}
    for number, content in fields(data):
        found.setdefault(str(number), []).append(guessed(content, depth + 1))
    return {number: values[0] if len(values) == 1 else values for number, values in found.items()}


def guessed(content: int | bytes, depth: int = 0) -> Any:
    """Return a field of an unknown type as a number, text, a message or hex: the first that fits."""
    if isinstance(content, int):
        return signed(content)
    text = None
    with suppress(UnicodeDecodeError):
        text = content.decode()
    if text is not None and text.isprintable():
        return text
    if depth < _MAX_DEPTH:
        with suppress(ValueError):
            return by_number(content, depth)
    return content.hex() if text is None else text
