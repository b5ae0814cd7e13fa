"""Reads the small records of a long list with one scan.

Records are stored in order of revision, and a list needs them in another.  Looking each one up takes ten
times as long as passing it in a scan.  So a list that covers much of the store first names the records that
it will need, and collects them in one pass.  This changes no answer: a record that the scan has left out is
looked up as usual.
"""

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final

from kvnode.base.steps import Steps
from kvnode.mvcc.revision import key_of, keys_of
from kvnode.mvcc.view import StoreView
from kvnode.storage.engine import Prefetch
from kvnode.storage.values.references import Record

__all__ = ["MAX_RECORDS", "ScannedRecords"]

#: One scan collects at most this many records, and about this many bytes.  Not ``Final``, for tests.
MAX_RECORDS = 2**18
MAX_BYTES = 64 * 2**20
#: A step sorts or collects about this many records.
_STEP_RECORDS: Final = 1000
#: The memory of a record besides its content.
_ENTRY_BYTES: Final = 90


class ScannedRecords:
    """Has the same reads as a `Store`.  They are faster in the order of ``want``."""

    def __init__(self, view: StoreView) -> None:
        self._view = view
        self._versions: list[int] = []
        self._records: list[bytes] = []
        #: The position of the next record to be read.
        self._next = 0
        self._record_bytes = 0

    @property
    def held_bytes(self) -> int:
        return _ENTRY_BYTES * (len(self._records) - self._next) + self._record_bytes

    def is_worth_a_scan(self, sample: list[int], count: int) -> bool:
        """Whether a scan pays for ``count`` versions that lie in the same part of the store as ``sample``."""
        engine, first, last = self._view.check().engine, key_of(min(sample)), key_of(max(sample))
        # If the sample is dense by itself, reading it is a scan anyway.
        return not engine.is_scannable(first, last, len(sample)) and engine.is_scannable(first, last, count)

    def want(self, versions: list[int]) -> None:
        """Name the next records for ``scan``."""
        self._versions += versions
        self._records += [b""] * len(versions)

    def scan(self) -> Steps[None]:
        versions, records = self._versions, self._records
        # A sample sort, because sorting all versions at once would take too long for a step.
        bounds = sorted(versions[:: _STEP_RECORDS // 4])[::4]
        parts: list[list[int]] = [[] for _ in range(len(bounds) + 1)]
        for at in range(len(versions)):
            parts[bisect_right(bounds, versions[at])].append(at)
            if not (at + 1) % _STEP_RECORDS:
                yield None
        while parts and self._records and self.held_bytes <= MAX_BYTES:
            positions = sorted(parts.pop(), key=versions.__getitem__)
            found = self._view.check().engine.collect(keys_of([versions[at] for at in positions]))
            for index in range(len(found)):
                records[positions[index]] = found[index]
                self._record_bytes += len(found[index])
            yield None

    def clear(self) -> None:
        self._versions, self._records = [], []
        self._next = self._record_bytes = 0

    def records(self, versions: list[int], room_bytes: int, blocking_reads: int) -> list[Record]:
        store, first = self._view.check(), self._next
        if self._versions[first : first + len(versions)] != versions:
            return store.records(versions, room_bytes, blocking_reads)
        known = self._records[first : first + len(versions)]
        found = store.records(versions, room_bytes, blocking_reads, known)
        self._next += len(found)
        self._record_bytes -= sum(map(len, known[: len(found)]))
        self._records[first : self._next] = [b""] * len(found)
        return found

    def prefetch(self, versions: Iterable[int]) -> Prefetch:
        return self._view.check().prefetch(versions)
