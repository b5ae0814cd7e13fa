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
_UNCOMPRESSED_EVENT_BYTES: Final = 80


class EventList:
    """Two revisions per event: the event's, and its ``prev_kv``'s or 0.

    Each is *packed*: main and sub-revision in one integer (see ``revision``).
    """

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._revisions: list[int] = []
        self._previous_revisions: list[int] = []

    def __len__(self) -> int:
        return len(self._chunks) * _CHUNK_EVENTS + len(self._revisions)

    def __iter__(self) -> Iterator[tuple[int, int]]:
        for chunk in self._chunks:
            revisions, previous = marshal.loads(zlib.decompress(chunk))
            yield from zip(accumulate(revisions), accumulate(previous), strict=True)
        yield from zip(self._revisions, self._previous_revisions, strict=True)

    @property
    def memory_bytes(self) -> int:
        return sum(map(len, self._chunks)) + len(self._revisions) * _UNCOMPRESSED_EVENT_BYTES

    def add(self, packed: int, previous: int) -> None:
        self._revisions.append(packed)
        self._previous_revisions.append(previous)
        if len(self._revisions) == _CHUNK_EVENTS:
            # Use delta encoding.  The differences between neighbouring revisions are small or repetitive, so
            # they compress well however high the revisions are.
            differences = [
                list(map(sub, column, [0, *column])) for column in (self._revisions, self._previous_revisions)
            ]
            self._chunks.append(zlib.compress(marshal.dumps(differences), 1))
            self._revisions, self._previous_revisions = [], []
