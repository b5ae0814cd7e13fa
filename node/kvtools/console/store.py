"""Reads the keys that the user may read, in pages of bounded size and cost."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from kvclient._services.client import Client
from kvclient.errors import KvClientError
from kvclient.keys import KeyRange, everything, prefix
from kvnode.pb import kv_pb2, rpc_pb2
from kvnode.status import StatusCode

from kvtools.console.lock_blockers import LockBlockers
from kvtools.console.lock_times import LockTimes

__all__ = ["NO_END", "Cursor", "Store", "merged", "overlap"]

#: The end of a range without an upper bound.
NO_END: Final = b"\x00"
# If a `Cursor`'s window (the key range of one request) has more keys than this, the cursor shrinks it.
_WIDE_KEYS: Final = 5000
# A `Cursor` uses only this many leading bytes of a key to size its window.  Otherwise long, similar keys
# could make the window so narrow that widening it again would take very many requests.
_WINDOW_BYTES: Final = 256
_PAGE_BYTES: Final = 2 << 20
_FIRST_PAGE_KEYS: Final = 16
# The most keys in a page with values.  Their sizes are unknown in advance, so this bounds what a run of large
# values costs the member.
_PAGE_VALUES: Final = 256
_PAGE_KEYS: Final = 1000


def _is_before(key: bytes, end: bytes) -> bool:
    return end == NO_END or key < end


def _min_end(end: bytes, other: bytes) -> bytes:
    return end if end != NO_END and _is_before(end, other) else other


def merged(ranges: Sequence[KeyRange]) -> list[KeyRange]:
    """Return the same keys as ordered ranges that don't touch each other."""
    result: list[KeyRange] = []
    for keys in sorted(ranges, key=lambda keys: keys.key):
        start = keys.key
        end = keys.range_end or keys.key + b"\x00"
        if result and (start == result[-1].range_end or _is_before(start, result[-1].range_end)):
            last = result.pop()
            start = last.key
            end = end if _min_end(last.range_end, end) != end else last.range_end
        result.append(KeyRange(start, end))
    return result


def overlap(ones: Sequence[KeyRange], others: Sequence[KeyRange]) -> list[KeyRange]:
    """Return the intersection of two lists of ranges.  Both must come from `merged`."""
    parts = (
        KeyRange(max(own.key, other.key), _min_end(own.range_end, other.range_end))
        for own in ones
        for other in others
    )
    return [part for part in parts if _is_before(part.key, part.range_end)]


@dataclass(slots=True)
class Store:
    """A client, and what the console knows about its user and its cluster."""

    client: Client
    user: str = ""
    readable: Sequence[KeyRange] = (everything(),)
    #: While this is false, reads are serializable, so that the console can still show a member's local data.
    has_quorum: bool = True
    #: The ranges that the user may both read and write.  Write permission alone is not enough, because the
    #: console guards each write with a comparison, which needs read permission.
    writable: Sequence[KeyRange] = (everything(),)
    lock_times: LockTimes = field(default_factory=LockTimes)
    lock_blockers: LockBlockers = field(default_factory=LockBlockers)

    def sees_all(self, folder: bytes) -> bool:
        return self.ranges(folder) == [prefix(folder)]

    def ranges(self, folder: bytes, start: bytes = b"") -> list[KeyRange]:
        """Return the readable parts of ``folder`` from ``start`` on.  Servers refuse any wider range."""
        whole = prefix(folder)
        return overlap([KeyRange(max(whole.key, start), whole.range_end)], self.readable)

    async def get(self, key: bytes, revision: int = 0) -> rpc_pb2.RangeResponse:
        return await self.client.range(key, revision=revision, is_serializable=not self.has_quorum)

    async def count(self, folder: bytes, start: bytes = b"") -> int:
        total = 0
        for part in self.ranges(folder, start):
            total += (await self.client.range(part, count_only=True, is_serializable=True)).count
        return total

    async def pages(
        self, folder: bytes, start: bytes = b"", *, keys_only: bool
    ) -> AsyncIterator[Sequence[kv_pb2.KeyValue]]:
        """Yield the records of ``folder``.

        Each page is read at the latest revision, so a compaction can't abort a long scan.
        """
        cursor = Cursor(self, folder)
        limit = _FIRST_PAGE_KEYS
        while page := await cursor.read(start, limit, keys_only=keys_only):
            yield page.kvs
            start = page.kvs[-1].key + b"\x00"
            fitting = _PAGE_BYTES * len(page.kvs) // page.ByteSize()
            limit = max(min(fitting, 4 * limit, _PAGE_KEYS if keys_only else _PAGE_VALUES), 1)


class Cursor:
    """Reads forward through a folder.

    etcd counts all keys of a range, whatever the limit.  Asking for the rest of a large folder at each step
    would therefore take quadratic time.  So each request covers only a window of the key space.

    A key is read as a binary fraction between 0 and 1, and the window's width is ``2 ** -_bits``.  If a
    window has too many keys, the next window shrinks to the distance that the last page covered.  While
    windows have too few keys they grow slowly, because a large step would cover the rest of the folder again.
    """

    def __init__(self, store: Store, folder: bytes) -> None:
        self._store = store
        self._folder = folder
        self._bits = 0
        # Only the first read is linearizable.  It makes the member catch up, so later reads can use the
        # cheaper serializable mode.
        self._is_serializable = not store.has_quorum

    async def read(self, start: bytes, limit: int, *, keys_only: bool = True) -> rpc_pb2.RangeResponse | None:
        """Return up to ``limit`` records from ``start`` on, but at least one; None if there is none."""
        origin = max(start, self._folder)
        misses = 0
        while parts := self._store.ranges(self._folder, start):
            start = parts[0].key
            end = _min_end(_window_end(start, self._bits), parts[0].range_end)
            page = await self._range(KeyRange(start, end), limit, keys_only)
            if page.count > _WIDE_KEYS:
                self._bits = _bits_between(origin, page.kvs[-1].key)
            elif not page.more:
                misses += 1
                self._bits = max(self._bits - 1 - misses // 4, 0)
            if page.kvs:
                return page
            if end == NO_END:
                break
            start = end
        return None

    async def _range(self, keys: KeyRange, limit: int, keys_only: bool) -> rpc_pb2.RangeResponse:
        while True:
            try:
                page = await self._store.client.range(
                    keys, limit=limit, keys_only=keys_only, is_serializable=self._is_serializable
                )
            except KvClientError as error:
                if error.code is not StatusCode.RESOURCE_EXHAUSTED or limit == 1:
                    raise
                limit = max(limit // 16, 1)  # The answer was larger than the client accepts.
            else:
                self._is_serializable = True
                return page


def _number(key: bytes, size: int) -> int:
    return int.from_bytes(key[:size].ljust(size, b"\x00"))


def _bits_between(first: bytes, last: bytes) -> int:
    """Return the bits of the narrowest window that reaches from ``first`` to ``last``."""
    size = min(max(len(first), len(last)), _WINDOW_BYTES)
    return 8 * size - (_number(last, size) - _number(first, size)).bit_length()


def _window_end(start: bytes, bits: int) -> bytes:
    size = -(-bits // 8)
    end = _number(start, size) + (1 << 8 * size - bits)
    return NO_END if end >> 8 * size else end.to_bytes(size)
