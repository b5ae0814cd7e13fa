"""Prepares a member's data directory for scripts that were written for etcd."""

import logging

from kvnode.config.node import NodeConfig
from kvnode.storage.layout import HOME, is_inside
from kvnode.storage.member_folder import DATABASE, make_member_folder, set_imported_aside
from kvnode.storage.run_count import count_run

__all__ = ["make_placeholders", "prepare_for_scripts"]

logger = logging.getLogger("kvnode")


def prepare_for_scripts(config: NodeConfig) -> None:
    """Call this once the member has opened its data."""
    path = config.data_dir
    make_placeholders(config, is_new=is_inside(path))
    count_run(path)
    if not is_inside(path):
        logger.warning(
            "a copy of %s is no backup, and deleting it resets nothing, because this member's data are beside"
            " it. To move them inside, stop the member, create the folder %s, and start again",
            path / "member",
            path / HOME,
        )
    elif not (path / DATABASE).is_symlink():
        level = logging.WARNING if config.runs_as_etcd else logging.INFO
        logger.log(level, "a copy of %s is no backup. Use `snapshot save`", path / DATABASE)


def make_placeholders(config: NodeConfig, *, is_new: bool) -> None:
    """``is_new`` is false if 0.4.0 may have made the directory, so that every way to copy it must work."""
    try:
        set_imported_aside(config.data_dir, config.wal_dir)
        make_member_folder(config.data_dir, is_unreadable=is_new and config.runs_as_etcd)
    except OSError as error:  # A member with a full disk must still start.
        logger.warning("cannot create the folder member, by which scripts recognize a restart: %s", error)
