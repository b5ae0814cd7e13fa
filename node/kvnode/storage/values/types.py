"""What the readers of large values share.  This module must not be compiled."""

from collections.abc import Callable
from typing import Final, TypeAlias

__all__ = ["PREFETCH_RECORDS", "Prefetch", "Reading"]

#: Reads values into the kernel's cache.  Any thread may call it at any time, and it never fails.
Prefetch: TypeAlias = Callable[[], object]
#: Records in one prefetch.  Looking them up takes time in the event loop.
PREFETCH_RECORDS: Final = 64


class Reading:
    """Marks that somebody reads, for as long as it exists.

    Iterators are often not read to their end.  Compiled ones then never run their ``finally``, but release
    their objects.  This class is in this module because only uncompiled classes have a ``__del__``.

    Args:
        number: Higher than that of every reading that began earlier.
        others: The numbers of all readings that exist.
    """

    __slots__ = ("_others", "number")

    def __init__(self, number: int, others: set[int]) -> None:
        self.number = number
        self._others = others
        others.add(number)

    def __del__(self) -> None:
        self._others.discard(self.number)
