"""Storage errors, distinguished by what the caller should do.

``StorageError``              the operation failed; the data on disk are as they were
  ``StorageCorruptError``     bytes came back wrong: stop serving, this copy can't be trusted
  ``StorageFullError``        no space: nothing was acknowledged; the engine refuses further writes
  ``StorageClosedError``      the engine was closed, or refuses to write after a failed write
  ``StorageLockedError``      another process has the database open
  ``DataDirectoryError``      this process may not use the data directory
``SnapshotError``             a snapshot stream or file can't be used (see ``snapshots``)
"""

import errno
from typing import Final

__all__ = [
    "DAMAGE_ERRORS",
    "REJOIN_ADVICE",
    "DataDirectoryDamagedError",
    "DataDirectoryError",
    "DataDirectoryForeignError",
    "DataDirectoryLockedError",
    "DataDirectoryLostError",
    "DataDirectoryRemovedError",
    "SnapshotError",
    "StorageClosedError",
    "StorageCorruptError",
    "StorageError",
    "StorageFullError",
    "StorageLockedError",
    "error_for",
]

#: The disk can't read the data, or the file system finds them damaged: ext4 and XFS use the last two for a
#: wrong checksum and for a broken structure (EUCLEAN).  Errors such as a lack of descriptors, memory or
#: permission say nothing about the data.  That matters, because the operator deletes a damaged volume.
DAMAGE_ERRORS: Final = (errno.EIO, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO))
_FULL_ERRORS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
REJOIN_ADVICE: Final = "before it joins again, empty its whole data directory"


class StorageError(Exception):
    """A storage operation failed."""

    def __init__(self, path: str, detail: str) -> None:
        super().__init__(f"{path}: {detail}")
        self.path = path
        self.detail = detail


class StorageCorruptError(StorageError):
    """The data read are not the data written, or written data are missing."""


class StorageFullError(StorageError):
    """The device or the quota of the directory has no room for the write."""


class StorageClosedError(StorageError):
    """The engine is closed, or refuses writes because an earlier one failed.

    After a failed append, the end of LevelDB's write-ahead log is unknown.  A record appended after a torn
    one would be lost at the next start although it was acknowledged.  So the engine accepts no write after
    the first failure.
    """


class StorageLockedError(StorageError):
    """Another process has the database open."""


class DataDirectoryError(StorageError):
    """The directory can't be used."""


class DataDirectoryLockedError(DataDirectoryError):
    """Another process uses the directory."""


class DataDirectoryForeignError(DataDirectoryError):
    """The directory belongs to another cluster or member, to etcd, or to another log."""


class DataDirectoryRemovedError(DataDirectoryError):
    """The member of this directory was removed from its cluster."""


class DataDirectoryLostError(DataDirectoryError):
    """The identity exists, but its log or its state is missing."""


class DataDirectoryDamagedError(DataDirectoryError):
    """The identity can't be read, or the data are incomplete."""


class SnapshotError(StorageError):
    """A snapshot is damaged, incomplete, followed by other bytes, or of an unknown version."""


def error_for(path: str, error: OSError, prefix: str = "") -> StorageError:
    """Return the right error for a failed system call."""
    text = prefix + (error.strerror or str(error))
    if error.errno in _FULL_ERRORS:
        return StorageFullError(path, text)
    if error.errno in DAMAGE_ERRORS:
        return StorageCorruptError(path, text)
    return StorageError(path, text)
