"""Frees the space of deleted values in the value files, which are hard links to the log's segments.

LevelDB holds only a *reference* to each large value.  Once the Raft log has unlinked a segment, its space is
reclaimed in two stages.

A *check* collects all references to the file, and punches holes in the blocks without live values.  Two kinds
of overhead remain.  *Waste* is the dead bytes in blocks that also hold a live value.  The holes take no space
here, but they do in a copy made with tar or rsync.

A *move* removes both kinds: it copies the file's live values into LevelDB, so that the file can be deleted.

Moves cost writes, and most values are deleted soon anyway.  So waste and holes are limited in total, and
only the emptiest files are moved.
"""

import os
import shutil
from collections.abc import Callable, Iterator
from functools import partial
from io import FileIO
from typing import Final, TypeAlias

from kvnode.base.steps import Steps
from kvnode.storage.errors import DAMAGE_ERRORS
from kvnode.storage.file_systems import BLOCK_BYTES, punch_hole
from kvnode.storage.values.files import ValueFile, ValueFiles, counted_bytes
from kvnode.storage.values.references import value_extent

__all__ = [
    "Extent",
    "References",
    "check_files",
    "files_to_check",
    "files_to_move",
]

#: The key of a reference, and the offset and size of its value.
Extent: TypeAlias = tuple[bytes, int, int]

#: This many dead bytes are always allowed, unless the disk is short of space.  Not ``Final``, for tests.
SPARE_BYTES = 32 << 20
#: Waste is limited to the state's size / _WASTE_DIVISOR, and to the free space / _WASTED_FREE_DIVISOR.
_WASTE_DIVISOR: Final = 2
_WASTED_FREE_DIVISOR: Final = 4
#: Moving a file frees too little unless its waste is at least its space divided by this.
_WORTHWHILE_DIVISOR: Final = 4
#: A file always moves once its live values take less than its size divided by this.  That bounds the number
#: of files.
_SPARSE_DIVISOR: Final = 16
#: A check reads all references to a file, so it is repeated only once the newly deleted bytes exceed the live
#: bytes divided by this.
_DELETED_DIVISOR: Final = 16
_FILES_AT_ONCE: Final = 64
#: One round moves at most _MOVED_BYTES, and at most the free space / _MOVED_FREE_DIVISOR.  The margin is
#: needed because a moved value is on disk several times until the next round: in its old file, in LevelDB's
#: log, and in the input and output tables of LevelDB's compactions.
_MOVED_BYTES: Final = 32 << 20
_MOVED_FREE_DIVISOR: Final = 8


class References:
    """Finds the references to one file after another, in the files' order.

    One scan continues from file to file.  A new scan per file would skip over all later deletion markers
    every time.

    Args:
        scan: Yields the pairs of a snapshot from a key on.
    """

    def __init__(self, scan: Callable[[bytes], Iterator[tuple[bytes, bytes]]]) -> None:
        self._scan = scan
        self._pairs: Iterator[tuple[bytes, bytes]] = iter(())
        self._next: tuple[bytes, bytes] | None = (b"", b"")

    def collect(self, number: int, start: bytes, stop: bytes, found: list[Extent]) -> None:
        """Add the values of a file to ``found``.  Its references are between ``start`` and ``stop``."""
        pair = self._next
        if pair is not None and pair[0] < start:
            self._pairs = self._scan(start)
            pair = next(self._pairs, None)
        while pair is not None and pair[0] < stop:
            in_file, offset, size = value_extent(pair[0], pair[1])
            if in_file == number:
                found.append((pair[0], offset, size))
            pair = next(self._pairs, None)
        self._next = pair


def files_to_check(values: ValueFiles, is_thorough: bool, last_revision: int) -> list[ValueFile]:
    """Return some files that may have space to free, in order.

    Skip files whose deleted values are still being read, and files with another hard link: the log still has
    them, or somebody is copying them.
    """
    found: list[ValueFile] = []
    for file in _idle_files(values, last_revision):
        min_bytes = 0 if is_thorough else file.used_bytes // _DELETED_DIVISOR
        is_due = not file.size_bytes or file.released_bytes > min_bytes
        if is_due and _is_unshared(values, file):
            found.append(file)
            if len(found) == _FILES_AT_ONCE:
                break
    return found


def check_files(values: ValueFiles, files: list[ValueFile], references: References) -> Steps[None]:
    """Free the bytes of ``files`` that no record refers to, and measure what is left.

    ``references`` reads from a database snapshot.  The caller must reset each file's ``released_bytes`` when
    it takes that snapshot, and then sync the database.  Without the sync, a power failure could bring back a
    record whose value has been freed.
    """
    yield values.sync_log_names
    for file in files:
        found: list[Extent] = []
        yield partial(references.collect, file.number, *values.range_of(file), found)
        if found:
            yield partial(_free_unused, file, found, values.holes_free_space)
            file.used_bytes = max(sum([counted_bytes(size) for _, _, size in found]) - file.released_bytes, 0)
        else:
            values.remove(file)


def files_to_move(
    values: ValueFiles, table_bytes: int, is_thorough: bool, last_revision: int
) -> list[ValueFile]:
    """Return the next files whose values should move into LevelDB, in order."""
    files = [file for file in _idle_files(values, last_revision) if file.size_bytes and file.used_bytes]
    if not files:
        return []
    state_bytes = table_bytes + values.used_bytes
    free_bytes = shutil.disk_usage(files[0].path).free
    allowed_bytes = min(state_bytes // _WASTE_DIVISOR + SPARE_BYTES, free_bytes // _WASTED_FREE_DIVISOR)
    extra_waste = sum([_waste(file) for file in files]) - (0 if is_thorough else allowed_bytes)
    # A copy that fills the holes must be at most twice as large as the original.
    extra_holes = sum([_holes(file) - _waste(file) for file in files]) - state_bytes - SPARE_BYTES
    room_bytes = min(_MOVED_BYTES, free_bytes // _MOVED_FREE_DIVISOR)
    chosen: set[ValueFile] = set()
    for file in sorted(files, key=lambda candidate: candidate.used_bytes / candidate.size_bytes):
        is_wasteful = extra_waste > 0 and _waste(file) * _WORTHWHILE_DIVISOR > file.space_bytes
        is_mostly_holes = extra_holes > 0 and _holes(file) > file.space_bytes
        is_due = is_wasteful or is_mostly_holes or file.used_bytes * _SPARSE_DIVISOR < file.size_bytes
        if is_due and file.used_bytes <= room_bytes and _is_unshared(values, file):
            chosen.add(file)
            room_bytes -= file.used_bytes
            extra_waste -= _waste(file)
            extra_holes -= _holes(file) - _waste(file)
    return [file for file in files if file in chosen]


def _idle_files(values: ValueFiles, last_revision: int) -> list[ValueFile]:
    """Return the files that nobody is working on, and that begin no later than ``last_revision``."""
    return [file for file in values.files if file.revision <= last_revision and not file.is_busy]


def _holes(file: ValueFile) -> int:
    return file.size_bytes - file.space_bytes


def _waste(file: ValueFile) -> int:
    return file.space_bytes - file.used_bytes


def _is_unshared(values: ValueFiles, file: ValueFile) -> bool:
    return not values.has_pin_before(file.deleted_at) and os.stat(file.path).st_nlink == 1


def _free_unused(file: ValueFile, found: list[Extent], holes_free_space: bool) -> None:
    with FileIO(file.path, "r+") as opened:
        size_bytes = os.fstat(opened.fileno()).st_size
        try:
            if holes_free_space:
                live_ranges = sorted([(offset, size) for _, offset, size in found])
                _punch_between(opened.fileno(), [*live_ranges, (size_bytes, 0)])
        except OSError as error:
            # The file system may have no holes, or no space to record them.  The values can still move.
            if error.errno in DAMAGE_ERRORS:
                raise
        file.space_bytes = os.fstat(opened.fileno()).st_blocks * 512 if holes_free_space else size_bytes
        file.size_bytes = size_bytes


def _punch_between(descriptor: int, live_ranges: list[tuple[int, int]]) -> None:
    start = 0
    for offset, size in live_ranges:
        start += -start % BLOCK_BYTES
        stop = offset - offset % BLOCK_BYTES
        if stop > start:
            punch_hole(descriptor, start, stop - start)
        start = max(start, offset + size)
