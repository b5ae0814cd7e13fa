"""Measures the CPU time of commands while they are applied, so that their clients can be charged for it."""

from collections.abc import Callable
from typing import Final

__all__ = ["Stopwatch"]

#: Faster commands are charged by estimate and not measured, because reading the CPU clock is a system call.
MEASURED_S: Final = 0.0002


class Stopwatch:
    """Measures nothing until ``cpu_clock`` is set.  Its numbers are not part of the replicated state."""

    def __init__(self) -> None:
        self.cpu_clock: Callable[[], float] = float  # returns 0.0
        self._cpu_s = 0.0
        #: By request ID, the time of the last batch's long commands.  An entry is removed when its client is
        #: charged.
        self.spent_us: dict[int, int] = {}
        #: Totals of the commands that no client of this member was charged for.
        self.other_commands = 0
        self.other_bytes = 0
        self.other_us = 0

    def begin_batch(self) -> None:
        if self.spent_us:
            self.other_us += sum(self.spent_us.values())
            self.spent_us.clear()
        self.resume()

    def resume(self) -> None:
        """Leave out the work that the thread has done since the last command."""
        self._cpu_s = self.cpu_clock()

    def count(self, request_id: int, is_local: bool, size_bytes: int, took_s: float) -> None:
        """Count a command, or its first step.  ``took_s`` is wall-clock time, an upper bound for CPU time."""
        if not is_local:
            self.other_commands += 1
            self.other_bytes += size_bytes
        if took_s > MEASURED_S:
            self.count_step(request_id, took_s)

    def count_step(self, request_id: int, max_s: float = 3600.0) -> None:
        before_s, self._cpu_s = self._cpu_s, self.cpu_clock()
        spent_us = int(min(self._cpu_s - before_s, max_s) * 1e6)
        self.spent_us[request_id] = self.spent_us.get(request_id, 0) + spent_us
