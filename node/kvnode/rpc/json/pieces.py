"""Converts a large serialized message to JSON piece by piece.

Converting it all at once would need six times its size in memory.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from google.protobuf.descriptor import Descriptor
from google.protobuf.message_factory import GetMessageClass

from kvnode.descriptors import is_repeated
from kvnode.mvcc.records import varint
from kvnode.rpc.json.writer import write_field

__all__ = ["Parts", "json_pieces"]

#: Bytes to convert at a time, which takes up to 5 ms.  A piece is much larger only if one key-value pair is.
PIECE_BYTES: Final = 32 * 1024
_LENGTH_DELIMITED: Final = 2


class Parts:
    """A serialized message in parts.  Each part is dropped once it has been read."""

    def __init__(self, parts: Iterable[bytes]) -> None:
        #: From last to first.
        self._parts = [part for part in parts if part][::-1]
        self._offset = 0
        #: The size of the parts that are left.
        self.held_bytes = sum(map(len, self._parts))

    @property
    def left_bytes(self) -> int:
        return self.held_bytes - self._offset

    def take_all(self) -> list[bytes]:
        """Remove and return all parts.  Call it only before anything has been read."""
        parts, self._parts, self.held_bytes = self._parts, [], 0
        return parts[::-1]

    def take(self, size_bytes: int) -> bytes:
        """Read this many bytes."""
        taken: list[bytes] = []
        while size_bytes:
            piece = self._parts[-1][self._offset : self._offset + size_bytes]
            taken.append(piece)
            size_bytes -= len(piece)
            self._skip(len(piece))
        return b"".join(taken)

    def take_number(self) -> int:
        """Read a varint."""
        number, weight = 0, 1
        while True:
            octet = self._parts[-1][self._offset]
            self._skip(1)
            number += (octet & 0x7F) * weight
            if octet < 0x80:
                return number
            weight *= 0x80

    def _skip(self, size_bytes: int) -> None:
        self._offset += size_bytes
        if self._offset == len(self._parts[-1]):
            self.held_bytes -= len(self._parts.pop())
            self._offset = 0


def json_pieces(descriptor: Descriptor, parts: Parts, size_bytes: int) -> Iterator[bytes]:
    """Yield the JSON of the next ``size_bytes``, which are a message of the API.

    The items of a repeated field must follow each other, as every serializer writes them.
    """
    end_bytes = parts.left_bytes - size_bytes
    fields = _ObjectWriter(descriptor)
    while parts.left_bytes > end_bytes:
        # ``number`` is the value of a varint field, or the length of any other field.
        tag, number = parts.take_number(), parts.take_number()
        if number > PIECE_BYTES:
            field = descriptor.fields_by_number[tag >> 3]
            inner = field.message_type
            if inner is not None and any(child.message_type for child in inner.fields):
                yield fields.flush() + fields.begin(field.name, is_list=is_repeated(field))
                yield from json_pieces(inner, parts, number)
                continue
        # The API has no fixed32 or fixed64 fields.
        content = parts.take(number) if tag & 7 == _LENGTH_DELIMITED else b""
        fields.unwritten += b"%b%b%b" % (varint(tag), varint(number), content)
        if len(fields.unwritten) > PIECE_BYTES:
            yield fields.flush()
    yield fields.flush() + fields.end()


class _ObjectWriter:
    """Writes the fields of one object, and the punctuation between them."""

    def __init__(self, descriptor: Descriptor) -> None:
        self._type = GetMessageClass(descriptor)
        #: Serialized fields for the next ``flush``.
        self.unwritten = bytearray()
        self._last_name = ""
        self._is_in_list = False

    def flush(self) -> bytes:
        message = self._type.FromString(bytes(self.unwritten))
        self.unwritten = bytearray()
        # An open JSON array must be continued before any other field is written.
        found = sorted(message.ListFields(), key=lambda item: item[0].name != self._last_name)
        return b"".join(
            self.begin(field.name, is_list=is_repeated(field)) + write_field(field, value).encode()
            for field, value in found
        )

    def begin(self, name: str, *, is_list: bool) -> bytes:
        """Return what comes before the next value of a field."""
        if name == self._last_name:
            return b","
        before = "{" if not self._last_name else "]," if self._is_in_list else ","
        self._last_name, self._is_in_list = name, is_list
        return f'{before}"{name}":{"[" if is_list else ""}'.encode()

    def end(self) -> bytes:
        return b"{}" if not self._last_name else b"]}" if self._is_in_list else b"}"
