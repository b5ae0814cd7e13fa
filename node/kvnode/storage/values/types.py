"""Types for reading large values.  This module must not be compiled; ``ValuePin`` says why."""

from collections.abc import Callable
from typing import Final, TypeAlias

__all__ = ["PREFETCH_RECORDS", "Prefetch", "ValuePin"]

#: Reads values into the kernel's cache.  Any thread may call it at any time, and it never fails.
Prefetch: TypeAlias = Callable[[], object]
#: Records in one prefetch.  Looking them up takes time in the event loop.
PREFETCH_RECORDS: Final = 64


class ValuePin:
    """While this object exists, no value is freed that was live at its creation.

    The pin is released in ``__del__``, because callers often abandon an iterator that holds a pin.  An
    abandoned generator that mypyc has compiled never runs its ``finally`` block, but it does drop its
    references.  Compiled classes don't support ``__del__``, so this module must stay uncompiled.

    Args:
        number: A sequence number, higher than any earlier pin's or deletion's.
        pins: The numbers of all pins that exist.
    """

    __slots__ = ("_pins", "number")

    def __init__(self, number: int, pins: set[int]) -> None:
        self.number = number
        self._pins = pins
        pins.add(number)

    def __del__(self) -> None:
        self._pins.discard(self.number)
