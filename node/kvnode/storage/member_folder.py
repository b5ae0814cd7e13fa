"""The folder ``member`` in a data directory, for scripts that were written for etcd.

etcd has all its data there.  So scripts look for it to recognize a restart, and move it to install a restore.
Our data stay beside it, where earlier versions expect them::

    member/wal/*.wal            a placeholder: a script that misses it may wipe the directory
    member/snap/db              only after a restore by ``etcdutl``, and never made again
    member/identity.json        whose folder this is
    member/restored-<token>/    links to the files that ``etcdutl`` has restored, until the first start
    restored-<token>            says that the files in the data directory are those
    member-expected             the directory has always had the folder, so whoever deletes it means the data

Backup jobs copy ``member/snap/db``, and must fail.  So there is no such file, except where a script may have
seeded the directory, and would do so again if it missed the file.
"""

import logging
import os
import secrets
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from kvnode.storage.data_dir import (
    PLACEHOLDER,
    DataDirectory,
    DataDirectoryError,
    DataDirectoryForeignError,
    Identity,
    has_etcd_data,
    is_placeholder,
    read_identity,
)
from kvnode.storage.directories import sync_directory, write_file
from kvnode.storage.engines import DiskEngines

__all__ = ["IMPORT_NOTE", "check_member_folder", "database_warnings", "make_member_folder", "make_movable"]

log = logging.getLogger(__name__)

_IDENTITY: Final = "identity.json"
_EXPECTED: Final = "member-expected"
_WAL: Final = f"wal/{0:016x}-{0:016x}.wal"
_DATABASE: Final = "snap/db"
#: ``backup.etcd_directory`` writes it.  Beside it, every version takes an unknown log for writes of etcd.
IMPORT_NOTE: Final = "imported-by-kvnode"
#: The identity is last, because it says that a directory is complete.
_DATA: Final = ("log", "state-[1-9]*", "founded", "new-cluster", "removed", "crash-report", _IDENTITY)


def make_member_folder(data_dir: Path, *, is_new: bool) -> None:
    """Give a complete data directory the folder, unless it has the one that it was imported from."""
    folder = data_dir / "member"
    database, note = folder / _DATABASE, folder / IMPORT_NOTE
    if database.exists() and not is_placeholder(database):
        return
    folder.mkdir(exist_ok=True)
    if _owner(folder) != read_identity(data_dir):
        write_file(folder / _IDENTITY, (data_dir / _IDENTITY).read_bytes())
    for name in "snap", "wal":
        (folder / name).mkdir(exist_ok=True)
    if not note.exists() and not any(folder.glob("wal/*.wal")):
        write_file(folder / _WAL, PLACEHOLDER)
    sync_directory(folder)
    sync_directory(data_dir)
    if is_new:  # Users of earlier versions were told to delete the folder after an import.
        _expect_folder(data_dir)


def make_movable(data_dir: Path) -> None:
    """Let the folder of a new restore look like etcd's, and take the data with it."""
    write_file(data_dir / "member" / _DATABASE, PLACEHOLDER)
    copy = data_dir / "member" / f"restored-{secrets.token_hex(8)}"
    write_file(data_dir / copy.name, b"")
    copy.mkdir()
    for path in _data_in(data_dir):
        _duplicate(path, copy, _link_file)
    sync_directory(copy.parent)


def database_warnings(data_dir: Path) -> list[str]:
    """Return a warning if a backup job could copy etcd's database, which never has the member's writes."""
    database = data_dir / "member" / _DATABASE
    warning = (
        f"a copy of {database} is no backup: the member's data are elsewhere in {data_dir}."
        " Use `snapshot save`. Unless a start script tests for that file, delete it, so that such copies fail"
    )
    return [warning] if os.path.exists(database) else []


def check_member_folder(data_dir: Path) -> None:
    """Before a start, install the restore that a moved folder has brought.

    Raises:
        DataDirectoryForeignError: A script has changed the folder, and has meant the data.
    """
    folder = data_dir / "member"
    if os.path.exists(data_dir / _EXPECTED) and not folder.exists() and read_identity(data_dir):
        raise DataDirectoryForeignError(
            str(folder),
            "was deleted, but unlike etcd, kvnode keeps its data beside this folder. To start without the"
            f" data, empty {data_dir}. To go on with them, create the folder again",
        )
    if not os.path.exists(folder / _IDENTITY):
        return
    if has_etcd_data(data_dir) and not (folder / IMPORT_NOTE).exists() and read_identity(data_dir):
        raise DataDirectoryForeignError(
            str(folder / _DATABASE),
            "is not this member's database. To use it, restore it into an empty directory with"
            f" `kvctl snapshot restore`. To go on with the member's data, move the contents of {folder} away",
        )
    if copies := list(folder.glob("restored-*")):
        with DataDirectory(data_dir, DiskEngines()):
            _take_copies(data_dir, copies)
    owner, identity = _owner(folder), read_identity(data_dir)
    # With data but no identity, `DataDirectory` reports the damage.
    if owner and owner != identity and (identity or not _data_in(data_dir)):
        raise DataDirectoryForeignError(
            str(folder),
            f"belongs to {owner}, whose data are not here: unlike etcd, kvnode keeps them beside this folder."
            " Move or copy the whole data directory. To start without those data, empty this folder",
        )


def _take_copies(data_dir: Path, copies: list[Path]) -> None:
    new = [copy for copy in copies if (copy / _IDENTITY).exists() and not (data_dir / copy.name).exists()]
    if len(new) > 1:
        raise DataDirectoryForeignError(str(data_dir / "member"), "holds two restores; delete one of them")
    for copy in new:
        if _data_in(data_dir) and not (data_dir / _EXPECTED).exists():
            raise DataDirectoryForeignError(
                str(data_dir),
                "holds both a member's data and a restore in the folder member. Earlier versions had no such"
                " folder, so a script may have taken the data for an empty volume. To go on with them,"
                " empty that folder, and start once without the script. To use the restore, move"
                " everything else away",
            )
        _expect_folder(data_dir)
        _set_aside(data_dir)
        for path in _data_in(copy):
            _duplicate(path, data_dir, _copy_file)  # Links would share the files with their first place.
        write_file(data_dir / copy.name, b"")
    for copy in copies:
        (copy / _IDENTITY).unlink(missing_ok=True)
        sync_directory(copy)
        (data_dir / copy.name).unlink(missing_ok=True)
        shutil.rmtree(copy)


def _expect_folder(data_dir: Path) -> None:
    write_file(data_dir / _EXPECTED, b"a start without the folder member is refused\n")


def _set_aside(data_dir: Path) -> None:
    if former := _data_in(data_dir):
        aside = Path(tempfile.mkdtemp(prefix="replaced-", dir=data_dir))
        for path in former:
            path.rename(aside / path.name)
        sync_directory(aside)
        log.warning("a restore has replaced the folder member; the former data are now in %s", aside)


def _owner(folder: Path) -> Identity | None:
    try:
        return read_identity(folder)
    except DataDirectoryError:  # Damage in this copy must not stop a member.
        return None


def _data_in(directory: Path) -> list[Path]:
    return [path for pattern in _DATA for path in directory.glob(pattern)]


def _duplicate(path: Path, into: Path, duplicate_file: Callable[[Path, Path], None]) -> None:
    if path.is_dir():
        (into / path.name).mkdir()
        for child in path.iterdir():
            _duplicate(child, into / path.name, duplicate_file)
    else:
        duplicate_file(path, into / path.name)
    sync_directory(into)


def _link_file(source: Path, target: Path) -> None:
    try:
        os.link(source, target)
    except OSError:  # The file system has no links.
        _copy_file(source, target)


def _copy_file(source: Path, target: Path) -> None:
    shutil.copyfile(source, target)
    with target.open("rb+") as file:
        os.fsync(file.fileno())
