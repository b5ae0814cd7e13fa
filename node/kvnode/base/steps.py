"""Long work in steps, between which the event loop can do other work.

This module is below all layers, because the state machine makes the steps and the member runs them.
"""

from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import Any, Final, TypeAlias, TypeVar

__all__ = [
    "ITEMS_PER_STEP",
    "RECORDS_PER_STEP",
    "STEP_KEY_BYTES",
    "Step",
    "StepTimer",
    "Steps",
    "finish",
    "releasing_gil",
    "slices_of",
    "sort_in_steps",
]

#: A step should take about a millisecond.  That is enough to look at this many items in memory, or to read,
#: write or check this many records.  Not ``Final``, so that tests can make the steps shorter.
ITEMS_PER_STEP = 2000
RECORDS_PER_STEP = 200
#: A step also ends once its keys have this many bytes, because a single key may be as large as a request.
STEP_KEY_BYTES: Final = 2**20

#: A step that reads records ends after this time, however few it has read.  A read can block on LevelDB's
#: tables, or on a file system that can't report whether data is in the page cache.
MAX_STEP_S: Final = 0.01

ResultT = TypeVar("ResultT")

#: What the work yields after each step: a call that another thread may make before the next step, or None.
Step: TypeAlias = Callable[[], object] | None
Steps: TypeAlias = Generator[Step, None, ResultT]


class StepTimer:
    """Tells when a step has taken ``MAX_STEP_S``."""

    __slots__ = ("_clock", "_until_s")

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._until_s = clock() + MAX_STEP_S

    def is_over(self) -> bool:
        return self._clock() > self._until_s

    def pause(self, step: Step = None) -> Steps[None]:
        """End the step, and time the next one."""
        yield step
        self._until_s = self._clock() + MAX_STEP_S


def finish(steps: Steps[ResultT]) -> ResultT:
    """Run all steps without a pause, and return the result."""
    while True:
        try:
            step = next(steps)
        except StopIteration as done:
            result: ResultT = done.value
            return result
        if step is not None:
            step()


def slices_of(keys: Iterable[bytes], limit: int) -> Iterator[list[bytes]]:
    """Split keys into one list per step, each limited to ``limit`` keys and about ``STEP_KEY_BYTES``."""
    batch: list[bytes] = []
    size_bytes = 0
    for key in keys:
        if len(batch) == limit or size_bytes >= STEP_KEY_BYTES:
            yield batch
            batch, size_bytes = [], 0
        batch.append(key)
        size_bytes += len(key)
    if batch:
        yield batch


def releasing_gil(items: Iterable[ResultT]) -> Iterator[ResultT]:
    """Yield the same items, but let other threads run in between.

    A loop that mypyc has compiled holds the GIL until it ends.  This generator runs in the interpreter, which
    hands the GIL to waiting threads.
    """
    return (item for item in items)


def sort_in_steps(items: Collection[Any], key: Callable[[Any], Any] | None = None) -> Steps[list[Any]]:
    """Return a sorted list.  Sorting 100,000 keys at once would take up to 0.15 s."""
    if len(items) <= ITEMS_PER_STEP:
        return sorted(items, key=key)
    runs: list[list[Any]] = []
    rest = iter(items)
    while run := sorted(islice(rest, ITEMS_PER_STEP), key=key):
        runs.append(run)
        yield None
    merged = merge(*runs, key=key)
    ordered: list[Any] = []
    while part := list(islice(merged, ITEMS_PER_STEP)):
        ordered += part
        yield None
    return ordered
