"""Runs a member whose disk fails when a test asks for it. Tests ask with files next to the data directory.

For the data directory ``m1.data``: while ``m1.stall`` exists, no synced write returns. ``m1.fail-sync``
contains the beginning of a database's name. The next sync of this database fails, and so do all later ones,
which a real kernel might let succeed. Each failure is logged, so tests notice a member that syncs again after
one. While ``m1.room`` exists, it says how many bytes are free. While ``m1.full`` exists, every write fails.
"""

import sys
import time
from pathlib import Path

from kvnode.cli import main
from kvnode.server.upkeep.disk import Disk
from kvnode.storage.directory.layout import HOME
from kvnode.storage.directory.reserve import RESERVE_BYTES
from kvnode.storage.errors import StorageError, StorageFullError
from kvnode.storage.leveldb.engine import LevelDbEngine
from kvnode.storage.wal.engine import WalEngine

__all__ = ["COMMAND", "fail_sync", "fill", "heal", "install", "leave_room", "stall"]

#: Command that runs such a member, instead of ``python -m kvnode``.
COMMAND = (sys.executable, "-P", __file__)


def stall(data_dir: Path) -> None:
    """Block all synced writes of the member."""
    data_dir.with_suffix(".stall").touch()


def fail_sync(data_dir: Path, database: str) -> None:
    """Make the next sync of a database (``log`` or ``state``) fail."""
    data_dir.with_suffix(".fail-sync").write_text(database)


def leave_room(data_dir: Path, free_bytes: int) -> None:
    """Report this many free bytes."""
    data_dir.with_suffix(".room").write_text(str(free_bytes))


def fill(data_dir: Path) -> None:
    """Make every write fail for lack of space."""
    data_dir.with_suffix(".full").touch()


def heal(data_dir: Path) -> None:
    """Make the disk work again, with its real free space."""
    for suffix in (".stall", ".fail-sync", ".room", ".full"):
        data_dir.with_suffix(suffix).unlink(missing_ok=True)


def _data_dir(engine: LevelDbEngine | WalEngine) -> Path:
    return Path(str(Path(engine.path).parent).removesuffix(HOME))


def _write(engine: LevelDbEngine | WalEngine, batch: object, *, sync: bool = False) -> None:
    """Replaces ``write`` of both engines."""
    if sync:
        _meet_faults(engine)
    if _data_dir(engine).with_suffix(".full").exists():
        engine._failure = "No space left on device"
        raise StorageFullError(engine.path, engine._failure)
    if isinstance(engine, WalEngine):
        _PLAIN_LOG_WRITE(engine, batch, sync=sync)
    else:
        _PLAIN_WRITE(engine, batch, sync=sync)


def _sync(engine: LevelDbEngine) -> None:
    _meet_faults(engine)
    _PLAIN_SYNC(engine)


_PLAIN_LOG_WRITE = WalEngine.write
_PLAIN_WRITE = LevelDbEngine.write
_PLAIN_SYNC = LevelDbEngine.sync


def _meet_faults(engine: LevelDbEngine | WalEngine) -> None:
    path = Path(engine.path)
    stalling = _data_dir(engine).with_suffix(".stall")
    while stalling.exists():
        time.sleep(0.02)
    failing = _data_dir(engine).with_suffix(".fail-sync")
    if failing.exists() and path.name.startswith(failing.read_text()):
        print(f"sync of {path.name} fails", file=sys.stderr, flush=True)
        engine._failure = "sync failed: injected"
        raise StorageError(engine.path, "sync failed: injected")


def _measure_room(disk: Disk) -> list[tuple[int, int]]:
    data_dir = disk._config.data_dir
    try:
        return [(int(data_dir.with_suffix(".room").read_text()), RESERVE_BYTES)]
    except (FileNotFoundError, ValueError):
        return _PLAIN_MEASURE(disk)


_PLAIN_MEASURE = Disk._measure_room


def install() -> None:
    Disk._measure_room = _measure_room  # type: ignore[method-assign]
    LevelDbEngine.write = _write  # type: ignore[method-assign]
    LevelDbEngine.sync = _sync  # type: ignore[method-assign]
    WalEngine.write = _write  # type: ignore[method-assign]


if __name__ == "__main__":
    install()
    sys.exit(main())
