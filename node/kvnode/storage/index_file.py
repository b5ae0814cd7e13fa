"""The file with the copy of the index of keys (``mvcc.index_copy``), in the directory of the state database.

The file only speeds up startup.  If it is missing or damaged, the member reads the whole state instead.  A
new copy replaces the previous one once it is complete and on disk.

The file is a sequence of pieces.  Each is preceded by its size and by the running CRC-32C of all pieces so
far, including itself.  A size of 0 and the final CRC end the file.
"""

import contextlib
import errno
import os
import shutil
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import google_crc32c

from kvnode.storage.durable import sync_directory
from kvnode.system import sync_data

__all__ = ["IndexFileWriter", "delete_index", "delete_unfinished_index", "read_index"]

_NAME: Final = "index"
_TEMPORARY: Final = "index.tmp"
_HEAD: Final = struct.Struct(">II")
#: Sync after this many bytes.  One large sync would delay the syncs of the log.
_SYNC_BYTES: Final = 4 << 20


def delete_index(state: Path) -> None:
    """Make the next start read the whole state."""
    (state / _NAME).unlink(missing_ok=True)


def delete_unfinished_index(state: Path) -> None:
    """Delete the unfinished copy of a writer that was killed."""
    (state / _TEMPORARY).unlink(missing_ok=True)


def read_index(state: Path) -> Iterator[bytes]:
    """Yield the pieces of the copy beside a state database; nothing if there is none.

    Raises:
        ValueError: The file can't be read, or is damaged.  Then discard the pieces already yielded.
    """
    crc = 0
    try:
        with (state / _NAME).open("rb") as file:
            file_bytes = os.fstat(file.fileno()).st_size
            while True:
                head = file.read(_HEAD.size)
                if len(head) != _HEAD.size:
                    raise ValueError("the file ends too early")
                size, expected_crc = _HEAD.unpack(head)
                piece = file.read(min(size, file_bytes))  # a wrong size must not reserve gigabytes
                crc = google_crc32c.extend(crc, piece)
                if len(piece) != size or crc != expected_crc:
                    raise ValueError("the file fails its checksum")
                if not size:
                    return
                yield piece
    except FileNotFoundError:
        return
    except OSError as error:
        raise ValueError(f"the file can't be read: {error}") from error


class IndexFileWriter:
    """Writes a copy.  All methods may wait for the disk, and raise OSError.

    Args:
        state: The directory of the state database.
        reserve_bytes: Fail rather than leave less free space than this.
    """

    def __init__(self, state: Path, reserve_bytes: int = 0) -> None:
        self._state = state
        self._reserve_bytes = reserve_bytes
        self._crc = 0
        self._unsynced_bytes = 0
        self._check_room()
        self._file = (state / _TEMPORARY).open("wb")

    def write(self, *pieces: bytes) -> None:
        parts: list[bytes] = []
        for piece in pieces:
            self._crc = google_crc32c.extend(self._crc, piece)
            parts += (_HEAD.pack(len(piece), self._crc), piece)
        # Write everything at once: this thread has to wait for the GIL after every call.
        self._unsynced_bytes += self._file.write(b"".join(parts))
        if self._unsynced_bytes > _SYNC_BYTES:
            self._sync()
            self._check_room()

    def finish(self) -> None:
        """Put the complete copy in the place of the last one."""
        self._file.write(_HEAD.pack(0, self._crc))
        self._sync()
        self._file.close()
        (self._state / _TEMPORARY).replace(self._state / _NAME)
        sync_directory(self._state)

    def discard(self) -> None:
        """Delete what was written, unless it is finished.  Raises nothing."""
        with contextlib.suppress(OSError):
            self._file.close()
        with contextlib.suppress(OSError):
            delete_unfinished_index(self._state)

    def _sync(self) -> None:
        self._file.flush()
        sync_data(self._file.fileno())
        self._unsynced_bytes = 0

    def _check_room(self) -> None:
        if shutil.disk_usage(self._state).free < self._reserve_bytes:
            raise OSError(errno.ENOSPC, "the disk is nearly full")
