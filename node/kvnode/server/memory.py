"""The member's one memory budget: how much all clients together may make it hold.

The budget is half of the memory limit, or less once the state needs the memory (``state_budget``).

Charge memory to the account that fits it, from the event loop's thread::

    budget.answers.take(size)           # before you allocate; raises ``MemoryBudgetError``
    if budget.streams.try_take(size):   # the same without an exception
    budget.answers.add(size)            # for memory that exists already; never fails
    budget.answers.add(-size)           # once it is free again

Charge what the memory really costs, with its copies.  After ``add``, ``excess_bytes`` tells how much to
free.  Don't charge a small request that is answered at once: it must pass while the budget is full.

An account may use only a part of the budget.  It may always use its small reserve, even if the other
accounts have filled the budget.  So one kind of load never locks out another.
"""

import time
from typing import Final

from kvnode.server.memory_limit import MemoryBudgetError, memory_limit_bytes, return_freed_memory, used_bytes
from kvnode.server.state_budget import StateBudget

__all__ = ["Account", "MemoryBudget", "MemoryBudgetError"]

_MIB: Final = 2**20
#: Each account's reserve, as a part of the budget.
_RESERVE: Final = 1 / 32
#: Once the process uses this part of the limit, accounts get only their reserves.  This protects a member
#: whose keys need more than their half.  The rest of the limit is for the kernel's buffers.
_FULL: Final = 0.85
#: The process is measured again after this many bytes were charged.  A measurement takes 30 us.
_MEASURE_BYTES: Final = 4 * _MIB
#: Returning freed memory to the kernel takes milliseconds, so it waits this long unless the process grows.
_TRIM_S: Final = 1.0


class Account:
    """The memory that is held for one purpose."""

    __slots__ = ("_budget", "held_bytes", "limit_bytes", "name", "refusals", "reserve_bytes")

    def __init__(self, budget: "MemoryBudget", name: str, limit_bytes: int) -> None:
        self._budget = budget
        self.name = name
        self.limit_bytes = limit_bytes
        self.reserve_bytes = min(limit_bytes, int(budget.total_bytes * _RESERVE))
        self.held_bytes = 0
        #: How often ``take`` or ``try_take`` has refused.
        self.refusals = 0

    @property
    def room_bytes(self) -> int:
        """How much more fits now; negative if the account holds too much."""
        shared_bytes = self._budget.total_bytes - self._budget.held_bytes
        held_bytes = self.held_bytes
        return max(self.reserve_bytes - held_bytes, min(self.limit_bytes - held_bytes, shared_bytes))

    @property
    def excess_bytes(self) -> int:
        """How much has to be freed to be within the budget again."""
        return max(0, -self.room_bytes)

    def add(self, change_bytes: int) -> None:
        """Count memory even if it doesn't fit.  A negative number releases memory."""
        self.held_bytes += change_bytes
        self._budget.held_bytes += change_bytes

    def try_take(self, size_bytes: int) -> bool:
        """Count memory if it fits; return whether it did."""
        if self.held_bytes + size_bytes > self.reserve_bytes and (
            size_bytes > self.room_bytes or not self._budget.process_has_room(size_bytes)
        ):
            self.refusals += 1
            return False
        self.add(size_bytes)
        return True

    def take(self, size_bytes: int, advice: str = "try again later") -> None:
        """Count memory, or raise ``MemoryBudgetError`` with ``advice`` for the client."""
        if not self.try_take(size_bytes):
            raise self.refusal(advice)

    def refusal(self, advice: str = "try again later") -> MemoryBudgetError:
        """Return the error for a client whose request doesn't fit."""
        return MemoryBudgetError(
            f"not enough memory: this member has at most {self.limit_bytes // _MIB} MiB for {self.name}; "
            f"{advice}, or raise its memory limit of {self._budget.limit_bytes // _MIB} MiB"
        )


class MemoryBudget:
    """All accounts of one member.

    Args:
        limit_bytes: The memory of the whole process.  0 means the container's limit, or else the machine's.
    """

    def __init__(self, limit_bytes: int = 0) -> None:
        self.limit_bytes = limit_bytes or memory_limit_bytes()
        total_bytes = self.total_bytes = self.limit_bytes // 2
        self.held_bytes = 0
        #: The limit for the state.  A lower ``limit_bytes`` kills nobody, so it must not refuse data.
        self.hard_limit_bytes = max(limit_bytes, memory_limit_bytes())
        self.state = StateBudget(self.hard_limit_bytes)
        #: Open connections and calls, even idle ones.
        self.streams = Account(self, "streams", total_bytes // 2)
        #: Requests that are still arriving, or that wait for their turn.
        self.requests = Account(self, "requests", total_bytes // 4)
        #: Answers that are being built, or that their clients have not read yet.
        self.answers = Account(self, "answers", total_bytes * 7 // 8)
        #: The watches themselves.
        self.watches = Account(self, "watches", total_bytes // 2)
        #: Events that wait for slow watchers.  More would gain nothing: they are on disk too.
        self.events = Account(self, "events", min(128 * _MIB, total_bytes // 4))
        self.accounts = (self.streams, self.requests, self.answers, self.watches, self.events)
        #: Limit for writes that are not applied yet.  Raft and the log hold about three more copies of each.
        self.writes_bytes = min(128 * _MIB, self.limit_bytes // 16)
        self._most_txn_bytes = min(128 * _MIB, self.limit_bytes // 16)
        #: The events of one revision that are encoded in memory, in three copies.  The others stay on disk.
        self.revision_bytes = min(32 * _MIB, self.limit_bytes // 32)
        #: Limit for all long keys together.  Each takes up to six times its size while it is deleted.
        self.long_keys_bytes = self.limit_bytes // 16
        #: Size of LevelDB's cache.
        self.cache_bytes = min(32 * _MIB, self.limit_bytes // 32)
        #: For each of the two generations of the store's cache.
        self.records_bytes = self.limit_bytes // 48
        self._unmeasured_bytes = self._trimmed_bytes = 0
        self._trimmed_s = -_TRIM_S

    @property
    def is_tight(self) -> bool:
        """Whether large answers should be sent from disk, so that others still find room."""
        return self.answers.held_bytes > self.answers.limit_bytes // 4

    def txn_bytes(self) -> int:
        """Return what the ranges of a transaction that writes may return now.

        A batch holds up to six times that before it is charged, so it shrinks as unread answers pile up.
        """
        answers = self.answers
        if answers.held_bytes <= answers.reserve_bytes:
            return self._most_txn_bytes
        least_bytes = min(self._most_txn_bytes, answers.reserve_bytes // 4)
        size_bytes = min(self._most_txn_bytes, (answers.room_bytes - answers.limit_bytes // 3) // 2)
        return (
            size_bytes if size_bytes > least_bytes and self.process_has_room(6 * size_bytes) else least_bytes
        )

    def process_has_room(self, size_bytes: int) -> bool:
        """Return whether the process itself, as the kernel counts it, can grow by that much."""
        self._unmeasured_bytes += size_bytes
        if self._unmeasured_bytes < _MEASURE_BYTES:
            return True
        most_bytes = self.limit_bytes * _FULL - size_bytes
        if self.process_bytes(most_bytes) > most_bytes:
            return False
        self._unmeasured_bytes = 0
        return True

    def process_bytes(self, expected_bytes: float) -> int:
        """Return what the process uses.  If that is more than expected, first return freed memory."""
        size_bytes = used_bytes()
        has_grown = size_bytes > self._trimmed_bytes + _MEASURE_BYTES
        if size_bytes <= expected_bytes or not (has_grown or time.monotonic() - self._trimmed_s >= _TRIM_S):
            return size_bytes
        return_freed_memory()
        self._trimmed_s, self._trimmed_bytes = time.monotonic(), used_bytes()
        return self._trimmed_bytes

    def trim(self) -> None:
        """Return freed memory near the limit.  Long work can free much that fits none of its new objects."""
        self.process_bytes(self.hard_limit_bytes * _FULL)
