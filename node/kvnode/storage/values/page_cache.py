"""Reads files into the kernel's cache, in a thread, so that the event loop finds its values there.

All of this is best effort.  Errors are ignored here, and reported by the read that really needs the bytes.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from io import FileIO
from itertools import groupby
from operator import itemgetter
from time import perf_counter
from typing import Final, TypeAlias

from kvnode.base.steps import Steps
from kvnode.storage.file_systems import BLOCK_BYTES
from kvnode.system import advise

__all__ = ["FileRange", "drop_from_cache", "prefetch", "warm"]

#: A path, and the offsets at which a part of that file starts and stops.
FileRange: TypeAlias = tuple[str, int, int]

#: A batch of reads should take about this long, because a sync of the log may have to wait for it.
_BATCH_S: Final = 0.01
#: ``warm`` reads this much at a time, which delays a sync by 4 ms on a disk of 125 MB/s.
_WARM_READ_BYTES: Final = 512 << 10
#: A step of ``warm`` reads about this much.  A member that stops waits for it.
_WARM_STEP_BYTES: Final = 4 << 20


def prefetch(ranges: list[FileRange]) -> None:
    """Read in parallel batches, and choose the size of each batch by how long the previous one took."""
    merged: list[FileRange] = []
    for path, start, stop in sorted(ranges):
        is_adjacent = merged and merged[-1][0] == path and start - merged[-1][2] < BLOCK_BYTES
        merged.append((path, merged.pop()[1] if is_adjacent else start, stop))
    count, target_s = 1, _BATCH_S
    while merged:
        begun_s = perf_counter()
        _read_together(merged[:count])
        del merged[:count]
        took_s = perf_counter() - begun_s
        if count == 1:
            # On a network disk, a single read may exceed the target although parallel reads take hardly
            # longer.  Raise the target for such a disk, or the batch size would stay at 1.
            target_s = min(max(2 * took_s, _BATCH_S), 3 * _BATCH_S)
        # Grow by at most a factor of two: a fast batch may have come from the cache.
        count = max(round(count * target_s / max(took_s, target_s / 2)), 1)


def _read_together(ranges: list[FileRange]) -> None:
    """Start all reads, then wait for each.  Open one file at a time, because few descriptors are spare."""
    for path, parts in groupby(ranges, itemgetter(0)):
        with suppress(OSError), FileIO(path) as file:
            for _, start, stop in parts:
                advise(file.fileno(), "WILLNEED", start, stop - start)
    for path, parts in groupby(ranges, itemgetter(0)):
        with suppress(OSError), FileIO(path) as file:
            for _, start, stop in parts:
                os.pread(file.fileno(), stop - start, start)


def warm(paths: Iterable[str], room_bytes: int) -> Steps[None]:
    """Read one file after another, until about ``room_bytes`` are read."""
    for path in paths:
        reader = _FileWarmer(path)
        while not reader.is_done and reader.read_bytes < room_bytes:
            yield partial(reader.read_until, min(reader.read_bytes + _WARM_STEP_BYTES, room_bytes))
        room_bytes -= reader.read_bytes


class _FileWarmer:
    """Reads one file.  It skips long holes, which would fill the cache with zeros."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._offset = 0
        self.read_bytes = 0
        self.is_done = False

    def read_until(self, total_bytes: int) -> None:
        buffer = bytearray(_WARM_READ_BYTES)
        try:
            with FileIO(self._path) as file:
                advise(file.fileno(), "SEQUENTIAL")
                while self.read_bytes < total_bytes and not self.is_done:
                    start = file.seek(self._offset, os.SEEK_DATA)
                    size = file.readinto(buffer) or 0
                    self._offset = start + size
                    self.read_bytes += size
                    self.is_done = size < len(buffer)
        except OSError:  # also if only a hole follows
            self.is_done = True


def drop_from_cache(descriptor: int) -> None:
    with suppress(OSError):
        advise(descriptor, "DONTNEED")
