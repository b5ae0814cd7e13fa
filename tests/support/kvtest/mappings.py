"""Shows which files with large values a process has mapped."""

import os
import tempfile
from pathlib import Path

import pytest
from kvnode.storage.values.files import VALUES

__all__ = ["mapped_values", "require_cached_reads"]


def mapped_values(directory: Path | str, pid: int | str = "self") -> list[str]:
    """Return the kernel's line for each mapping below a directory, also of deleted files."""
    lines = Path(f"/proc/{pid}/maps").read_text().splitlines()
    return [line for line in lines if f"{directory}/" in line and f"/{VALUES}/" in line]


def require_cached_reads(directory: Path) -> None:
    """Skip the test on a file system where members map nothing."""
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        file.write(b"cached")
        try:
            os.preadv(file.fileno(), [bytearray(1)], 0, os.RWF_NOWAIT)
        except OSError:
            pytest.skip(f"the file system of {directory} can't read only from the kernel's cache")
