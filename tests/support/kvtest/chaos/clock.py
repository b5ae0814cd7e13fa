"""A separate wall clock for one process, which can be changed while the process runs.

It is a small C library, loaded before all others. Without a compiler it isn't available.
"""

import mmap
import shutil
import struct
import subprocess
from collections.abc import Sequence
from pathlib import Path

from kvtest.compat.foreign import CACHE

__all__ = ["Clock"]

_SOURCE = Path(__file__).resolve().parents[3] / "system/chaos" / "clock" / "clock.c"
_FORMAT = "<q"


class Clock:
    """The compiled library."""

    def __init__(self, library: Path) -> None:
        self._library = library

    @classmethod
    def build(cls) -> "Clock | None":
        """Compile the library unless that was done before. None if there is no compiler."""
        compiler = shutil.which("cc") or shutil.which("gcc")
        if compiler is None:
            return None
        library = CACHE / "chaos-clock.so"
        if not library.exists() or library.stat().st_mtime < _SOURCE.stat().st_mtime:
            library.parent.mkdir(parents=True, exist_ok=True)
            subprocess.run([compiler, "-O2", "-Wall", "-shared", "-fPIC", "-o", library, _SOURCE], check=True)
        return cls(library)

    def variables(self, file: Path) -> Sequence[str]:
        """Environment variables for a process whose clock is set in ``file``."""
        if not file.exists():
            self.set(file, 0.0)
        return (f"LD_PRELOAD={self._library}", f"CHAOS_CLOCK={file}")

    def set(self, file: Path, ahead_s: float) -> None:
        """Set the clock ahead of the machine's by this much."""
        value = struct.pack(_FORMAT, int(ahead_s * 1e9))
        if not file.exists():
            file.write_bytes(value)
            return
        with file.open("r+b") as opened, mmap.mmap(opened.fileno(), len(value)) as shared:
            shared[:] = value
