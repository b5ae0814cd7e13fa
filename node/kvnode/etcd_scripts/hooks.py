"""Startup and shutdown hooks that maintain the files which scripts for etcd expect in ``member``.

Start scripts look into ``<data-dir>/member`` to tell a restart from a first start, and backup jobs copy
``member/snap/db``.  kvnode has its own storage format, so it keeps that file (the *database*) only as a copy
in etcd's format, and loads data from it only to import a restore (see ``importing``).  The member's real data
are either inside ``member`` or beside it.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

from kvnode.config.node import NodeConfig
from kvnode.config.settings import DbFileMode
from kvnode.etcd_scripts import folder
from kvnode.etcd_scripts.db_file import DbFileJob
from kvnode.etcd_scripts.ownership import check_folder
from kvnode.etcd_scripts.run_count import next_run, record_run
from kvnode.storage.directory.identity import Identity
from kvnode.storage.directory.layout import HOME, RUN_COUNT, DataPaths
from kvnode.storage.directory.member_folder import DATABASE, has_content
from kvnode.storage.durable import TEMPORARY_SUFFIX
from kvnode.storage.errors import DataDirectoryLostError, StorageCorruptError, StorageFullError

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["EtcdScripts"]

#: How long startup and shutdown wait for ``member/snap/db`` to catch up.
WAIT_S: Final = 5.0
#: Startup waits longer if the file is missing, because a script may wipe a member that restarts without it.
FIRST_WAIT_S: Final = 60.0
_SPACE_ADVICE: Final = (
    f" (if no script needs {DATABASE}, a restart with --etcd-db-file=never frees its space)"
)

log = logging.getLogger("kvnode")


class EtcdScripts:
    """Use it like this::

    with scripts.explaining_errors():
        member = await Member.start(config, network, before_open=scripts.check)
    await scripts.start(member)
    ...
    await member.stop(after_drain=scripts.stop)
    """

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._database = config.data_dir / DATABASE
        self._is_disabled = config.etcd_db_file is DbFileMode.NEVER
        #: Set by ``start``, if the member has a folder ``member``.
        self._member: Member | None = None
        self._job: DbFileJob | None = None
        #: Set once ``check`` has verified that the database is not a backup that somebody wants to restore.
        #: Until then, the file must not be deleted.
        self._checked_paths: DataPaths | None = None

    @property
    def stop_s(self) -> float:
        """How long ``stop`` may take."""
        return WAIT_S if self._job else 0.0

    @contextmanager
    def explaining_errors(self) -> Iterator[None]:
        """Add advice to startup errors that a backup job or ``member/snap/db`` may have caused."""
        try:
            yield
        except StorageFullError as error:
            if not has_content(self._database):
                raise
            # Delete the file only now, not before opening the data: if the data are damaged, the file may be
            # the last copy.
            if self._checked_paths is not None:
                self._remove_if_disabled(self._checked_paths)
            advice = (
                _SPACE_ADVICE if has_content(self._database) else f" ({DATABASE} is now deleted; start again)"
            )
            raise StorageFullError(error.path, error.detail + advice) from error
        except (StorageCorruptError, DataDirectoryLostError) as error:
            if self._config.is_run_by_operator:
                raise
            if has_content(self._database) and not os.path.exists(
                self._config.data_dir / folder.IMPORT_MARKER
            ):
                remedy = (
                    f"unless its cluster still runs, use `kvctl snapshot restore {self._database}` with a new"
                    " --data-dir. That file may lack the latest writes, so keep this directory"
                )
            else:
                remedy = "copy the member while it is stopped, or use `kvctl snapshot save`"
            advice = f"If this is a copy of a running member, its files don't fit together: {remedy}"
            raise type(error)(error.path, f"{error.detail}. {advice}") from error

    def check(self, paths: DataPaths, identity: Identity) -> None:
        """Refuse foreign files in the folder ``member``, and free disk space for opening the data."""
        check_folder(paths, identity)
        with suppress(OSError):  # ``start`` reports a folder that can't be written.
            self._database.with_suffix(TEMPORARY_SUFFIX).unlink(missing_ok=True)
        self._checked_paths = paths

    async def start(self, member: Member) -> None:
        """Create the files, and wait for the database to catch up.

        A backup job may copy the database as soon as the member serves clients.
        """
        config = self._config
        is_requested = config.etcd_db_file is DbFileMode.ALWAYS or config.runs_as_etcd
        keeps_database = not self._is_disabled and (is_requested or folder.keeps_database(self._database))
        if config.is_run_by_operator and not keeps_database:
            return
        self._member = member
        try:
            folder.set_imported_aside(config.data_dir, config.wal_dir)
            folder.make_member_folder(member.paths)
            self._remove_if_disabled(member.paths)
        except OSError as error:  # A member with a full disk must still start.
            log.warning("cannot create the folder member, by which scripts recognize a restart: %s", error)
        if not member.paths.is_nested:
            log.warning(
                "a copy of %s %s, and deleting it resets nothing, because this member's data are beside"
                " it. To move them inside, stop the member, create the folder %s, and start again",
                config.data_dir / "member",
                "must be restored from its file snap/db" if keeps_database else "is not a backup",
                config.data_dir / HOME,
            )
        if keeps_database:
            self._job = DbFileJob(member)
            member.disk.space_advice = lambda: _SPACE_ADVICE if has_content(self._database) else ""
        await self._count_run(member.paths, WAIT_S if os.path.exists(self._database) else FIRST_WAIT_S)

    async def stop(self) -> None:
        """Write the last changes to the database, and end its job."""
        if self._member is not None and not self._member.consensus.failure.is_reported:
            await self._count_run(self._member.paths, WAIT_S)
        if self._job is not None:
            await self._job.close()

    def _remove_if_disabled(self, paths: DataPaths) -> None:
        is_needed = self._config.runs_as_etcd and folder.is_old_placeholder(self._database)
        if self._is_disabled and folder.is_own_folder(paths) and not is_needed:
            folder.remove_database(self._database)

    async def _count_run(self, paths: DataPaths, timeout_s: float) -> None:
        """Increment the counter of starts and stops, which detects stale copies (see ``run_count``).

        The database is updated before the counter files.  In the other order, a crash in between would leave
        the database with the lower count, and the next start would refuse it as a stale copy.
        """
        run = next_run(paths)
        if self._job is not None:
            if await self._job.catch_up(run, timeout_s):
                record_run(paths, run)
        # There is no database to update.  If the real data are inside ``member``, the counter file is needed
        # only for the directory's ID, so it is written just once.
        elif not os.path.lexists(self._database) and not os.path.exists(paths.root / HOME / RUN_COUNT):
            record_run(paths, run)
