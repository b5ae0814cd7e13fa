"""Caches recent records, so that updates of hot keys, their events and reads need no look-up in LevelDB.

A record is the serialized ``KeyValue`` of one put or deletion.  The cache finds it by its *packed* revision:
main and sub-revision in one integer.  There are two queues, and each evicts its oldest records first:

- The latest record of each *busy* key, which is a key that was updated lately.  The next update takes it for
  the event's ``prev_kv``, and passes its size to the journal, a list of changes for the next compaction.
- Other records: records that were read, and those of new keys that ``current`` doesn't have whole.

Behind these queues, ``current`` has the records of the live keys that aren't busy.

Large values are kept in files outside LevelDB, so the *stored* form of their records has a reference in place
of the value, and begins with a zero byte.  The cache has either form.  A reference takes little memory, and
still saves the look-up.

No answer, event, hash or stored byte depends on what is cached.
"""

from collections.abc import Collection
from itertools import islice
from typing import Final, TypeAlias

from kvnode.base.dictionaries import shrink_if_sparse
from kvnode.mvcc.current_records import CurrentRecords
from kvnode.mvcc.journal import NEW_KEY, Journal, pack_sizes
from kvnode.mvcc.revision import dict_key_of
from kvnode.storage.values.references import stub_size

__all__ = ["MAX_BYTES", "RecordCache"]

#: The upper limit for the cache and its journal.  The Leases of 5,000 Kubernetes nodes take 7 MiB.
MAX_BYTES: Final = 16 * 2**20
#: Smaller records are cached with their value.  Larger ones are cached in their stored form, unless their key
#: is written very often.
_SMALL_BYTES: Final = 2048
#: The memory overhead of a busy key, and of any other record, right after their dictionary was resized.
_BUSY_OVERHEAD_BYTES: Final = 400
_OTHER_OVERHEAD_BYTES: Final = 170
#: A key is idle once this many times ``limit_bytes`` has passed through the cache since its last update.
_IDLE_FACTOR: Final = 16
#: Evict up to this many records at once, because finding a dictionary's first item is slow after deletions.
_EVICTION_BATCH: Final = 256

#: A record's key in the dictionaries.  With ``int``, compiled code would make a new object for each look-up.
_CacheKey: TypeAlias = object


class BusyKey:
    """A key, and its latest record."""

    __slots__ = ("cached", "key", "packed", "sizes", "stored", "written_at")

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.packed = 0
        self.cached = self.stored = b""
        #: The record's sizes with and without a large value, from ``pack_sizes``.
        self.sizes = 0
        #: ``RecordCache._clock_bytes`` at its last write.
        self.written_at = 0

    @property
    def memory_bytes(self) -> int:
        reference_bytes = 0 if len(self.stored) == len(self.cached) else len(self.stored)
        return _BUSY_OVERHEAD_BYTES + len(self.key) + len(self.cached) + reference_bytes


class RecordCache:
    """The record cache of one store.

    Only ``trim`` evicts.  While a write batch is open, the cache has the only readable copy of its records.
    """

    def __init__(self) -> None:
        self.journal = Journal()
        #: It has its own limit, and may lose records at any time.
        self.current = CurrentRecords()
        self.limit_bytes = 0
        #: The two queues, oldest first.  A busy key is filed under the revision of its latest record.
        self._busy_keys: dict[_CacheKey, BusyKey] = {}
        self._other_records: dict[_CacheKey, bytes] = {}
        self._busy_bytes = self._other_bytes = 0
        #: Records that have left the queues, or never entered them, during the open batch.  It may read them.
        self._batch_records: dict[_CacheKey, bytes] = {}
        #: The size of all records that were ever written or read.  It serves as a clock.
        self._clock_bytes = 0
        self.resize(MAX_BYTES)

    @property
    def memory_bytes(self) -> int:
        return self._busy_bytes + self._other_bytes + self.journal.memory_bytes

    def resize(self, limit_bytes: int) -> None:
        """Set the limit that the next ``trim`` will enforce."""
        self.limit_bytes = min(limit_bytes, MAX_BYTES)
        self.journal.resize(self.limit_bytes // 4)

    def get(self, packed: int) -> bytes:
        """Return a record, whole or in its stored form.  The result is empty if the record isn't cached."""
        cache_key = _cache_key(packed)
        busy = self._busy_keys.get(cache_key)
        if busy is not None:
            return busy.cached
        return (
            self._other_records.get(cache_key)
            or self._batch_records.get(cache_key)
            or self.current.get(packed)
        )

    def get_many(self, versions: list[int]) -> list[bytes]:
        return [self.get(packed) for packed in versions]

    def live(self, packed: int) -> bytes:
        """Return the stored form of a live key's current record, or ``b""``.  No compaction can delete it."""
        busy = self._busy_keys.get(_cache_key(packed))
        return self.current.get(packed) if busy is None else busy.stored

    def add(self, packed: int, cached: bytes) -> None:
        """Cache a record that was read, or copied from a snapshot."""
        self._clock_bytes += len(cached)
        cache_key = _cache_key(packed)
        busy = self._busy_keys.get(cache_key)
        if busy is not None:
            self._busy_bytes -= busy.memory_bytes
            busy.cached = cached
            self._busy_bytes += busy.memory_bytes
        else:
            self._pop_other(cache_key)
            self._add_other(cache_key, cached)

    def create(self, key: bytes, packed: int, record: bytes, stored: bytes, has_history: bool) -> None:
        """Cache a put that creates a key.

        ``has_history`` is true if the key existed before, and its deletion isn't compacted yet.
        """
        self._clock_bytes += len(record)
        cached = record if len(record) < _SMALL_BYTES else stored
        if self.current.add(packed, stored) and len(cached) == len(stored):
            self._batch_records[_cache_key(packed)] = cached
        else:
            self._add_other(_cache_key(packed), cached)
        replaced_sizes = 0 if has_history else NEW_KEY
        self.journal.add(key, packed, _sizes(record, stored), replaced_sizes, is_key_shared=False)

    def update(self, key: bytes, packed: int, previous: int, record: bytes, stored: bytes) -> bytes:
        """Cache a put that replaces the revision ``previous``.  Return the replaced record, as ``get``."""
        self._clock_bytes += len(record)
        cached = record if len(record) < _SMALL_BYTES else stored
        sizes = _sizes(record, stored)
        previous_key = _cache_key(previous)
        busy = self._busy_keys.pop(previous_key, None)
        if busy is None:
            replaced = self._pop_idle(previous)
            busy = BusyKey(key)
            self.journal.add(key, packed, sizes, 0, is_key_shared=False)
        else:
            replaced = busy.cached
            self._busy_bytes -= busy.memory_bytes
            if self._clock_bytes - busy.written_at < self.limit_bytes // 4:
                # The key is updated very often, so cache its value even if that is large.
                cached = record
            self.journal.add(busy.key, packed, sizes, busy.sizes, is_key_shared=True)
        busy.packed = packed
        busy.cached = cached
        busy.stored = stored
        self._busy_bytes += busy.memory_bytes
        busy.sizes = sizes
        busy.written_at = self._clock_bytes
        self._busy_keys[_cache_key(packed)] = busy
        if replaced:
            self._batch_records[previous_key] = replaced
        return replaced

    def delete(self, key: bytes, packed: int, previous: int, tombstone: bytes) -> bytes:
        """Record the deletion of the revision ``previous``.  Return the deleted record, as ``get``."""
        sizes = _sizes(tombstone, tombstone)
        previous_key = _cache_key(previous)
        busy = self._busy_keys.pop(previous_key, None)
        if busy is None:
            deleted = self._pop_idle(previous)
            self.journal.add(key, packed, sizes, 0, is_key_shared=False)
        else:
            deleted = busy.cached
            self._busy_bytes -= busy.memory_bytes
            self.journal.add(busy.key, packed, sizes, busy.sizes, is_key_shared=False)
        if deleted:
            self._batch_records[previous_key] = deleted
        return deleted

    def retire(self, previous: int) -> None:
        """Note that a change which bypasses ``update`` and ``delete`` has replaced this revision."""
        busy = self._busy_keys.pop(_cache_key(previous), None)
        if busy is None:
            self.current.pop(previous)
        else:
            self._busy_bytes -= busy.memory_bytes
            self._batch_records[_cache_key(previous)] = busy.cached

    def keep(self, packed: int, stored: bytes) -> None:
        """Add a live key's record to ``current``, unless it needn't be there or already is."""
        if _cache_key(packed) not in self._busy_keys and not self.current.get(packed):
            self.current.add(packed, stored)

    def trim(self) -> None:
        """Drop the oldest records until the rest fits.  No batch may be open."""
        if self._batch_records:
            self._batch_records = {}
        limit_bytes = self.limit_bytes
        if self.memory_bytes <= limit_bytes:
            return
        # Free a little more than necessary, so that the next batches need not evict.
        while self.memory_bytes > limit_bytes - limit_bytes // 64:
            # Evict other records first, unless they are down to an eighth of the cache or a busy key is idle.
            if self._busy_keys and (self._other_bytes <= limit_bytes // 8 or self._has_idle_key()):
                for cache_key in _oldest(self._busy_keys):
                    busy = self._busy_keys.pop(cache_key)
                    self._busy_bytes -= busy.memory_bytes
                    self.current.add(busy.packed, busy.stored)
            else:
                for cache_key in _oldest(self._other_records):
                    self._pop_other(cache_key)
        self._busy_keys, self._other_records = (
            shrink_if_sparse(self._busy_keys),
            shrink_if_sparse(self._other_records),
        )

    def clear(self) -> None:
        """Empty the cache of a store that is being replaced.  The new store still needs ``limit_bytes``."""
        self._busy_keys, self._other_records, self._batch_records = {}, {}, {}
        self._busy_bytes = self._other_bytes = 0
        self.journal.resize(0)
        self.current.clear()

    def _has_idle_key(self) -> bool:
        oldest = next(iter(self._busy_keys.values()))
        return self._clock_bytes - oldest.written_at > _IDLE_FACTOR * self.limit_bytes

    def _pop_idle(self, packed: int) -> bytes:
        """Remove the record of a key that isn't busy.  Return it, with its value if that is cached."""
        stored = self.current.pop(packed)
        return self._pop_other(_cache_key(packed)) or stored

    def _add_other(self, cache_key: _CacheKey, cached: bytes) -> None:
        self._other_records[cache_key] = cached
        self._other_bytes += _OTHER_OVERHEAD_BYTES + len(cached)

    def _pop_other(self, cache_key: _CacheKey) -> bytes:
        cached = self._other_records.pop(cache_key, b"")
        if cached:
            self._other_bytes -= _OTHER_OVERHEAD_BYTES + len(cached)
        return cached


def _oldest(queue: Collection[_CacheKey]) -> list[_CacheKey]:
    """Return the next keys to evict: a small share of the queue, but at least one."""
    return list(islice(queue, min(len(queue) // 64 + 1, _EVICTION_BATCH)))


def _cache_key(packed: int) -> _CacheKey:
    return dict_key_of(packed)


def _sizes(record: bytes, stored: bytes) -> int:
    """Pack a record's sizes with and without a large value."""
    return pack_sizes(len(record), len(stored) if stored[0] else stub_size(stored))
