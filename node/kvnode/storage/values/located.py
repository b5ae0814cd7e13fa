"""Caches the references that lists have looked up in LevelDB, for their next pages and for later lists.

A reference is a stored record that says in which file its large value is.  A list is a range request.
"""

from itertools import islice
from typing import Final

from kvnode.base.dictionaries import shrink_if_sparse
from kvnode.storage.values.references import is_reference

__all__ = ["ReferenceCache"]

#: The memory of an entry besides its record's bytes: two objects, and a place in the dictionary.
_ENTRY_BYTES: Final = 190
#: Longer references, which have long keys, are not cached.
_MAX_RECORD_BYTES: Final = 300
#: Evict up to this many records at once, because finding a dictionary's first item is slow after deletions.
_DROPPED_RECORDS: Final = 500


class ReferenceCache:
    """References by database key, oldest first.  Deleting a record from the database also evicts it."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}
        self.memory_bytes = 0
        #: A member replaces this with the share ``located`` of its memory plan.
        self._limit_bytes = 12 << 20

    def keep(self, key: bytes, record: bytes) -> None:
        """Remember a current record, if it is a reference."""
        if len(record) <= _MAX_RECORD_BYTES and is_reference(key, record) and key not in self.records:
            self.records[key] = record
            self.memory_bytes += _ENTRY_BYTES + len(record)
            self._trim()

    def forget(self, keys: list[bytes]) -> None:
        for key in keys:
            if record := self.records.pop(key, None):
                self.memory_bytes -= _ENTRY_BYTES + len(record)

    def resize(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self._trim()
        self.records = shrink_if_sparse(self.records)

    def _trim(self) -> None:
        while self.memory_bytes > self._limit_bytes:
            self.forget(list(islice(self.records, min(len(self.records) // 16 + 1, _DROPPED_RECORDS))))
