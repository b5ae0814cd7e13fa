"""HashKV: a hash over all revisions up to a given one, equal on members with the same data.

It is the CRC-32C over the records in order of revision, in etcd's layout of their keys (``main _ sub``,
followed by ``t`` for a deletion), so that equal histories give the same number as in etcd.  Compacted records
are left out even if they still exist, because members delete them at their own pace.
"""

from collections.abc import Callable, Iterable
from itertools import chain, islice
from typing import Final

import google_crc32c

from kvnode.base.steps import RECORDS_PER_STEP, Step, Steps, StepTimer, finish
from kvnode.mvcc.errors import CompactedError
from kvnode.mvcc.records import key_of_record
from kvnode.mvcc.revision import parse_key
from kvnode.mvcc.store import Store
from kvnode.mvcc.view import StoreView
from kvnode.storage.engine import Prefetch
from kvnode.storage.keyspace import REVISION_PREFIX, is_seal_key, revision_key

__all__ = ["RevisionHash", "hash_state"]

#: etcd hashes the name of its bucket first.
_SEED: Final = b"key"
#: Hashing this many bytes costs as much as another record.  If only records counted, a step over large values
#: would take seconds.
_RECORD_BYTES: Final = 1000


class RevisionHash:
    """Computes the hash in ``steps``.

    It covers the records as of its creation.  Later writes and compactions don't change the result.

    Args:
        store: the store to hash.
        revision: the last revision to include; 0 or less for the current one.

    Raises:
        CompactedError: ``revision`` is below the compact revision.
        FutureRevisionError: it is above the current revision.
    """

    def __init__(self, store: Store, revision: int = 0) -> None:
        self._store = store
        #: The last revision included.
        self.revision = StoreView(store).choose(revision)
        #: Hashes of two members are comparable only if this is equal too.
        self.compact_revision = store.compact_revision
        self._first_uncompacted = revision_key(self.compact_revision + 1, 0)
        stop = revision_key(self.revision + 1, 0)
        records = store.engine.scan(REVISION_PREFIX, stop)
        # Read one record now: the iterator pins its snapshot only once it has started, and the first step may
        # run much later.
        self._records = chain(list(islice(records, 1)), records)

    def steps(self, step_records: int = RECORDS_PER_STEP) -> Steps[int]:
        """Return the hash.

        Raises:
            CompactedError: the store has been compacted above ``revision`` meanwhile.
        """
        return _hash(self._store, self._records, self._hashed_key, _SEED, step_records)

    def finish(self) -> int:
        """Return the hash without a pause."""
        return finish(self.steps())

    def _hashed_key(self, db_key: bytes, record: bytes) -> bytes:
        """Return a record's key in etcd's layout, or an empty key if the record isn't part of the hash."""
        # The check below asks the index which version was live at ``revision``.  The index can't tell that
        # any more once a compaction has passed ``revision``.
        if self._store.compact_revision > self.revision:
            raise CompactedError
        if is_seal_key(db_key):
            return b""
        # Up to the compact revision, only versions that are live at `revision` count.
        if db_key >= self._first_uncompacted or (
            self._store.index.at(key_of_record(record), self.revision) == parse_key(db_key)
        ):
            return b"%b_%b" % (db_key[1:9], db_key[9:])
        return b""


def hash_state(store: Store) -> Steps[int]:
    """Return a hash over a whole state database.

    It shows whether one member's data has changed.  Hashes of different members differ, because each member
    batches entries differently and deletes compacted records at its own pace.
    """
    return _hash(store, store.engine.scan(b"", None), lambda key, _: key, b"", RECORDS_PER_STEP)


def _hash(
    store: Store,
    records: Iterable[tuple[bytes, bytes] | Prefetch],
    hashed_key: Callable[[bytes, bytes], bytes],
    seed: bytes,
    step_records: int,
) -> Steps[int]:
    """Hash each record, preceded by its ``hashed_key``.  Skip records for which that key is empty."""
    value: int = google_crc32c.value(seed)
    timer = StepTimer(store.operations.clock)
    work = 0
    parts: list[bytes] = []
    for item in records:
        step: Step = None
        if isinstance(item, tuple):
            record: bytes = item[1]
            if key := hashed_key(item[0], record):
                parts.append(key)
                parts.append(record)
            work += 1 + len(record) // _RECORD_BYTES
            if work < step_records and not timer.is_over():
                continue
        else:  # a disk read, which a thread should make
            step = item
        value = google_crc32c.extend(value, b"".join(parts))
        work, parts = 0, []
        yield from timer.pause(step)
    return int(google_crc32c.extend(value, b"".join(parts)))
