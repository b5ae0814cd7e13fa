"""Creates, replaces and removes the files in the folder ``member`` that scripts for etcd look at.

Start scripts check ``member/wal/*.wal`` or ``member/snap/db`` to tell a restart from a first start, and
backup jobs copy the latter.  So kvnode keeps a placeholder for the WAL, and a copy of its data in etcd's
format.  In this module, "the database" is that copy.
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvnode.storage.directory.layout import RUN_COUNT, DataPaths
from kvnode.storage.directory.member_folder import (
    DATABASE,
    FIRST_WAL,
    has_content,
    has_etcd_log,
    has_log_placeholder,
)
from kvnode.storage.durable import make_directory, sync_directory, write_file

__all__ = [
    "IMPORT_MARKER",
    "is_old_placeholder",
    "is_own_folder",
    "keeps_database",
    "make_member_folder",
    "mark_pending",
    "put_database",
    "remove_database",
    "set_imported_aside",
]

#: The marker file of ``importing``.  While it exists, every version of kvnode treats an unknown write-ahead
#: log as a sign that etcd has written here.
IMPORT_MARKER: Final = "member/imported-by-kvnode"
#: ``--etcd-db-file=auto`` maintains the database if it exists.  While the database is temporarily missing,
#: this empty file stands in for it, so that a restarted member still knows to write one.
_PENDING_MARKER: Final = "db.pending"
#: The content of the placeholder for etcd's write-ahead log.  Version 0.5.0 also created links with this name
#: beside the database.
_PLACEHOLDER_TEXT: Final = "no-backup-use-snapshot-save"


def is_own_folder(paths: DataPaths) -> bool:
    """Whether kvnode has created the folder ``member``.  False if it is missing or has etcd's files."""
    root = paths.root
    if os.path.exists(root / IMPORT_MARKER):
        return False
    had_placeholder = os.path.exists(root / RUN_COUNT) and not has_etcd_log(root)
    return paths.is_nested or has_log_placeholder(root) or had_placeholder


def make_member_folder(paths: DataPaths) -> None:
    """Create the folders and the log's placeholder, unless etcd's files are there."""
    wal = paths.root / FIRST_WAL
    database = paths.root / DATABASE
    if (paths.root / IMPORT_MARKER).exists() or (has_content(database) and not is_own_folder(paths)):
        return
    if not database.parent.exists():
        make_directory(database.parent)
    if not wal.exists():
        make_directory(wal.parent)
        write_file(wal, f"{_PLACEHOLDER_TEXT}\n".encode())


def set_imported_aside(data_dir: Path, wal_dir: Path | None) -> None:
    """Rename etcd's files after their import: they are outdated, but a backup of them would look valid."""
    if not (marker := data_dir / IMPORT_MARKER).exists():
        return
    if (database := data_dir / DATABASE).exists():
        mark_pending(database)
    logs = [*data_dir.glob("member/wal/*.wal"), *(wal_dir.glob("*.wal") if wal_dir else ())]
    for file in filter(has_content, [*logs, database]):
        file.replace(f"{file}.imported")
        sync_directory(file.parent)
    marker.unlink()
    sync_directory(marker.parent)


def keeps_database(database: Path) -> bool:
    """Whether the database exists, or a marker says that it is still to be written."""
    return os.path.lexists(database) or os.path.exists(database.with_name(_PENDING_MARKER))


def is_old_placeholder(database: Path) -> bool:
    """Whether 0.5.0 has left a link or a short text in place of the database.

    The placeholder stays until a complete database replaces it.  Otherwise a start script would find no
    database after an upgrade, and wipe the member.
    """
    return os.path.lexists(database) and database.lstat().st_size > 0 and not has_content(database)


def mark_pending(database: Path) -> None:
    database.with_name(_PENDING_MARKER).touch()


def put_database(staged: Path, database: Path) -> None:
    """Atomically replace the database with a synced file."""
    # Keep the mode and owner, which may give a backup job access.
    if has_content(database):
        with suppress(OSError):
            shutil.copymode(database, staged)
            os.chown(staged, database.stat().st_uid, database.stat().st_gid)
    staged.replace(database)
    _remove_markers(database.parent)


def remove_database(database: Path) -> None:
    if keeps_database(database):
        database.unlink(missing_ok=True)
        _remove_markers(database.parent)


def _remove_markers(snap: Path) -> None:
    for path in (snap / _PENDING_MARKER, *snap.glob(f"{_PLACEHOLDER_TEXT}*")):
        path.unlink(missing_ok=True)
    sync_directory(snap)
