"""Writes the files for etcd's scripts into the data directory of a member that isn't running."""

import logging
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from kvnode.base.steps import finish
from kvnode.etcd_scripts.folder import is_own_folder, make_member_folder, mark_pending
from kvnode.etcd_scripts.mirror import Mirror, spare_bytes
from kvnode.etcd_scripts.ownership import check_database
from kvnode.etcd_scripts.run_count import next_run
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.directory.member_folder import DATABASE, has_content
from kvnode.storage.directory.reserve import default_reserve_bytes
from kvnode.storage.engines import DiskEngines
from kvnode.storage.errors import DataDirectoryForeignError, StorageError
from kvnode.storage.leveldb.live_copy import copy_database

__all__ = ["prepare_restored", "prepare_upgraded", "rewrite_db_file"]

Warn = Callable[[str], None]

log = logging.getLogger(__name__)


def prepare_restored(data_dir: Path, warn: Warn, *, with_db_file: bool) -> None:
    """Move the data of a directory that was just restored into the folder ``member``."""
    with DataDirectory(data_dir, DiskEngines()) as data:
        data.use_member_folder()
        make_member_folder(data.paths)
        if with_db_file:
            _write_db_file(data, data.paths.states()[0], warn)


def prepare_upgraded(data_dir: str) -> None:
    """Add the folder ``member`` to older data.  The image's entrypoint calls this before a start script."""
    try:
        with DataDirectory(data_dir, DiskEngines()) as data:
            make_member_folder(data.paths)
            if has_content(data.path / DATABASE) or not (states := data.paths.states()):
                return
            mark_pending(data.path / DATABASE)
            # Open a copy of the state database.  After a crash, the original may only be opened together with
            # the Raft log, and the log's location is in the member's flags, which are unknown here.
            scratch = data.path / "state-copy.tmp"
            shutil.rmtree(scratch, ignore_errors=True)
            try:
                copy_database(states[0], scratch)
                _write_db_file(data, scratch, log.warning)
            finally:
                shutil.rmtree(scratch, ignore_errors=True)
    except (OSError, StorageError) as error:
        log.warning("cannot create the files by which scripts recognize a restart: %s", error)


def rewrite_db_file(data: DataDirectory, warn: Warn) -> None:
    """Drop compacted revisions from ``member/snap/db``, if the member keeps it.  No database may be open."""
    if is_own_folder(data.paths) and has_content(data.path / DATABASE):
        _write_db_file(data, data.paths.states()[0], warn)


def _write_db_file(data: DataDirectory, state_path: Path, warn: Warn) -> None:
    path = data.path / DATABASE
    identity = data.identity()
    assert identity is not None

    def room_bytes(is_new: bool) -> int:
        usage = shutil.disk_usage(path.parent)
        # No reserve is needed: replacing the old file frees its space before the member starts.
        if has_content(path):
            return usage.free
        return spare_bytes(usage.free, default_reserve_bytes(usage.total), is_new=is_new)

    with (
        closing(DiskEngines().state(state_path, create=False)) as state,
        closing(Mirror(path, identity, room_bytes)) as mirror,
    ):
        try:
            if not check_database(data.paths, identity):
                mark_pending(path)
            mirror.set_run(next_run(data.paths))
            mirror.create()
            finish(mirror.update(state))
            mirror.publish()
        except (OSError, DataDirectoryForeignError) as error:
            warn(f"the member's data are complete, but their copy in {DATABASE} was not written: {error}")
