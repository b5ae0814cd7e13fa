"""Log files that are rotated when they are full.  Old files have names like lumberjack's, as in etcd.

``logging.handlers.RotatingFileHandler`` isn't enough: it neither compresses nor expires old files, and it
loses a line if it can't rename a file.
"""

import gzip
import logging
import os
import re
import shutil
import threading
import time
from pathlib import Path

from kvnode.config.settings import LogRotation

__all__ = ["RotatingFile"]

_TIME_FORMAT = "%Y-%m-%dT%H-%M-%S"
#: What follows the file's stem in the name of an old file: the time, and the suffix.
_BACKUP_PATTERN = r"-\d{{4}}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{{3,}}{suffix}(\.gz)?"
_DAY_S = 86_400.0


class RotatingFile(logging.FileHandler):
    """Appends to a file; renames a full one to ``name-<time>.ext`` and starts a new one."""

    def __init__(self, path: str, rotation: LogRotation) -> None:
        super().__init__(path, encoding="utf-8")
        self._rotation = rotation
        self._path = Path(self.baseFilename)
        self._size_bytes = os.path.getsize(self.baseFilename)

    def emit(self, record: logging.LogRecord) -> None:
        """Write one line, to a new file if the current one would become too large."""
        line_bytes = len(self.format(record).encode("utf-8", "replace")) + 1
        if self._size_bytes and self._size_bytes + line_bytes > self._rotation.max_size_bytes:
            try:
                self._rotate()
            except OSError:
                # A file that is too large is better than a lost line.
                self.handleError(record)
        super().emit(record)
        self._size_bytes += line_bytes

    def _rotate(self) -> None:
        if self.stream is not None:
            self.stream.close()
        mode = os.stat(self._path).st_mode & 0o777
        now_s = time.time()
        parts = time.localtime(now_s) if self._rotation.local_time else time.gmtime(now_s)
        stamp = f"{time.strftime(_TIME_FORMAT, parts)}.{int(now_s % 1 * 1000):03d}"
        full = self._path.with_name(f"{self._path.stem}-{stamp}{self._path.suffix}")
        while full.exists():
            full = full.with_name(f"{full.stem}1{full.suffix}")
        try:
            os.replace(self._path, full)
        finally:
            self.stream = self._open()
            os.chmod(self._path, mode)  # the same users may read the new file
            self._size_bytes = os.path.getsize(self._path)
        # In a thread, because compressing a file takes seconds.
        threading.Thread(
            target=self._compress_and_prune, args=(full,), name="kvnode-logs", daemon=True
        ).start()

    def _compress_and_prune(self, full: Path) -> None:
        """Compress the renamed file, and delete files that are too old or too many."""
        try:
            if self._rotation.compress:
                compressed = full.with_name(full.name + ".gz")
                with full.open("rb") as source, gzip.open(compressed, "wb") as target:
                    shutil.copyfileobj(source, target)
                full.unlink()
            # Other logs in this directory may have names that begin like this one's.
            old = re.compile(
                re.escape(self._path.stem) + _BACKUP_PATTERN.format(suffix=re.escape(self._path.suffix))
            )
            backups = sorted((f for f in self._path.parent.iterdir() if old.fullmatch(f.name)), reverse=True)
            keep_count = self._rotation.max_backups or len(backups)
            oldest_s = (
                time.time() - self._rotation.max_age_days * _DAY_S if self._rotation.max_age_days else 0.0
            )
            for position, backup in enumerate(backups):
                if position >= keep_count or backup.stat().st_mtime < oldest_s:
                    backup.unlink()
        except OSError as error:
            logging.getLogger(__name__).warning("cannot compress or delete old log files: %s", error)
