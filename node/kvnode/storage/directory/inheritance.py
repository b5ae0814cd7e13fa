"""Persists a store's *inheritance* across restarts.

After a restore or an upgrade, a store may need more memory than the member normally allows for data.  It then
gets an extra allowance, the inheritance, which ``server.memory.effective_plan`` computes.

The file holds the two fields of ``Inheritance`` as decimal numbers.  It is in the state database's directory,
so a restored store starts without the file, and its allowance is computed afresh.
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
    """Return the saved inheritance, or None if the file is missing or corrupt.  It is then computed again."""
    try:
        limit, size = (state / _FILE).read_bytes().split()
        return Inheritance(int(limit), int(size))
    except (OSError, ValueError):
        return None


def write_inheritance(state: Path, inheritance: Inheritance) -> None:
    write_file(state / _FILE, b"%d %d\n" % inheritance)
