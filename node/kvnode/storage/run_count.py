"""Notices that an earlier copy of the folder ``member`` was put back, while the data are beside it.

That restores nothing, so the member must not start as if it had.  Each start and stop is counted inside the
folder, and then at the top.  Neither a crash nor a copy of the whole directory leaves the inner count behind.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvnode.storage.directories import write_file
from kvnode.storage.layout import is_inside
from kvnode.storage.member_folder import IMPORT_NOTE

__all__ = ["RUN_COUNT", "count_run", "was_put_back"]

RUN_COUNT: Final = "run-count"
_INNER_COUNT: Final = f"member/wal/{RUN_COUNT}"


def count_run(data_dir: Path) -> None:
    with suppress(OSError):  # There is no such folder, or the disk is full.
        if not is_inside(data_dir) and not was_put_back(data_dir):
            content = b"%d\n" % (_read(data_dir / RUN_COUNT) + 1)
            for name in _INNER_COUNT, RUN_COUNT:
                write_file(data_dir / name, content)


def was_put_back(data_dir: Path) -> bool:
    inner = _read(data_dir / _INNER_COUNT)
    # A folder without a count is new, unless 0.4.0 has imported it.
    is_old = bool(inner) or os.path.exists(data_dir / IMPORT_NOTE)
    return is_old and inner < _read(data_dir / RUN_COUNT) and not is_inside(data_dir)


def _read(file: Path) -> int:
    try:
        return int(file.read_bytes())
    except (OSError, ValueError):
        return 0
