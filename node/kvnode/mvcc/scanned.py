"""Reads the small records of a long list with one scan.

Records are stored in order of revision, and a list needs them in another.  Looking each one up takes ten
times as long as passing it in a scan.  So a list that covers much of the store first names the records that
it will need, and collects them in one pass.  This changes no answer: a record that the scan has left out is
looked up as usual.

Sorting the records by revision and back again would take longer than the scan: nearly every access would miss
the CPU's caches.  So the records are only divided into *parts* by revision.  A part is small enough for the
caches, and keeps its records in the list's order, joined into one string.
"""

from collections.abc import Iterable
from typing import Final

from kvnode.base.steps import Steps
from kvnode.mvcc.revision import Versions, key_of, keys_of, versions_of
from kvnode.mvcc.view import StoreView
from kvnode.storage.engine import Prefetch
from kvnode.storage.values.references import Record

__all__ = ["MAX_RECORDS", "ScannedRecords"]

#: One scan collects at most this many records, and about this many bytes.  Not ``Final``, for tests.
MAX_RECORDS = 2**18
MAX_BYTES = 64 * 2**20
#: A part has about this many records.  A step handles as many.
_PART_RECORDS: Final = 1000
#: The bounds of the parts come from a sample with this many records of each.
_SAMPLES_PER_PART: Final = 4
#: The memory of a record besides its content.
_ENTRY_BYTES: Final = 50


class _Part:
    def __init__(self) -> None:
        #: The versions that are yet to be collected.
        self.versions: list[int] = []
        self._joined = b""
        #: The sizes of the records that are yet to be taken, from last to first.
        self._sizes: list[int] = []
        self._offset = 0

    def fill(self, records: list[bytes]) -> int:
        """Keep the records of ``versions``, or none.  Return their size."""
        self.versions = []
        self._joined = b"".join(records)
        self._sizes = [len(record) for record in reversed(records)]
        return len(self._joined)

    def take(self) -> bytes:
        """Return the next record, or ``b""`` if it wasn't collected."""
        start = self._offset
        if self._sizes:
            self._offset += self._sizes.pop()
        return self._joined[start : self._offset]


class ScannedRecords:
    """Has the same reads as a `Store`.  They are faster in the order that ``scan`` was given."""

    def __init__(self, view: StoreView) -> None:
        self._view = view
        self._versions = versions_of()
        #: The part of each version.
        self._parts: list[_Part] = []
        #: The position of the next record to be read, and those from there on that have left their parts.
        self._next = 0
        self._taken: list[bytes] = []
        self.held_bytes = 0

    def is_worth_a_scan(self, sample: list[int], count: int) -> bool:
        """Whether a scan pays for ``count`` versions that lie in the same part of the store as ``sample``."""
        engine, first, last = self._view.check().engine, key_of(min(sample)), key_of(max(sample))
        # If the sample is dense by itself, reading it is a scan anyway.
        return not engine.is_scannable(first, last, len(sample)) and engine.is_scannable(first, last, count)

    def scan(self, versions: Versions) -> Steps[None]:
        """Collect the records of the next reads.  It ends early after ``clear``."""
        self._versions = versions
        bounds = sorted(versions[:: _PART_RECORDS // _SAMPLES_PER_PART])[::_SAMPLES_PER_PART]
        parts = [_Part() for _ in range(len(bounds) + 1)]
        while len(self._parts) < len(self._versions):
            self._divide(list(versions[len(self._parts) : len(self._parts) + _PART_RECORDS]), bounds, parts)
            yield None
        while parts and self._versions and self.held_bytes <= MAX_BYTES:
            part = parts.pop()
            self.held_bytes += part.fill(self._view.check().engine.collect(keys_of(part.versions)))
            yield None

    def _divide(self, versions: list[int], bounds: list[int], parts: list[_Part]) -> None:
        for packed in versions:
            low, high = 0, len(bounds)
            while low < high:  # compiled, this is faster than ``bisect``
                middle = (low + high) // 2
                if packed < bounds[middle]:
                    high = middle
                else:
                    low = middle + 1
            parts[low].versions.append(packed)
            self._parts.append(parts[low])
        self.held_bytes += _ENTRY_BYTES * len(versions)

    def clear(self) -> None:
        self._versions, self._parts, self._taken = versions_of(), [], []
        self._next = self.held_bytes = 0

    def records(self, versions: list[int], room_bytes: int, blocking_reads: int) -> list[Record]:
        store, end = self._view.check(), self._next + len(versions)
        if list(self._versions[self._next : end]) != versions:
            return store.records(versions, room_bytes, blocking_reads)
        self._taken += [part.take() for part in self._parts[self._next + len(self._taken) : end]]
        found = store.records(versions, room_bytes, blocking_reads, self._taken[: len(versions)])
        self._next += len(found)
        del self._taken[: len(found)]
        return found

    def prefetch(self, versions: Iterable[int]) -> Prefetch:
        return self._view.check().prefetch(versions)
