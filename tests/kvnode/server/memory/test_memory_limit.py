"""The memory limit is found in every layout of control groups."""

import os
from pathlib import Path

import pytest
from kvnode.server.memory.limit import memory_limit_bytes

MACHINE = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
V1 = "40 36 0:36 {} /cg rw,relatime shared:7 - cgroup cgroup rw,memory"
V2 = "46 36 0:42 {} /cg rw,relatime - cgroup2 cgroup2 rw"
V1_FILE = "memory.limit_in_bytes"


@pytest.mark.parametrize(
    ("group", "mount", "files", "expected"),
    [
        ("0::/", V2.format("/"), {"memory.max": "1000\n"}, 1000),
        ("0::/", V2.format("/"), {"memory.max": "max\n"}, MACHINE),
        ("0::/", V2.format("/"), {"memory.max": "1000", "memory.high": "900"}, 900),
        ("0::/pod/box", V2.format("/"), {"pod/memory.max": "700", "pod/box/memory.max": "max"}, 700),
        ("0::/pod/box", V2.format("/"), {"other/memory.max": "1", "pod/box/memory.max": "600"}, 600),
        ("0::/../box", V2.format("/"), {"memory.max": "500"}, 500),
        ("4:memory:/pod/box", V1.format("/"), {f"pod/{V1_FILE}": "400", V1_FILE: str(2**63 - 4096)}, 400),
        ("4:cpu,memory:/pod/box", V1.format("/pod/box"), {V1_FILE: "300"}, 300),
        ("4:memory:/a", V1.format("/a"), {"memory.stat": "rss 1\nhierarchical_memory_limit 200"}, 200),
        ("4:memory:/", V1.format("/"), {V1_FILE: str(2**63 - 4096)}, MACHINE),
        (r"0::/a\x2db/box", V2.format(r"/a\134x2db"), {"box/memory.max": "100"}, 100),
        ("0::/", "1 0 0:1 / /media/a\fb rw - vfat sdb rw\n" + V2.format("/"), {"memory.max": "90"}, 90),
        ("", "", {}, MACHINE),
    ],
)
def test_the_lowest_limit_counts(tmp_path: Path, group: str, mount: str, files: dict, expected: int) -> None:
    files = {f"cg/{name}": text for name, text in files.items()}
    for name, text in (files | {"proc/self/cgroup": group, "proc/self/mountinfo": mount}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert memory_limit_bytes(root=tmp_path) == expected


def test_a_changed_limit_is_seen_and_an_unreadable_one_stays(tmp_path: Path) -> None:
    test_the_lowest_limit_counts(tmp_path, "0::/", V2.format("/"), {"memory.max": "1000"}, 1000)
    (tmp_path / "cg/memory.max").write_text("2000")
    assert memory_limit_bytes(1000, tmp_path) == 2000
    (tmp_path / "cg/memory.max").unlink()
    assert memory_limit_bytes(2000, tmp_path) == 2000
