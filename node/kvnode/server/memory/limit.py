"""Finds out how much memory this process may use, and how much it uses."""

import ctypes
import os
import re
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Final

from kvnode import system
from kvnode.server.cgroups import groups_of, read_setting
from kvnode.status import KvError, StatusCode

__all__ = [
    "MemoryBudgetError",
    "MemoryBusyError",
    "ProcessSize",
    "available_bytes",
    "machine_bytes",
    "memory_limit_bytes",
    "return_freed_memory",
    "used_bytes",
]

_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
#: The limits of cgroup v1 and v2.  Above ``memory.high``, the kernel all but stops a process without swap.
_LIMIT_FILES = ("memory.limit_in_bytes", "memory.max", "memory.high")
#: Returning freed memory to the kernel takes milliseconds, so repeat it only after this time or this much
#: growth.
_TRIM_S: Final = 1.0
_TRIM_BYTES: Final = 4 * 2**20


class MemoryBudgetError(KvError):
    """The request needs more memory than the budget has left.  It had no effect."""

    code = StatusCode.RESOURCE_EXHAUSTED
    text = "not enough memory"


class MemoryBusyError(MemoryBudgetError):
    """The request will fit once others are done.  etcd's clients repeat reads and watches after this code."""

    code = StatusCode.UNAVAILABLE
    text = "not enough memory: other requests and answers use it at the moment; try again"


class ProcessSize:
    """Measures this process."""

    def __init__(self) -> None:
        self._trimmed_bytes = 0
        self._trimmed_s = -_TRIM_S
        #: Drops this many bytes of a cache, if it has them.  Returns whether it had.
        self.drop_cached: Callable[[int], bool] = lambda _: False

    def measure(self, expected_bytes: int) -> int:
        """Return the process's memory use.  If it exceeds ``expected_bytes``, try to free some first."""
        size_bytes = used_bytes()
        has_grown = size_bytes > self._trimmed_bytes + _TRIM_BYTES
        if size_bytes <= expected_bytes or not (
            self.drop_cached(size_bytes - expected_bytes)
            or has_grown
            or time.monotonic() - self._trimmed_s >= _TRIM_S
        ):
            return size_bytes
        return_freed_memory()
        self._trimmed_s = time.monotonic()
        self._trimmed_bytes = used_bytes()
        return self._trimmed_bytes


def machine_bytes() -> int:
    return os.sysconf("SC_PHYS_PAGES") * _PAGE_BYTES


def memory_limit_bytes(known_bytes: int = 0, root: Path = Path("/")) -> int:
    """Return the lowest limit of this process's control group and its ancestors, or the machine's memory.

    If a file can't be read, as when all descriptors are in use, ``known_bytes`` is used in its place.
    """
    limits = [machine_bytes()]
    for path in _limit_files(root):
        text = read_setting(path) or str(known_bytes or "")
        # In cgroup v1, this line of memory.stat also covers the ancestors that a container can't see.
        text = text.rpartition("hierarchical_memory_limit ")[2].partition("\n")[0]
        if text.isdigit():
            limits.append(int(text))
    return min(limits)


@cache
def _limit_files(root: Path) -> list[Path]:
    paths = []
    for mount, group in groups_of("memory", root):
        if "hierarchical_memory_limit" in read_setting(group / "memory.stat"):
            paths.append(group / "memory.stat")
        for directory in (group, *group.parents):
            if directory.is_relative_to(mount):
                paths += [directory / name for name in _LIMIT_FILES]
    return [path for path in paths if read_setting(path)]


def used_bytes() -> int:
    """Return the memory of this process that the kernel can't take back.  Mapped files don't count."""
    pages = system.read_proc("self/statm").split()
    return (int(pages[1]) - int(pages[2])) * _PAGE_BYTES if pages else 0


def available_bytes() -> int:
    """Return the memory that the whole machine has left, or 0 if that is unknown."""
    found = re.search(r"MemAvailable: *(\d+) kB", system.read_proc("meminfo"))
    return int(found[1]) << 10 if found else 0


def return_freed_memory() -> None:
    """Make the C library give back to the kernel what it has kept for later, if it can."""
    if trim := system.c_function("malloc_trim", ctypes.c_int, ctypes.c_size_t):
        trim(0)
