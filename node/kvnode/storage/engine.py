"""The interfaces of the ordered key-value engines that store everything durable.

There are only protocols here.  So the pure layers don't depend on LevelDB, and the simulation can pass them
an engine in memory.  Keys and values are bytes; keys are in bytewise order.

Large values are kept in files outside the database (``values``).  Their records are stored with a *reference*
in place of the value.  A record's *stub* is the record without such a value.

Durability: when ``write`` returns, readers in this process see the write, and it survives if the process is
killed.  It survives a power failure once it was made with ``sync=True``, or once a later synced write or call
of ``sync`` has returned.  A batch is applied as a whole or not at all.

Threads: one thread may call ``write`` and ``sync`` while others read.

The event loop should not block on the disk, so it first tries to read a large value from the page cache only.
After a cache miss, a thread runs a *prefetch*, which loads that value and the following values into the
cache.  The loop then retries the missed value with a blocking read.  This guarantees progress even if the
kernel has already evicted the value again.

A *list* is a range request over many keys, like a LIST in Kubernetes.
"""

from collections.abc import Iterable, Iterator
from typing import Protocol

from kvnode.base.steps import Steps
from kvnode.storage.values.references import Record
from kvnode.storage.values.types import PREFETCH_RECORDS, Prefetch

__all__ = [
    "PREFETCH_RECORDS",
    "Engine",
    "LogBatch",
    "LogEngine",
    "Prefetch",
    "ReadView",
    "Snapshot",
    "WriteBatch",
]


class WriteBatch(Protocol):
    """Puts and deletes that take effect together; the last operation on a key wins."""

    def put(self, key: bytes, value: bytes, /) -> None:
        """Set ``key``."""

    def begin_entry(self, index: int, data: bytes, /) -> None:
        """Announce that the next values may be slices of ``data``, the payload of a log entry on disk."""

    def expect_value(self, at: int, /) -> None:
        """Give the probable offset of the next value in the entry's data, which saves a search."""

    def put_value(self, key: bytes, record: bytes, value: bytes, at: int, /) -> bytes:
        """Like ``put``, for the record of a revision with a large value at offset ``at``.

        If the log has the value, the engine need not write it again.  Returns what it will store.
        """

    def delete(self, key: bytes, /) -> None:
        """Remove ``key``, if it exists."""

    def delete_record(self, key: bytes, revision: int, stub_bytes: int, size: int, /) -> None:
        """Like ``delete``, for a record of ``revision`` whose space ``Engine.free_space`` should free.

        ``stub_bytes`` and ``size`` are the stub's length and the full size from ``Engine.stub``.
        """

    def __len__(self) -> int:
        """The number of operations in the batch."""


class ReadView(Protocol):
    """Readable data: an engine as it is now, or a snapshot of one."""

    def get(self, key: bytes, /) -> bytes | None:
        """Return the value of ``key``, or None.

        Raises:
            StorageCorruptError: The stored bytes fail their checksum.
        """

    def iterate(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        include_value: bool = True,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield pairs with ``start <= key < stop`` in key order, or backwards.

        The iterator shows the data as of its first ``next``; later writes don't affect it.  With
        ``include_value=False``, values are ``b""`` and are not read.

        Raises:
            StorageCorruptError: The stored bytes fail their checksum.  Damaged data are never skipped.
        """


class RevisionsView(ReadView, Protocol):
    """Reads the records of revisions without waiting for large values."""

    def get_cached(self, key: bytes, /) -> bytes | None:
        """Like ``get``, but return ``b""`` if the kernel has not cached the record's large value."""

    def get_many(
        self, keys: list[bytes], room_bytes: int, blocking_reads: int, known: list[bytes] | None = None
    ) -> list[Record]:
        """Return the records for a leading part of ``keys``, in order; ``b""`` for a missing record.

        Stops after the record that takes the total above ``room_bytes``.  Only the first ``blocking_reads``
        records may block on the disk.  After those, the result ends before the first record whose large value
        is not in the page cache.

        A caller that has records in their stored form passes them as ``known``, with ``b""`` for the others.
        That saves the database look-ups.  A reference whose value has moved is ignored.
        """

    def plan_prefetch(self, keys: Iterable[bytes]) -> Prefetch:
        """Return a prefetch for the large values of the first keys."""

    def sizes(self, keys: list[bytes], known: list[bytes] | None = None) -> list[int]:
        """Return the sizes of these revisions' records without reading large values; 0 for a missing one."""


class Snapshot(RevisionsView, Protocol):
    """The data at one moment.  While it is open, overwritten data keep using disk space."""

    def stored_from(self, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records from a key on, with references in place of large values."""

    def iterate_with_placeholders(self) -> Iterator[tuple[bytes, bytes]]:
        """Like ``iterate``, but a record with a large value may be replaced by as many zero bytes."""

    def close(self) -> None:
        """Release the snapshot; reading it afterwards raises StorageClosedError.  Idempotent."""


class Engine(RevisionsView, Protocol):
    """An open database."""

    @property
    def moved_revision(self) -> int:
        """The highest revision whose value ``free_space`` has moved from its file into the database."""

    def has_moved(self, reference: bytes) -> bool:
        """Whether a reference from ``put_value`` may be stale, because ``free_space`` has moved its value."""

    def with_value(self, reference: bytes, may_wait: bool) -> bytes:
        """Resolve a reference from ``put_value``: like ``get`` if it ``may_wait``, else ``get_cached``."""

    def scan(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes] | Prefetch]:
        """Like ``iterate``, but yield a prefetch before a pair whose large value is not cached."""

    def batch(self) -> WriteBatch:
        """Return an empty batch, to be written once, and only by this engine."""

    def write(self, batch: WriteBatch, *, sync: bool = False) -> None:
        """Apply ``batch``; with ``sync``, it is on stable storage when this returns.

        Raises:
            StorageFullError: No space; no part of the batch counts as written.
            StorageClosedError: An earlier write failed, or the engine is closed.
        """

    def load(self, records: list[tuple[bytes, bytes]]) -> None:
        """Write the next records of a snapshot to a new database.  Raises as ``write``."""

    def sync(self) -> None:
        """Bring every earlier write to stable storage."""

    def snapshot(self) -> Snapshot:
        """Return a view of the current data."""

    def stubs(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes, int]]:
        """Like ``iterate``, but yield (key, stub, size of the full record).

        At startup, everything written since the last ``sync`` is read this way.
        """

    def stub(self, key: bytes) -> tuple[bytes, int]:
        """Return a record's stub and its full size; ``(b"", 0)`` if there is no such record."""

    def stubs_at(self, keys: list[bytes]) -> list[tuple[bytes, int]]:
        """Return the ``stub`` of records that are about to be deleted.

        Sorted keys are the fastest.  A key without a record can take long.
        """

    def warm_cache(self, room_bytes: int) -> Steps[None]:
        """Read up to this much into the kernel's cache: first the records, then the newest large values."""

    def unmap_idle(self) -> Steps[None]:
        """Unmap the files that lists have mapped and no longer need.  Call this every few seconds."""

    def free_space(self, *, values_only: bool = False, last_revision: int = 0) -> Steps[bool]:
        """Give the space of some deleted records back, in steps.  Return whether there were any.

        ``values_only`` is for a defragmentation: free only large values, which ``compact_range`` doesn't, and
        do so whatever it costs.  Files that were begun after ``last_revision``, if given, are left alone.
        """

    def has_old_readers(self) -> bool:
        """Return whether a scan or snapshot began before the last deletion, and so may keep its space."""

    def compact_range(self, start: bytes | None = None, stop: bytes | None = None) -> None:
        """Rewrite a key range without its deleted and overwritten records.  Takes long, but blocks nobody.

        Raises:
            StorageFullError: The disk has too little room for that.  The engine stays usable.
        """

    def approximate_size_bytes(self) -> int:
        """Return the bytes on disk, including deleted records that are still there."""

    def is_behind(self) -> bool:
        """Return whether background work is so far behind that the next writes may have to wait for it.

        This looks at files, so don't call it for every write.
        """

    def close(self) -> None:
        """Release the database.  Idempotent."""


class LogBatch(Protocol):
    """Like ``WriteBatch``, for the Raft log, which grows at one end and deletes ranges."""

    def put(self, key: bytes, value: bytes, more: bytes = b"", /) -> None:
        """Set ``key`` to ``value`` followed by ``more``."""

    def delete_range(self, start: bytes, stop: bytes, /) -> None:
        """Remove all keys with ``start <= key < stop``."""

    def encode(self) -> None:
        """Do all the work of a write that needs no disk; no operation may follow."""


class LogEngine(ReadView, Protocol):
    """Stores the Raft log.

    If a power failure loses a write, it also loses all later ones.
    """

    def batch(self) -> LogBatch:
        """Return an empty batch, to be written once, and only by this engine."""

    def write(self, batch: LogBatch, *, sync: bool = False) -> None:
        """See ``Engine``."""

    def write_sync_marker(self) -> None:
        """Record for recovery that all synced writes so far are complete.  This never fails."""

    def close(self) -> None:
        """Release the database.  Idempotent."""
