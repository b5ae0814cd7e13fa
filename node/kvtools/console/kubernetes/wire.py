"""Reads protobuf's wire format without a schema."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

__all__ = ["by_number", "fields", "guessed", "signed"]

#: The sizes of the fixed-width wire types.  Type 0 is a varint, and type 2 is length-delimited.
_FIXED_BYTES: Final = {1: 8, 5: 4}
_MAX_DEPTH: Final = 30


def _varint(data: bytes, position: int) -> tuple[int, int]:
    number = 0
    for count, byte in enumerate(data[position : position + 10]):
        number |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return number, position + count + 1
    raise ValueError("a number doesn't end")


def fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield the number and content of each field.  Raises ValueError if ``data`` is not a message."""
    position = 0
    while position < len(data):
        tag, position = _varint(data, position)
        number, kind = tag >> 3, tag & 7
        if number == 0 or kind not in (0, 2, *_FIXED_BYTES):
            raise ValueError("invalid tag")
        if kind == 0:
            value, position = _varint(data, position)
            yield number, value
            continue
        size, position = _varint(data, position) if kind == 2 else (_FIXED_BYTES[kind], position)
        if position + size > len(data):
            raise ValueError("a field is cut off")
        content = data[position : position + size]
        yield number, content if kind == 2 else int.from_bytes(content, "little")
        position += size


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
