"""Keeps a tenant below twice its quota, although each of its keys has an overdraft.

Anybody can write values that look like Kubernetes objects which are being deleted.  Apply grants each of them
an overdraft (see ``apply.quotas.overdrafts``), and must do so like older members.  So their sum is limited
here, before the log.  A member doesn't see what the others have in flight, so each keeps only a small part
of the quota in flight, and further writes wait.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from kvnode.apply.errors import QuotaExceededError
from kvnode.apply.quotas.limits import UPDATE_MARGIN_PERCENT
from kvnode.apply.quotas.overdrafts import MARK_BYTES, MAX_OVERDRAFT_BYTES
from kvnode.apply.quotas.rules import Rule, printable_prefix
from kvnode.server.errors import RequestTimeoutError
from kvnode.status import KvError

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["Claim", "Limit", "OverdraftGuard"]

#: These are multiples of the quota.  Any update may reach the first, an overdraft the second, and one as
#: small as a deletion mark the third.  All members together have the fourth in flight.
_MARGIN: Final = 1 + UPDATE_MARGIN_PERCENT / 100
_CEILING: Final = 1.5
_MARK_CEILING: Final = 1.75
_IN_FLIGHT: Final = 0.2
#: Adding up a prefix's overdrafts reads all of them, so the result is kept this long.
_RECOUNT_S: Final = 1.0

#: A rule, and one prefix that it applies to.  A wildcard rule has many.
Limit = tuple[Rule, bytes]


@dataclass(slots=True)
class Claim:
    """The puts of one write that could get an overdraft: by limit, each key with its new size."""

    puts: dict[Limit, list[tuple[bytes, int]]]
    arrived_s: float
    is_granted: bool = False

    def most_bytes(self, limit: Limit) -> int:
        """The largest possible overdraft.  Other writes may create or shrink the keys first."""
        return sum(min(size_bytes, MAX_OVERDRAFT_BYTES) for _, size_bytes in self.puts[limit])


class OverdraftGuard:
    """Grants, queues or refuses the claims of one member."""

    def __init__(self, member: "Member", stored_size: Callable[[bytes], int]) -> None:
        self._member = member
        self._stored_size = stored_size
        self._loop = asyncio.get_running_loop()
        self._in_flight = Counter[Limit]()
        self._waiting: dict[Limit, deque[tuple[Claim, Callable[[KvError | None], None]]]] = {}
        self._regular_bytes: dict[Limit, int] = {}

    def enter(self, claim: Claim, done: Callable[[KvError | None], None]) -> None:
        """Call ``done`` once the write may go on, or with its refusal."""
        for limit in claim.puts:
            if limit in self._waiting:
                self._waiting[limit].append((claim, done))
                return
        self._decide(claim, done)

    def leave(self, claim: Claim) -> None:
        for limit in claim.puts if claim.is_granted else ():
            if rest_bytes := self._in_flight.pop(limit) - claim.most_bytes(limit):
                self._in_flight[limit] = rest_bytes
            if limit in self._waiting:
                self._loop.call_soon(self._resume, limit)

    def _resume(self, limit: Limit) -> None:
        waiting = self._waiting.get(limit)
        while waiting and not self._must_wait(waiting[0][0], limit):
            self._decide(*waiting.popleft())
        if not waiting:
            self._waiting.pop(limit, None)

    def _decide(self, claim: Claim, done: Callable[[KvError | None], None]) -> None:
        if self._loop.time() - claim.arrived_s > self._member.config.request_timeout_s:
            done(RequestTimeoutError())
            return
        for limit in claim.puts:
            if self._must_wait(claim, limit):
                self._waiting.setdefault(limit, deque()).append((claim, done))
                return
            if refusal := self._refusal(claim, limit):
                self._member.applier.store.operations.over_quota["refused"] += 1
                done(refusal)
                return
        claim.is_granted = True
        self._in_flight.update({limit: claim.most_bytes(limit) for limit in claim.puts})
        done(None)

    @property
    def _members(self) -> int:
        return max(len(self._member.applier.membership.sorted()), 1)

    def _must_wait(self, claim: Claim, limit: Limit) -> bool:
        share_bytes = _IN_FLIGHT * limit[0].max_bytes / self._members
        return limit in self._in_flight and self._in_flight[limit] + claim.most_bytes(limit) > share_bytes

    def _refusal(self, claim: Claim, limit: Limit) -> QuotaExceededError | None:
        rule, prefix = limit
        used_bytes = rule.accounts[prefix].size_bytes if prefix in rule.accounts else 0
        (key, size_bytes), *others = claim.puts[limit]
        # Kubernetes puts one key at a time.  For a larger write, assume the worst.
        added_bytes = claim.most_bytes(limit) if others else size_bytes - self._stored_size(key)
        if not rule.max_bytes or added_bytes <= 0 or used_bytes + added_bytes <= _MARGIN * rule.max_bytes:
            return None
        # A quota may be set far below the usage.  Kubernetes must be able to delete objects then, too.
        quota_bytes = max(rule.max_bytes, self._without_overdrafts(limit, used_bytes) / _MARGIN)
        ceiling = _MARK_CEILING if added_bytes <= MARK_BYTES else _CEILING
        fits_through_all = used_bytes + self._members * added_bytes < 2 * quota_bytes
        if used_bytes + added_bytes <= ceiling * quota_bytes and fits_through_all:
            return None
        return QuotaExceededError(
            f'prefix "{printable_prefix(prefix)}" has {used_bytes} bytes, its limit is {rule.max_bytes},'
            f" and the request adds up to {added_bytes}"
        )

    def _without_overdrafts(self, limit: Limit, used_bytes: int) -> int:
        if limit not in self._regular_bytes:
            overdrafts = self._member.applier.quotas.overdrafts.bytes_by_key
            overdrawn_bytes = sum(size for key, size in overdrafts.items() if key.startswith(limit[1]))
            self._regular_bytes[limit] = used_bytes - overdrawn_bytes
            self._loop.call_later(_RECOUNT_S, self._regular_bytes.pop, limit)
        return self._regular_bytes[limit]
