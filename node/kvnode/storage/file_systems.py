"""Punches holes into files, and tells which file systems really free their space."""

import ctypes
import os
from pathlib import Path
from typing import Final

from kvnode.system import c_function

__all__ = ["BLOCK_BYTES", "can_punch_holes", "keeps_punched_space", "punch_hole"]

BLOCK_BYTES: Final = 4096
#: FALLOC_FL_KEEP_SIZE and FALLOC_FL_PUNCH_HOLE.
_PUNCH_HOLE: Final = 1 | 2
#: ``f_type`` of btrfs and ZFS.  btrfs keeps a whole extent while any part of it is in use, although
#: ``st_blocks`` shrinks.  ZFS frees only whole records, of 128 KiB by default.
_TYPES_THAT_KEEP_SPACE: Final = (0x9123683E, 0x2FC12FC1)

_statfs = c_function("statfs", ctypes.c_int, ctypes.c_char_p, ctypes.c_void_p)
#: Python's own ``os.posix_fallocate`` can't free anything.
_fallocate = c_function("fallocate", ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)


def keeps_punched_space(path: str | Path) -> bool:
    """Return whether the file system of ``path`` accepts holes, but may keep their space."""
    fields = (ctypes.c_ulong * 64)()  # more than ``struct statfs``, which begins with the type
    if _statfs is None or _statfs(os.fsencode(path), fields):
        return False
    return fields[0] & 0xFFFFFFFF in _TYPES_THAT_KEEP_SPACE


def punch_hole(descriptor: int, offset: int, size: int) -> None:
    if _fallocate is None or _fallocate(descriptor, _PUNCH_HOLE, offset, size):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def can_punch_holes(directory: Path) -> bool:
    """Return whether the file system can free a part of a file."""
    path = directory / "hole.tmp"
    try:
        with path.open("wb") as file:
            file.truncate(BLOCK_BYTES)
            punch_hole(file.fileno(), 0, BLOCK_BYTES)
    except OSError:
        return False
    finally:
        path.unlink(missing_ok=True)
    return True
