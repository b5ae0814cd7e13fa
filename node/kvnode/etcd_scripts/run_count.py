"""Detects that ``member/snap/db`` or the folder ``member`` was replaced with a copy.

With etcd, people restore a backup by copying that file or folder back.  kvnode loads data from the file only
after ``etcdutl snapshot restore``, and its real data may be outside the folder.  The copy then restores
nothing, so the member refuses to start instead of silently ignoring it.

Each start and stop increments a counter.  It is written first into ``member/snap/db``, then to a file in the
folder, and last to a file beside the real data.  So if the database or the folder has a lower count than the
real data, it is a stale copy.  A crash can't cause a false alarm.  Neither can copying the whole data
directory, unless the member starts or stops during the copy.
"""

import os
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kvnode.etcd_scripts.folder import IMPORT_MARKER
from kvnode.storage.directory.layout import RUN_COUNT, DataPaths
from kvnode.storage.directory.member_folder import DATABASE
from kvnode.storage.durable import write_file
from kvnode.storage.errors import DataDirectoryForeignError

__all__ = ["Run", "next_run", "record_run", "refuse_stale_copy", "refuse_stale_folder"]

_FOLDER_COUNT_FILE: Final = f"member/wal/{RUN_COUNT}"


class Run(NamedTuple):
    """Identifies one start or stop of a member."""

    #: A random ID of the data directory.  The cluster and member IDs can't serve as one, because a member
    #: that is bootstrapped again with the same flags gets the same IDs.
    directory_id: int = 0
    number: int = 0


def next_run(paths: DataPaths) -> Run:
    last = _read(paths.entry(RUN_COUNT)) or Run(secrets.randbits(63))
    return Run(last.directory_id, last.number + 1)


def record_run(paths: DataPaths, run: Run) -> None:
    """Write the counter files.  If ``member/snap/db`` exists, ``run`` must already be synced to it."""
    with suppress(OSError, DataDirectoryForeignError):  # The disk is full, or the folder was replaced.
        refuse_stale_folder(paths)
        if paths.is_nested:  # the real data are inside ``member``
            (paths.root / _FOLDER_COUNT_FILE).unlink(missing_ok=True)
        else:
            write_file(paths.root / _FOLDER_COUNT_FILE, b"%d %d\n" % run)
        write_file(paths.entry(RUN_COUNT), b"%d %d\n" % run)


def refuse_stale_folder(paths: DataPaths) -> None:
    found_run = _read(paths.root / _FOLDER_COUNT_FILE)
    # A folder without a counter file is normally new, and needs no check.  The exception is a folder that
    # kvnode 0.4.0 has imported from etcd: it has an import marker, but no counter.
    if found_run or os.path.exists(paths.root / IMPORT_MARKER):
        refuse_stale_copy(paths, "member", found_run or Run())


def refuse_stale_copy(paths: DataPaths, name: str, found_run: Run) -> None:
    """Raise if the file or folder ``name`` is an old copy, or comes from another data directory."""
    current_run = _read(count_file := paths.entry(RUN_COUNT))
    if current_run and (
        found_run.directory_id != current_run.directory_id or found_run.number < current_run.number
    ):
        raise DataDirectoryForeignError(
            str(paths.root / name),
            f"is a copy that was put here, and restores nothing. Restore a snapshot or a copy of {DATABASE}"
            " into an empty directory, with `kvctl snapshot restore`. To overwrite this copy and go on with"
            f" the present data, delete {count_file}",
        )


def _read(file: Path) -> Run | None:
    try:
        directory_id, number = map(int, file.read_bytes().split())
    except (OSError, ValueError):
        return None
    return Run(directory_id, number)
