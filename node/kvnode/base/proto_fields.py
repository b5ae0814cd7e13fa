"""Splits a protobuf message into its fields, without a schema."""

from collections.abc import Iterator
from typing import Final

__all__ = ["fields"]

#: The sizes of the fixed-width wire types.  Type 0 is a varint, and type 2 is length-delimited.
_FIXED_BYTES: Final = {1: 8, 5: 4}


def fields(data: bytes, *, may_be_cut: bool = False) -> Iterator[tuple[int, int | bytes]]:
    """Yield the number and content of each field.  With ``may_be_cut``, the last content may be incomplete.

    Raises:
        ValueError: ``data`` is not a message.
    """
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
        if position + size > len(data) and not may_be_cut:
            raise ValueError("a field is cut off")
        content = data[position : position + size]
        yield number, content if kind == 2 else int.from_bytes(content, "little")
        position += size


def _varint(data: bytes, position: int) -> tuple[int, int]:
    number = 0
    for count, byte in enumerate(data[position : position + 10]):
        number |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return number, position + count + 1
    raise ValueError("a number doesn't end")
