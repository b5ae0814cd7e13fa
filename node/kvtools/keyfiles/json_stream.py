"""Walks the outer objects and arrays of a JSON text of any size.  The `json` module parses their items."""

import json
import re
from collections.abc import Iterator
from typing import Final

from kvtools.keyfiles.entries import BadFileError

__all__ = ["JsonStream", "Number"]

_TOKEN: Final = re.compile(r"[^ \t\n]")
#: Within this many characters of a piece's end, a token may continue in the next piece.
_MARGIN: Final = 16


class Number(str):
    """A number as it was typed."""


class JsonStream:
    """A cursor over JSON text that arrives in pieces."""

    def __init__(self, pieces: Iterator[str]) -> None:
        self._pieces = pieces
        self._text = ""
        self._position = self._lines_counted_to = 0
        self._line = 1
        self._decode = json.JSONDecoder(
            parse_int=Number, parse_float=Number, parse_constant=Number, object_pairs_hook=self._object
        ).raw_decode

    def line(self) -> int:
        self._line += self._text.count("\n", self._lines_counted_to, self._position)
        self._lines_counted_to = self._position
        return self._line

    def peek(self) -> str:
        """Skip whitespace, and return the next character without consuming it; "" at the end."""
        while not (found := _TOKEN.search(self._text, self._position)):
            if not self._read_more():
                return ""
        self._position = found.start()
        return found[0]

    def items(self, opening: str, closing: str) -> Iterator[int]:
        """Yield the line of each item between the brackets.  The caller must read the item."""
        self._take(opening)
        if self.peek() == closing:
            self._take(closing)
            return
        yield self.line()
        while self._take(",", closing) == ",":
            if self.peek() == closing:
                raise BadFileError(self.line(), f"JSON allows no comma before {closing!r}")
            yield self.line()

    def name(self) -> str:
        if self.peek() != '"':
            raise self.expected("a key in double quotes")
        name = str(self.value())
        self._take(":")
        return name

    def value(self) -> object:
        if not self.peek():
            raise self.expected("a value")
        while True:
            try:
                value, end = self._decode(self._text, self._position)
            except RecursionError:
                raise BadFileError(self.line(), "the JSON is nested too deeply") from None
            except json.JSONDecodeError as error:
                may_be_cut = error.pos + _MARGIN > len(self._text) or error.msg.startswith("Unterminated")
                if not (may_be_cut and self._read_more()):
                    self._position = error.pos
                    problem = error.msg.removesuffix(" at").removesuffix(" starting")
                    raise BadFileError(self.line(), f"invalid JSON: {problem}") from None
            else:
                if end + _MARGIN <= len(self._text) or not self._read_more():
                    self._position = end
                    return value

    def expected(self, what: str) -> BadFileError:
        found = self.peek()
        name = {"": "the end of the file", "/": "a comment", "#": "a comment"}.get(found, repr(found))
        return BadFileError(self.line(), f"invalid JSON: expected {what}, but found {name}")

    def _take(self, *allowed: str) -> str:
        if (found := self.peek()) not in allowed:
            raise self.expected(" or ".join(map(repr, allowed)))
        self._position += 1
        return found

    def _read_more(self) -> bool:
        if (piece := next(self._pieces, None)) is None:
            return False
        self.line()
        self._text = self._text[self._position :] + piece
        self._position = self._lines_counted_to = 0
        return True

    def _object(self, fields: list[tuple[str, object]]) -> dict[str, object]:
        if len(found := dict(fields)) < len(fields):
            raise BadFileError(self.line(), "an object has the same field twice")
        return found
