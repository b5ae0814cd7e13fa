"""Detects etcd's data in the folder ``member``, so that kvnode doesn't create an empty store beside it.

etcd has a real log in ``member/wal``.  We have a short placeholder there, which ``etcd_scripts`` writes.
"""

import os
from glob import glob
from pathlib import Path
from typing import Final

from kvnode.storage.directory.layout import DataPaths

__all__ = ["DATABASE", "FIRST_WAL", "has_content", "has_etcd_data", "has_etcd_log", "has_log_placeholder"]

DATABASE: Final = "member/snap/db"
FIRST_WAL: Final = f"member/wal/{0:016x}-{0:016x}.wal"
#: No release has written a longer placeholder.  Any real database, log or snapshot is longer.
_MAX_PLACEHOLDER_BYTES: Final = 87


def has_log_placeholder(data_dir: Path) -> bool:
    """Whether the folder has belonged to a complete data directory of ours."""
    return os.path.exists(data_dir / FIRST_WAL) and not has_etcd_log(data_dir)


def has_etcd_log(data_dir: Path) -> bool:
    return has_content(data_dir / FIRST_WAL)


def has_etcd_data(paths: DataPaths) -> bool:
    """Whether etcd has left data here.

    In the nested layout, our own files are in ``member/snap``, so only a real database or log counts.
    Otherwise any log counts, and a ``member/snap`` that has files or can't be read.
    """
    root = paths.root
    if has_log_placeholder(root):
        return False
    if paths.is_nested:
        return has_content(root / DATABASE) or has_etcd_log(root)
    snap = (root / DATABASE).parent
    is_empty = not os.path.exists(snap) or (os.access(snap, os.R_OK) and not glob("*", root_dir=snap))
    return not is_empty or bool(glob("member/wal/*.wal", root_dir=root))


def has_content(file: Path) -> bool:
    """Whether a file has real data, as opposed to being missing or one of our placeholders.

    Version 0.5.0 could create a placeholder as a symlink into ``/sys``.  Such a file counts as a placeholder
    whatever size it reports.
    """
    try:
        is_long = file.is_file() and file.stat().st_size > _MAX_PLACEHOLDER_BYTES
    except OSError:
        return False
    return is_long and not os.path.realpath(file).startswith("/sys/")
