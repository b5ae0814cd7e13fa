"""The placeholders ``member/wal/*.wal`` and ``member/snap/db``, by which scripts recognize a restart.

A start script that misses either may wipe the directory, or remove the member.  So both always exist.  They
share a random tag, which shows if somebody has "restored" ``db`` from another directory.

Backup jobs copy ``db``, and should fail.  No permission stops root, so an *unreadable* ``db`` is a link to a
file that the kernel lets nobody read or write.  That also fails copies of the directory that follow links.
So it is only for new directories under etcd's names, where such jobs are likely.
"""

import errno
import os
import re
from contextlib import suppress
from glob import glob
from pathlib import Path
from typing import Final

from kvnode.storage.directories import TEMPORARY_SUFFIX, make_directory, sync_directory, write_file
from kvnode.storage.layout import is_inside

__all__ = [
    "DATABASE",
    "IMPORT_NOTE",
    "has_etcd_data",
    "has_other_placeholder",
    "has_own_folder",
    "has_placeholders",
    "is_placeholder",
    "make_member_folder",
    "set_imported_aside",
]

DATABASE: Final = "member/snap/db"
#: ``backup.etcd_directory`` writes it.  Beside it, every version takes an unknown log for writes of etcd.
IMPORT_NOTE: Final = "member/imported-by-kvnode"
_WAL: Final = f"member/wal/{0:016x}-{0:016x}.wal"
#: Any database, log or snapshot is longer.
_PLACEHOLDER_BYTES: Final = 87
#: This and the tag are the text of a placeholder, or the name of a second link through which it leads.  So a
#: copy of ``db`` as a link is broken, and says why.
_ADVICE: Final = "no-backup-use-snapshot-save-"
_TEXT: Final = re.compile(_ADVICE + "[0-9a-f]{8}")
#: It passes ``test -f`` and ``test -s`` on the host and in each container.  Loopback has no speed to read.
_UNREADABLE: Final = Path("/sys/class/net/lo/speed")


def make_member_folder(data_dir: Path, *, is_unreadable: bool = False) -> None:
    """Give a complete data directory the placeholders, unless it still has the files of its import."""
    wal, database = data_dir / _WAL, data_dir / DATABASE
    if _is_real(database) or (data_dir / IMPORT_NOTE).exists():
        return
    text = _text_of(wal) or _text_of(database) or _ADVICE + os.urandom(4).hex()
    for file in wal, database:
        if not file.exists():
            make_directory(file.parent)
            write_file(file, f"{text}\n".encode())
    if is_unreadable and is_placeholder(database) and not database.is_symlink():
        _make_unreadable(database, text)


def set_imported_aside(data_dir: Path, wal_dir: Path | None) -> None:
    """Rename etcd's outdated files, whose copy would pass every check.  Each step is safe for 0.4.0."""
    if not (note := data_dir / IMPORT_NOTE).exists():
        return
    logs = [*data_dir.glob("member/wal/*.wal"), *(wal_dir.glob("*.wal") if wal_dir else ())]
    for file in filter(_is_real, [*logs, data_dir / DATABASE]):
        file.replace(f"{file}.imported")
        sync_directory(file.parent)
    note.unlink()
    sync_directory(note.parent)


def has_own_folder(data_dir: Path) -> bool:
    return is_inside(data_dir) or has_placeholders(data_dir)


def has_placeholders(data_dir: Path) -> bool:
    """Whether the folder has belonged to a complete data directory."""
    return os.path.exists(data_dir / _WAL) and not _is_real(data_dir / _WAL)


def has_etcd_data(data_dir: Path) -> bool:
    if has_own_folder(data_dir):
        return _is_real(data_dir / DATABASE) or _is_real(data_dir / _WAL)
    snap = (data_dir / DATABASE).parent
    is_empty = not os.path.exists(snap) or (os.access(snap, os.R_OK) and not glob("*", root_dir=snap))
    return not is_empty or bool(glob("member/wal/*.wal", root_dir=data_dir))


def has_other_placeholder(data_dir: Path) -> bool:
    """Whether ``db`` comes from another directory."""
    return len({_text_of(data_dir / _WAL), _text_of(data_dir / DATABASE)} - {""}) > 1


def is_placeholder(file: Path) -> bool:
    return bool(_text_of(file))


def _text_of(file: Path) -> str:
    """Return "" for anything but an intact placeholder."""
    text = ""
    with suppress(OSError, ValueError):
        if file.is_symlink():
            text = os.readlink(file)
        elif file.is_file() and file.stat().st_size <= _PLACEHOLDER_BYTES:
            text = file.read_text().strip()
    return text if _TEXT.fullmatch(text) else ""


def _make_unreadable(database: Path, text: str) -> None:
    if not _refuses_reads(_UNREADABLE):
        return
    staged = database.with_suffix(f".link{TEMPORARY_SUFFIX}")
    with suppress(OSError):  # The file system has no links.
        for link, target in (database.with_name(text), _UNREADABLE), (database, text):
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


def _is_real(file: Path) -> bool:
    """A short file never is, so that damage to a placeholder stops no member."""
    try:
        return file.stat().st_size > _PLACEHOLDER_BYTES and not is_placeholder(file)
    except OSError:
        return False
