"""The files with etcd's names in the folder ``member``, by which scripts recognize a restart::

    member/wal/*.wal   a placeholder: a script that misses it may wipe the directory
    member/snap/db     a placeholder, only after a restore by ``etcdutl``

Backup jobs copy ``member/snap/db``, and must fail.  So there is no such file, except where a script may have
seeded the directory, and would do so again if it missed the file.
"""

import os
from glob import glob
from pathlib import Path
from typing import Final

from kvnode.storage.directories import make_directory, write_file
from kvnode.storage.layout import HOME, home_of

__all__ = [
    "DATABASE",
    "IMPORT_NOTE",
    "backup_warnings",
    "has_etcd_data",
    "has_own_folder",
    "has_placeholders",
    "make_member_folder",
]

DATABASE: Final = "member/snap/db"
#: ``backup.etcd_directory`` writes it.  Beside it, every version takes an unknown log for writes of etcd.
IMPORT_NOTE: Final = "member/imported-by-kvnode"
_WAL: Final = f"member/wal/{0:016x}-{0:016x}.wal"
#: It is shorter than any database, log or snapshot.
_PLACEHOLDER: Final = (
    b"kvnode has this file only for scripts that test for it. A copy of it is not a backup.\n"
)


def make_member_folder(data_dir: Path, *, with_database: bool = False) -> None:
    """Give a complete data directory the placeholders, unless it has the files that it was imported from."""
    if _has_real_database(data_dir):
        return
    for folder in (data_dir / _WAL).parent, (data_dir / DATABASE).parent:
        if not folder.exists():
            make_directory(folder)
    if not (data_dir / IMPORT_NOTE).exists() and not _has_wal(data_dir):
        write_file(data_dir / _WAL, _PLACEHOLDER)
    if with_database:
        write_file(data_dir / DATABASE, _PLACEHOLDER)


def has_own_folder(data_dir: Path) -> bool:
    return home_of(data_dir) != data_dir or has_placeholders(data_dir)


def has_placeholders(data_dir: Path) -> bool:
    """Whether the folder has belonged to a complete data directory."""
    return _is_placeholder(data_dir / _WAL)


def has_etcd_data(data_dir: Path) -> bool:
    if has_own_folder(data_dir):
        return _has_real_database(data_dir)
    snap = (data_dir / DATABASE).parent
    is_empty = not os.path.exists(snap) or (os.access(snap, os.R_OK) and not glob("*", root_dir=snap))
    return not is_empty or _has_wal(data_dir)


def backup_warnings(data_dir: Path) -> list[str]:
    """Return a warning if a backup job for etcd could copy something that lacks the member's writes."""
    if home_of(data_dir) == data_dir:
        warning = (
            f"a copy of {data_dir / 'member'} is no backup, because this member's data are beside it."
            f" To move them inside, stop the member, create the folder {data_dir / HOME}, and start again"
        )
        return [warning]
    warning = (
        f"a copy of {data_dir / DATABASE} is no backup. Use `snapshot save`."
        " Unless a start script tests for that file, delete it, so that such copies fail"
    )
    return [warning] if os.path.exists(data_dir / DATABASE) else []


def _has_wal(data_dir: Path) -> bool:
    return bool(glob("member/wal/*.wal", root_dir=data_dir))


def _has_real_database(data_dir: Path) -> bool:
    return os.path.exists(data_dir / DATABASE) and not _is_placeholder(data_dir / DATABASE)


def _is_placeholder(file: Path) -> bool:
    """Only the size counts, so that damage stops no member."""
    try:
        return file.stat().st_size <= len(_PLACEHOLDER)
    except OSError:
        return False
