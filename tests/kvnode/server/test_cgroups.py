"""The CPU limit of a container."""

import os

import pytest
from kvnode.server.cgroups import cpu_limit

V1 = ("3:cpu,cpuacct:/pod/member", "cgroup cgroup rw,cpu,cpuacct")
V2 = ("0::/pod/member", "cgroup2 cgroup2 rw")


@pytest.mark.parametrize(
    ("version", "settings", "cores"),
    [
        (V2, {"pod/member/cpu.max": "50000 100000"}, 1),
        (V2, {"pod/member/cpu.max": "max 100000", "pod/cpu.max": "250000 100000"}, 3),
        (V2, {"pod/member/cpu.max": "max 100000"}, 64),
        (V1, {"pod/member/cpu.cfs_quota_us": "400000", "pod/member/cpu.cfs_period_us": "100000"}, 4),
        (V1, {"pod/member/cpu.cfs_quota_us": "-1", "pod/member/cpu.cfs_period_us": "100000"}, 64),
    ],
)
def test_the_lowest_cpu_limit_counts(tmp_path, monkeypatch, version, settings, cores):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(64), raising=False)
    files = {"proc/self/cgroup": version[0], "proc/self/mountinfo": f"1 0 0:1 / /groups rw - {version[1]}"}
    for name, text in (files | {f"groups/{name}": text for name, text in settings.items()}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert cpu_limit(tmp_path) == cores
