"""The keys of a prefix at one revision."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import compress
from operator import is_not
from types import EllipsisType
from typing import Any, Final, TypeAlias, overload

from kvclient.records import Change, Record, Row, record_of

__all__ = ["State"]

# Hash buckets are shared between states, and copied on write.  With 100,000 keys, a change copies 400 keys.
_BUCKETS: Final = 256

# A loaded key stays a row until it is first read.  Otherwise the garbage collector would take a third of a
# large load's time, because it visits all records again and again.
_Bucket: TypeAlias = dict[str, Record | Row]


class State(Mapping[str, Record]):
    """The records of a prefix at one revision, in key order.  They are indexed by key without the prefix.

    A state never changes, so all values that you read from it are consistent.

        state = view.state
        host, port = state.text("host"), state.text("port", "5432")

    Attributes:
        revision: The revision of the store that it shows.
        is_stale: Whether the view had lost contact or was closed, so that the store may have newer values.
    """

    def __init__(
        self, records: Mapping[str, Record] | None = None, revision: int = 0, is_stale: bool = False
    ) -> None:
        self.revision = revision
        self.is_stale = is_stale
        self._buckets: list[_Bucket] = [{}] * _BUCKETS
        self._write((records or {}).items())

    @overload
    def text(self, name: str, default: str = ...) -> str: ...
    @overload
    def text(self, name: str, default: None) -> str | None: ...
    def text(self, name: str, default: str | EllipsisType | None = ...) -> str | None:
        """Return a value as text.  If it is missing, return ``default``, or without one raise KeyError."""
        return self[name].text if isinstance(default, EllipsisType) or name in self else default

    def changes_since(self, earlier: "State") -> list[Change]:
        """Return the keys that differ, in key order.  A deletion has this state's revision."""
        changes = []
        for old, new in self._unshared_buckets(earlier):
            for name in old.keys() - new.keys():
                gone = _record(old, name)
                changes.append(Change(Record(gone.key, b"", self.revision, 0, 0, 0), True, gone))
            for name in _written(old, new):
                changes.append(Change(_record(new, name), False, _record(old, name) if name in old else None))
        return sorted(changes, key=lambda change: change.record.key)

    def __getitem__(self, name: str) -> Record:
        bucket = self._buckets[hash(name) % _BUCKETS]
        return found if type(found := bucket[name]) is Record else _record(bucket, name)

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(name for bucket in self._buckets for name in bucket))

    def __len__(self) -> int:
        return sum(map(len, self._buckets))

    def __repr__(self) -> str:
        return f"<State of {len(self)} keys at revision {self.revision}{', stale' * self.is_stale}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return State, (dict(self), self.revision, self.is_stale)  # Hashes differ between processes.

    def _after(self, writes: Iterable[tuple[str, Record | None]], revision: int, is_stale: bool) -> "State":
        """Return a copy with these writes applied.  None deletes a key."""
        state = State(None, revision, is_stale)
        state._buckets = self._buckets.copy()
        state._write(writes)
        return state

    def _load(self, names: Iterable[str], rows: Iterable[Row]) -> None:
        """Add rows in place.  Only for a new state, which nobody has seen yet."""
        buckets = self._buckets = [bucket or {} for bucket in self._buckets]  # the empty one is shared
        for name, row in zip(names, rows, strict=True):
            buckets[hash(name) % _BUCKETS][name] = row

    def _differs_from(self, earlier: "State | None") -> bool:
        if earlier is None or self.is_stale != earlier.is_stale:
            return True
        return any(
            len(old) != len(new) or next(_written(old, new), None) is not None
            for old, new in self._unshared_buckets(earlier)
        )

    def _unshared_buckets(self, earlier: "State") -> Iterator[tuple[_Bucket, _Bucket]]:
        old, new = earlier._buckets, self._buckets
        return compress(zip(old, new, strict=True), map(is_not, old, new))

    def _write(self, writes: Iterable[tuple[str, Record | None]]) -> None:
        buckets = self._buckets
        shared = self._buckets.copy()
        for name, record in writes:
            index = hash(name) % _BUCKETS
            if buckets[index] is shared[index]:
                buckets[index] = shared[index].copy()
            if record is None:
                buckets[index].pop(name, None)
            else:
                buckets[index][name] = record


def _record(bucket: _Bucket, name: str) -> Record:
    """Any thread may call this: it adds no key, and the entry keeps its meaning."""
    found = bucket[name]
    if isinstance(found, tuple):
        found = bucket[name] = record_of(found)
    return found


def _written(old: _Bucket, new: _Bucket) -> Iterator[str]:
    """Yield the names that are missing in ``old``, or have another record there."""
    for name, entry in new.items():
        previous = old.get(name)
        if previous is not entry and (
            previous is None or (previous != entry and _record(old, name) != _record(new, name))
        ):
            yield name
