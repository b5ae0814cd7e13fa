"""Holds processes to a share of a core, with the CPU quotas of control groups (version 1 or 2)."""

import contextlib
import os
from collections.abc import Iterator, Sequence
from pathlib import Path

__all__ = ["held_to", "obstacle"]

_ROOT = Path("/sys/fs/cgroup")
#: A process that has used its quota waits for the next period. With the usual 100 ms, its peers would idle.
_PERIOD_US = 20_000


def obstacle() -> str:
    """Return why this machine can't hold processes to a share, or "" if it can."""
    try:
        with held_to([os.getpid()], 1.0):
            return ""
    except OSError as error:
        return f"it needs root and the cpu controller of cgroup v1 or v2, writable under {_ROOT} ({error})"


@contextlib.contextmanager
def held_to(pids: Sequence[int], cores: float) -> Iterator[None]:
    """Put each of these child processes into a group of its own, and remove the groups at the end."""
    quota_us = round(cores * _PERIOD_US)
    is_v2 = (_ROOT / "cgroup.controllers").exists()
    if is_v2:
        # Only the root may have both processes and groups with controllers.
        parent, home = _ROOT, _own_group(_ROOT, "")
        limits = {"cpu.max": f"{quota_us} {_PERIOD_US}"}
    else:
        parent = home = _own_group(_ROOT / "cpu", "cpu")
        limits = {"cpu.cfs_period_us": str(_PERIOD_US), "cpu.cfs_quota_us": str(quota_us)}
    with contextlib.ExitStack() as stack:
        for pid in pids:
            group = parent / f"kvcluster-bench-{pid}"
            group.mkdir()
            stack.callback(group.rmdir)
            for name, value in limits.items():
                _write(group / name, value)
            _write(group / "cgroup.procs", str(pid))
            stack.callback(_release, pid, home)
        yield


def _own_group(mount: Path, controller: str) -> Path:
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controller in controllers.split(",") and (group := mount / path.lstrip("/")).is_dir():
            return group
    return mount  # a container may have only its own group mounted


def _release(pid: int, home: Path) -> None:
    with contextlib.suppress(ProcessLookupError):
        _write(home / "cgroup.procs", str(pid))


def _write(file: Path, text: str) -> None:
    """Write to a file that must exist: without the controller, it doesn't."""
    with file.open("r+") as opened:
        opened.write(text)
