"""Syncs LevelDB's logs, and records in a *sync marker* file how much of each is on disk.

LevelDB does not sync a log when it switches to the next one.  It also can't tell a corrupt log from a log
whose tail was torn by a power failure.  The marker lets ``leveldb.recovery`` tell them apart: an error in the
synced bytes is corruption, and an error after them is a torn write.

The marker is one sector with a CRC-32C and a JSON object.  It is overwritten in place, so an update is atomic
and needs no free space.

The marker is stale after any other program has opened the database.  To detect that,
the marker includes the name of the manifest, which changes whenever LevelDB opens the database.
"""

import json
import os
import threading
from contextlib import suppress
from io import FileIO
from pathlib import Path
from typing import Final, NamedTuple

import google_crc32c

from kvnode.storage.leveldb.files import logs_of, manifest_of
from kvnode.system import sync_data, sync_directory

__all__ = ["MARKER_FILE", "LogSyncer", "SyncedPart", "read_marker", "read_part", "write_marker"]

MARKER_FILE: Final = "synced"
_MARKER_BYTES: Final = 512
_CRC_DIGITS: Final = 8
#: LevelDB uses at most two logs.  Older ones are about to be deleted.
_USED_LOGS: Final = 2
_READ_BYTES: Final = 1 << 20


class SyncedPart(NamedTuple):
    """The synced prefix of a file.  It may end within a record that another thread was writing."""

    size_bytes: int = 0
    crc: int = 0


def read_marker(manifest: Path) -> dict[str, SyncedPart] | None:
    """Return the synced parts by the names of their files; None if there is no marker for this manifest."""
    try:
        data = manifest.with_name(MARKER_FILE).read_bytes()
    except FileNotFoundError:
        return None
    if data != _with_crc(data[_CRC_DIGITS:]) or len(data) != _MARKER_BYTES:
        return None
    parts = {name: SyncedPart(*part) for name, part in json.loads(data[_CRC_DIGITS:]).items()}
    return parts if manifest.name in parts else None


def write_marker(path: Path, parts: dict[str, SyncedPart], *, has_new_files: bool) -> None:
    with FileIO(os.open(path / MARKER_FILE, os.O_WRONLY | os.O_CREAT, 0o644), "w") as marker:
        if has_new_files:
            sync_directory(path)
        marker.write(_with_crc(json.dumps(parts).encode().ljust(_MARKER_BYTES - _CRC_DIGITS)))
        sync_data(marker.fileno())


class LogSyncer:
    """Syncs the logs of an open database, from any thread."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._manifest = manifest_of(path)
        self._parts: dict[str, SyncedPart] = {}
        self._lock = threading.Lock()

    def sync(self) -> None:
        """Bring all earlier writes to the disk, and then the marker.  Raises OSError."""
        assert self._manifest is not None
        with self._lock:
            parts = {}
            for file in (*logs_of(self._path)[-_USED_LOGS:], self._manifest):
                with suppress(FileNotFoundError):  # became a table meanwhile, which LevelDB has synced
                    parts[file.name] = _sync_rest(file, self._parts.get(file.name, SyncedPart()))
            if parts != self._parts:
                write_marker(self._path, parts, has_new_files=parts.keys() != self._parts.keys())
                self._parts = parts


def _sync_rest(file: Path, synced: SyncedPart) -> SyncedPart:
    with FileIO(file) as opened:
        end = os.fstat(opened.fileno()).st_size
        if end > synced.size_bytes:
            sync_data(opened.fileno())
        return read_part(opened, synced, end)


def read_part(file: FileIO, known: SyncedPart, end: int) -> SyncedPart:
    """Extend a known prefix of a file up to ``end``, or to the file's end if that comes first."""
    at, crc = known
    while at < end and (data := os.pread(file.fileno(), min(end - at, _READ_BYTES), at)):
        at = at + len(data)
        crc = google_crc32c.extend(crc, data)
    return SyncedPart(at, crc)


def _with_crc(text: bytes) -> bytes:
    return b"%08x%b" % (google_crc32c.value(text), text)
