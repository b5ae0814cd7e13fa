"""Read access to a member's databases, whether or not the member runs.

This changes nothing in the data directory and needs no lock.  The state is copied to a scratch directory (see
``live_copy``), which is deleted at the end.  Log and state are each consistent, but the state may be newer
than the log.
"""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kvnode.storage.directory.data_dir import EngineFactory
from kvnode.storage.directory.identity import Identity, read_identity
from kvnode.storage.directory.layout import LOG, STATE_PREFIX, DataPaths
from kvnode.storage.engine import Engine
from kvnode.storage.errors import DataDirectoryLostError
from kvnode.storage.leveldb.live_copy import copy_database
from kvnode.storage.log_store import StoredLog

__all__ = ["Inspection", "inspect"]

_MAX_TRIES = 5


class Inspection:
    """Access to the content of a data directory.  Made by ``inspect``."""

    def __init__(
        self, paths: DataPaths, log_path: Path, scratch: Path, engines: EngineFactory, identity: Identity
    ) -> None:
        self.identity = identity
        self._paths = paths
        self._log_path = log_path
        self._scratch = scratch
        self._engines = engines

    @contextmanager
    def log(self) -> Iterator[StoredLog]:
        """The raft log.

        Raises:
            DataDirectoryLostError: It is missing.
            StorageCorruptError: It is damaged.
        """
        _require_directory(self._log_path)
        engine = self._engines.log_view(self._log_path)
        try:
            yield StoredLog(engine, path=str(self._log_path))
        finally:
            engine.close()

    @contextmanager
    def state(self) -> Iterator[Engine]:
        """The state that belongs to the log.

        Raises:
            DataDirectoryLostError: It is missing.
            StorageCorruptError: It is damaged.
        """
        for tries_left in range(_MAX_TRIES - 1, -1, -1):
            with self.log() as log:
                path = self._paths.entry(f"{STATE_PREFIX}{log.state_generation}")
            # If a snapshot is installed meanwhile, another generation replaces this one.
            if path.is_dir() or not tries_left:
                break
        _require_directory(path)
        target = self._scratch / path.name
        copy_database(path, target)
        engine = self._engines.state(target, create=False)
        try:
            yield engine
        finally:
            engine.close()
            shutil.rmtree(target, ignore_errors=True)


@contextmanager
def inspect(
    path: Path, engines: EngineFactory, *, wal_dir: Path | None = None, scratch: Path | None = None
) -> Iterator[Inspection]:
    """Inspect the data directory ``path``.

    Args:
        path: A member's data directory.
        engines: Opens the databases.
        wal_dir: Where the log is, if not in ``path``.
        scratch: Where to put the copy.  On the file system of ``path`` it needs hardly any space, elsewhere
            as much as the original.  The default is the directory for temporary files.

    Raises:
        DataDirectoryLostError: No member has completed the directory.
        DataDirectoryDamagedError: Its identity can't be read.
    """
    identity = read_identity(path)
    if identity is None:
        raise DataDirectoryLostError(str(path), "is not a member's data directory")
    paths = DataPaths.of(path)
    with tempfile.TemporaryDirectory(prefix="kvcluster-", dir=scratch) as directory:
        yield Inspection(
            paths, wal_dir / LOG if wal_dir else paths.entry(LOG), Path(directory), engines, identity
        )


def _require_directory(path: Path) -> None:
    if not path.is_dir():
        raise DataDirectoryLostError(str(path), "is missing")
