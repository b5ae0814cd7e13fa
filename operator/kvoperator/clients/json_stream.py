"""Parses the API server's JSON one object at a time, and only down to a fixed depth.

Any team can store an object that is nested more deeply than Python can parse, and a list can hold
hundreds of megabytes.
"""

import json
import re
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator
from typing import Any, Final

__all__ = ["CHUNK_BYTES", "MAX_DEPTH", "TOO_DEEP", "read_list", "read_objects"]

CHUNK_BYTES: Final = 64 << 10
"""How much of an answer to read at a time."""
MAX_DEPTH: Final = 64
"""Kubernetes' own types have about 15 levels."""
TOO_DEEP: Final = "kvcluster.dev/too-deep"
"""The only key of the object that replaces whatever is nested more deeply."""

_BRACKET: Final = re.compile(rb"[\[\]{}]")
_CUT: Final = json.dumps({TOO_DEEP: True}).encode()

_Object = dict[str, Any]


async def read_objects(chunks: AsyncIterable[bytes]) -> AsyncIterator[_Object]:
    """The objects of a watch, or the one object of another answer. Raises ValueError."""
    splitter = _Splitter(parents=b"")
    async for chunk in chunks:
        for obj in splitter.feed(chunk):
            yield obj
    splitter.finish()


async def read_list(chunks: AsyncIterable[bytes], keep: Callable[[_Object], _Object]) -> _Object:
    """A list whose ``items`` are what ``keep`` returns for each. Raises ValueError."""
    splitter = _Splitter(parents=b"{[")
    items = [keep(item) async for chunk in chunks for item in splitter.feed(chunk)]
    return {**json.loads(splitter.finish()), "items": items}


class _Splitter:
    """Takes the objects that are directly inside the brackets ``parents`` out of a JSON text."""

    def __init__(self, parents: bytes) -> None:
        self._parents = parents
        self._open = bytearray()
        """The open brackets outside of the present object."""
        self._depth = 0
        """Within the present object."""
        self._text = bytearray()
        self._rest = bytearray()
        self._is_in_string = False
        self._backslash = b""
        """From the end of the last chunk, if it escapes the next byte."""

    def feed(self, chunk: bytes) -> Iterator[_Object]:
        start, depth = 0, self._depth
        for match in _BRACKET.finditer(self._without_strings(chunk)):
            bracket = match[0]
            if bracket not in b"{[":
                if depth == 0:
                    del self._open[-1:]
                    continue
                depth -= 1
                if depth == MAX_DEPTH:
                    start = match.end()
                elif depth == 0:
                    self._text += chunk[start : match.end()]
                    text, self._text, start = self._text, bytearray(), match.end()
                    yield json.loads(text.decode(errors="replace"))
            elif depth:
                if depth == MAX_DEPTH:
                    self._text += chunk[start : match.start()] + _CUT
                depth += 1
            elif self._open == self._parents and bracket == b"{":
                if self._parents:
                    self._rest += chunk[start : match.start()] + b"0"
                start, depth = match.start(), 1
            else:
                self._open += bracket
        self._depth = depth
        if 0 < depth <= MAX_DEPTH:
            self._text += chunk[start:]
        elif depth == 0 and self._parents:
            self._rest += chunk[start:]

    def finish(self) -> bytearray:
        """The text around the objects, with a zero in place of each."""
        if self._depth or self._open:
            raise ValueError("the answer ends within an object")
        return self._rest

    def _without_strings(self, chunk: bytes) -> bytes:
        """The chunk with zeros in place of the strings' contents."""
        carried = len(self._backslash)
        plain = (self._backslash + chunk).replace(b"\\\\", b"__").replace(b'\\"', b"__")
        self._backslash = b"\\" if plain.endswith(b"\\") else b""
        parts = plain[carried:].split(b'"')
        strings = slice(0 if self._is_in_string else 1, None, 2)
        parts[strings] = map(bytes, map(len, parts[strings]))
        self._is_in_string ^= len(parts) % 2 == 0
        return b'"'.join(parts)
