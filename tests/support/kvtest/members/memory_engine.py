"""An engine that keeps everything in memory, and can lose writes as a disk can.

It is made for tests and the deterministic simulation.  ``crash`` goes back to the last synced state, or to a
later one that a given function chooses.  ``faults`` makes the next writes fail.  The class uses no clock,
random numbers or threads.
"""

import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kvnode.base.steps import Step, Steps
from kvnode.storage.errors import StorageClosedError, StorageError, StorageFullError
from kvnode.storage.values.references import Record
from sortedcontainers import SortedDict

__all__ = ["Faults", "MemoryBatch", "MemoryEngine", "MemorySnapshot"]

_DELETED: Final = None


class _Stop(bytes):
    """Used in place of a value: the end of a deleted range."""

    __slots__ = ()


_Operation = tuple[bytes, bytes | None]


class MemoryBatch:
    """A list of operations in order."""

    __slots__ = ("operations",)

    def __init__(self) -> None:
        self.operations: list[_Operation] = []

    def put(self, key: bytes, value: bytes, more: bytes = b"", /) -> None:
        # Copy, because the owner of a bytearray or memoryview may change it later.
        self.operations.append((bytes(key), bytes(value) + more))

    def expect_value(self, at: int, /) -> None:
        pass

    def begin_entry(self, index: int, data: bytes, /) -> None:
        """Do nothing: all values are kept here."""

    def put_value(self, key: bytes, record: bytes, value: bytes, at: int, /) -> bytes:
        if record[at : at + len(value)] != value:
            raise ValueError(f"the record has another value at {at}")
        self.put(key, record)
        return record

    def delete(self, key: bytes, /) -> None:
        self.operations.append((bytes(key), _DELETED))

    def delete_record(self, key: bytes, revision: int, stub_bytes: int, size: int, /) -> None:
        self.delete(key)

    def delete_range(self, start: bytes, stop: bytes, /) -> None:
        self.operations.append((bytes(start), _Stop(stop)))

    def encode(self) -> None:
        """Do nothing: there is nothing to encode."""

    def __len__(self) -> int:
        return len(self.operations)


class Faults:
    """Faults to inject: a test sets them, and the engine applies them."""

    __slots__ = ("fail_syncs", "fail_writes", "is_full")

    def __init__(self) -> None:
        #: Number of synced writes (or ``sync`` calls) that will fail next.  The batch of such a write may or
        #: may not survive a crash.
        self.fail_syncs = 0
        #: Number of writes of any kind that will fail next, before anything is written.
        self.fail_writes = 0
        #: While True, every write raises StorageFullError.
        self.is_full = False


class _Version:
    """The sorted data, and the number of readers that need them unchanged."""

    __slots__ = ("data", "readers")

    def __init__(self, data: "SortedDict[bytes, bytes]") -> None:
        self.data = data
        self.readers = 0


class _View:
    """The reads of the engine and its snapshots."""

    __slots__ = ("_is_closed", "_version", "path")

    def __init__(self, path: str, version: _Version) -> None:
        self.path = path
        self._version = version
        self._is_closed = False

    def get(self, key: bytes, /) -> bytes | None:
        self._check_open()
        return self._version.data.get(key)

    def is_cached(self, key: bytes) -> bool:
        """Whether a record needs no prefetch."""
        return True

    def get_cached(self, key: bytes, /) -> bytes | None:
        record = self.get(key)
        return record if record is None or self.is_cached(key) else b""

    def get_many(
        self, keys: list[bytes], room_bytes: int, blocking_reads: int, known: list[bytes] | None = None
    ) -> list[Record]:
        """Treat some records as if the kernel never kept them, so that all tests of lists meet that case."""
        records: list[Record] = []
        for key in keys:
            if room_bytes < 0 or (len(records) >= blocking_reads and zlib.crc32(key) % 16 == 0):
                break
            records.append(self.get(key) or b"")
            room_bytes -= len(records[-1])
        return records

    def plan_prefetch(self, keys: Iterable[bytes]) -> Step:
        return lambda: None

    def sizes(self, keys: list[bytes], known: list[bytes] | None = None) -> list[int]:
        return [len(self.get(key) or b"") for key in keys]

    def iterate(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        include_value: bool = True,
    ) -> Iterator[tuple[bytes, bytes]]:
        self._check_open()
        version = self._version
        data = version.data
        version.readers += 1
        try:
            for key in data.irange(start, stop, inclusive=(True, False), reverse=reverse):
                yield key, data[key] if include_value else b""
        finally:
            version.readers -= 1

    def _check_open(self) -> None:
        if self._is_closed:
            raise StorageClosedError(self.path, "closed")


class MemorySnapshot(_View):
    """The data at one moment."""

    __slots__ = ()

    def __init__(self, path: str, version: _Version) -> None:
        super().__init__(path, version)
        version.readers += 1

    def stored_from(self, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self.iterate(start)

    def iterate_with_placeholders(self) -> Iterator[tuple[bytes, bytes]]:
        return self.iterate()

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._version.readers -= 1


class MemoryEngine(_View):
    """A sorted dictionary with the engine protocol.

    Args:
        path: A name for error messages.
    """

    __slots__ = ("_durable", "_failure", "_unsynced", "faults")

    def __init__(self, path: str = "memory") -> None:
        super().__init__(path, _Version(SortedDict()))
        self.faults = Faults()
        self._durable: dict[bytes, bytes] = {}
        #: Batches written since the last sync, oldest first.
        self._unsynced: list[list[_Operation]] = []
        self._failure: str | None = None

    def batch(self) -> MemoryBatch:
        return MemoryBatch()

    def write(self, batch: object, *, sync: bool = False) -> None:
        self._check_writable()
        if not isinstance(batch, MemoryBatch):
            raise TypeError(f"a batch of another engine: {type(batch).__name__}")
        if self.faults.is_full:
            self._failure = "no space"
            raise StorageFullError(self.path, "no space left")
        if self.faults.fail_writes > 0:
            self.faults.fail_writes -= 1
            self._failure = "a write failed"
            raise StorageError(self.path, "write failed (injected)")
        if self._version.readers:
            self._version = _Version(self._version.data.copy())
        data = self._version.data
        operations: list[_Operation] = []
        for key, value in batch.operations:
            if isinstance(value, _Stop):
                gone = list(data.irange(key, value, inclusive=(True, False)))
                operations += [(each, _DELETED) for each in gone]
                for each in gone:
                    del data[each]
                continue
            operations.append((key, value))
            if value is None:
                data.pop(key, None)
            else:
                data[key] = value
        self._unsynced.append(operations)
        self._written(operations)
        if sync:
            self.sync()

    def load(self, records: list[tuple[bytes, bytes]]) -> None:
        batch = self.batch()
        for key, record in records:
            batch.put(key, record)
        self.write(batch)

    def sync(self) -> None:
        self._check_writable()
        if self.faults.fail_syncs > 0:
            self.faults.fail_syncs -= 1
            self._failure = "a sync failed"
            raise StorageError(self.path, "sync failed (injected)")
        self._keep(len(self._unsynced))

    def snapshot(self) -> MemorySnapshot:
        self._check_open()
        return MemorySnapshot(self.path, self._version)

    @property
    def moved_revision(self) -> int:
        return 0

    def with_value(self, reference: bytes, may_wait: bool) -> bytes:
        raise ValueError("this engine has made no references")

    def scan(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes] | Step]:
        for key, record in self.iterate(start, stop):
            if not self.is_cached(key):
                yield self.plan_prefetch([key])
            yield key, record

    def stubs(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes, int]]:
        return ((key, record, len(record)) for key, record in self.iterate(start, stop))

    def stub(self, key: bytes) -> tuple[bytes, int]:
        record = self.get(key) or b""
        return record, len(record)

    def stubs_at(self, keys: list[bytes]) -> list[tuple[bytes, int]]:
        return [self.stub(key) for key in keys]

    def warm_cache(self, room_bytes: int) -> Steps[None]:
        yield from ()

    def unmap_idle(self) -> Steps[None]:
        yield from ()

    def write_sync_marker(self) -> None:
        pass

    def free_space(self, *, values_only: bool = False, last_revision: int = 0) -> Steps[bool]:
        yield from ()
        return False

    def has_old_readers(self) -> bool:
        return False

    def compact_range(self, start: bytes | None = None, stop: bytes | None = None) -> None:
        self._check_open()

    def approximate_size_bytes(self) -> int:
        self._check_open()
        return sum(len(key) + len(value) for key, value in self._version.data.items())

    def is_behind(self) -> bool:
        return False

    def close(self) -> None:
        self._is_closed = True

    @property
    def unsynced_batches(self) -> int:
        """Number of batches that a crash may lose."""
        return len(self._unsynced)

    def crash(self, surviving: Callable[[int], int] | None = None) -> None:
        """Lose unsynced writes and open again, as after a power failure and a restart.

        Args:
            surviving: Gets the number of unsynced batches, and returns how many of the oldest ones the disk
                kept anyway.  By default, it kept none.
        """
        count = len(self._unsynced)
        kept = 0 if surviving is None else surviving(count)
        if not 0 <= kept <= count:
            raise ValueError(f"surviving must return 0..{count}, got {kept}")
        self._keep(kept)
        self._unsynced.clear()
        self._version = _Version(SortedDict(self._durable))
        self._is_closed = False
        self._failure = None
        self.faults = Faults()

    def restart(self) -> None:
        """Open again with every write kept, as if only the process had been killed."""
        self.crash(lambda count: count)

    def _written(self, operations: list[_Operation]) -> None:
        """Called after each write, with its operations; does nothing unless a subclass overrides it."""

    def _keep(self, count: int) -> None:
        """Make the oldest ``count`` unsynced batches durable."""
        durable = self._durable
        for operations in self._unsynced[:count]:
            for key, value in operations:
                if value is None:
                    durable.pop(key, None)
                else:
                    durable[key] = value
        del self._unsynced[:count]

    def _check_writable(self) -> None:
        self._check_open()
        if self._failure is not None:
            raise StorageClosedError(self.path, f"refuses to write: {self._failure} before")
