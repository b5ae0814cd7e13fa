"""Finds a member's data in its data directory.

Scripts for etcd test for the folder ``member``, and copy, move or delete it.  So a new directory has its data
in ``HOME``.  Versions up to 0.4.0 expect them at the top, and find a link there for each entry.

A directory without ``HOME`` keeps its data at the top.  It never gets that folder by itself, because the
manual of 0.4.0 says to delete ``member`` after an import from etcd.

An entry at the top takes precedence: an earlier version has written it, or a copy has followed the link.  So
entries can move one at a time, and this version needs no link.
"""

import filecmp
import logging
import os
import re
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvnode.storage.directory.log_owner import owner_of_state
from kvnode.storage.durable import TEMPORARY_SUFFIX, is_directory, sync_directory
from kvnode.storage.wal.engine import segment_files

__all__ = [
    "FOUNDED",
    "HOME",
    "IDENTITY",
    "LOG",
    "NEW_CLUSTER",
    "REMOVED",
    "RUN_COUNT",
    "STATE_PREFIX",
    "follow_moved_link",
    "gather",
    "has_two_stores",
    "home_of",
    "is_data",
    "is_inside",
    "is_own_link",
    "link",
    "place",
    "states",
]

log = logging.getLogger(__name__)

#: It is in ``snap`` because some scripts name etcd's two folders one by one.
HOME: Final = "member/snap/kvnode"
FOUNDED: Final = "founded"
IDENTITY: Final = "identity.json"
LOG: Final = "log"
NEW_CLUSTER: Final = "new-cluster"
REMOVED: Final = "removed"
RUN_COUNT: Final = "run-count"
STATE_PREFIX: Final = "state-"
_STATE: Final = re.compile(r"state-[1-9][0-9]*")


def is_data(name: str) -> bool:
    return name in (FOUNDED, IDENTITY, LOG, NEW_CLUSTER, REMOVED, RUN_COUNT) or bool(_STATE.fullmatch(name))


def is_own_link(path: Path) -> bool:
    return os.path.islink(path) and os.readlink(path) == f"{HOME}/{path.name}"


def home_of(data_dir: Path) -> Path:
    """Return the folder that gets new entries."""
    try:
        return data_dir / HOME if is_directory(data_dir / HOME) else data_dir
    except PermissionError:
        if is_own_link(data_dir / IDENTITY) or not os.path.exists(data_dir / IDENTITY):
            raise
        return data_dir  # An imported folder may belong to etcd's user.


def is_inside(data_dir: Path) -> bool:
    """Whether the data are in the folder ``member``."""
    return home_of(data_dir) != data_dir


def place(data_dir: Path, name: str) -> Path:
    """Return where an entry is, or would be created."""
    top, inner = data_dir / name, home_of(data_dir) / name
    if top == inner or not os.path.lexists(top) or is_own_link(top):
        return inner
    # People also make a folder of this name for `--log-outputs`.
    return inner if name == LOG and inner.exists() and not segment_files(top) else top


def states(data_dir: Path) -> list[Path]:
    """Return the folder of each generation of the state."""
    names = {path.name for folder in {data_dir, home_of(data_dir)} for path in _states_in(folder)}
    return [place(data_dir, name) for name in sorted(names)]


def _states_in(folder: Path) -> list[Path]:
    return [path for path in _entries_in(folder) if _STATE.fullmatch(path.name)]


def has_two_stores(data_dir: Path) -> bool:
    """Whether the data at the top and those in ``HOME`` are neither parts nor copies of one store."""
    folders = data_dir, data_dir / HOME
    top_log, inner_log = ([] if is_own_link(each / LOG) else segment_files(each / LOG) for each in folders)
    if top_log and inner_log:
        return not filecmp.cmp(top_log[-1], inner_log[-1], shallow=False)
    top_states, inner_states = map(_states_in, folders)
    if not top_states or not inner_states:
        return False
    # A generation that is still being received has no owner.
    return len(set(map(owner_of_state, top_states + inner_states)) - {None}) > 1


def gather(data_dir: Path) -> None:
    """Move the entries at the top into ``HOME``, if that exists.  No database may be open."""
    home = home_of(data_dir)
    for path in _entries_in(data_dir) if home != data_dir else ():
        if place(data_dir, path.name) == path and not path.is_symlink():
            with suppress(OSError):  # It is a mount point, or the disk is full.
                _move_in(path, home / path.name)
    link(data_dir)


def link(data_dir: Path) -> None:
    """Give each entry in ``HOME`` its link, and delete the links of former entries."""
    with suppress(OSError):  # The file system has no links, or is full.
        links = {path.name for path in data_dir.iterdir() if is_own_link(path)}
        stale = [name for name in links if not (data_dir / name).exists()]
        names = [path.name for path in _entries_in(home_of(data_dir))]
        missing = [name for name in names if not os.path.lexists(data_dir / name)]
        for name in stale:
            (data_dir / name).unlink()
        for name in missing:
            (data_dir / name).symlink_to(f"{HOME}/{name}")
        if stale or missing:
            sync_directory(data_dir)


def follow_moved_link(data_dir: Path, moved: Path) -> None:
    """Move a folder to where somebody has moved its link, as one does to add ``--wal-dir``."""
    source, staged = data_dir / HOME / moved.name, moved.with_suffix(TEMPORARY_SUFFIX)
    if not is_own_link(moved) or moved.exists() or not source.exists():
        return
    shutil.rmtree(staged, ignore_errors=True)
    shutil.copytree(source, staged)
    for path in filter(Path.is_file, staged.iterdir()):
        with path.open("rb+") as file:
            os.fsync(file.fileno())
    sync_directory(staged)
    moved.unlink()
    staged.rename(moved)
    sync_directory(moved.parent)
    shutil.rmtree(source)
    sync_directory(source.parent)
    link(data_dir)


def _entries_in(folder: Path) -> list[Path]:
    return [path for path in sorted(folder.iterdir()) if is_data(path.name) and not is_own_link(path)]


def _move_in(path: Path, target: Path) -> None:
    if target.is_dir():
        aside = tempfile.mkdtemp(prefix=f"replaced-{path.name}-", dir=path.parent)
        target.replace(aside)
        log.warning("%s existed twice; once the member serves, delete the unused copy %s", path, aside)
    path.replace(target)
    sync_directory(target.parent)
    sync_directory(path.parent)
