"""Versions of etcd, for tests that move data between them and kvcluster.

The lab has 3.6 and 3.7. KVTEST_OTHER_ETCDS names more for nightly jobs: folders, separated by colons,
that have ``etcd`` and the tool that restores its snapshots, ``etcdutl`` or else ``etcdctl``.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from kvtest.processes import MemberProcess
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S

__all__ = ["VERSIONS", "Etcd", "etcdctl", "restore_flags", "under_etcds_names"]


class Etcd(NamedTuple):
    """A server and its tool for snapshots, as paths or as names in the lab."""

    server: str = "etcd"
    tool: str = "etcdutl"

    def member(self, name: str, folder: Path) -> MemberProcess:
        """Return a member that isn't started yet."""
        member = MemberProcess(name, folder, command=(_path(self.server),))
        member.flags["bcrypt-cost"] = "4"
        return member

    def status(self, file: Path) -> dict[str, Any]:
        """Check the structure of a file, and return a summary."""
        return json.loads(_run(self.tool, "snapshot", "status", file, "--write-out=json"))

    def restore(self, file: Path, member: MemberProcess, *flags: str) -> None:
        _run(self.tool, "snapshot", "restore", file, *restore_flags(member), *flags)


VERSIONS = [pytest.param(Etcd(), id="3.6"), pytest.param(Etcd("etcd37"), id="3.7", marks=pytest.mark.nightly)]
for folder in map(Path, filter(None, os.environ.get("KVTEST_OTHER_ETCDS", "").split(":"))):
    tool = folder / "etcdutl" if (folder / "etcdutl").exists() else folder / "etcdctl"
    other = Etcd(str(folder.absolute() / "etcd"), str(tool.absolute()))
    VERSIONS.append(pytest.param(other, id=str(folder), marks=pytest.mark.nightly))


def restore_flags(member: MemberProcess) -> list[str]:
    """Return the flags with which etcdutl or kvctl makes this member's data directory."""
    names = ("data-dir", "name", "initial-cluster", "initial-advertise-peer-urls")
    return [f"--{name}={member.flags[name]}" for name in names]


def etcdctl(member: MemberProcess, *arguments: object) -> str:
    patience = ("--dial-timeout=60s", "--command-timeout=60s")
    return _run("etcdctl", f"--endpoints={member.client_url}", *patience, *arguments)


def _path(name: str) -> str:
    return name if "/" in name else program(name) or pytest.skip(f"no {name}: `.ci/run packages` makes it")


def _run(name: str, *arguments: object) -> str:
    command = [_path(name), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    return done.stdout


def under_etcds_names(folder: Path) -> Path:
    """Link our programs into ``folder`` as the image does, and return it."""
    for name, ours in ("etcd", "kvnode"), ("etcdctl", "kvctl"), ("etcdutl", "kvctl"):
        (folder / name).symlink_to(Path(sys.executable).with_name(ours))
    return folder
