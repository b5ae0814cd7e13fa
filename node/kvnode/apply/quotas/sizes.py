"""Caches the sizes of recently written versions of keys, for counting the usage of quotas.

To count an update, the ledger needs the size of the replaced version.  Reading its record takes longer than
all the rest of the counting.  A version never changes, so this cache can't become stale.
"""

from array import array
from typing import Final

from kvnode.mvcc.revision import MAIN_SHIFT

__all__ = ["RecentSizes"]

#: At 16 bytes per slot, the cache takes 4 MiB.
_SLOTS: Final = 1 << 18
#: The hash multiplier for sub-revisions, which spreads the changes of one transaction evenly over the slots.
#: It is half of ``_SLOTS`` divided by the golden ratio, as in Fibonacci hashing.
_STRIDE: Final = 81_007
_SUB_MASK: Final[int] = (1 << MAIN_SHIFT) - 1
#: A revision this far from the first cached one is not cached: the difference must fit the 64-bit array.
_MAX_PACKED: Final = 1 << 61


class RecentSizes:
    """A direct-mapped cache by packed revision (main and sub-revision in one integer)."""

    def __init__(self) -> None:
        #: Two cells per slot: the packed revision minus ``_base``, and the size.  Allocated at first use.
        self._cells: array[int] | None = None
        self._base = 0

    def add(self, packed: int, size_bytes: int) -> None:
        cells = self._cells
        if cells is None:
            cells = self._cells = array("q", [0, 0]) * _SLOTS
            self._base = packed
        if -_MAX_PACKED < packed - self._base < _MAX_PACKED:
            at = _cell_of(packed)
            cells[at], cells[at + 1] = packed - self._base, size_bytes

    def get(self, packed: int) -> int:
        """Return 0 if the size is unknown."""
        cells, at = self._cells, _cell_of(packed)
        return cells[at + 1] if cells is not None and cells[at] == packed - self._base else 0


def _cell_of(packed: int) -> int:
    return ((packed >> MAIN_SHIFT) + (packed & _SUB_MASK) * _STRIDE) % _SLOTS * 2
