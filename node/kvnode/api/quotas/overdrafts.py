"""Keeps a tenant below twice its quota, although each of its keys has an overdraft.

Anybody can write values that look like Kubernetes objects which are being deleted.  Apply grants each of them
an overdraft (see ``apply.quotas.overdrafts``), and can't refuse it without a new feature level.  So their sum
is limited here, before the log.

A member doesn't know what will be applied before a write.  So the write *claims* the largest overdraft that
it could get in any order, and holds that claim until this member has applied it or knows that it is lost.
Claims are granted up to 175 % of the quota, and each member holds only its share of another 20 %.  Further
writes wait.  What the best-informed grant could not see is among those shares, however late a member is.

A single claim may exceed the share, or a small quota would refuse writes that fit into it.  So the bound
needs each claim to be below a quarter of the quota, divided by the number of members.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from kvnode.apply.commands import CommandKind, encode_lease_ids
from kvnode.apply.errors import QuotaExceededError
from kvnode.apply.quotas.limits import UPDATE_MARGIN_PERCENT
from kvnode.apply.quotas.overdrafts import MARK_BYTES, MAX_OVERDRAFT_BYTES
from kvnode.apply.quotas.rules import printable_prefix
from kvnode.server.errors import RequestTimeoutError
from kvnode.status import KvError, StatusCode

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["Claim", "ClaimedPut", "OverdraftGuard"]

#: These are multiples of the quota.  Any update may reach the first, an overdraft the second, and one as
#: small as a deletion mark the third.  All members together have the fourth in flight.
_MARGIN: Final = 1 + UPDATE_MARGIN_PERCENT / 100
_CEILING: Final = 1.5
_MARK_CEILING: Final = 1.75
_IN_FLIGHT: Final = 0.2
#: The pause between attempts to learn the fate of writes that have timed out.
RETRY_S = 0.5

#: A rule's pattern, and one prefix that it applies to.  The rule itself may be replaced while a write waits.
_Limit = tuple[bytes, bytes]


class ClaimedPut(NamedTuple):
    key: bytes
    #: The size of key and value, and the most that this can add to the stored size.
    size_bytes: int
    max_growth_bytes: int


@dataclass(slots=True)
class Claim:
    """The puts of one write that could get an overdraft, by limit."""

    puts: dict[_Limit, list[ClaimedPut]]
    arrived_s: float
    is_granted: bool = False

    def most_bytes(self, limit: _Limit) -> int:
        """The largest possible overdraft."""
        return sum(min(put.max_growth_bytes, MAX_OVERDRAFT_BYTES) for put in self.puts[limit])


class OverdraftGuard:
    """Grants, queues or refuses the claims of one member."""

    def __init__(self, member: "Member", stored_size: Callable[[bytes], int]) -> None:
        self._member = member
        self._stored_size = stored_size
        self._loop = asyncio.get_running_loop()
        self._in_flight = Counter[_Limit]()
        self._waiting: dict[_Limit, deque[tuple[Claim, Callable[[KvError | None], None]]]] = {}
        #: The claims of writes that have failed, but may still be applied.
        self._unsettled: list[Claim] = []

    def enter(self, claim: Claim, done: Callable[[KvError | None], None]) -> None:
        """Call ``done`` once the write may go on, or with its refusal."""
        for limit in claim.puts:
            if limit in self._waiting:
                self._waiting[limit].append((claim, done))
                return
        self._decide(claim, done)

    def leave(self, claim: Claim, result: object) -> None:
        """End a write's claim.  ``result`` is None if the write was never proposed."""
        if isinstance(result, KvError) and result.code is StatusCode.UNAVAILABLE:
            self._unsettled.append(claim)
            if len(self._unsettled) == 1:
                self._loop.call_soon(self._settle)
        else:
            self._release(claim)

    def _settle(self) -> None:
        """Propose a command without effect.  Once it is applied, earlier proposals are applied or lost."""
        done = partial(self._after_settling, len(self._unsettled))
        self._member.consensus.propose(CommandKind.LEASE_REVOKE_MANY, encode_lease_ids([]), done)

    def _after_settling(self, count: int, result: object) -> None:
        if not isinstance(result, KvError):
            for claim in self._unsettled[:count]:
                self._release(claim)
            del self._unsettled[:count]
        for limit in self._waiting:
            self._loop.call_soon(self._resume, limit)  # some may have waited too long
        if self._unsettled:
            self._loop.call_later(RETRY_S, self._settle)

    def _release(self, claim: Claim) -> None:
        for limit in claim.puts if claim.is_granted else ():
            if rest_bytes := self._in_flight.pop(limit) - claim.most_bytes(limit):
                self._in_flight[limit] = rest_bytes
            if limit in self._waiting:
                self._loop.call_soon(self._resume, limit)

    def _resume(self, limit: _Limit) -> None:
        waiting = self._waiting.get(limit)
        while waiting and (self._is_overdue(waiting[0][0]) or not self._must_wait(waiting[0][0], limit)):
            self._decide(*waiting.popleft())
        if not waiting:
            self._waiting.pop(limit, None)

    def _decide(self, claim: Claim, done: Callable[[KvError | None], None]) -> None:
        if self._is_overdue(claim):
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

    def _is_overdue(self, claim: Claim) -> bool:
        return self._loop.time() - claim.arrived_s > self._member.config.request_timeout_s

    def _must_wait(self, claim: Claim, limit: _Limit) -> bool:
        rule = self._member.applier.quotas.table.by_pattern.get(limit[0])
        if rule is None or limit not in self._in_flight:
            return False
        return self._in_flight[limit] + claim.most_bytes(limit) > _IN_FLIGHT * rule.max_bytes / self._members

    def _refusal(self, claim: Claim, limit: _Limit) -> QuotaExceededError | None:
        pattern, prefix = limit
        ledger = self._member.applier.quotas
        rule = ledger.table.by_pattern.get(pattern)
        if rule is None or not rule.max_bytes:
            return None
        used_bytes = rule.accounts[prefix].size_bytes if prefix in rule.accounts else 0
        put, *others = claim.puts[limit]
        # Kubernetes puts one key at a time.  For a larger write, assume the worst.  Even a put that seems to
        # add nothing must stay below the ceiling, because a write in flight may shrink its key first.
        added_bytes = (
            claim.most_bytes(limit) if others else max(put.size_bytes - self._stored_size(put.key), 0)
        )
        if used_bytes + added_bytes <= _MARGIN * rule.max_bytes:
            return None
        # A quota may be set far below the usage.  Kubernetes must be able to delete objects then, too.
        quota_bytes = max(rule.max_bytes, (used_bytes - ledger.overdrafts.under(prefix)) / _MARGIN)
        ceiling = _MARK_CEILING if added_bytes <= MARK_BYTES else _CEILING
        fits_through_all = (
            used_bytes + max(self._members * added_bytes, claim.most_bytes(limit)) < 2 * quota_bytes
        )
        if used_bytes + added_bytes <= ceiling * quota_bytes and fits_through_all:
            return None
        return QuotaExceededError(
            f'prefix "{printable_prefix(prefix)}" has {used_bytes} bytes, its limit is {rule.max_bytes},'
            f" and the request adds up to {max(added_bytes, claim.most_bytes(limit))}"
        )
