"""Stores a member's data: the Raft log in a write-ahead log, the state in LevelDB."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from kvnode.storage.engine import LogEngine
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.index_file import delete_unfinished_index
from kvnode.storage.leveldb.binding import require_leveldb
from kvnode.storage.leveldb.engine import STATE_OPTIONS, LevelDbEngine
from kvnode.storage.wal.engine import WalEngine

__all__ = ["DiskEngines"]


class DiskEngines:
    """Creates and opens the log and the state.  Implements ``data_dir.EngineFactory``.

    Args:
        on_state_write: Gets the duration of each write of the state, in seconds.
        cache_bytes: Size of the state's cache.
        write_buffer_bytes: Size of each of its two memtables.
    """

    def __init__(
        self,
        on_state_write: Callable[[float], None] | None = None,
        cache_bytes: int = STATE_OPTIONS.block_cache_bytes,
        write_buffer_bytes: int = STATE_OPTIONS.write_buffer_bytes,
    ) -> None:
        require_leveldb()
        self._options = replace(
            STATE_OPTIONS, block_cache_bytes=cache_bytes, write_buffer_bytes=write_buffer_bytes
        )
        self._on_state_write = on_state_write
        #: Gets errors about damaged data, in the thread that has read them.
        self.on_damage: Callable[[StorageCorruptError], None] | None = None

    def log(self, path: Path, *, create: bool) -> WalEngine:
        engine = WalEngine(path, create=create)
        engine.on_damage = self._damaged
        return engine

    def log_view(self, path: Path) -> WalEngine:
        """Return the log as it is now, for reading only; a member may be writing to it."""
        return WalEngine(path, create=False, is_read_only=True)

    def state(self, path: Path, *, create: bool, log: LogEngine | None = None) -> LevelDbEngine:
        """Return a state database; large values stay in the log."""
        if not create:
            delete_unfinished_index(path)  # first, because LevelDB may need the space
        source = log if isinstance(log, WalEngine) else None
        engine = LevelDbEngine(path, self._options, create=create, log=source)
        engine.on_write = self._on_state_write
        engine.set_damage_handler(self._damaged)
        return engine

    def _damaged(self, error: StorageCorruptError) -> None:
        if self.on_damage is not None:
            self.on_damage(error)
