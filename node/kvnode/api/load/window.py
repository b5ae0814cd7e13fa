"""Limits the cost of the requests in flight.  Further requests wait in a fair queue.

The limit is called the window.  Requests in flight are processed in order, so the window's size bounds how
long a newly started request waits behind others.  A cost is usually estimated CPU time in microseconds.  If
each request costs 1, the window is a fair semaphore.

A request that is lost on its way to the leader would occupy the window until it times out.  To avoid that,
time is divided into periods (see ``Window.begin_period``), and only requests that started in the current or
the previous period count as in flight.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvnode.api.load.cost import Correction
from kvnode.api.load.fair_queue import FairQueue
from kvnode.api.load.flow import Flow
from kvnode.server.errors import RequestTimeoutError, TooManyRequestsError
from kvnode.server.unexpected import refusal_for
from kvnode.status import KvError

__all__ = ["RESERVE_PARTS", "Slot", "Ticket", "Window"]

#: One client may use at most 1/RESERVE_PARTS of a window's reserve (see ``Window``).
RESERVE_PARTS: Final = 4
#: The cap on a request's cost in the queue.  A request waits until every other client has been served as much
#: as it costs, so without a cap a huge one would time out.
MAX_QUEUED_US: Final = 100_000


class _Period:
    """The cost of the unfinished requests that were started in one period."""

    def __init__(self, window: Window) -> None:
        self.window = window
        self.used_us = 0
        self.reserved_us = 0
        self.reserved_by: dict[bytes, int] = {}

    def reserve(self, client: bytes, change_us: int) -> None:
        self.reserved_us += change_us
        cost_us = self.reserved_by.pop(client, 0) + change_us
        if cost_us:
            self.reserved_by[client] = cost_us


class Ticket:
    """A request.  A window calls ``start`` or ``refuse``; after ``start``, the request must ``leave``."""

    def __init__(self, flow: Flow, cost_us: int, size_bytes: int, arrived_s: float) -> None:
        self.flow = flow
        self.cost_us = cost_us
        self.size_bytes = size_bytes
        self.arrived_s = arrived_s
        #: The period in which it started.  None unless it is in flight.
        self.period: _Period | None = None
        #: Whether it skipped the queue by using the window's reserve.
        self.is_reserved = False
        self._correction: Correction | None = None
        self._estimate_us = cost_us

    def correct_by(self, correction: Correction) -> None:
        """Treat ``cost_us`` as an estimate, which ``correction`` keeps rescaling until the request starts."""
        self._correction, self._estimate_us = correction, self.cost_us
        self.update_cost()

    def update_cost(self) -> None:
        if self._correction is not None:
            self.cost_us = self._correction.of(self._estimate_us)

    def note_cost(self, measured_us: int) -> None:
        if self._correction is not None:
            self._correction.add(self._estimate_us, measured_us)

    def start(self) -> None:
        raise NotImplementedError  # abstract: implemented by each kind of request

    def refuse(self, error: KvError) -> None:
        raise NotImplementedError  # abstract: implemented by each kind of request

    def is_abandoned(self) -> bool:
        """Whether nobody wants it any more, so that it need not be started."""
        return False

    def leave(self) -> None:
        """Make room for others.  Idempotent."""
        period, self.period = self.period, None
        if period is None:
            return
        if self.is_reserved:
            period.reserve(self.flow.client, -self.cost_us)
        else:
            period.used_us -= self.cost_us
            period.window.wake()


class Slot(Ticket):
    """A ticket that calls ``done`` with None to start, or with an error."""

    def __init__(
        self,
        flow: Flow,
        done: Callable[[KvError | None], None],
        cost_us: int = 1,
        size_bytes: int = 0,
        arrived_s: float = 0.0,
    ) -> None:
        super().__init__(flow, cost_us, size_bytes, arrived_s)
        self._done = done
        self.is_cancelled = False

    def start(self) -> None:
        self._done(None)

    def refuse(self, error: KvError) -> None:
        self._done(error)

    def is_abandoned(self) -> bool:
        return self.is_cancelled


class Window:
    """Starts or queues the requests of one kind.

    Args:
        call_soon: Makes a call in the next turn of the event loop.
        limit_us: Requests start while less than this is in flight, so a request of any cost can start.
        max_waiting: Above this number of waiting requests, the heaviest client's newest request is refused.
        max_bytes: The same limit for the total size of the waiting requests; 0 means none.
        reserve_us: Further room for cheap requests from connections that have nothing waiting.  Root has a
            separate share.
    """

    def __init__(
        self,
        call_soon: Callable[[Callable[[], None]], object],
        limit_us: int,
        max_waiting: int,
        max_bytes: int = 0,
        reserve_us: int = 0,
    ) -> None:
        self._call_soon = call_soon
        self.limit_us = limit_us
        self._reserve_us = reserve_us
        self.waiting: FairQueue[Ticket] = FairQueue()
        self._is_release_scheduled = False
        #: The highest cost that was in flight in this period.
        self.peak_us = 0
        #: How many requests ever had to wait, and how many of them were refused or timed out.
        self.delayed = 0
        self.refused = 0
        self._period = _Period(self)
        self._last_period = _Period(self)
        self.limit_waiting(max_waiting, max_bytes)

    def limit_waiting(self, max_waiting: int, max_bytes: int) -> None:
        self._has_sizes = max_bytes > 0
        #: A waiting request weighs its size in bytes, but at least this much.  So a single limit on the total
        #: weight enforces both ``max_bytes`` and ``max_waiting``.
        self._min_weight = max(max_bytes // max_waiting, 1)
        self._max_weight = self._min_weight * max_waiting

    @property
    def used_us(self) -> int:
        return self._period.used_us + self._last_period.used_us

    def enter(self, ticket: Ticket) -> None:
        waiting = self.waiting
        ticket.is_reserved = False  # it may enter again
        if not waiting.count and self.used_us < self.limit_us:
            self._start(ticket)
        elif not waiting.has(ticket.flow) and self._fits_reserve(ticket):
            ticket.is_reserved = True
            self._start(ticket)
        else:
            self.delayed += 1
            weight = max(ticket.size_bytes, self._min_weight) if self._has_sizes else 1
            waiting.push(ticket.flow, ticket, min(ticket.cost_us, MAX_QUEUED_US), weight)
            while waiting.weight > self._max_weight and waiting.count > 1:
                for dropped in waiting.drop_heaviest():
                    self.refused += 1
                    dropped.refuse(TooManyRequestsError())

    def begin_period(self, limit_us: int, is_applying: bool = False) -> None:
        """Set the limit, and stop counting the requests that began before the last period.

        Such requests were lost on their way to the leader, or wait for something else, such as room in the
        quota.  They would block all others until they time out.  If ``is_applying``, they stay counted,
        because they only wait for the member to finish applying a long request.
        """
        self.limit_us = limit_us
        self.peak_us = 0
        if not is_applying:
            self._last_period, self._period = self._period, _Period(self)
        self.wake()

    def expire(self, arrived_s: float) -> None:
        """Fail the waiting requests that arrived before this time, or that nobody wants any more."""
        for ticket in self.waiting.drop_oldest(
            lambda queued: queued.arrived_s < arrived_s or queued.is_abandoned()
        ):
            self.refused += 1
            ticket.refuse(RequestTimeoutError())

    def wake(self) -> None:
        if self.waiting.count and not self._is_release_scheduled and self.used_us < self.limit_us:
            self._is_release_scheduled = True
            self._call_soon(self._release)

    def _release(self) -> None:
        """Start half a window in each turn.  The disk then writes one half while the other is applied."""
        budget_us = (self.limit_us + 1) // 2
        try:
            while self.waiting.count and budget_us > 0 and self.used_us < self.limit_us:
                ticket = self.waiting.peek()
                ticket.update_cost()
                self.waiting.pop(min(ticket.cost_us, MAX_QUEUED_US))
                if ticket.is_abandoned():
                    self.refused += 1
                    ticket.refuse(RequestTimeoutError())
                else:
                    budget_us -= ticket.cost_us
                    self._start(ticket)
        finally:
            self._is_release_scheduled = False
            self.wake()

    def _fits_reserve(self, ticket: Ticket) -> bool:
        period, flow = self._period, ticket.flow
        if period.reserved_by.get(flow.client, 0) + ticket.cost_us > self._reserve_us // RESERVE_PARTS:
            return False
        return flow.is_root or period.reserved_us + ticket.cost_us <= self._reserve_us

    def _start(self, ticket: Ticket) -> None:
        period = ticket.period = self._period
        if ticket.is_reserved:
            period.reserve(ticket.flow.client, ticket.cost_us)
        else:
            period.used_us += ticket.cost_us
            self.peak_us = max(self.peak_us, self.used_us)
        try:
            ticket.start()
        except Exception as error:  # the other requests must go on
            ticket.leave()
            ticket.refuse(refusal_for(error, "an admitted request"))
