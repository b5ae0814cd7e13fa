"""A priority queue of deadlines that takes 56 bytes for each item.  A heap of tuples would take 136.

It is not part of ``lessor``, because mypyc can't compile a subclass of ``float``.
"""

import heapq
import math
from collections.abc import Callable
from typing import Any, Generic, TypeVar

__all__ = ["Deadlines"]

ItemT = TypeVar("ItemT")


class _Time(float):
    __slots__ = ("item",)
    item: Any


class Deadlines(Generic[ItemT]):
    """Items, earliest first."""

    def __init__(self) -> None:
        self._heap: list[_Time] = []

    def __len__(self) -> int:
        return len(self._heap)

    @property
    def next_s(self) -> float:
        """The earliest time, or infinity."""
        return float(self._heap[0]) if self._heap else math.inf

    def add(self, time_s: float, item: ItemT) -> None:
        entry = _Time(time_s)
        entry.item = item
        heapq.heappush(self._heap, entry)

    def pop(self) -> ItemT:
        item: ItemT = heapq.heappop(self._heap).item
        return item

    def keep_only(self, is_wanted: Callable[[ItemT], bool]) -> None:
        self._heap = [entry for entry in self._heap if is_wanted(entry.item)]
        heapq.heapify(self._heap)
