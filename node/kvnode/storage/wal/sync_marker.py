"""The sync marker: a small file that records how far the Raft log is synced.

Recovery needs it to tell damage from a torn write at the end of the log.

The marker is written after each sync of the log, so it never covers unsynced bytes.  Syncing the marker each
time too would double the write latency, so that is deferred until the log is idle.  Until then, a power
failure can leave a stale marker.  A busy log depends less on the marker, because each synced record proves
that the earlier records are on disk.

The marker is overwritten in place, within one sector.  A marker that is behind is safe:
the log only grows, so the bytes that the marker covers are still synced.
"""

import os
import struct
import threading
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import Final, NamedTuple

import google_crc32c

from kvnode.system import sync_data

__all__ = ["HEAD_BYTES", "MARKER_FILE", "MarkerWriter", "SyncedEnd", "read_marker"]

MARKER_FILE: Final = "synced"
#: The marker has a CRC of this many leading bytes of its segment, to detect a marker left by another log.
HEAD_BYTES: Final = 512
_FIELDS: Final = struct.Struct(">QQI")
#: The marker is synced after this time without a write.
_IDLE_S: Final = 1.0


class SyncedEnd(NamedTuple):
    """The marker's content: a segment, and the offset up to which it is synced."""

    #: The segment's number.
    number: int
    end: int
    #: The CRC of its first ``HEAD_BYTES``, or of fewer if ``end`` comes earlier.
    head_crc: int

    def matches(self, number: int, data: bytes) -> bool:
        head = data[: min(self.end, HEAD_BYTES)]
        return (number, google_crc32c.value(head)) == (self.number, self.head_crc)


def read_marker(directory: str) -> SyncedEnd | None:
    try:
        data = Path(directory, MARKER_FILE).read_bytes()
    except (FileNotFoundError, PermissionError):
        return None
    fields = data[: _FIELDS.size]
    is_valid = len(fields) == _FIELDS.size and data.startswith(_with_crc(fields))
    return SyncedEnd(*_FIELDS.unpack(fields)) if is_valid else None


class MarkerWriter:
    """Writes the marker.  Ignores errors: a member must start on a full disk, and a stale marker is safe."""

    def __init__(self, directory: str) -> None:
        self._lock = threading.Lock()
        self._descriptor: int | None = None
        self._is_closed = threading.Event()
        #: When the log counts as idle, and the thread that waits for that if the marker is not synced.
        self._idle_at_s = 0.0
        self._syncer: threading.Thread | None = None
        with suppress(OSError):
            self._descriptor = os.open(Path(directory, MARKER_FILE), os.O_WRONLY | os.O_CREAT, 0o600)

    def write(self, number: int, end: int, head_crc: int, sync: bool) -> None:
        with self._lock, suppress(OSError, RuntimeError):  # the latter if no thread can be started
            if self._descriptor is None:
                return
            os.pwrite(self._descriptor, _with_crc(_FIELDS.pack(number, end, head_crc)), 0)
            if sync:
                sync_data(self._descriptor)
                return
            self._idle_at_s = monotonic() + _IDLE_S
            if self._syncer is None:
                syncer = threading.Thread(target=self._sync_when_idle, name="kvnode-note", daemon=True)
                syncer.start()
                self._syncer = syncer

    def close(self) -> None:
        self._is_closed.set()
        with self._lock, suppress(OSError):
            descriptor, self._descriptor = self._descriptor, None
            if descriptor is not None:
                os.close(descriptor)

    def _sync_when_idle(self) -> None:
        with suppress(OSError):
            if (descriptor := self._wait_until_idle()) is not None:
                try:
                    sync_data(descriptor)  # without the lock, which the log's next write needs
                finally:
                    os.close(descriptor)

    def _wait_until_idle(self) -> int | None:
        """Return a new descriptor of the marker, or None if it was closed first."""
        while not self._is_closed.wait(self._idle_at_s - monotonic()):
            with self._lock:
                if self._descriptor is not None and monotonic() >= self._idle_at_s:
                    self._syncer = None
                    return os.dup(self._descriptor)
        return None


def _with_crc(fields: bytes) -> bytes:
    crc: int = google_crc32c.value(fields)
    return fields + crc.to_bytes(4, "big")
