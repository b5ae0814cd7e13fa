"""The files ``member/wal/*.wal`` and ``member/snap/db``, by which scripts for etcd recognize a restart.

A start script that misses one may wipe the directory, or remove the member.  The log is a placeholder.  The
database is real, because backup jobs copy it; see ``etcd_files.mirror``.

While the database isn't current, it must still exist, and its copy must fail.  No permission stops root, so
its placeholder is a link to a file that the kernel lets nobody read or write.
"""

import errno
import os
import shutil
from contextlib import suppress
from glob import glob
from pathlib import Path
from typing import Final

from kvnode.storage.directory.layout import RUN_COUNT, is_inside
from kvnode.storage.durable import TEMPORARY_SUFFIX, make_directory, sync_directory, write_file

__all__ = [
    "DATABASE",
    "IMPORT_NOTE",
    "has_content",
    "has_etcd_data",
    "has_etcd_log",
    "has_log_placeholder",
    "has_own_folder",
    "is_placeholder",
    "keeps_database",
    "make_member_folder",
    "put_database",
    "put_placeholder",
    "set_imported_aside",
]

DATABASE: Final = "member/snap/db"
#: ``backup.etcd_directory`` writes it.  Beside it, every version takes an unknown log for writes of etcd.
IMPORT_NOTE: Final = "member/imported-by-kvnode"
_WAL: Final = f"member/wal/{0:016x}-{0:016x}.wal"
#: Any database, log or snapshot is longer.
_PLACEHOLDER_BYTES: Final = 87
#: The text of a placeholder, or the name of a second link through which it leads.  So a copy of ``db`` as a
#: link is broken, and says why.
_ADVICE: Final = "no-backup-use-snapshot-save"
#: It passes ``test -f`` and ``test -s`` on the host and in each container.  Loopback has no speed to read.
_UNREADABLE: Final = Path("/sys/class/net/lo/speed")


def make_member_folder(data_dir: Path, *, has_database: bool = False) -> None:
    """Put placeholders for the missing files, unless the folder is etcd's."""
    wal, database = data_dir / _WAL, data_dir / DATABASE
    if (data_dir / IMPORT_NOTE).exists() or (has_content(database) and not has_own_folder(data_dir)):
        return
    if not database.parent.exists():
        make_directory(database.parent)
    if has_database and not has_content(database):
        put_placeholder(database)
    if not wal.exists():
        make_directory(wal.parent)
        write_file(wal, f"{_ADVICE}\n".encode())


def put_placeholder(database: Path) -> None:
    """Replace the database in one step.  The links need no free block on the disk."""
    if _refuses_reads(_UNREADABLE):
        with suppress(OSError):  # The file system has no links.
            _link(database.with_name(_ADVICE), str(_UNREADABLE))
            _link(database, _ADVICE)
            return
    write_file(database, f"{_ADVICE}\n".encode())
    database.chmod(0)


def put_database(staged: Path, database: Path) -> None:
    """Replace the database or its placeholder with a synced file."""
    if has_content(database):  # A backup job may have been given access.
        with suppress(OSError):
            shutil.copymode(database, staged)
            os.chown(staged, database.stat().st_uid, database.stat().st_gid)
    staged.replace(database)
    for link in database.parent.glob(f"{_ADVICE}*"):
        link.unlink()
    sync_directory(database.parent)


def set_imported_aside(data_dir: Path, wal_dir: Path | None) -> None:
    """Rename etcd's outdated files, whose copy would pass every check.  Each step is safe for 0.4.0."""
    if not (note := data_dir / IMPORT_NOTE).exists():
        return
    logs = [*data_dir.glob("member/wal/*.wal"), *(wal_dir.glob("*.wal") if wal_dir else ())]
    for file in filter(has_content, [*logs, data_dir / DATABASE]):
        file.replace(f"{file}.imported")
        sync_directory(file.parent)
    note.unlink()
    sync_directory(note.parent)


def keeps_database(data_dir: Path) -> bool:
    """Whether the file exists, or a crash has come between ``set_imported_aside`` and the placeholders."""
    is_between = os.path.exists(data_dir / f"{DATABASE}.imported") and not has_log_placeholder(data_dir)
    return is_between or os.path.lexists(data_dir / DATABASE)


def has_own_folder(data_dir: Path) -> bool:
    had_placeholder = os.path.exists(data_dir / RUN_COUNT) and not has_etcd_log(data_dir)
    return is_inside(data_dir) or has_log_placeholder(data_dir) or had_placeholder


def has_log_placeholder(data_dir: Path) -> bool:
    """Whether the folder has belonged to a complete data directory."""
    return os.path.exists(data_dir / _WAL) and not has_etcd_log(data_dir)


def has_etcd_log(data_dir: Path) -> bool:
    return has_content(data_dir / _WAL)


def has_etcd_data(data_dir: Path) -> bool:
    if has_log_placeholder(data_dir):
        return False
    if is_inside(data_dir):
        return has_content(data_dir / DATABASE) or has_etcd_log(data_dir)
    snap = (data_dir / DATABASE).parent
    is_empty = not os.path.exists(snap) or (os.access(snap, os.R_OK) and not glob("*", root_dir=snap))
    return not is_empty or bool(glob("member/wal/*.wal", root_dir=data_dir))


def has_content(file: Path) -> bool:
    """A short file has none, so that damage to a placeholder stops no member."""
    try:
        return file.stat().st_size > _PLACEHOLDER_BYTES and not is_placeholder(file)
    except OSError:
        return False


def is_placeholder(file: Path) -> bool:
    with suppress(OSError):
        if file.is_symlink():
            return os.readlink(file).startswith((_ADVICE, str(_UNREADABLE)))
        if file.is_file() and file.stat().st_size <= _PLACEHOLDER_BYTES:
            return file.read_bytes().startswith(_ADVICE.encode())
    return False


def _link(link: Path, target: str) -> None:
    staged = link.with_suffix(f".link{TEMPORARY_SUFFIX}")
    staged.unlink(missing_ok=True)
    staged.symlink_to(target)
    staged.replace(link)
    sync_directory(link.parent)


def _refuses_reads(file: Path) -> bool:
    try:
        file.read_bytes()
    except OSError as error:
        return error.errno == errno.EINVAL
    return False
