"""Limits the memory that clients can make a member hold.

Clients have their own share of the memory limit (``plan``), and borrow what the stored data doesn't need.

Charge memory to the account that fits it, from the event loop's thread::

    budget.answers.take(size)           # before you allocate; raises ``MemoryBudgetError``
    if budget.streams.try_take(size):   # the same without an exception
    budget.answers.add(size)            # for memory that exists already; never fails
    budget.answers.add(-size)           # once it is free again

``take_for`` and ``add_for`` also record the owner, so that a client who fills an account locks out nobody
else.

Charge what the memory really costs, with its copies.  After ``add``, ``excess_bytes`` tells how much to
free.  Don't charge a small request that is answered at once: it must pass while the budget is full.

The clients' share is divided into a reserve for each account.  So one kind of load never locks out another.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from kvnode.server.memory.data_budget import StateBudget
from kvnode.server.memory.ledger import Ledger, Owner
from kvnode.server.memory.limit import (
    MemoryBudgetError,
    MemoryBusyError,
    ProcessSize,
    available_bytes,
    memory_limit_bytes,
    used_bytes,
)
from kvnode.server.memory.plan import ceilings_for, plan_for

__all__ = ["Account", "MemoryBudget", "MemoryBudgetError"]

_MIB: Final = 2**20
#: The process is measured again after this many bytes were charged.  A measurement takes 30 us.
_MEASURE_BYTES: Final = 4 * _MIB
#: The cap on buffered watch events.  More would gain nothing, because events can be read from disk.
_EVENTS_BYTES: Final = 128 * _MIB
#: A write, an answer or an event exists about this many times on its way through a member.
_COPIES: Final = 4
#: One connection may use this fraction of an account.  The rest lets other connections in without cancelling
#: the first one's calls.
_CONNECTION_SHARE: Final = 3 / 4


class Account:
    """The memory that is held for one purpose."""

    def __init__(self, budget: "MemoryBudget", name: str, *, is_long_lived: bool = False) -> None:
        self._budget = budget
        self.name = name
        #: Whether clients keep this memory for as long as they like.  Other memory is soon free again.
        self.is_long_lived = is_long_lived
        #: ``reserve_bytes`` is guaranteed to this account.  It may grow beyond that, up to ``limit_bytes``,
        #: while the budget that all accounts share has room.  ``held_bytes`` is its current use.
        self.limit_bytes = self.reserve_bytes = self.held_bytes = 0
        self.ledger = Ledger()
        #: How often the account had no room.
        self.refusals = 0
        #: How many answers have found no room, and wait for it.
        self.waiters = 0

    @property
    def room_bytes(self) -> int:
        """How much more fits now; negative if the account holds too much."""
        shared_bytes = self._budget.total_bytes - self._budget.held_bytes
        held_bytes = self.held_bytes
        return max(self.reserve_bytes - held_bytes, min(self.limit_bytes - held_bytes, shared_bytes))

    @property
    def eventual_room_bytes(self) -> int:
        """How much more will fit once the current requests, answers and events are gone."""
        budget = self._budget
        held_bytes = self.held_bytes if self.is_long_lived else 0
        shared_bytes = budget.total_bytes - budget.held_bytes + budget.transient_bytes
        return max(self.reserve_bytes - held_bytes, min(self.limit_bytes - held_bytes, shared_bytes))

    @property
    def excess_bytes(self) -> int:
        """How much has to be freed to be within the budget again."""
        return max(0, -self.room_bytes)

    @property
    def connection_bytes(self) -> int:
        """The most that one connection may hold."""
        return int(self.limit_bytes * _CONNECTION_SHARE)

    def add(self, change_bytes: int) -> None:
        """Count memory even if it doesn't fit.  A negative number releases memory."""
        self.held_bytes += change_bytes
        self._budget.held_bytes += change_bytes

    def add_for(self, owner: Owner, change_bytes: int) -> None:
        self.add(change_bytes)
        self.ledger.add(owner, change_bytes)

    def fits(self, size_bytes: int) -> bool:
        """Whether there is room now.  Asking doesn't count as a refusal."""
        return self.held_bytes + size_bytes <= self.reserve_bytes or (
            size_bytes <= self.room_bytes and self._budget.process_has_room(size_bytes)
        )

    def try_take(self, size_bytes: int) -> bool:
        """Count memory if it fits; return whether it did."""
        if not self.fits(size_bytes):
            self.refusals += 1
            return False
        self.add(size_bytes)
        return True

    def take(self, size_bytes: int, advice: str = "try again later") -> None:
        """Count memory, or raise ``MemoryBudgetError`` with ``advice`` for the client."""
        if not self.try_take(size_bytes):
            raise self.shortage(size_bytes, advice)

    def take_for(self, owner: Owner, size_bytes: int, advice: str = "try again later") -> None:
        """Like ``take``, but record the owner.

        A client that holds little memory is admitted even if the account is full, so that a heavy client
        can't lock it out.  All such clients together may exceed the limit by ``reserve_bytes``.
        """
        if self.ledger.is_light(owner[:1], size_bytes, self.reserve_bytes - self.excess_bytes):
            self.add(size_bytes)
        else:
            self.take(size_bytes, advice)
        self.ledger.add(owner, size_bytes)

    def shortage(self, size_bytes: int, advice: str, own_bytes: int = 0) -> MemoryBudgetError:
        """Return the error for a request that needs ``size_bytes``, and holds ``own_bytes`` of them.

        The error tells the client to retry if the request will fit once other requests and answers are done.
        """
        if (
            size_bytes <= self.eventual_room_bytes
            and self._budget.transient_bytes - own_bytes > self.reserve_bytes
        ):
            return MemoryBusyError()
        return self.refusal(advice)

    def refusal(self, advice: str = "try again later") -> MemoryBudgetError:
        """Return the error for a client that asks for too much."""
        most_bytes = min(self.limit_bytes, self._budget.total_bytes)
        return MemoryBudgetError(
            f"not enough memory: this member has at most {most_bytes // _MIB} MiB for {self.name}; "
            f"{advice}, or raise its memory limit of {self._budget.plan.limit // _MIB} MiB"
        )


class MemoryBudget:
    """Divides a member's memory limit between the data (``state``) and the clients' accounts.

    Args:
        limit_bytes: The memory of the whole process.  0 means the container's limit, or else the machine's.
    """

    def __init__(self, limit_bytes: int = 0) -> None:
        self._configured_bytes = limit_bytes
        #: The size of the keys in a store that was already too full when it opened; see ``plan_for``.
        self.inherited_bytes = 0
        self.total_bytes = self.held_bytes = self._unmeasured_bytes = 0
        #: Open connections and calls, even idle ones.
        self.streams = Account(self, "streams", is_long_lived=True)
        #: Requests that are still arriving, or that wait for their turn.
        self.requests = Account(self, "requests")
        #: Answers that are being built, or that their clients have not read yet.
        self.answers = Account(self, "answers")
        #: The watches themselves.
        self.watches = Account(self, "watches", is_long_lived=True)
        #: Events that wait for slow watchers.
        self.events = Account(self, "events")
        self.accounts = (self.streams, self.requests, self.answers, self.watches, self.events)
        self.process = ProcessSize()
        #: Set this event when memory use may have changed.  ``upkeep.memory_monitor`` sleeps until then.
        self.has_changed = asyncio.Event()
        self._resizers: list[Callable[[], None]] = []
        self.container_bytes = memory_limit_bytes()
        self.state = StateBudget(plan_for(self.container_bytes))
        self._divide()

    def follow_limit(self) -> bool:
        """Read the container's limit again.  Return whether it has changed."""
        before_bytes, self.container_bytes = self.container_bytes, memory_limit_bytes(self.container_bytes)
        if self.container_bytes != before_bytes:
            self._divide()
        return self.container_bytes != before_bytes

    def inherit(self, size_bytes: int) -> None:
        self.inherited_bytes = size_bytes
        self._divide()

    def _divide(self) -> None:
        #: For clients and caches.
        self.plan = plan_for(self._configured_bytes or self.container_bytes, self.inherited_bytes)
        #: The plan for the data.  It ignores a ``--memory-limit-bytes`` below the container's limit:
        #: exceeding the flag doesn't get the process killed, so it is no reason to refuse writes.
        self.data_plan = plan_for(max(self._configured_bytes, self.container_bytes), self.inherited_bytes)
        self.state.plan = self.data_plan
        ceilings = self.ceilings = ceilings_for(self.plan.limit)
        self.streams.limit_bytes = self.watches.limit_bytes = ceilings.long_lived
        self.requests.limit_bytes = ceilings.waiting
        self.events.limit_bytes = min(ceilings.waiting, _EVENTS_BYTES)
        self.answers.limit_bytes = ceilings.total - ceilings.writes  # unread answers leave room for writes
        for account in self.accounts:
            account.reserve_bytes = min(account.limit_bytes, self.plan.clients // len(self.accounts))
        self.total_bytes = 0
        self.lend()

    def lend(self) -> None:
        """Recompute ``total_bytes``: the clients' own share, plus the unused part of the data's share."""
        unused_bytes = max(0, self.data_plan.data - self.state.needed_bytes)
        total_bytes = min(self.ceilings.total, self.data_plan.clients + unused_bytes)
        if total_bytes != self.total_bytes:
            self.total_bytes = total_bytes
            for resize in self._resizers:
                resize()

    def register_resizer(self, resize: Callable[[], None]) -> None:
        """Call ``resize`` now, and whenever the plan or ``total_bytes`` has changed."""
        self._resizers.append(resize)
        resize()

    @property
    def transient_bytes(self) -> int:
        """What clients hold that will soon be free again."""
        return sum(account.held_bytes for account in self.accounts if not account.is_long_lived)

    @property
    def cache_bytes(self) -> int:
        """Memory for the record cache: the part of ``Plan.spare`` that the data doesn't use."""
        return max(0, min(self.plan.spare, self.data_plan.capacity - self.state.needed_bytes))

    @property
    def writes_bytes(self) -> int:
        """The current limit on the memory for writes; see ``Ceilings.writes``."""
        return min(self.ceilings.writes, self.total_bytes // _COPIES)

    @property
    def window_bytes(self) -> int:
        """How many bytes of writes may be in flight through the Raft log."""
        return self.writes_bytes // _COPIES

    @property
    def revision_bytes(self) -> int:
        """The current limit on one revision's watch events that are encoded in memory."""
        return min(self.ceilings.revision, self.total_bytes // _COPIES)

    @property
    def answer_bytes(self) -> int:
        """The total size of the answers that may be built in memory at once."""
        return min(self.answers.limit_bytes, self.total_bytes) // _COPIES

    @property
    def is_tight(self) -> bool:
        """Whether large answers should be sent from disk, so that others still find room."""
        return self.answers.held_bytes > self.answer_bytes

    def own_bytes(self) -> int:
        """Return what the process uses, without the peaks that clients cause."""
        return min(used_bytes(), self.plan.overhead + self.cache_bytes + self.state.needed_bytes)

    def free_bytes(self) -> int:
        """Return what the kernel can cache for this member without taking memory from anybody."""
        return max(0, min(self.plan.soft_limit - used_bytes(), available_bytes() // 2))

    def batch_bytes(self) -> int:
        """Return how many bytes a batch may read for answers while it is applied.  The rest is deferred."""
        return max(0, min(self.ceilings.writes, self.answer_bytes - self.answers.held_bytes))

    def check_answer_fits(self, size_bytes: int, advice: str) -> None:
        """Raise ``MemoryBudgetError`` if the process has no room to build an answer as a single message."""
        needed_bytes = _COPIES * size_bytes
        if needed_bytes > self.answers.reserve_bytes and not self.process_has_room(needed_bytes):
            self.answers.refusals += 1
            raise self.answers.shortage(needed_bytes, advice)

    def process_has_room(self, size_bytes: int) -> bool:
        """Return whether the process itself, as the kernel counts it, can grow by that much."""
        self._unmeasured_bytes += size_bytes
        if self._unmeasured_bytes < _MEASURE_BYTES:
            return True
        self.has_changed.set()
        max_bytes = self.plan.soft_limit - size_bytes
        if self.process.measure(max_bytes) > max_bytes:
            return False
        self._unmeasured_bytes = 0
        return True
