"""Shares a prefix's bytes per second among the clients that write there.

Each member has a token bucket for each such prefix.  It charges its own clients' writes when they start, and
other members' writes once they are applied.  So the rate holds for the whole cluster.  While the bucket is
empty, writes wait in a fair queue.  Clients that write little skip the queue, by drawing on a reserve.

For example, at 1,000 bytes a second, a put of 30 kB empties the bucket for 29 s.  Its client is refused
meanwhile, but another client can still put 100 bytes each second.
"""

from math import ceil
from typing import Final

from kvnode.api.load.fair_queue import FairQueue
from kvnode.api.load.window import Ticket
from kvnode.apply.errors import QuotaExceededError
from kvnode.apply.quotas.rules import printable_prefix

__all__ = ["BURST_S", "MAX_DEBT_S", "MAX_DELAY_S", "Bucket"]

#: An idle bucket accumulates at most this many seconds of its rate.
BURST_S: Final = 1.0
#: Refuse a write that would wait longer.  Many clients give up after 5 s, and would never learn the reason.
MAX_DELAY_S: Final = 3.0
#: The cap on a bucket's debt.  Updates that Kubernetes may need for a deletion are never refused.  Without a
#: cap, their debt could block new keys for days.
MAX_DEBT_S: Final = 60.0
#: A client is light if it uses less than this fraction of the rate.
LIGHT_FRACTION: Final = 1 / 8
#: All light clients share this fraction.
RESERVE_FRACTION: Final = 1 / 4


class Bucket:
    """The token bucket of one prefix.  A ticket's ``size_bytes`` is what its write puts under the prefix.

    In place of a number of tokens, it keeps the time at which the rate will have paid for all writes so far.
    The bucket is empty, or in debt, until then.
    """

    def __init__(self, prefix: bytes, rate: int) -> None:
        self._prefix = prefix
        self.rate = rate
        self.waiting: FairQueue[Ticket] = FairQueue()
        #: The times at which three kinds of debt are paid off.  ``_paid_s`` covers all writes, at the full
        #: rate.  ``_reserve_paid_s`` covers the writes that skipped the queue, at ``RESERVE_FRACTION`` of the
        #: rate.  ``_client_paid_s`` covers each client's writes, at ``LIGHT_FRACTION`` of the rate.  A write
        #: may skip the queue only if neither the reserve nor its client is in debt.
        self._paid_s = self._reserve_paid_s = -BURST_S
        self._client_paid_s: dict[bytes, float] = {}
        #: A write is huge if it takes longer than ``MAX_DEBT_S`` to pay off, so the cap forgives part of it.
        #: This time tracks the full debt of such writes, and blocks only other huge writes.
        self._huge_paid_s = -BURST_S
        #: Seconds that are subtracted from the debt, so that this member's queue doesn't starve.  Other
        #: members' buckets could always refill a moment earlier, and their writes would keep this bucket in
        #: debt.  So their writes earn credit while writes wait here, and local writes use it up.
        self._credit_s = 0.0

    def debt_s(self, now_s: float) -> float:
        return self._paid_s - self._credit_s - now_s

    def may_lend(self, now_s: float) -> bool:
        """Whether the debt is well below its cap, beyond which writes would be free."""
        return max(self._paid_s, self._huge_paid_s) - now_s < MAX_DEBT_S / 2

    def enter(self, ticket: Ticket, now_s: float) -> bool:
        """Charge a write and return True, or queue it until ``release`` starts or refuses it."""
        flow, size_bytes = ticket.flow, ticket.size_bytes
        if self.waiting.count or self.debt_s(now_s) > 0:
            if self.waiting.has(flow) or not self._fits_reserve(ticket, now_s):
                self.waiting.push(flow, ticket, size_bytes, size_bytes)
                return False
            self._reserve_paid_s = self._paid_after(
                self._reserve_paid_s, size_bytes / RESERVE_FRACTION, now_s
            )
        self.charge(flow.client, size_bytes, now_s)
        return True

    def would_time_out(self, ticket: Ticket, now_s: float) -> bool:
        """Whether a write would wait too long anyway, so that it can be refused at once."""
        if self._is_huge(ticket.size_bytes) and self._huge_paid_s > now_s:
            return True
        return self.debt_s(now_s) > MAX_DELAY_S and not self._fits_reserve(ticket, now_s)

    def release(self, now_s: float) -> None:
        waiting = self.waiting
        while waiting.count and self.debt_s(now_s) <= 0:
            ticket = waiting.pop()
            self.charge(ticket.flow.client, ticket.size_bytes, now_s)
            ticket.start()
        for ticket in waiting.drop_oldest(lambda ticket: now_s - ticket.arrived_s >= MAX_DELAY_S):
            ticket.refuse(self.refusal(ticket.size_bytes, now_s))

    def charge(self, client: bytes | None, size_bytes: int, now_s: float) -> None:
        """A client of None stands for other members.  A negative size gives a charge back."""
        self._paid_s = self._paid_after(self._paid_s, size_bytes, now_s)
        if self._is_huge(abs(size_bytes)):
            self._huge_paid_s = max(self._huge_paid_s, now_s) + size_bytes / self.rate
        if client is not None:
            paid_s = self._client_paid_s.get(client, -BURST_S)
            self._client_paid_s[client] = self._paid_after(paid_s, size_bytes / LIGHT_FRACTION, now_s)
            self._credit_s = max(self._credit_s - max(size_bytes, 0) / self.rate / RESERVE_FRACTION, 0)
        elif self.waiting.count:
            self._credit_s = min(self._credit_s + size_bytes / self.rate, MAX_DELAY_S)

    def cap_debt(self, now_s: float) -> None:
        """Cap the debt of a report-only rule, which would otherwise report long after the writes stop."""
        self._paid_s = self._huge_paid_s = min(self._paid_s, now_s + MAX_DELAY_S)

    def sweep(self, now_s: float) -> bool:
        """Forget the clients that have paid.  Return whether the bucket is still needed."""
        idle_s = now_s - BURST_S
        self._client_paid_s = {client: at_s for client, at_s in self._client_paid_s.items() if at_s > idle_s}
        return bool(self.waiting.count) or max(self._paid_s, self._huge_paid_s) > idle_s

    def refusal(self, size_bytes: int, now_s: float) -> QuotaExceededError:
        ahead_s = max(self._paid_s, self._huge_paid_s if self._is_huge(size_bytes) else 0, now_s) - now_s
        retry_s = max(ceil(ahead_s), 1)
        return QuotaExceededError(
            f'prefix "{printable_prefix(self._prefix)}"'
            f" is {ceil(ahead_s * self.rate) + self.waiting.weight} bytes ahead"
            f" of its limit of {self.rate} bytes per second; try again in {retry_s} s",
            retry_s=retry_s,
        )

    def _is_huge(self, size_bytes: int) -> bool:
        return size_bytes > MAX_DEBT_S * self.rate

    def _fits_reserve(self, ticket: Ticket, now_s: float) -> bool:
        paid_s = max(self._reserve_paid_s, self._client_paid_s.get(ticket.flow.client, -BURST_S))
        return paid_s <= now_s and ticket.size_bytes <= self.rate * RESERVE_FRACTION * BURST_S

    def _paid_after(self, paid_s: float, size_bytes: float, now_s: float) -> float:
        return min(max(paid_s, now_s - BURST_S) + size_bytes / self.rate, now_s + MAX_DEBT_S)
