"""A program that writes to a new engine until the disk is full, and prints the number of successful writes.

Arguments: ``leveldb`` or ``wal``, the directory, and the limit in bytes. A limit on the file size replaces
the full disk, because a write fails in the same way.
"""

import resource
import signal
import sys

from kvnode.storage.errors import StorageClosedError, StorageFullError
from kvnode.storage.leveldb.engine import STATE_OPTIONS, LevelDbEngine
from kvnode.storage.wal.engine import WalEngine

__all__ = ["main"]


def main(kind: str, path: str, limit_bytes: int) -> None:
    """Fill the disk. Check that the engine reports the right error and accepts no write afterwards."""
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    engine: LevelDbEngine | WalEngine
    if kind == "wal":
        # The log allocates a segment's whole space at once, so create it before setting the limit.
        engine = WalEngine(path, create=True, segment_bytes=2 * limit_bytes)
    else:
        engine = LevelDbEngine(path, STATE_OPTIONS, create=True)
    resource.setrlimit(resource.RLIMIT_FSIZE, (limit_bytes, limit_bytes))

    def put(number: int) -> None:
        batch = engine.batch()
        batch.put(b"%04d" % number, bytes(9000))
        engine.write(batch, sync=True)

    written = 0
    try:
        for number in range(100):
            put(number)
            written += 1
    except StorageFullError as error:
        text = str(error)
        if not text.endswith("File too large") or "b'" in text:
            raise
    try:
        put(100)
    except StorageClosedError:
        print(written)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
