"""Small operations on directories that must survive a crash or a failing system call."""

import errno
import os
import stat
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

from kvnode.system import sync_directory

__all__ = ["TEMPORARY_SUFFIX", "is_directory", "make_directory", "replacing", "sync_directory", "write_file"]

TEMPORARY_SUFFIX = ".tmp"


def write_file(path: Path, content: bytes) -> None:
    """Write a file so that after a crash it is either complete or missing."""
    temporary = path.with_name(path.name + TEMPORARY_SUFFIX)
    with open(temporary, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    os.replace(temporary, path)
    sync_directory(path.parent)


@contextmanager
def replacing(path: Path) -> Iterator[IO[bytes]]:
    """Yield a private file that replaces ``path`` if the block succeeds, and is deleted otherwise."""
    with tempfile.NamedTemporaryFile(
        dir=path.parent, prefix=f"{path.name}.", suffix=".part", delete=False
    ) as file:
        try:
            yield file
            file.flush()
            os.fsync(file.fileno())
            file.close()  # Windows can't rename or delete an open file.
            os.replace(file.name, path)
        except BaseException:
            with suppress(OSError):
                file.close()
            Path(file.name).unlink(missing_ok=True)
            raise
    sync_directory(path.parent)


def make_directory(path: Path, mode: int = 0o777) -> None:
    """Create a directory and its parents unless they exist, so that a power failure doesn't lose them."""
    if path.parent != path and not path.parent.exists():
        make_directory(path.parent)
    path.mkdir(mode, exist_ok=True)
    try:
        sync_directory(path.parent)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EPERM, errno.EROFS, errno.EINVAL):
            raise
        # The parent is unlistable or read-only.  On ext4, XFS and btrfs, syncing a new directory also makes
        # its entry in the parent durable.
        sync_directory(path)


def is_directory(path: str | Path) -> bool:
    """Like ``os.path.isdir``, but raise errors such as ENOMEM or EACCES, which don't mean lost data."""
    try:
        return stat.S_ISDIR(os.stat(path).st_mode)
    except (FileNotFoundError, NotADirectoryError):
        return False
