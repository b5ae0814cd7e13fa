"""Finds read errors that kill the process.

LevelDB maps its tables into memory.  If the disk can't read a part of one, the kernel sends SIGBUS, and there
is no error to handle.  So Python's ``faulthandler`` writes a report about every fatal signal to a file.
After a SIGBUS, the next start reads all tables with ``read``, which returns the error.  Other starts skip
that, because its time grows with the data.
"""

import faulthandler
import logging
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from kvnode.storage.directory.layout import DataPaths
from kvnode.storage.errors import error_for

__all__ = ["CRASH_REPORT", "check_after_crash", "report_crashes"]

CRASH_REPORT: Final = "crash-report"
_READ_BYTES: Final = 1 << 20
_LOGGED_BYTES: Final = 16 << 10

log = logging.getLogger(__name__)


def check_after_crash(paths: DataPaths) -> None:
    """Log the report of the last run if it crashed, and read all tables if the signal was SIGBUS.

    Raises:
        StorageCorruptError: The disk can't read a table.  The report stays, so every start says so.
    """
    try:
        with (paths.root / CRASH_REPORT).open("rb") as file:
            report = file.read(_LOGGED_BYTES).decode(errors="replace")
    except OSError:
        return
    if report:
        log.error("the last run of this member crashed", extra={"report": report})
    if "Bus error" not in report:
        return
    for table in sorted(table for state in paths.states() for table in state.glob("*.ldb")):
        try:
            with table.open("rb", buffering=0) as opened:
                while opened.read(_READ_BYTES):
                    pass
        except OSError as error:
            raise error_for(str(table), error, "can't be read, and the last run died of SIGBUS: ") from error


def report_crashes(data_dir: Path, until: ExitStack) -> None:
    """Empty the report, and write to it if the process crashes before ``until`` is closed."""
    with suppress(OSError):  # a member must start on a full disk, so that it can free space
        file = until.enter_context((data_dir / CRASH_REPORT).open("wb"))
        if faulthandler.is_enabled() and sys.__stderr__ is not None:
            until.callback(faulthandler.enable, sys.__stderr__)
        else:
            until.callback(faulthandler.disable)
        faulthandler.enable(file)
