"""Turns LevelDB's errors into the exceptions in ``storage.errors``."""

import errno
import os
from collections.abc import Callable
from typing import Final, NoReturn

from kvnode.storage.errors import (
    DAMAGE_ERRORS,
    StorageClosedError,
    StorageCorruptError,
    StorageError,
    StorageFullError,
    StorageLockedError,
)
from kvnode.storage.leveldb.binding import plyvel

__all__ = ["raise_for_read", "storage_error", "text_of"]

_FULL_TEXTS: Final = ("No space left on device", "Disk quota exceeded", "File too large")
_LOCK_TEXTS: Final = ("Resource temporarily unavailable", "already held by process")
#: LevelDB's messages about system calls end with the text of the error number.
_DAMAGE_TEXTS: Final = tuple([os.strerror(number) for number in DAMAGE_ERRORS])
#: A read of a table that is missing, or shorter than the manifest says.
_LOST_TABLE_TEXTS: Final = (os.strerror(errno.ENOENT), os.strerror(errno.EINVAL))


def raise_for_read(
    path: str, error: Exception, on_damage: Callable[[StorageCorruptError], None] | None
) -> NoReturn:
    """Raise the right error for a failed read.

    LevelDB opens tables when it needs them, so a read can also fail for lack of descriptors or memory.
    """
    if isinstance(error, plyvel.Error):
        text = text_of(error)
        if isinstance(error, plyvel.IOError) and not text.endswith(_DAMAGE_TEXTS + _LOST_TABLE_TEXTS):
            raise StorageError(path, text) from error
        damage = StorageCorruptError(path, text)
        if on_damage is not None:
            on_damage(damage)
        raise damage from error
    if "closed" in str(error):
        raise StorageClosedError(path, "closed") from error
    raise error


def text_of(error: Exception) -> str:
    """Return LevelDB's message, which plyvel passes on as bytes."""
    return (
        error.args[0].decode("utf-8", "replace")
        if error.args and isinstance(error.args[0], bytes)
        else str(error)
    )


def storage_error(path: str, error: Exception) -> StorageError:
    """Return the right error for a failed open or write."""
    text = text_of(error)
    if any(full in text for full in _FULL_TEXTS):
        return StorageFullError(path, text)
    if any(lock in text for lock in _LOCK_TEXTS):
        return StorageLockedError(path, text)
    if isinstance(error, plyvel.CorruptionError) or any(damage in text for damage in _DAMAGE_TEXTS):
        return StorageCorruptError(path, text)
    return StorageError(path, text)
