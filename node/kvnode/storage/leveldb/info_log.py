"""Keeps LevelDB's info log small.

LevelDB begins a new one only when it opens the database, and adds some 100 bytes for each MiB written.
"""

import os
from contextlib import suppress
from io import FileIO
from pathlib import Path
from typing import Final

__all__ = ["InfoLog"]

_MAX_ALLOCATED_BYTES: Final = 1 << 20
_MAX_SIZE_BYTES: Final = 16 << 20


class InfoLog:
    def __init__(self, state: Path) -> None:
        self._path = state / "LOG"
        self._file: FileIO | None = None

    def trim(self) -> None:
        with suppress(OSError):  # the member works without this log
            status = os.stat(self._path if self._file is None else self._file.fileno())
            if status.st_blocks * 512 > _MAX_ALLOCATED_BYTES:
                self._file = self._file or FileIO(self._path, "r+")
                self._file.truncate(0)
                # LevelDB keeps writing at its old offset, so the file becomes sparse.  Unlink it once it is
                # large, because a copy of the directory would fill the hole.
                if status.st_size > _MAX_SIZE_BYTES:
                    self._path.unlink()

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
