"""Finds this process's cgroups (v1 or v2) and their CPU limit."""

import contextlib
import math
import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

__all__ = ["cpu_limit", "groups_of", "read_setting"]


def cpu_limit(root: Path = Path("/")) -> int:
    """Return how many cores this process can keep busy, rounded up.  ``os.cpu_count`` ignores limits."""
    limits = [len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1]
    for mount, group in groups_of("cpu", root):
        for directory in (group, *group.parents):
            names = ("cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us")
            words = " ".join(read_setting(directory / name) for name in names).split()
            if directory.is_relative_to(mount) and len(words) == 2 and words[0].isdigit():
                limits.append(math.ceil(int(words[0]) / int(words[1])))
    return min(limits)


def groups_of(controller: str, root: Path = Path("/")) -> Iterator[tuple[Path, Path]]:
    """Yield the mount point and this process's directory in each hierarchy that may have ``controller``."""
    groups: dict[str, PurePosixPath] = {}
    for line in read_setting(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            groups["cgroup" if controllers else "cgroup2"] = PurePosixPath(path)
    for line in read_setting(root / "proc/self/mountinfo").split("\n"):
        mount_fields, _, filesystem_fields = (part.split(" ") for part in line.partition(" - "))
        kind = filesystem_fields[0]
        if kind in groups and (kind == "cgroup2" or controller in filesystem_fields[-1].split(",")):
            mount_root = _unescaped(mount_fields[3])
            mount = root / _unescaped(mount_fields[4]).lstrip("/")
            # A container may have only its own group mounted, under a path that it doesn't know.
            is_below = groups[kind].is_relative_to(mount_root) and ".." not in groups[kind].parts
            yield mount, mount / groups[kind].relative_to(mount_root) if is_below else mount


def _unescaped(path: str) -> str:
    """Decode mountinfo's octal escapes for spaces and backslashes, which systemd's names often contain."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), path)


def read_setting(path: Path) -> str:
    """Return the text of a file, or an empty string if it can't be read."""
    with contextlib.suppress(OSError):
        return path.read_text(errors="surrogateescape").strip()
    return ""
