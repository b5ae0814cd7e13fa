"""The two calls that read every key of a folder: a search, and a breakdown of storage usage.

Both hold one page and a bounded result at a time, and report their progress.
"""

import heapq
from dataclasses import dataclass
from typing import Final

from kvclient.keys import as_text

from kvtools.console.messages import Answers, Json, from_wire, pace, to_wire
from kvtools.console.store import Store
from kvtools.console.tree import child_of, children
from kvtools.console.values import is_secret

__all__ = ["search", "usage"]

_MAX_MATCHES: Final = 200
_LARGEST_ENTRIES: Final = 30
_LARGEST_KEYS: Final = 10


async def search(
    store: Store, key: bytes, text: bytes = b"", in_values: bool = False, start: bytes = b""
) -> Answers:
    """Find ``text`` under the prefix ``key``, ignoring case.

    After `_MAX_MATCHES` matches, stop and answer with the key at which to continue.
    """
    query = as_text(text).casefold()

    def has_text(data: bytes) -> bool:
        return query in as_text(data).casefold()

    found: list[str] = []
    scanned = masked = 0
    total = await store.count(key, start)
    is_due = pace()
    async for page in store.pages(key, start, keys_only=not in_values):
        for record in page:
            is_match = has_text(record.key)
            if in_values and not is_match:
                # A match in a masked value would give away its content, and so would counting only matches.
                is_masked = is_secret(record.key, record.value)
                masked += is_masked
                is_match = not is_masked and has_text(record.value)
            if is_match:
                if len(found) == _MAX_MATCHES:
                    yield {
                        "keys": found,
                        "scanned": scanned,
                        "masked": masked,
                        "total": total,
                        "next": to_wire(record.key),
                    }
                    return
                found.append(to_wire(record.key))
            scanned += 1
        if is_due():
            yield {"keys": found, "scanned": scanned, "total": total}
    yield {"keys": found, "scanned": scanned, "masked": masked, "total": scanned}


@dataclass(order=True, slots=True)
class _Entry:
    size: int
    key: bytes
    is_folder: bool
    keys: int = 0
    writes: int = 0

    def row(self) -> Json:
        numbers = {"size": self.size, "keys": self.keys, "writes": self.writes}
        return {"key": to_wire(self.key), "is_folder": self.is_folder, **numbers}


def _keep_largest(largest: list[_Entry], entry: _Entry, count: int) -> None:
    (heapq.heappush if len(largest) < count else heapq.heappushpop)(largest, entry)


async def _skip_single_folders(store: Store, key: bytes) -> bytes:
    """Descend while a folder has nothing but one subfolder, since one row would say nothing."""
    while True:
        rows: list[Json] = []
        async for more in children(store, key):
            rows += more
            if len(rows) > 1:
                break
        if len(rows) != 1 or not rows[0]["is_folder"]:
            return key
        key = from_wire(rows[0]["key"])


async def usage(store: Store, key: bytes) -> Answers:
    """Add up the bytes of keys and current values for each entry of a folder, and find its largest keys."""
    key = await _skip_single_folders(store, key)
    entries: list[_Entry] = []
    keys: list[_Entry] = []
    # Keys come in order, so only one entry is incomplete at a time.
    current: _Entry | None = None
    scanned = 0
    size = 0
    total = await store.count(key)
    is_due = pace()

    def report() -> Json:
        largest = heapq.nlargest(_LARGEST_ENTRIES, [*entries, current] if current else [])
        return {
            "key": to_wire(key),
            "entries": [entry.row() for entry in largest],
            "largest": [entry.row() for entry in sorted(keys, reverse=True)],
            "size": size,
            "scanned": scanned,
            "total": total,
        }

    async for page in store.pages(key, keys_only=False):
        for record in page:
            name = record.key
            if current is None or not (current.is_folder and name.startswith(current.key)):
                if current is not None:
                    _keep_largest(entries, current, _LARGEST_ENTRIES)
                current = _Entry(0, *child_of(key, name))
            record_size = len(name) + len(record.value)
            current.size += record_size
            current.keys += 1
            current.writes += record.version
            size += record_size
            if len(keys) < _LARGEST_KEYS or record_size > keys[0].size:
                _keep_largest(keys, _Entry(record_size, name, False, 1, record.version), _LARGEST_KEYS)
        scanned += len(page)
        if is_due():
            yield report()
    total = scanned
    yield report()
