"""Parts of a message that stay on disk until the client is ready for them.

A large response may not fit into the memory budget.  So such a part holds only the packed revisions (main and
sub-revision in one integer) of its records.  gRPC needs a message's size first, so ``measure`` looks at all
records before ``read`` returns them.

A *prefetch* is a function that another thread runs to load values into the page cache.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Final

from kvnode.base.steps import Step, Steps
from kvnode.mvcc.errors import CompactedError
from kvnode.mvcc.event_list import EventList
from kvnode.mvcc.records import encode_deletion, encode_event, key_of_record, parse_record, varint
from kvnode.mvcc.revision import MAIN_SHIFT, is_tombstone, key_of, keys_of, versions_of
from kvnode.mvcc.store import Store
from kvnode.mvcc.wire import encode_repeated, repeated_size
from kvnode.storage.engine import PREFETCH_RECORDS, Prefetch
from kvnode.storage.values.references import Record

__all__ = ["BatchReader", "Records", "StoredEvents", "StoredPairs", "is_scattered"]

#: A step of ``measure`` looks up this many records, which takes about a millisecond.
STEP_RECORDS: Final = 100
#: Reading a record takes at least as long as copying this many bytes.
_MIN_RECORD_BYTES: Final = 512
#: Encoded size of the ``type`` field in a delete event.
_TYPE_BYTES: Final = 2
#: Records are scattered if their revisions are further apart than this on average.
_NEAR_REVISIONS: Final = 6


def is_scattered(versions: Sequence[int]) -> bool:
    """Whether these records were written at such different times that each needs its own look-up."""
    return (max(versions) - min(versions)) >> MAIN_SHIFT > _NEAR_REVISIONS * len(versions)


class Records:
    """A snapshot of a store's records.  Later compactions don't affect it until ``close``."""

    def __init__(self, store: Store) -> None:
        self.engine = store.engine
        self._cache = store.cache
        self._view = store.engine.snapshot()

    def close(self) -> None:
        self._view.close()

    def get(self, packed: int, may_wait: bool = True) -> bytes | None:
        """Like ``Store.record``, but return None if the record was compacted before the snapshot."""
        return self._view.get(key_of(packed)) if may_wait else self._view.get_cached(key_of(packed))

    def read(self, packed: int) -> bytes:
        """Return a record; raise ``CompactedError`` if it was compacted before the snapshot."""
        record = self.get(packed)
        if record is None:
            raise CompactedError
        return record

    def prefetch(self, versions: Iterable[int]) -> Prefetch:
        return self._view.plan_prefetch(map(key_of, versions))

    def without_value(self, packed: int) -> bytes:
        """Like ``read``, but strip the value.

        A large value is read only if a compaction has deleted the record since the snapshot.
        """
        pair = parse_record(self.engine.stub(key_of(packed))[0] or self.read(packed))
        pair.ClearField("value")
        return pair.SerializeToString()

    def size(self, packed: int) -> int:
        """Return the size of a record, without reading a large value; 0 if it is not in the snapshot."""
        return self.sizes([packed])[0]

    def sizes(self, versions: Sequence[int]) -> list[int]:
        chunk = list(versions)
        return self._view.sizes(keys_of(chunk), self._known(chunk))

    def records(self, versions: list[int], room_bytes: int, blocking_reads: int) -> list[Record]:
        """Like ``Store.records``; raise ``CompactedError`` if a record is not in the snapshot."""
        records = self._view.get_many(keys_of(versions), room_bytes, blocking_reads, self._known(versions))
        if not all(records):
            raise CompactedError
        return records

    def _known(self, versions: list[int]) -> list[bytes]:
        return [self._cache.live(packed) for packed in versions]


class BatchReader:
    """Reads many records in batches, without waiting for the disk to read large values."""

    def __init__(self) -> None:
        #: If set, the caller should run this prefetch in a thread before the next ``read``.
        self.prefetch: Step = None
        #: The mean size of the last records.  Looking up more records than fit would waste time.
        self.record_bytes = 8 * _MIN_RECORD_BYTES

    def read(
        self, source: Store | Records, versions: Sequence[int], at: int, room_bytes: int
    ) -> list[Record]:
        """Return records from ``at`` on, and stop after the one that takes them above ``room_bytes``."""
        chunk = list(versions[at : at + room_bytes // max(self.record_bytes, _MIN_RECORD_BYTES) + 1])
        # After a prefetch, allow one blocking read.  The kernel may have evicted the value from the page
        # cache again, and the reader must still make progress.
        records = source.records(chunk, room_bytes, 1 if self.prefetch else 0)
        size_bytes = sum(map(len, records))
        if records:
            self.record_bytes = size_bytes // len(records)
        is_cold = len(records) < len(chunk) and size_bytes <= room_bytes
        self.prefetch = source.prefetch(chunk[len(records) :]) if is_cold else None
        return records


class StoredPairs:
    """The pairs of the repeated field with ``tag``.  After ``measure``, ``len`` is their encoded size."""

    def __init__(self, tag: bytes, keys_only: bool = False) -> None:
        self._tag = tag
        self._keys_only = keys_only
        self.versions = versions_of()
        self._size_bytes = 0

    def __len__(self) -> int:
        return self._size_bytes

    def measure(self, records: Records) -> Steps[None]:
        for at in range(0, len(self.versions), STEP_RECORDS):
            chunk = self.versions[at : at + STEP_RECORDS]
            if self._keys_only:
                sizes = [len(records.without_value(packed)) for packed in chunk]
            else:
                sizes = records.sizes(chunk)
            if not all(sizes):
                raise CompactedError
            self._size_bytes += repeated_size(sizes)
            yield None

    def read(self, records: Records, room_bytes: Callable[[], int]) -> Iterator[bytes | Prefetch]:
        """Yield encoded fields in chunks of about ``room_bytes()``, and prefetches."""
        if self._keys_only:
            yield from (
                encode_repeated(self._tag, [records.without_value(packed)]) for packed in self.versions
            )
            return
        batches = BatchReader()
        at = 0
        while at < len(self.versions):
            batch = batches.read(records, self.versions, at, room_bytes())
            at += len(batch)
            fields = encode_repeated(self._tag, batch)
            batch.clear()
            yield fields
            if batches.prefetch:
                yield batches.prefetch


class StoredEvents:
    """The events of a WatchResponse.  After ``measure``, ``len`` is their encoded size.

    Args:
        versions: for each event, the packed revisions of its change and of its previous pair (0 for none).
    """

    def __init__(self, versions: EventList) -> None:
        self._versions = versions
        self._size_bytes = 0

    def __len__(self) -> int:
        return self._size_bytes

    def measure(self, records: Records) -> Steps[None]:
        for count, (packed, previous) in enumerate(self._versions, 1):
            if is_tombstone(packed):
                size_bytes = _TYPE_BYTES + _field_bytes(len(_encode_deleted_pair(records, packed)))
            else:
                size_bytes = _field_bytes(records.size(packed))
            if previous and (previous_bytes := records.size(previous)):
                size_bytes += _field_bytes(previous_bytes)
            self._size_bytes += _field_bytes(size_bytes)
            if count % STEP_RECORDS == 0:
                yield None

    def read(self, records: Records) -> Iterator[bytes | Prefetch]:
        """Yield the events, and prefetches."""
        rest = iter(self._versions)
        while events := list(islice(rest, PREFETCH_RECORDS)):
            for at, (packed, previous) in enumerate(events):
                event = _read_event(records, packed, previous, may_wait=False)
                if not event:
                    versions = chain.from_iterable(events[at:])
                    yield records.prefetch(
                        version for version in versions if version and not is_tombstone(version)
                    )
                yield event or _read_event(records, packed, previous, may_wait=True)


def _read_event(records: Records, packed: int, previous: int, *, may_wait: bool) -> bytes:
    """Return an encoded event, or ``b""`` if it needs a prefetch."""
    pair = _encode_deleted_pair(records, packed) if is_tombstone(packed) else records.get(packed, may_wait)
    if pair is None:
        raise CompactedError
    # As in etcd, an event comes without its previous pair once that is compacted.
    previous_pair = records.get(previous, may_wait) if previous else None
    return b"" if b"" in (pair, previous_pair) else encode_event(pair, previous_pair, is_tombstone(packed))


def _encode_deleted_pair(records: Records, packed: int) -> bytes:
    return encode_deletion(key_of_record(records.read(packed)), packed >> MAIN_SHIFT)


def _field_bytes(size_bytes: int) -> int:
    if not size_bytes:
        raise CompactedError
    return 1 + len(varint(size_bytes)) + size_bytes
