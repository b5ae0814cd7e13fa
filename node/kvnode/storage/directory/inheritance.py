"""Records the extra memory that a store gets if it was too large at its restore or upgrade.

``server.memory.effective_plan`` decides the amount.  The file has two decimal numbers.  It is in the
state's directory, so a restored store has none.
"""

from pathlib import Path
from typing import Final, NamedTuple

from kvnode.storage.durable import write_file

__all__ = ["Inheritance", "read_inheritance", "write_inheritance"]

_FILE: Final = "inherited-memory"


class Inheritance(NamedTuple):
    #: The memory limit for which ``size_bytes`` was granted.
    limit_bytes: int
    size_bytes: int


def read_inheritance(state: Path) -> Inheritance | None:
    """Return None if the file is missing or damaged.  The member then decides again."""
    try:
        limit, size = (state / _FILE).read_bytes().split()
        return Inheritance(int(limit), int(size))
    except (OSError, ValueError):
        return None


def write_inheritance(state: Path, inheritance: Inheritance) -> None:
    write_file(state / _FILE, b"%d %d\n" % inheritance)
