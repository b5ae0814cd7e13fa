"""The nodes' cgroups. Version 1 has a tree for each controller, and version 2 has one tree for all."""

import contextlib
import os
from pathlib import Path

from kubelab.shell import LabError

ROOT = Path("/sys/fs/cgroup")
#: A node doesn't work without these controllers.
NEEDED = ("cpu", "cpuset", "memory", "pids")
V1_CONTROLLERS = (*NEEDED, "cpuacct", "devices", "freezer", "blkio", "systemd")
V2_CONTROLLERS = (*NEEDED, "hugetlb", "io")


def problem(root: Path = ROOT) -> str:
    """Return why no node can run with this machine's cgroups, or an empty text. Changes nothing."""
    if missing := [controller for controller in NEEDED if controller not in _controllers(root)]:
        return f"{root} lacks the controllers {', '.join(missing)}"
    if not os.access(tree(root), os.W_OK):
        return f"{root} is read-only; a container needs --privileged"
    # Only the machine's own root, which has no type, may both hold processes and pass controllers on.
    if (root / "cgroup.type").exists() and (root / "cgroup.procs").read_text():
        return f"{root} is a container's own cgroup; the container needs --cgroupns=host"
    return ""


def tree(root: Path = ROOT) -> Path:
    """Return a folder that has each node's cgroup, with the processes of its containers below."""
    return root if _is_v2(root) else root / "pids"


def create(name: str, root: Path = ROOT) -> None:
    """Create a node's cgroup. A kubelet exits if that lacks one of the machine's controllers."""
    try:
        (_create_v2 if _is_v2(root) else _create_v1)(name, root)
    except OSError as error:
        raise LabError(f"can't create the cgroup of {name} in {root}: {error}") from error


def remove(name: str, root: Path = ROOT) -> None:
    for parent in [root] if _is_v2(root) else sorted(root.glob("*")):
        for group, _, _ in os.walk(parent / name, topdown=False):
            with contextlib.suppress(OSError):  # a process is still ending; the empty group does no harm
                os.rmdir(group)


def _is_v2(root: Path) -> bool:
    return (root / "cgroup.controllers").exists()


def _controllers(root: Path) -> list[str]:
    if _is_v2(root):
        return [each for each in (root / "cgroup.controllers").read_text().split() if each in V2_CONTROLLERS]
    return [each for each in V1_CONTROLLERS if (root / each).exists()]


def _create_v1(name: str, root: Path) -> None:
    for controller in _controllers(root):
        parent = root / controller
        (parent / name).mkdir(exist_ok=True)
        if controller == "cpuset":  # no process can join an empty cpuset
            for file in ("cpuset.cpus", "cpuset.mems"):
                (parent / name / file).write_text((parent / file).read_text())


def _create_v2(name: str, root: Path) -> None:
    (root / name).mkdir(exist_ok=True)
    # systemd turns off the root's controllers that it doesn't need, but can't while a child passes them on.
    for group in (root, root / name):
        (group / "cgroup.subtree_control").write_text(" ".join(f"+{each}" for each in _controllers(root)))
