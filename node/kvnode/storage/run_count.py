"""Notices that an earlier copy of the folder ``member`` was put back, while the data are beside it.

That restores nothing, so the member must not start as if it had.  Each start and stop is counted inside the
folder, and then at the top.  Neither a crash nor a copy of the whole directory leaves the inner count behind.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from kvnode.storage.directories import write_file
from kvnode.storage.layout import home_of

__all__ = ["INNER_COUNT", "RUN_COUNT", "count_run", "was_put_back"]

RUN_COUNT: Final = "run-count"
INNER_COUNT: Final = f"member/wal/{RUN_COUNT}"


def count_run(data_dir: Path) -> None:
    with suppress(OSError):  # There is no such folder, or the disk is full.
        if home_of(data_dir) == data_dir and not was_put_back(data_dir):
            content = b"%d\n" % (_read(data_dir / RUN_COUNT) + 1)
            for name in INNER_COUNT, RUN_COUNT:
                write_file(data_dir / name, content)


def was_put_back(data_dir: Path) -> bool:
    return 0 < _read(data_dir / INNER_COUNT) < _read(data_dir / RUN_COUNT) and home_of(data_dir) == data_dir


def _read(file: Path) -> int:
    try:
        return int(file.read_bytes())
    except (OSError, ValueError):
        return 0
