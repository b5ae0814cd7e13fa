"""Presents one folder of a backup store as a separate `Store`."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from kvtools.stores import Entry, Store

__all__ = ["Subfolder"]


class Subfolder(Store):
    def __init__(self, store: Store, folder: str) -> None:
        self._store = store
        self._folder = folder

    def url(self, name: str = "") -> str:
        return self._store.url(self._full_name(name))

    def put(self, name: str, data: bytes | Iterable[bytes], *, size_hint: int = 0) -> int:
        return self._store.put(self._full_name(name), data, size_hint=size_hint)

    def get(self, name: str) -> Iterator[bytes]:
        return self._store.get(self._full_name(name))

    def exists(self, name: str) -> bool:
        return self._store.exists(self._full_name(name))

    def delete(self, name: str) -> None:
        self._store.delete(self._full_name(name))

    def scan(self, folder: str = "") -> Iterator[Entry]:
        return self._relative(self._store.scan(self._full_name(folder)))

    def scan_after(self, folder: str, name: str) -> Iterator[Entry]:
        return self._relative(self._store.scan_after(self._full_name(folder), self._full_name(name)))

    def _relative(self, entries: Iterator[Entry]) -> Iterator[Entry]:
        for entry in entries:
            yield replace(entry, name=entry.name.removeprefix(f"{self._folder}/"))

    def _full_name(self, name: str) -> str:
        return f"{self._folder}/{name}" if name else self._folder
