"""Keeps a long sequence in a temporary file."""

import os
import pickle
import tempfile
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import Any, Final, Generic, Self, TypeVar

__all__ = ["ITEM_BYTES", "RUN_BYTES", "Spool", "batched"]

T = TypeVar("T")

#: A batch fits into one transaction with the default limits: --max-txn-ops is 128, and --max-request-bytes
#: 1.5 MiB.  It has far fewer bytes than that, because other clients' writes wait behind it.
_BATCH_ITEMS: Final = 128
_BATCH_BYTES: Final = 256 << 10
#: How many bytes an external merge sort holds in memory at a time.
RUN_BYTES: Final = 32 << 20
#: Python's memory overhead for one key and its value.
ITEM_BYTES: Final = 200


def batched(
    items: Iterable[T],
    size_of: Callable[[T], int],
    *,
    max_items: int | None = _BATCH_ITEMS,
    max_bytes: int = _BATCH_BYTES,
) -> Iterator[list[T]]:
    """Yield the items in batches.  A large item is alone in its batch."""
    batch: list[T] = []
    total_bytes = 0
    for item in items:
        size_bytes = size_of(item)
        if batch and (len(batch) == max_items or total_bytes + size_bytes > max_bytes):
            yield batch
            batch = []
            total_bytes = 0
        batch.append(item)
        total_bytes += size_bytes
    if batch:
        yield batch


class Spool(Generic[T]):
    """Batches of items in a file without a name, so that a killed process leaves no values behind."""

    def __init__(self, directory: Path | None) -> None:
        self._file = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115 - `__exit__` closes it
        #: Where the next batch will begin.
        self.end = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    def append(self, batch: list[T]) -> None:
        self._file.seek(0, os.SEEK_END)
        pickle.dump(batch, self._file)
        self.end = self._file.tell()

    def append_sorted(self, run: Iterable[Any], size_of: Callable[[T], int]) -> tuple[int, int]:
        """Append one run of a merge sort, and return its bounds for `read`."""
        start = self.end
        for batch in batched(sorted(run), size_of):
            self.append(batch)
        return start, self.end

    def read(self, start: int = 0, end: int | None = None) -> Iterator[T]:
        """Yield the items between two former values of `end`.  Several readers may take turns."""
        return chain.from_iterable(self.batches(start, end))

    def batches(self, start: int = 0, end: int | None = None) -> Iterator[list[T]]:
        """Like `read`, in the batches that were appended."""
        while start < (self.end if end is None else end):
            self._file.seek(start)
            batch = pickle.load(self._file)
            start = self._file.tell()
            yield batch
