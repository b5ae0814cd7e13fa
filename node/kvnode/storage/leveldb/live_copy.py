"""Makes a readable copy of a LevelDB database that another process may be writing to.

LevelDB admits only one process, and even a reader replays logs and writes a new manifest.  So a member's data
are inspected in a copy, which is made without the lock:

- Tables never change once a manifest names them.  They are hard-linked, or copied if links are impossible.
- The manifest and the logs only grow, and are copied.  The manifest comes first, then the logs from the
  newest to the oldest, because a log that has a successor is complete.
- Files with large values are hard-linked like tables, both before and after everything else is copied.  While
  the copy has a link to such a file, the member frees no space in it.
- LevelDB may delete obsolete files meanwhile.  If the manifest names a missing file, it is outdated, and the
  copy starts again.

The copy holds all writes up to some moment between the call and its return, synced or not, and no later ones.
"""

import os
import re
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvnode.storage.errors import StorageCorruptError, StorageError
from kvnode.storage.leveldb.files import logs_of
from kvnode.storage.leveldb.manifest import Manifest
from kvnode.storage.leveldb.recovery import recover
from kvnode.storage.leveldb.sync import MARKER_FILE
from kvnode.storage.values.files import VALUES

__all__ = ["DatabaseChangedError", "copy_database"]

_TABLE_NAME: Final = re.compile(r"[0-9]+\.(ldb|sst)")
#: A busy database changes its set of files every few seconds; one copy takes far less.
_MAX_TRIES: Final = 20


class DatabaseChangedError(StorageError):
    """The database's files changed faster than they could be copied."""


def copy_database(source: Path, target: Path) -> None:
    """Copy the database in ``source`` to the new directory ``target``.

    Args:
        source: Is not changed.
        target: Must not exist.

    Raises:
        DatabaseChangedError: The database changes too fast.
        StorageCorruptError: The database is damaged.
        StorageError: The database can't be read, or the copy can't be written.
    """
    damage: StorageError | None = None
    for _ in range(_MAX_TRIES):
        try:
            target.mkdir(parents=True)
            if _copy_once(source, target):
                recover(target)
                return
        except StorageCorruptError as error:
            # A file that LevelDB deletes during the copy also looks like corruption.  So retry, and report
            # the error only if no attempt succeeds.
            damage = error
        except OSError as error:
            raise StorageError(str(source), f"can't be copied: {error}") from error
        shutil.rmtree(target)
    raise damage or DatabaseChangedError(str(source), "its files change too fast to be copied")


def _copy_once(source: Path, target: Path) -> bool:
    """Copy the current files.  Return whether they belong together."""
    with suppress(FileNotFoundError):
        # The sync marker records how many bytes of the logs and the manifest are on disk.  Copy it first.
        # Otherwise it could cover bytes that our copies lack, and ``recover`` would report corruption.
        shutil.copyfile(source / MARKER_FILE, target / MARKER_FILE)
    _link_values(source, target)
    _link_tables(source, target)
    try:
        name = (source / "CURRENT").read_text("ascii").strip()
        shutil.copyfile(source / name, target / name)
    except FileNotFoundError:
        if not source.is_dir():
            raise
        return False
    (target / "CURRENT").write_text(f"{name}\n", "ascii")
    # Tables that were created between the first listing and the copy of the manifest.
    _link_tables(source, target)
    for log in reversed(logs_of(source)):
        try:
            shutil.copyfile(log, target / log.name)
        except FileNotFoundError:
            return False  # its content is in a table that our manifest doesn't name
    expected_tables = Manifest(target / name).tables
    for file in list(target.iterdir()):
        if not _TABLE_NAME.fullmatch(file.name):
            continue
        if int(file.stem) not in expected_tables:
            # Our manifest doesn't name this table, so LevelDB would reuse its number for a new table
            # of the copy.  Through the hard link, it would overwrite the original.
            file.unlink()
        expected_tables.discard(int(file.stem))
    _forget_newest_values(source, target)
    _link_values(source, target)
    return not expected_tables


def _link_values(source: Path, target: Path) -> None:
    if (source / VALUES).is_dir():
        (target / VALUES).mkdir(exist_ok=True)
        _link(source / VALUES, target / VALUES, os.listdir(source / VALUES))


def _forget_newest_values(source: Path, target: Path) -> None:
    """Delete the newest value file's copy unless it is a hard link: the original may have grown since."""
    names = os.listdir(target / VALUES) if (target / VALUES).exists() else []
    if names:
        newest = max(names, key=lambda name: name.partition("-")[2])  # by revision
        original, copy = source / VALUES / newest, target / VALUES / newest
        if original.exists() and not copy.samefile(original):
            copy.unlink()


def _link_tables(source: Path, target: Path) -> None:
    _link(source, target, filter(_TABLE_NAME.fullmatch, os.listdir(source)))


def _link(source: Path, target: Path, names: Iterable[str]) -> None:
    for name in names:
        if (target / name).exists():
            continue
        try:
            os.link(source / name, target / name)
        except FileNotFoundError:
            continue  # obsolete; the manifest will say whether it matters
        except OSError:  # another file system, or one without links
            try:
                shutil.copyfile(source / name, target / name)
            except FileNotFoundError:
                (target / name).unlink(missing_ok=True)
