"""Prepares a member's data directory for scripts that were written for etcd."""

import logging
import os

from kvnode.config.node import NodeConfig
from kvnode.config.settings import DbFileMode
from kvnode.etcd_scripts.run_count import next_run, note_run
from kvnode.storage.directory.layout import HOME, RUN_COUNT, is_inside
from kvnode.storage.directory.member_folder import (
    DATABASE,
    keeps_database,
    make_member_folder,
    set_imported_aside,
)

__all__ = ["count_run", "prepare_for_scripts"]

logger = logging.getLogger("kvnode")


def prepare_for_scripts(config: NodeConfig) -> bool:
    """Call this once the member has opened its data.  Return whether it must look after etcd's database."""
    path = config.data_dir
    has_database = config.etcd_db_file is DbFileMode.ALWAYS or config.runs_as_etcd or keeps_database(path)
    if config.is_operated and not has_database:
        return False
    try:
        set_imported_aside(path, config.wal_dir)
        make_member_folder(path, has_database=has_database)
    except OSError as error:  # A member with a full disk must still start.
        logger.warning("cannot create the folder member, by which scripts recognize a restart: %s", error)
    count_run(config)
    if not is_inside(path):
        logger.warning(
            "a copy of %s %s, and deleting it resets nothing, because this member's data are beside"
            " it. To move them inside, stop the member, create the folder %s, and start again",
            path / "member",
            "must be restored from its file snap/db" if has_database else "is no backup",
            path / HOME,
        )
    return has_database


def count_run(config: NodeConfig) -> None:
    """Call this at a start and a stop.  If there is a database, its job counts instead."""
    path = config.data_dir
    # A folder with the data in it needs only the directory's ID.
    if not os.path.lexists(path / DATABASE) and not os.path.exists(path / HOME / RUN_COUNT):
        note_run(path, next_run(path))
