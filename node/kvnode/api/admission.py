"""Admission control: requests wait here before they enter the Raft log, while they can still be reordered.

A ``Window`` limits the estimated CPU time of the requests in flight, and queues the others fairly.  Each kind
of work has its own window, so that no request waits for a resource that it doesn't need.  The windows are
resized every ``PERIOD_S``.  Lease renewals, health checks and the member's own commands bypass them.
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Final

from kvnode.api.load.cost import WRITTEN_BYTES_PER_US, Correction
from kvnode.api.load.flow import Flow
from kvnode.api.load.sizing import MAX_US, MIN_US, Sizing, has_one_client
from kvnode.api.load.usage import Meter
from kvnode.api.load.window import Ticket, Window
from kvnode.api.quotas.guard import QuotaGuard
from kvnode.base.beat import align_to_tick

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["COPY_US", "MAX_WAITING", "Admission"]

#: Not ``Final``, so that tests can stop the periods.
PERIOD_S = 0.25
#: A member is busy if its main thread runs for this fraction of a period.
BUSY_FRACTION: Final = 0.8
MAX_WAITING: Final = 10_000
#: A full window still has this much room for cheap requests from connections that have nothing waiting.
RESERVE_US: Final = 2000
#: The CPU time for serializable reads in one turn (an iteration of the event loop), about half of it.  The
#: other half is left for receiving requests.  Otherwise a backlog would build up in the sockets, where it
#: can't be scheduled fairly.
TURN_READS_US: Final = 5000
#: The cost of a put with ``ignore_value``.  The request is tiny, but every member stores the key's value
#: again, which may be large.  Thousands of such puts would fit into one log entry, and no member would have
#: the memory to apply it.
COPY_US: Final = 5000
MAX_COPIES: Final = 8


class Admission:
    """Owns a member's windows, and resizes them to fit its load."""

    def __init__(self, member: Member, meter: Meter) -> None:
        self._meter = meter
        self._member = member
        self._loop = asyncio.get_running_loop()
        soon = self._loop.call_soon
        self._memory_us = 0
        self.writes = Window(soon, MIN_US, MAX_WAITING, 0, RESERVE_US)
        self.reads = Window(soon, MIN_US, 2 * MAX_WAITING, 0, RESERVE_US)
        #: Serializable reads work without a quorum, so they must not wait behind linearizable ones.
        self.serializable_reads = Window(soon, TURN_READS_US, 2 * MAX_WAITING, 0, RESERVE_US)
        #: All other calls wait here, but only once a turn has no time left.
        self.calls = Window(soon, TURN_READS_US, 2 * MAX_WAITING, 0, RESERVE_US)
        self._answered_tickets: list[Ticket] = []
        #: For puts with ``ignore_value``; see ``COPY_US``.
        self.copies = Window(soon, MAX_COPIES * COPY_US, MAX_WAITING)
        #: All windows by name, for the metrics.  Services add their own.
        self.windows = {
            "writes": self.writes,
            "reads": self.reads,
            "serializable_reads": self.serializable_reads,
            "copies": self.copies,
            "calls": self.calls,
        }
        self._windows_with_timeout = list(self.windows.values())
        #: Long listings other than ranges are built one at a time, because each holds a copy of its data in
        #: memory.  Listing a lease's keys also needs a response from the leader.  It has its own window, so
        #: that this round trip doesn't block the other listings.
        self.reports = self.windows["reports"] = Window(soon, 1, MAX_WAITING)
        self.lease_keys = self.windows["lease_keys"] = Window(soon, 1, MAX_WAITING)
        self._corrections: dict[tuple[bytes, object], Correction] = {}
        #: The connections that were used in this period, by address.
        self.flows: dict[str, Flow] = {}
        self.quotas = QuotaGuard(member, meter)
        #: Cached from ``quotas`` for this period, so that most writes need not call it.
        self.is_recounting = self.quotas.is_recounting()
        self.history_check_bytes = 0
        #: The writes that have succeeded in this period, their cost, and the revision at its beginning.
        self.own_writes = 0
        self.own_cost_us = 0
        self._revision = 0
        #: At the period's beginning: the meter's ``changes_us``, the time, and this thread's CPU time.
        self._changes_us = 0
        self._begun_s = 0.0
        self._cpu_s = 0.0
        self._sizing = Sizing(member.stats)
        self._has_timer = False
        #: The watchers of the last written key that had many watchers; see ``shares_messages``.
        self._last_watchers: object = None
        member.memory.register_resizer(self._resize)

    def _resize(self) -> None:
        size_bytes = self._member.memory.writes_bytes
        self._memory_us = self._member.memory.window_bytes // WRITTEN_BYTES_PER_US
        self.writes.limit_us = min(self.writes.limit_us, self._memory_us)
        self.writes.limit_waiting(MAX_WAITING, size_bytes)
        self.copies.limit_waiting(MAX_WAITING, size_bytes)

    def enter(self, window: Window, ticket: Ticket) -> None:
        ticket.flow.cost_us += ticket.cost_us
        if not self._has_timer:
            # The first period is short, so that a burst after idle time soon gets the window that it needs.
            self._begin_period(PERIOD_S / 10)
        window.enter(ticket)

    def shares_messages(self, key: bytes) -> bool:
        """Whether a write to ``key`` has the same watchers as the previous write, while writes are in flight.

        Such writes are cheaper, because a watcher gets one message per batch.  This also remembers the
        watchers.
        """
        former, self._last_watchers = self._last_watchers, self._member.hub.watcher_groups_of(key)
        return self.writes.used_us > 0 and former == self._last_watchers

    def correction(self, client: bytes, kind: object) -> Correction:
        found = self._corrections.get((client, kind))
        if found is None:
            found = self._corrections[client, kind] = Correction()
        return found

    def leave_after_turn(self, ticket: Ticket) -> None:
        """Keep an answered request in its window until the next turn of the event loop.

        A request that is answered synchronously would free its room at once, so the window would never fill.
        Delaying the release makes the window a limit on the work per turn.
        """
        if not self._answered_tickets:
            self._loop.call_soon(self._end_turn)
        self._answered_tickets.append(ticket)

    def _end_turn(self) -> None:
        answered, self._answered_tickets = self._answered_tickets, []
        for ticket in answered:
            ticket.leave()

    def _begin_period(self, length_s: float) -> None:
        self._has_timer = True
        self._loop.call_later(align_to_tick(length_s), self.end_period)
        self.own_writes = self.own_cost_us = 0
        self._revision = self._member.applier.store.current_revision
        self._changes_us = self._meter.changes_us
        self.is_recounting = self.quotas.is_recounting()
        self.history_check_bytes = self.quotas.history_check_bytes()
        self._begun_s = time.monotonic()
        self._cpu_s = time.thread_time()

    def end_period(self) -> None:
        """Resize the windows, and fail the requests that have waited too long."""
        member = self._member
        windows = self._windows_with_timeout
        sizing = self._sizing
        peak_us = max(math.ceil(self.writes.peak_us * sizing.slowness), self.reads.peak_us)
        remote_writes = member.applier.store.current_revision - self._revision - self.own_writes
        sizing.calibrate(self.own_cost_us, self.own_writes / (self.own_writes + max(remote_writes, 1)))
        limit_us = sizing.limit_us(
            peak_us,
            is_alone=has_one_client(
                self.flows.values(), remote_writes, self._meter.changes_us - self._changes_us
            ),
            has_idled=time.thread_time() - self._cpu_s < BUSY_FRACTION * (time.monotonic() - self._begun_s),
        )
        if member.applier.following.is_on:
            # A standby forwards requests to its source cluster, which may be far away.
            limit_us = MAX_US
        self.flows.clear()
        self._corrections = {
            name: correction for name, correction in self._corrections.items() if correction.decay()
        }
        is_applying = member.applier.store.is_open
        self.writes.begin_period(min(sizing.corrected_us(limit_us), self._memory_us), is_applying)
        self.reads.begin_period(limit_us)
        self._has_timer = False
        if peak_us or any(window.waiting.count for window in windows):
            self._begin_period(PERIOD_S)
        for window in windows:
            window.expire(self._loop.time() - member.config.request_timeout_s)
