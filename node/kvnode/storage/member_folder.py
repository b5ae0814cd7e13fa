"""The files with etcd's names in the folder ``member``, by which scripts recognize a restart::

    member/wal/*.wal   a placeholder
    member/snap/db     a placeholder that can't be read, made only under etcd's names

A start script that misses either file may wipe the directory, or remove the member.  But backup jobs copy
``db``, and must fail.  No permission stops root, so ``db`` leads to a file that the kernel never lets anybody
read or write.  That also fails copies of the directory that follow links, so ``kvnode`` makes no ``db``.
"""

import errno
import os
from contextlib import suppress
from glob import glob
from pathlib import Path
from typing import Final

from kvnode.storage.directories import make_directory, sync_directory, write_file
from kvnode.storage.layout import HOME, home_of

__all__ = [
    "DATABASE",
    "IMPORT_NOTE",
    "backup_warnings",
    "has_etcd_data",
    "has_own_folder",
    "has_placeholders",
    "is_database_link",
    "make_member_folder",
]

DATABASE: Final = "member/snap/db"
#: ``backup.etcd_directory`` writes it.  Beside it, every version takes an unknown log for writes of etcd.
IMPORT_NOTE: Final = "member/imported-by-kvnode"
_IMPORTED: Final = ".imported"
_WAL: Final = f"member/wal/{0:016x}-{0:016x}.wal"
#: It is shorter than any database, log or snapshot.
_PLACEHOLDER: Final = (
    b"kvnode has this file only for scripts that test for it. A copy of it is not a backup.\n"
)
#: It passes ``test -f`` and ``test -s`` on the host and in each container.  Loopback has no speed to read.
_UNREADABLE: Final = Path("/sys/class/net/lo/speed")
#: ``db`` leads through a link of this name.  So a copy of ``db`` as a link is broken, and says why.
_ADVICE: Final = "no-backup-use-snapshot-save"


def make_member_folder(data_dir: Path, *, as_etcd: bool = False, wal_dir: Path | None = None) -> None:
    """Give a complete data directory the placeholders.  Only ``as_etcd`` do they replace imported files."""
    if as_etcd and (data_dir / IMPORT_NOTE).exists():
        _set_imported_aside(data_dir, wal_dir)
    if _is_real(database := data_dir / DATABASE):
        return
    for folder in (data_dir / _WAL).parent, database.parent:
        if not folder.exists():
            make_directory(folder)
    if not (data_dir / IMPORT_NOTE).exists() and not _has_wal(data_dir):
        write_file(data_dir / _WAL, _PLACEHOLDER)
    # The scripts of an older directory get along without the file, and its copies may follow links.
    is_expected = home_of(data_dir) != data_dir or database.with_suffix(_IMPORTED).exists()
    if as_etcd and is_expected and not database.exists():
        _make_database(database)


def has_own_folder(data_dir: Path) -> bool:
    return home_of(data_dir) != data_dir or has_placeholders(data_dir)


def has_placeholders(data_dir: Path) -> bool:
    """Whether the folder has belonged to a complete data directory."""
    return os.path.exists(data_dir / _WAL) and not _is_real(data_dir / _WAL)


def has_etcd_data(data_dir: Path) -> bool:
    if has_own_folder(data_dir):
        return _is_real(data_dir / DATABASE) or _is_real(data_dir / _WAL)
    snap = (data_dir / DATABASE).parent
    is_empty = not os.path.exists(snap) or (os.access(snap, os.R_OK) and not glob("*", root_dir=snap))
    return not is_empty or _has_wal(data_dir)


def is_database_link(file: str | Path) -> bool:
    return os.path.islink(file) and os.readlink(file) == _ADVICE


def backup_warnings(data_dir: Path) -> list[str]:
    """Return a warning if a backup job for etcd could copy something that lacks the member's writes."""
    if home_of(data_dir) == data_dir:
        warning = (
            f"a copy of {data_dir / 'member'} is no backup, because this member's data are beside it."
            f" To move them inside, stop the member, create the folder {data_dir / HOME}, and start again"
        )
        return [warning]
    database = data_dir / DATABASE
    is_readable = os.path.exists(database) and not is_database_link(database)
    return [f"a copy of {database} is no backup. Use `snapshot save`"] if is_readable else []


def _set_imported_aside(data_dir: Path, wal_dir: Path | None) -> None:
    """A copy of the imported database would pass every check.  0.4.0 opens the result of each step."""
    logs = [*data_dir.glob("member/wal/*.wal"), *(wal_dir.glob("*.wal") if wal_dir else ())]
    for file in filter(_is_real, [*logs, data_dir / DATABASE]):
        file.replace(f"{file}{_IMPORTED}")
        sync_directory(file.parent)
    (data_dir / IMPORT_NOTE).unlink()
    sync_directory((data_dir / IMPORT_NOTE).parent)


def _make_database(database: Path) -> None:
    if _refuses_reads(_UNREADABLE):
        with suppress(OSError):  # The file system has no links.
            for link, target in (database.with_name(_ADVICE), _UNREADABLE), (database, _ADVICE):
                link.unlink(missing_ok=True)
                link.symlink_to(target)
            sync_directory(database.parent)
    if not database.exists():
        write_file(database, _PLACEHOLDER)


def _refuses_reads(file: Path) -> bool:
    try:
        file.read_bytes()
    except OSError as error:
        return error.errno == errno.EINVAL
    return False


def _has_wal(data_dir: Path) -> bool:
    return bool(glob("member/wal/*.wal", root_dir=data_dir))


def _is_real(file: Path) -> bool:
    """The content doesn't count, so that damage to a placeholder stops no member."""
    try:
        return not is_database_link(file) and file.stat().st_size > len(_PLACEHOLDER)
    except OSError:
        return False
