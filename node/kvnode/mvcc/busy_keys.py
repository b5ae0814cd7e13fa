"""Keeps what a write knows about its key, for the key's next write, its events, reads and the compaction.

Each *busy* key, one that was updated lately, has one object with its latest record.  The next write passes
that record on to its event and the record's sizes to the ``journal``, so neither has to read the engine.  New
keys and records that were read have no such object, only the record.

A record is *held* either whole, or as the engine has stored it, with a reference in place of its value (see
``storage.values.references``).  A reference takes little memory, and saves the look-up in LevelDB.

All of this is a cache: no answer, event, hash or stored byte depends on what it has.
"""

from itertools import islice
from typing import Final, TypeAlias

from kvnode.base.dictionaries import shrunk
from kvnode.mvcc.journal import NEW_KEY, Journal, sizes_of
from kvnode.mvcc.revision import scattered
from kvnode.storage.values.references import outline_size

__all__ = ["MOST_BYTES", "BusyKeys"]

#: The memory for the keys and the journal, however much the member has.  The Leases of 5,000 nodes take
#: 7 MiB of it.
MOST_BYTES: Final = 16 * 2**20
#: A smaller record is held whole.  A larger one is only if its key is written very often.
_SMALL_BYTES: Final = 2048
#: The memory of a busy key and of another record besides their bytes, in dictionaries that have just grown.
_BUSY_BYTES: Final = 340
_OTHER_BYTES: Final = 170
#: A key is no longer busy once records of this many times the limit were written or read since its update.
_IDLE_LIMITS: Final = 16
#: So many are dropped together, because it takes long to find a dictionary's oldest after many deletions.
_DROPPED_TOGETHER: Final = 256

#: A record's key in the dictionaries.  With ``int``, compiled code would make a new object for each look-up.
_Name: TypeAlias = object


class BusyKey:
    """A key, and its latest record."""

    __slots__ = ("held", "key", "sizes", "written_at")

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.held = b""
        #: See ``journal.sizes_of``.
        self.sizes = 0
        #: ``BusyKeys._passed_bytes`` at its last write.
        self.written_at = 0


class BusyKeys:
    """The cache of one store.  Records are named by their packed revisions.

    It drops nothing except in ``trim``, because it has the only copy of an open batch's records.
    """

    def __init__(self) -> None:
        self.journal = Journal()
        self.limit_bytes = 0
        #: By their latest version, and the other records.  Both are in order of age.
        self._busy: dict[_Name, BusyKey] = {}
        self._others: dict[_Name, bytes] = {}
        self._busy_bytes = self._other_bytes = 0
        #: What the open batch has replaced or deleted.  Its transactions may still read that.
        self._replaced: dict[_Name, bytes] = {}
        #: The size of all records that were ever written or read.  It serves as a clock.
        self._passed_bytes = 0
        self.resize(MOST_BYTES)

    @property
    def memory_bytes(self) -> int:
        return self._busy_bytes + self._other_bytes + self.journal.memory_bytes

    def resize(self, limit_bytes: int) -> None:
        """Set the limit that the next ``trim`` will keep."""
        self.limit_bytes = min(limit_bytes, MOST_BYTES)
        self.journal.resize(self.limit_bytes // 4)

    def held(self, packed: int) -> bytes:
        """Return a record as it is held, or nothing."""
        name = _name_of(packed)
        busy = self._busy.get(name)
        if busy is not None:
            return busy.held
        return self._others.get(name) or self._replaced.get(name) or b""

    def all_held(self, versions: list[int]) -> list[bytes]:
        return [self.held(packed) for packed in versions]

    def keep(self, packed: int, held: bytes) -> None:
        """Hold a record that was read, or that no put has written."""
        self._passed_bytes += len(held)
        name = _name_of(packed)
        busy = self._busy.get(name)
        if busy is not None:
            self._busy_bytes += len(held) - len(busy.held)
            busy.held = held
        else:
            self._take_other(name)
            self._add_other(name, held)

    def create(self, key: bytes, packed: int, record: bytes, stored: bytes, has_history: bool) -> None:
        """Take the record of a put that has replaced nothing, and what the engine stores for it."""
        self._passed_bytes += len(record)
        self._add_other(_name_of(packed), record if len(record) < _SMALL_BYTES else stored)
        self.journal.add(key, packed, _sizes(record, stored), 0 if has_history else NEW_KEY, False)

    def update(self, key: bytes, packed: int, previous: int, record: bytes, stored: bytes) -> bytes:
        """Like ``create``, for a put that has replaced a version.  Return that record if it is held."""
        self._passed_bytes += len(record)
        held, sizes = record if len(record) < _SMALL_BYTES else stored, _sizes(record, stored)
        former = _name_of(previous)
        busy = self._busy.pop(former, None)
        if busy is None:
            replaced = self._take_other(former)
            busy = BusyKey(key)
            self._busy_bytes += _BUSY_BYTES + len(key)
            self.journal.add(key, packed, sizes, 0, False)
        else:
            replaced = busy.held
            if self._passed_bytes - busy.written_at < self.limit_bytes // 4:
                held = record
            self.journal.add(busy.key, packed, sizes, busy.sizes, True)
        self._busy_bytes += len(held) - len(busy.held)
        busy.held, busy.sizes, busy.written_at = held, sizes, self._passed_bytes
        self._busy[_name_of(packed)] = busy
        if replaced:
            self._replaced[former] = replaced
        return replaced

    def delete(self, key: bytes, packed: int, previous: int, tombstone: bytes) -> bytes:
        """Take a deletion.  Return the deleted record if it is held."""
        sizes = _sizes(tombstone, tombstone)
        former = _name_of(previous)
        busy = self._busy.pop(former, None)
        if busy is None:
            deleted = self._take_other(former)
            self.journal.add(key, packed, sizes, 0, False)
        else:
            deleted = busy.held
            self._busy_bytes -= _BUSY_BYTES + len(key) + len(deleted)
            self.journal.add(busy.key, packed, sizes, busy.sizes, False)
        if deleted:
            self._replaced[former] = deleted
        return deleted

    def trim(self) -> None:
        """Drop the oldest records until the rest fits.  No batch may be open."""
        if self._replaced:
            self._replaced = {}
        limit_bytes = self.limit_bytes
        if self.memory_bytes <= limit_bytes:
            return
        while self.memory_bytes > limit_bytes - limit_bytes // 64:
            if self._busy and (self._other_bytes <= limit_bytes // 8 or self._has_idle_key()):
                for name in list(islice(self._busy, min(len(self._busy) // 64 + 1, _DROPPED_TOGETHER))):
                    busy = self._busy.pop(name)
                    self._busy_bytes -= _BUSY_BYTES + len(busy.key) + len(busy.held)
            else:
                for name in list(islice(self._others, min(len(self._others) // 64 + 1, _DROPPED_TOGETHER))):
                    self._take_other(name)
        self._busy, self._others = shrunk(self._busy), shrunk(self._others)

    def clear(self) -> None:
        """Drop everything for good.  ``limit_bytes`` stays, for the store that takes over."""
        self._busy, self._others, self._replaced = {}, {}, {}
        self._busy_bytes = self._other_bytes = 0
        self.journal.resize(0)

    def _has_idle_key(self) -> bool:
        oldest = next(iter(self._busy.values()))
        return self._passed_bytes - oldest.written_at > _IDLE_LIMITS * self.limit_bytes

    def _add_other(self, name: _Name, held: bytes) -> None:
        self._others[name] = held
        self._other_bytes += _OTHER_BYTES + len(held)

    def _take_other(self, name: _Name) -> bytes:
        held = self._others.pop(name, b"")
        if held:
            self._other_bytes -= _OTHER_BYTES + len(held)
        return held


def _name_of(packed: int) -> _Name:
    return scattered(packed)


def _sizes(record: bytes, stored: bytes) -> int:
    return sizes_of(len(record), len(stored) if stored[0] else outline_size(stored))
