"""Truncates torn writes in LevelDB's logs and manifest after a power failure, and refuses damaged files.

On its own, LevelDB refuses a log whose unsynced tail is zeros.  Yet it silently ignores a missing log, a gap
between two logs, and a record with a damaged length.

The sync marker of ``leveldb.sync`` says which bytes were synced.  These must be unchanged.  If anything is
wrong with the unsynced bytes, all of them are dropped, and the member applies their entries again from the
Raft log.

Versions up to 0.4.0 wrote no marker.  Their logs are truncated at the first flaw, if that consists of missing
bytes or zeros.  Startup then verifies that nothing is lost: ``log_owner.check_position`` checks that the Raft
log has the entries, and deleting the saved index forces a check that each value's file exists.  These checks
may fail, so the truncated bytes are kept in a file.

Nothing is changed before all checks here have passed, and a recovery can be interrupted at any point.
"""

import logging
import os
import struct
from io import FileIO
from pathlib import Path
from typing import Final

from kvnode.storage.durable import replacing, write_file
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.index_file import delete_index
from kvnode.storage.leveldb.files import Ending, RecordFile, logs_of, manifest_of
from kvnode.storage.leveldb.manifest import Manifest
from kvnode.storage.leveldb.sync import SyncedPart, read_marker, read_part, write_marker

__all__ = ["recover"]

#: A batch begins with the sequence number of its first operation, and the number of operations.
_BATCH: Final = struct.Struct("<QI")
#: A longer manifest is folded into one edit.  LevelDB would keep every table that it ever had in memory while
#: it reads the file, which takes about three times the file's size.
FOLD_BYTES: Final = 1 << 20

log = logging.getLogger(__name__)


def recover(path: Path) -> None:
    """Prepare the files of a closed database for LevelDB.

    Raises:
        StorageCorruptError: Synced records or files are damaged or missing.
    """
    file = manifest_of(path)
    if file is None:
        return  # LevelDB reports this with a better message
    manifest = Manifest(file)
    marker = read_marker(file)
    # Earlier logs are in tables.  LevelDB was about to delete them.
    logs = [log_file for log_file in logs_of(path) if int(log_file.stem) >= manifest.log_number]
    for name, part in (marker or {}).items():
        if name == file.name or int(Path(name).stem) >= manifest.log_number:
            _check_synced(path / name, part)
    _check_needed_files(manifest, logs)
    ends = _ends_of_logs(logs, manifest.table_sequence, marker)
    if _has_torn_end(manifest.records, marker):
        ends[file] = max(manifest.records.end, marker[file.name].size_bytes if marker else 0)
    for torn, end in reversed(ends.items()):
        if end < torn.stat().st_size:
            _truncate(torn, end, is_unsynced=marker is not None)
    if manifest.records.end > FOLD_BYTES:
        _fold(manifest, marker)


def _fold(manifest: Manifest, marker: dict[str, SyncedPart] | None) -> None:
    file = manifest.records.path
    log.info("shortening %s, which has grown to %d MiB", file, manifest.records.end >> 20)
    if marker is not None:
        # A power failure may leave either manifest, so the marker must fit both.
        write_marker(file.parent, marker | {file.name: SyncedPart()}, has_new_files=False)
    write_file(file, manifest.folded())


def _check_synced(file: Path, part: SyncedPart) -> None:
    try:
        with FileIO(file) as opened:
            found = read_part(opened, SyncedPart(), part.size_bytes)
    except FileNotFoundError as error:
        raise StorageCorruptError(str(file), "is missing") from error
    if found != part:
        raise StorageCorruptError(str(file), f"its {part.size_bytes} synced bytes fail their checksum")


def _check_needed_files(manifest: Manifest, logs: list[Path]) -> None:
    """Raise if the manifest names a missing file.

    This also detects lost records of the manifest, because LevelDB deletes files only after syncing it.
    """
    path = manifest.records.path.parent
    if manifest.log_number and manifest.log_number not in [int(log_file.stem) for log_file in logs]:
        raise StorageCorruptError(str(path), f"the log file {manifest.log_number:06d}.log is missing")
    if manifest.records.ending is not Ending.WHOLE:
        tables = {f"{number:06d}.ldb" for number in manifest.tables}
        if not manifest.log_number or not tables <= set(os.listdir(path)):
            raise manifest.records.damage()


def _ends_of_logs(
    logs: list[Path], table_sequence: int, marker: dict[str, SyncedPart] | None
) -> dict[Path, int]:
    """Return the offset at which to truncate each log, oldest first; empty if all logs are intact."""
    next_sequence = 0
    for at, file in enumerate(logs):
        records = RecordFile(file)
        # Sequence numbers must be consecutive, but the very first record has no predecessor to compare with.
        # If that record is not in the oldest log, the earlier logs are empty and may have lost their records.
        # Accept it only if the marker lists its log, which proves that the earlier logs were synced.
        may_be_first = at == 0 or file.name in (marker or ())
        for record in records:
            sequence, count = _BATCH.unpack_from(record.ljust(_BATCH.size, b"\0"))
            is_next = (
                sequence == next_sequence if next_sequence else may_be_first and sequence > table_sequence
            )
            if not is_next:
                break
            next_sequence = sequence + count
        else:
            if not _has_torn_end(records, marker):
                continue
        if marker is not None:
            return {log_file: marker.get(log_file.name, SyncedPart()).size_bytes for log_file in logs}
        return {file: records.end} | dict.fromkeys(logs[at + 1 :], 0)
    return {}


def _has_torn_end(records: RecordFile, marker: dict[str, SyncedPart] | None) -> bool:
    """Whether a file ends in a torn record that must be truncated.  Call this after reading all records.

    A record that is merely cut short doesn't count, because LevelDB drops it by itself.
    """
    if records.ending is Ending.GARBLED and marker is None:
        raise records.damage()
    return records.ending in (Ending.ZEROS, Ending.GARBLED)


def _truncate(file: Path, end: int, *, is_unsynced: bool) -> None:
    log.warning("dropping writes that a power failure has left incomplete: %s from byte %d on", file, end)
    with file.open("r+b") as opened:
        if not is_unsynced:
            delete_index(file.parent)
            opened.seek(end)
            with replacing(file.with_name(f"cut-at-{end}-{file.stem}")) as copy:
                copy.write(opened.read())
        opened.truncate(end)
        os.fsync(opened.fileno())
