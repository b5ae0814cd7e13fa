"""Keeps a nested data directory usable for versions up to 0.4.0, which expect the data at its top.

A nested directory has its data in the subfolder ``HOME`` (see ``layout``).  For those versions, the top level
has a symbolic link to each entry.  This version needs none of the links.
"""

import logging
import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from kvnode.storage.directory.layout import (
    HOME,
    LOG,
    DataPaths,
    entries_in,
    has_data,
    is_link_text,
    is_own_link,
)
from kvnode.storage.durable import TEMPORARY_SUFFIX, sync_directory

__all__ = ["follow_moved_link", "move_into_home", "update_links"]

log = logging.getLogger(__name__)


def move_into_home(paths: DataPaths) -> DataPaths:
    """Leave only links at the top of a nested directory.  Return the new paths.  No database may be open."""
    for top in entries_in(paths.root) if paths.is_nested else ():
        with suppress(OSError):  # It is a mount point, or the disk is full.
            if top.name not in paths.at_top:
                _remove_link_substitute(top, paths.root)
            elif not top.is_symlink():
                if (inner := paths.home / top.name).is_dir():
                    _set_aside(inner, paths.root)
                top.replace(inner)
                sync_directory(paths.home)
                # After `tar -h`, ``top`` and ``inner`` are hard links to the same file.  In that case
                # rename(2) succeeds without removing ``top``.
                top.unlink(missing_ok=True)
            sync_directory(paths.root)
    update_links(paths)
    return DataPaths.of(paths.root)


def update_links(paths: DataPaths) -> None:
    """Give each entry in ``HOME`` its link, and delete the links of former entries."""
    root = paths.root
    with suppress(OSError):  # The file system has no links, or is full.
        stale = [path for path in root.iterdir() if is_own_link(path) and not path.exists()]
        missing = [path.name for path in entries_in(paths.home) if not os.path.lexists(root / path.name)]
        for path in stale:
            path.unlink()
        for name in missing:
            (root / name).symlink_to(f"{HOME}/{name}")
        if stale or missing:
            sync_directory(root)


def follow_moved_link(paths: DataPaths, moved: Path) -> None:
    """If the user has moved a folder's symlink, as when adding ``--wal-dir``, move the folder there too."""
    source = paths.root / HOME / moved.name
    if not is_own_link(moved) or moved.exists() or not source.exists():
        return
    staged = moved.with_suffix(TEMPORARY_SUFFIX)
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
    update_links(paths)


def _remove_link_substitute(top: Path, root: Path) -> None:
    """Remove or set aside whatever an archiving tool has put in the place of one of our symlinks."""
    if top.name == LOG and top.is_dir() and not has_data(top):
        # Users may keep the files of `--log-outputs` in a folder named "log".  ``rmdir`` fails unless the
        # folder is empty, so those files stay.
        top.rmdir()
    elif top.is_symlink() or is_link_text(top):
        top.unlink()
    else:
        _set_aside(top, root)


def _set_aside(folder: Path, root: Path) -> None:
    if not os.listdir(folder):
        folder.rmdir()
        return
    aside = tempfile.mkdtemp(prefix=f"replaced-{folder.name}-", dir=root)
    folder.replace(aside)
    log.warning("%s existed twice, as after `cp -L`; the unused copy is now %s", folder.name, aside)
