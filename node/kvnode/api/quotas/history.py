"""Keeps a prefix with a quota from filling the store with replaced and deleted values.

In a nearly full store, such a prefix may have no more history than the store has room left.  For example, in
a store that is 90 % full, writes to a prefix are refused if its history takes over 10 %.  So the prefix with
the most history is refused first, and room remains for the others.
A member counts history only above ``COUNTING_FRACTION`` of its quota, and begins again after each compaction.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import islice
from typing import Final

from kvnode.apply.applier import Applier
from kvnode.apply.errors import QuotaExceededError
from kvnode.apply.quotas.rules import printable_prefix
from kvnode.base.steps import RECORDS_PER_STEP, Steps
from kvnode.mvcc.events import Change
from kvnode.mvcc.records import key_of_record
from kvnode.mvcc.revision import is_tombstone, parse_key
from kvnode.storage.keyspace import is_seal_key, revision_key

__all__ = ["COUNTING_FRACTION", "FULL_FRACTION", "RECORD_BYTES", "HistorySizes"]

#: Counting begins at the first fraction of the store's quota, and refusals at the second.
COUNTING_FRACTION: Final = 0.7
FULL_FRACTION: Final = 0.85
#: What a stored version takes besides its key and value.
RECORD_BYTES: Final = 32
#: A refused prefix may still use this fraction of the free space for each kind of write.
ALLOWANCE_FRACTION: Final = 1 / 16
#: The sizes of this many prefixes take about a megabyte.  Small prefixes are dropped: only the largest are
#: refused.
MAX_PREFIXES: Final = 2000


class HistorySizes:
    """The bytes of history under each prefix with a quota.  They are valid as long as ``is_current``."""

    def __init__(self, applier: Applier) -> None:
        self._store = applier.store
        self._ledger = applier.quotas
        self._cache_key = _cache_key_of(applier)
        self._sizes: Counter[bytes] = Counter()
        self._used_allowance: Counter[tuple[bytes, str]] = Counter()

    def is_current(self, applier: Applier) -> bool:
        return self._cache_key == _cache_key_of(applier)

    def count_changes(self, changes: Sequence[Change]) -> None:
        for change in changes:
            self._add(change.key, change.packed)

    def count_stored(self, after_revision: int, last_revision: int) -> Steps[None]:
        store = self._store
        start, stop = revision_key(max(after_revision, 0) + 1, 0), revision_key(last_revision + 1, 0)
        while self._is_readable:
            records = list(islice(store.engine.stubs(start, stop), RECORDS_PER_STEP))
            if not records:
                return
            for db_key, stub, _ in records:
                # Skip the store's bookkeeping records (batch ends and time stamps), which share this key
                # range.
                if not is_seal_key(db_key):
                    self._add(key_of_record(stub), parse_key(db_key))
            start = records[-1][0] + b"\0"
            yield None

    def fits(self, prefix: bytes, room_bytes: int) -> bool:
        return self._sizes[prefix] <= room_bytes

    def refusal(self, prefix: bytes, room_bytes: int) -> QuotaExceededError:
        return QuotaExceededError(
            f'prefix "{printable_prefix(prefix)}" has {self._sizes[prefix]} bytes of history,'
            f" and the store has only {room_bytes} bytes left;"
            " raise the store's quota, or compact if you won't roll back"
        )

    def allows(self, prefix: bytes, kind: str, size_bytes: int, room_bytes: int) -> bool:
        """Charge a write to a refused prefix's allowance, and return whether it fits.

        The allowance lets a rollback put back the values that were replaced.
        """
        if self._used_allowance[prefix, kind] + size_bytes > room_bytes * ALLOWANCE_FRACTION:
            return False
        self._used_allowance[prefix, kind] += size_bytes
        return True

    @property
    def _is_readable(self) -> bool:
        return self._ledger.is_on and self._store.replacement is None and not self._store.is_unloaded

    def _add(self, key: bytes, packed: int) -> None:
        prefixes = {prefix for _, prefix in self._ledger.table.limiting(key)}
        if not (prefixes and self._is_readable):
            return
        if previous := self._store.index.previous(key, packed):
            size_bytes = self._ledger.size_of(key, previous) + RECORD_BYTES
            for prefix in prefixes:
                self._sizes[prefix] += size_bytes + (len(key) + RECORD_BYTES if is_tombstone(packed) else 0)
        if len(self._sizes) > MAX_PREFIXES:
            self._sizes = Counter(dict(self._sizes.most_common(MAX_PREFIXES // 2)))


def _cache_key_of(applier: Applier) -> object:
    return applier.store, applier.store.compact_revision, applier.quotas.stored_rules.version
