"""Runs a member under a real memory limit, in a separate control group.

::

    with limited_member(tmp_path) as (member, group):
        ...  # the load
        assert member.is_running
        print(peak_mib(member))

The test is skipped if no such group can be made.
"""

import contextlib
import secrets
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
from kvnode.server.cgroups import groups_of
from kvnode.server.memory.plan import Plan, plan_for
from kvtest.processes import MemberProcess, server_command

__all__ = [
    "LIMIT_BYTES",
    "MemoryGroup",
    "limited_member",
    "memory_group",
    "on_small_machine",
    "peak_mib",
    "small_plan",
    "used_mib",
]

#: The size of pod in which the documented limits hold.
LIMIT_BYTES = 512 * 2**20


class MemoryGroup:
    """A control group with a memory limit and without swap."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def command(self) -> tuple[str, ...]:
        """The server's command.  It enters the group first, so that all its memory counts."""
        return ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self.path / "cgroup.procs"), *server_command())

    def resize(self, limit_bytes: int) -> None:
        """Change the limit in place.  In cgroup v1, the one that includes swap must stay the larger."""
        names = ("memory.limit_in_bytes", "memory.memsw.limit_in_bytes", "memory.max")
        files = [self.path / name for name in names if (self.path / name).exists()]
        for file in reversed(files) if limit_bytes > int(files[0].read_text()) else files:
            file.write_text(str(limit_bytes))

    @property
    def kills(self) -> int:
        """How many processes the kernel has killed for lack of memory."""
        events = self.path / "memory.events"
        words = (events if events.exists() else self.path / "memory.oom_control").read_text().split()
        return int(words[words.index("oom_kill") + 1])


@contextlib.contextmanager
def memory_group(limit_bytes: int = LIMIT_BYTES) -> Iterator[MemoryGroup]:
    """Make a group, and remove it at the end.  Its processes must have ended by then."""
    reason = "no control group with a memory controller is mounted"
    for mount, own in groups_of("memory"):
        if (own / "memory.limit_in_bytes").exists():
            parent = own
            limits = {"memory.limit_in_bytes": limit_bytes, "memory.memsw.limit_in_bytes": limit_bytes}
        elif parent := _delegating_group(mount, own):
            limits = {"memory.max": limit_bytes, "memory.swap.max": 0}
        else:
            reason = f"neither {own} nor a group above it passes the memory controller on"
            continue
        path = parent / f"kvtest-{secrets.token_hex(4)}"
        try:
            path.mkdir()
        except OSError as error:
            reason = str(error)
            continue
        try:
            for name, value in limits.items():
                if (path / name).exists():  # a kernel may not count swap
                    (path / name).write_text(str(value))
            yield MemoryGroup(path)
        finally:
            path.rmdir()
        return
    pytest.skip(f"can't set a memory limit: {reason}")


def _delegating_group(mount: Path, own: Path) -> Path | None:
    """The nearest group that passes the controller on.  In cgroup v2, a group with processes can't."""
    for group in (own, *own.parents):
        delegated = group / "cgroup.subtree_control"
        if group.is_relative_to(mount) and delegated.exists() and "memory" in delegated.read_text().split():
            return group
    return None


@contextlib.contextmanager
def limited_member(
    directory: Path, flags: Mapping[str, str] | None = None, limit_bytes: int = LIMIT_BYTES
) -> Iterator[tuple[MemberProcess, MemoryGroup]]:
    """Start a cluster of one member under the limit.  Fail if the kernel kills it."""
    with memory_group(limit_bytes) as group:
        member = MemberProcess("limited", directory, flags=flags, command=group.command())
        member.start()
        try:
            member.wait_serving()
            yield member, group
        finally:
            member.kill()
            assert not group.kills, f"the member ran out of memory; its log:\n{member.log_tail}"


def on_small_machine(size_bytes: int) -> tuple[str, ...]:
    """The command of a server that finds only this much memory.  It needs no root, and is never killed."""
    script = (
        "import os, runpy; real = os.sysconf; "
        f"pages = {size_bytes} // real('SC_PAGE_SIZE'); "
        "os.sysconf = lambda name: pages if name == 'SC_PHYS_PAGES' else real(name); "
        "runpy.run_module('kvnode', run_name='__main__')"
    )
    return (sys.executable, "-c", script)


def peak_mib(member: MemberProcess) -> int:
    """Return the member's largest resident size since the last call, or since its start."""
    process = Path("/proc", str(member.pid))
    peak = int((process / "status").read_text().split("VmHWM:")[1].split()[0]) >> 10
    (process / "clear_refs").write_text("5")  # resets the peak
    return peak


def used_mib(member: MemberProcess) -> int:
    """Return the member's memory that the kernel can't take back."""
    return int(Path(f"/proc/{member.pid}/status").read_text().split("RssAnon:")[1].split()[0]) >> 10


def small_plan(limit_bytes: int, inherited_bytes: int = 0) -> Plan:
    """A plan that few keys fill: 512 KiB and a spare of 128 KiB for a limit of 128 MiB."""
    plan = plan_for(limit_bytes)._replace(
        data=(limit_bytes >> 8) + min(inherited_bytes, limit_bytes >> 9), spare=limit_bytes >> 10
    )
    return plan._replace(program=plan.program + limit_bytes - plan.limit)
