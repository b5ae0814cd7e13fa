"""HashKV: a hash over all revisions up to a given one, equal on members with the same data.

It is the CRC-32C over the records in order of revision, in etcd's layout of their keys (``main _ sub``,
followed by ``t`` for a deletion), so that equal histories give the same number as in etcd.  Compacted records
are left out even if they still exist, because members delete them at their own pace.
"""

from itertools import chain, islice
from typing import Final

import google_crc32c

from kvnode.mvcc.errors import CompactedError
from kvnode.mvcc.records import key_of_record
from kvnode.mvcc.revision import MAIN_SHIFT, parse_key
from kvnode.mvcc.store import Store
from kvnode.mvcc.view import View
from kvnode.storage.engine import ReadView
from kvnode.storage.keyspace import REVISION_PREFIX, is_seal_key, revision_key

__all__ = ["RevisionHash", "StateHash"]

#: etcd hashes the name of its bucket first.
_SEED: Final = b"key"
#: Hashing this many bytes costs as much as another record.  If only records counted, a step over large values
#: would take seconds.
_RECORD_BYTES: Final = 1000


class RevisionHash:
    """Computes the hash in steps: call ``step`` until it returns False, then read ``value``.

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
        self.revision = View(store).choose(revision)
        #: Hashes of two members are comparable only if this is equal too.
        self.compact_revision = store.compact_revision
        #: The CRC-32C so far.
        self.value: int = google_crc32c.value(_SEED)
        stop = revision_key(self.revision + 1, 0)
        records = store.engine.iterate(REVISION_PREFIX, stop)
        # The iterator keeps the records only once it has begun, and the first step may be much later.
        self._records = chain(list(islice(records, 1)), records)

    def step(self, limit: int) -> bool:
        """Hash the next ``limit`` records.  Return whether more remain.

        Raises:
            CompactedError: the store has been compacted above ``revision`` since the last step.
        """
        # The index knows what is readable at `revision` only until that is compacted.
        if self._store.compact_revision > self.revision:
            raise CompactedError
        at = self._store.index.at
        compacted = (self.compact_revision + 1) << MAIN_SHIFT
        parts: list[bytes] = []
        for db_key, record in self._records:
            if is_seal_key(db_key):
                limit -= 1
                continue
            packed = parse_key(db_key)
            # Up to the compact revision, only versions that are live at `revision` count.
            if packed >= compacted or at(key_of_record(record), self.revision) == packed:
                parts += (db_key[1:9], b"_", db_key[9:], record)
            limit -= 1 + len(record) // _RECORD_BYTES
            if limit <= 0:
                break
        else:
            self.value = google_crc32c.extend(self.value, b"".join(parts))
            return False
        self.value = google_crc32c.extend(self.value, b"".join(parts))
        return True

    def finish(self) -> int:
        """Hash all remaining records.  Return the hash."""
        while self.step(4096):
            pass
        return self.value


class StateHash:
    """Computes a hash over a whole state database, in steps like ``RevisionHash``.

    It shows whether one member's data has changed.  Hashes of different members differ, because each member
    applies entries in batches of its own and deletes compacted records at its own pace.
    """

    def __init__(self, engine: ReadView) -> None:
        #: The CRC-32C so far.
        self.value: int = google_crc32c.value(b"")
        self._records = engine.iterate(b"", None)

    def step(self, limit: int) -> bool:
        """Hash the next ``limit`` records.  Return whether more remain."""
        parts: list[bytes] = []
        for key, value in self._records:
            parts += (key, value)
            limit -= 1 + len(value) // _RECORD_BYTES
            if limit <= 0:
                break
        self.value = google_crc32c.extend(self.value, b"".join(parts))
        return limit <= 0
