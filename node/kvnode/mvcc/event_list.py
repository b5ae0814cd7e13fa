"""A compressed list of the revisions of watch events, whose records stay on disk until they are sent.

One revision may delete all keys.  A plain list of its events could then take more memory than the keys do.
"""

import marshal
import zlib
from collections.abc import Iterator
from itertools import accumulate
from operator import sub
from typing import Final

__all__ = ["EventList"]

#: This many events are compressed together, which takes about half a millisecond.
_CHUNK_EVENTS: Final = 1024
#: The memory of an event that isn't compressed yet: two integers, and their list slots.
_OPEN_BYTES: Final = 80


class EventList:
    """Two packed revisions (see ``revision``) per event: its own, and that of its ``prev_kv`` or 0."""

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._own: list[int] = []
        self._previous: list[int] = []

    def __len__(self) -> int:
        return len(self._chunks) * _CHUNK_EVENTS + len(self._own)

    def __iter__(self) -> Iterator[tuple[int, int]]:
        for chunk in self._chunks:
            own, previous = marshal.loads(zlib.decompress(chunk))
            yield from zip(accumulate(own), accumulate(previous), strict=True)
        yield from zip(self._own, self._previous, strict=True)

    @property
    def memory_bytes(self) -> int:
        return sum(map(len, self._chunks)) + len(self._own) * _OPEN_BYTES

    def add(self, packed: int, previous: int) -> None:
        self._own.append(packed)
        self._previous.append(previous)
        if len(self._own) == _CHUNK_EVENTS:
            # The differences between neighbours are small or repeat, however high the revisions are.
            differences = [list(map(sub, column, [0, *column])) for column in (self._own, self._previous)]
            self._chunks.append(zlib.compress(marshal.dumps(differences), 1))
            self._own, self._previous = [], []
