"""Reads the Raft log at startup.

An invalid record is either a write torn by a power failure, or corruption.  A torn write was never
acknowledged, so it can be dropped.  Corruption must be reported.  The record counts as corrupt if there is
evidence that it was synced: either a later record, or the sync marker, a file that records how far the log is
synced (``sync_marker``).

If the log has no marker, the test is stricter.  The record counts as torn only if it also contains a sector
of zeros, which is how preallocated space usually looks before it is written.

Corruption is mistaken for a torn write in one case: it extends to the very last record, and a power failure
has also lost the marker's last update.  Detecting that would take a second sync before each acknowledgement.
``log_owner`` still notices the loss if the state has applied the dropped records, and a leader that has them
sends them again.
"""

import logging
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

import google_crc32c

from kvnode.storage.durable import replacing
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.wal.segments import (
    CONTINUED,
    EMPTY_RECORD_BYTES,
    HEADER_BYTES,
    MARK,
    RANGE_DELETED,
    SEGMENT_HEAD_BYTES,
    SIZES_BYTES,
    SYNCED,
    Record,
    Segment,
    header_at,
    operations_at,
    read_bytes,
)
from kvnode.storage.wal.sync_marker import SyncedEnd

__all__ = ["load_segment", "save_torn_tail"]

log = logging.getLogger(__name__)

_SECTOR_BYTES: Final = 512


def load_segment(
    segment: Segment,
    next_segment: Segment | None,
    marker: SyncedEnd | None,
    is_read_only: bool,
    on_record: Callable[[Record, list[bytes], list[int], int], None],
) -> bool:
    """Pass a segment's records to ``on_record``.  Return whether nothing follows the last one.

    ``on_record`` also gets the record's keys, the sizes of their values, and where these begin in it.
    """
    data = read_bytes(segment, 0, segment.size)
    stop = segment.size if next_segment is None else next_segment.previous_end
    if not SEGMENT_HEAD_BYTES <= stop <= segment.size:
        _raise_corrupt(segment, stop, "the next segment gives an impossible end")
    synced_end = marker.end if marker is not None and marker.matches(segment.number, data) else 0
    while segment.end < stop:
        at = segment.end
        header = header_at(segment, data, at)
        if header is None:
            if next_segment is not None or at < synced_end:
                _raise_corrupt(segment, at, "the record can't be read")
            if not _looks_interrupted(
                segment, data, at, at + HEADER_BYTES, segment.size, synced_end, is_read_only
            ):
                _raise_corrupt(segment, at, "the record's header fails its checksum")
            if not is_read_only and _was_synced(segment, data, at):
                _raise_corrupt(segment, at, "the record is missing, but later ones exist")
            return data.count(0, at) == segment.size - at
        flags, count, key_bytes, value_bytes, crc = header
        values_at = SIZES_BYTES * count + key_bytes
        end = at + EMPTY_RECORD_BYTES + values_at + value_bytes
        # The writer always leaves room for the record that closes the segment.
        if end + (0 if flags & CONTINUED else EMPTY_RECORD_BYTES) > segment.size:
            _raise_corrupt(segment, at, "the record is larger than the segment")
        if flags & CONTINUED:
            if next_segment is None and not is_read_only:
                raise StorageCorruptError(
                    os.path.dirname(segment.path), f"segment {segment.number + 1} is missing"
                )
            return True
        offset = at + HEADER_BYTES
        if google_crc32c.value(data[offset:end]) != crc:
            if (
                next_segment is not None
                or at < synced_end
                or not _looks_interrupted(segment, data, at, end, end, synced_end, is_read_only)
                or (not is_read_only and _was_synced(segment, data, at))
            ):
                _raise_corrupt(segment, at, "the record fails its checksum")
            return False
        keys, sizes = operations_at(data, offset, count)
        value_sizes = [size for size in sizes if size != RANGE_DELETED]
        if (sum([len(key) for key in keys]), sum(value_sizes)) != (key_bytes, value_bytes):
            _raise_corrupt(segment, at, "the record's sizes contradict each other")
        on_record(Record(segment, offset, end - offset, crc), keys, sizes, values_at)
        segment.end = end
    return True


def save_torn_tail(segment: Segment) -> None:
    """Warn about the bytes after the last record, and save a copy: the segment may soon be deleted."""
    copy = Path(segment.path).with_name(f"cut-at-{segment.end}-{segment.number}")
    with replacing(copy) as file:
        file.write(read_bytes(segment, segment.end, segment.size - segment.end).rstrip(b"\0"))
    log.warning(
        "dropping a write that a crash or a power failure has left incomplete: %s from byte %d on."
        " Its bytes stay in %s until you delete that file",
        segment.path,
        segment.end,
        copy,
    )


def _was_synced(segment: Segment, data: bytes, at: int) -> bool:
    """Return whether, at ``at`` or later, there is a synced record with another one after it."""
    at -= 1
    while (at := data.find(MARK, at + 1)) >= 0:
        header = header_at(segment, data, at)
        if header is not None and header[0] & SYNCED:
            _, count, key_bytes, value_bytes, _ = header
            end = at + EMPTY_RECORD_BYTES + SIZES_BYTES * count + key_bytes + value_bytes
            if header_at(segment, data, end) is not None:
                return True
    return False


def _looks_interrupted(
    segment: Segment, data: bytes, at: int, end: int, limit: int, synced_end: int, is_read_only: bool
) -> bool:
    """Whether an unfinished write can explain a broken record after ``synced_end``, which is 0 if unknown."""
    if synced_end and not _precedes_synced(segment, data, at):
        return True
    # A synced record after the invalid one normally proves corruption, with two exceptions.  In a log of
    # version 0.1.0, which has no marker, one sync could cover several records.  And a read-only reader of a
    # running member's log may see a later write before an earlier one.  In both cases, the record counts as
    # torn only if it has a sector of zeros.
    return (not synced_end or is_read_only) and _has_unwritten_sector(data, at, end, limit)


def _precedes_synced(segment: Segment, data: bytes, at: int) -> bool:
    """Return whether a synced record begins after ``at``, which proves that earlier ones were on disk."""
    while (at := data.find(MARK, at + 1)) >= 0:
        header = header_at(segment, data, at)
        if header is not None and header[0] & SYNCED:
            return True
    return False


def _has_unwritten_sector(data: bytes, start: int, stop: int, limit: int) -> bool:
    """Return whether a sector before ``stop`` has only zeros in its part between ``start`` and ``limit``."""
    sector = start - start % _SECTOR_BYTES
    while sector < stop:
        low, high = max(sector, start), min(sector + _SECTOR_BYTES, limit)
        if data.count(0, low, high) == high - low:
            return True
        sector += _SECTOR_BYTES
    return False


def _raise_corrupt(segment: Segment, at: int, detail: str) -> NoReturn:
    raise StorageCorruptError(segment.path, f"at byte {at}: {detail}")
