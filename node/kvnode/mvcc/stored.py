"""Parts of a message that stay on disk until the client is ready for them.

Such a part has only the packed revisions of its records, 8 bytes each.  gRPC needs a message's size first, so
``measure`` looks at all records before ``read`` returns them.
"""

from array import array
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from kvnode.base.steps import Step, Steps
from kvnode.mvcc.errors import CompactedError
from kvnode.mvcc.records import (
    encode_delete_event,
    encode_deletion,
    encode_put_event,
    key_of_record,
    varint,
)
from kvnode.mvcc.revision import MAIN_SHIFT, is_tombstone, key_of
from kvnode.mvcc.store import Store
from kvnode.mvcc.wire import EVENTS, encode_repeated
from kvnode.storage.engine import Engine
from kvnode.storage.values import LARGE_BYTES

__all__ = ["Batches", "Records", "StoredEvents", "StoredPairs"]

#: A step of ``measure`` looks up this many records, which takes about a millisecond.
STEP_RECORDS: Final = 100
#: Reading a record takes at least as long as copying this many bytes.
_LEAST_RECORD_BYTES: Final = 512


class Records:
    """The records of a store as they are now.  No compaction takes them away until ``close``."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self._view = engine.snapshot()

    def close(self) -> None:
        self._view.close()

    def get(self, packed: int) -> bytes | None:
        return self._view.get(key_of(packed))

    def read(self, packed: int) -> bytes:
        """Return a record; raise ``CompactedError`` if it was gone before."""
        record = self.get(packed)
        if record is None:
            raise CompactedError
        return record

    def size(self, packed: int) -> int:
        """Return the size of a record, without reading a large value; 0 if it was gone before."""
        return self.sizes([packed])[0]

    def sizes(self, versions: Sequence[int]) -> list[int]:
        return self._view.sizes([key_of(packed) for packed in versions])

    def records(self, versions: list[int], room_bytes: int, blocking_reads: int) -> list[bytes]:
        """Like ``Store.records``; raise ``CompactedError`` if one was gone before."""
        records = self._view.get_many([key_of(packed) for packed in versions], room_bytes, blocking_reads)
        if not all(records):
            raise CompactedError
        return records


class Batches:
    """Reads many records in batches, without waiting for the disk to read large values."""

    def __init__(self) -> None:
        #: A call that a thread should make before the next ``read``.
        self.prefetch: Step = None
        #: The mean size of the last records.  Looking up more records than fit would waste time.
        self._record_bytes = LARGE_BYTES

    def read(self, source: Store | Records, versions: Sequence[int], at: int, room_bytes: int) -> list[bytes]:
        """Return records from ``at`` on, and stop after the one that takes them above ``room_bytes``."""
        some = list(versions[at : at + room_bytes // self._record_bytes + 1])
        # The kernel may have dropped the prefetched value again, so the first read may wait for it.
        records = source.records(some, room_bytes, 1 if self.prefetch else 0)
        size_bytes = sum(map(len, records))
        if records:
            self._record_bytes = max(size_bytes // len(records), _LEAST_RECORD_BYTES)
        is_cold = len(records) < len(some) and size_bytes <= room_bytes
        self.prefetch = source.engine.plan_prefetch(map(key_of, some[len(records) :])) if is_cold else None
        return records


class StoredPairs:
    """Pairs in the field with this tag.  After ``measure``, its length is the number of their bytes."""

    def __init__(self, tag: bytes) -> None:
        self._tag = tag
        self.versions = array("q")
        self._size_bytes = 0

    def __len__(self) -> int:
        return self._size_bytes

    def measure(self, records: Records) -> Steps[None]:
        for at in range(0, len(self.versions), STEP_RECORDS):
            self._size_bytes += sum(map(_field_bytes, records.sizes(self.versions[at : at + STEP_RECORDS])))
            yield None

    def read(self, records: Records, room_bytes: Callable[[], int]) -> Iterator[bytes | Callable[[], object]]:
        """Yield fields of about ``room_bytes()`` at a time, and prefetches for a thread."""
        batches, at = Batches(), 0
        while at < len(self.versions):
            batch = batches.read(records, self.versions, at, room_bytes())
            at += len(batch)
            fields = encode_repeated(self._tag, batch)
            batch.clear()
            yield fields
            if batches.prefetch:
                yield batches.prefetch


class StoredEvents:
    """The events of a WatchResponse.  After ``measure``, its length is the number of their bytes.

    Args:
        versions: see ``EventBatch.versions``.
    """

    def __init__(self, versions: Sequence[int]) -> None:
        self._versions = versions
        self._size_bytes = 0

    def __len__(self) -> int:
        return self._size_bytes

    def measure(self, records: Records) -> Steps[None]:
        for count, (packed, previous) in enumerate(self._events(), 1):
            if is_tombstone(packed):
                size_bytes = len(encode_delete_event(_deletion(records, packed), None))
            else:
                size_bytes = _field_bytes(records.size(packed))
            if previous and (previous_bytes := records.size(previous)):
                size_bytes += _field_bytes(previous_bytes)
            self._size_bytes += _field_bytes(size_bytes)
            if count % STEP_RECORDS == 0:
                yield None

    def read(self, records: Records) -> Iterator[bytes]:
        for packed, previous in self._events():
            yield encode_repeated(EVENTS, [_event(records, packed, previous)])

    def _events(self) -> Iterator[tuple[int, int]]:
        numbers = iter(self._versions)
        return zip(numbers, numbers, strict=True)


def _event(records: Records, packed: int, previous: int) -> bytes:
    # As in etcd, an event comes without its previous pair once that is compacted.
    before = records.get(previous) if previous else None
    if is_tombstone(packed):
        return encode_delete_event(_deletion(records, packed), before)
    return encode_put_event(records.read(packed), before)


def _deletion(records: Records, packed: int) -> bytes:
    return encode_deletion(key_of_record(records.read(packed)), packed >> MAIN_SHIFT)


def _field_bytes(size_bytes: int) -> int:
    if not size_bytes:
        raise CompactedError
    return 1 + len(varint(size_bytes)) + size_bytes
