"""Measures what could grow with a process's age, and tells growth from noise."""

import os
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from statistics import median

__all__ = ["cpu_s", "keeps_growing", "of_folder", "of_process", "quarters"]

#: By unit, how much a figure may rise from one quarter of a run to the next.
_SLACK = {"MiB": 4, "MiB on disk": 32, "files": 10, "threads": 2, "series": 40, "ms": 0.5}


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def of_process(pid: int) -> dict[str, float]:
    status = Path(f"/proc/{pid}/status").read_text()
    return {
        "memory, MiB": int(status.split("RssAnon:")[1].split()[0]) / 1024,
        "running, threads": int(status.split("Threads:")[1].split()[0]),
        "open, files": len(list(Path(f"/proc/{pid}/fd").iterdir())),
    }


def of_folder(folder: Path) -> dict[str, float]:
    blocks = {}
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                status = Path(parent, name).stat()
                blocks[status.st_ino] = status.st_blocks
    return {"stored, files": len(blocks), "stored, MiB on disk": sum(blocks.values()) / 2048}


def quarters(values: list[float]) -> list[float]:
    return [median(values[len(values) * at // 4 : len(values) * (at + 1) // 4]) for at in range(4)]


def keeps_growing(name: str, values: list[float]) -> bool:
    """Whether a figure rises in each quarter.  Caches that fill up stop doing so."""
    slack = _SLACK[name.rpartition(", ")[2]]
    return all(later > earlier + slack for earlier, later in pairwise(quarters(values)))
