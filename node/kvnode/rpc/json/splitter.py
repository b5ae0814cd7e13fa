"""Finds where each JSON value of a streamed request ends."""

import re
from collections.abc import Iterator
from typing import Final

from kvnode.base.pieces import add_piece
from kvnode.rpc.json.reader import JsonError, check_beginning

__all__ = ["JsonSplitter"]

#: Patterns for bytes as they arrive: the start of a value, a change of depth, and the content of a string.
#: They need no decoding: JSON's syntax is ASCII, and in UTF-8 an ASCII byte is never part of another
#: character.
_VALUE_START: Final = re.compile(rb"[^ \t\r\n]")
_BRACKET_OR_QUOTE: Final = re.compile(rb"[\[{\]}\"]")
_IN_STRING: Final = re.compile(rb'(?:[^"\\]++|\\.)*+', re.DOTALL)
_BACKSLASH: Final = 0x5C
#: An incomplete value is checked for syntax errors up to this size.
_CHECKED_BYTES: Final = 4096


class JsonSplitter:
    """Splits data that arrive in pieces into JSON values; it looks at every byte only once."""

    def __init__(self) -> None:
        #: The value that is still arriving, and its size.
        self._pieces: list[bytes] = []
        self.held_bytes = 0
        #: A backslash at the end of a piece: it escapes the first character of the next piece.
        self._pending_backslash = b""
        #: The pattern to search for next.  None between two values.
        self._pattern: re.Pattern[bytes] | None = None
        self._depth = 0
        self._checked_bytes = 0

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Yield the values that are complete now.  Empty ``data`` means that the stream ends.

        The caller must take all values before it feeds more data.

        Raises:
            JsonError: The data are not JSON, or end within a value.
        """
        if not data:
            if self._pieces:
                check_beginning(self._finish_value(b""))
                raise JsonError("invalid JSON: the stream ends within a value")
            return
        data, self._pending_backslash = self._pending_backslash + data, b""
        start = position = 0
        while position < len(data):
            if self._pattern is None:
                match = _VALUE_START.search(data, position)
                if match is None:
                    return
                start = position = match.start()
                if match[0] != b"{":
                    raise JsonError("a request must be a JSON object")
                self._pattern = _BRACKET_OR_QUOTE
            if self._pattern is _IN_STRING:
                position = _IN_STRING.match(data, position).end()  # type: ignore[union-attr]  # always matches
                if position == len(data):
                    break
                if data[position] == _BACKSLASH:
                    self._pending_backslash, data = data[position:], data[:position]
                    break
                position += 1
                self._pattern = _BRACKET_OR_QUOTE
            else:
                match = self._pattern.search(data, position)
                if match is None:
                    break
                position = match.end()
                if match[0] == b'"':
                    self._pattern = _IN_STRING
                    continue
                self._depth += 1 if match[0] in b"{[" else -1
            if self._depth <= 0:
                yield self._finish_value(data[start:position])
                start = position
        if start < len(data):
            self._buffer_piece(data[start:])

    def _buffer_piece(self, piece: bytes) -> None:
        self.held_bytes += len(piece)
        if self._pieces:
            add_piece(self._pieces, piece)
        else:
            self._pieces.append(piece)
        # Report syntax errors early: the client may be waiting.  Check again only when the size has doubled.
        if 2 * self._checked_bytes <= self.held_bytes <= _CHECKED_BYTES:
            self._checked_bytes = self.held_bytes
            check_beginning(b"".join(self._pieces))

    def _finish_value(self, piece: bytes) -> bytes:
        value = b"".join((*self._pieces, piece))
        self._pieces = []
        self.held_bytes = self._checked_bytes = self._depth = 0
        self._pattern = None
        return value
