"""Delays the writes to a prefix that exceed its bytes per second.

Each member has a token bucket for each such prefix.  It charges its own clients' writes when they arrive, and
those of other members once they are applied.  So the rate holds for the whole cluster.  A write that fails
gets its charge back.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from math import ceil
from typing import Final

from kvnode.apply.applier import Applier
from kvnode.apply.commands import CommandKind
from kvnode.apply.errors import QuotaExceededError, ResponseTooLargeError
from kvnode.apply.quotas.kubernetes import is_being_deleted, is_encrypted
from kvnode.apply.quotas.rules import Rule, shown
from kvnode.apply.updates import read_put
from kvnode.auth.caller import Caller
from kvnode.auth.errors import AuthError
from kvnode.pb.rpc_pb2 import PutRequest, RequestOp, TxnRequest, TxnResponse
from kvnode.status import KvError, StatusCode

__all__ = ["Receipt", "WriteRates"]

#: An idle prefix saves up its rate for this long.
BURST_S: Final = 1.0
#: Refuse a write that would wait longer.  Many clients give up after 5 s, and would never learn the reason.
MAX_DELAY_S: Final = 3.0
#: A bucket that is this far ahead is charged no more.  Otherwise the updates that are never refused could
#: keep new keys out for days after they have stopped.
MAX_DEBT_S: Final = 60.0

_Bucket = tuple[Rule, bytes]


class Receipt:
    """Gives back what a write was charged for and did not store."""

    def __init__(self) -> None:
        #: Takes whether the write's comparisons held, or None if it changed nothing.
        self.refund: Callable[[bool | None], None] | None = None

    def close(self, result: object) -> None:
        """Take the write's result, or None if it was never proposed.  Only the first call counts."""
        refund, self.refund = self.refund, None
        if refund is None or isinstance(result, ResponseTooLargeError):
            return
        if isinstance(result, KvError):
            if result.code != StatusCode.UNAVAILABLE:  # after a timeout, it may still be applied
                refund(None)
        elif result is None:
            refund(None)
        else:
            refund(not isinstance(result, TxnResponse) or result.succeeded)


class WriteRates:
    """The buckets of one member.  ``applier`` returns its current state machine."""

    def __init__(self, applier: Callable[[], Applier], now_s: Callable[[], float]) -> None:
        self._applier, self._now_s = applier, now_s
        #: When each bucket's writes are paid for.  The key includes the rate, so a new rate begins afresh.
        self._paid_s: dict[tuple[bytes, bytes, int], float] = {}

    def pace(
        self, kind: CommandKind, payload: bytes, caller: Caller | None, receipt: Receipt | None = None
    ) -> float:
        """Return for how many seconds a checked write must wait.  Raises ``QuotaExceededError``."""
        # A standby passes writes on to its source, which delays them.
        if self._applier().following.is_on or (request := self._as_txn(kind, payload)) is None:
            return 0.0
        success, failure = self._costs(request)
        costs = success | failure  # nobody knows yet which branch will run, so the larger one counts
        if not costs or not self._is_permitted(request, caller):
            return 0.0
        delay_s = max(self._delay_s(rule, prefix, request) for rule, prefix in costs)
        for (rule, prefix), size_bytes in costs.items():
            if self._charge(rule, prefix, 0) > MAX_DEBT_S:
                success[rule, prefix] = failure[rule, prefix] = 0  # nothing to give back
            else:
                self._charge(rule, prefix, size_bytes)
        if receipt is not None:
            receipt.refund = partial(self._refund, success, failure)
        return delay_s

    def _refund(self, success: Counter[_Bucket], failure: Counter[_Bucket], succeeded: bool | None) -> None:
        unused = success | failure
        if succeeded is not None:
            unused -= success if succeeded else failure
        for (rule, prefix), size_bytes in unused.items():
            if rule.rate:  # the rule may have changed
                self._charge(rule, prefix, -size_bytes)

    def settle(self) -> None:
        """Charge the writes of other members, and forget full buckets.  Call it once in ``BURST_S``."""
        for rule in self._applier().quotas.table.by_pattern.values():
            while rule.rate and rule.remote_bytes:
                self._charge(rule, *rule.remote_bytes.popitem())
        idle_s = self._now_s() - BURST_S
        self._paid_s = {bucket: paid_s for bucket, paid_s in self._paid_s.items() if paid_s > idle_s}

    def _delay_s(self, rule: Rule, prefix: bytes, request: TxnRequest) -> float:
        wait_s = self._charge(rule, prefix, rule.remote_bytes.pop(prefix, 0))
        if wait_s <= 0:
            return 0.0
        counts = self._applier().store.operations.over_quota
        if rule.message.report_only:
            counts["reported"] += 1
            return 0.0
        if wait_s > MAX_DELAY_S and not all(_may_precede_deletion(put, request) for put in _puts(request)):
            counts["refused"] += 1
            raise QuotaExceededError(
                f'prefix "{shown(prefix)}" is {ceil(wait_s * rule.rate)} bytes ahead of its limit of'
                f" {rule.rate} bytes per second; try again in {ceil(wait_s)} s",
                retry_s=ceil(wait_s),
            )
        counts["delayed"] += 1
        return min(wait_s, MAX_DELAY_S)

    def _charge(self, rule: Rule, prefix: bytes, size_bytes: int) -> float:
        """Return in how many seconds the bucket's writes are paid for."""
        bucket, now_s = (rule.pattern, prefix, rule.rate), self._now_s()
        wait_s = max(self._paid_s.get(bucket, -BURST_S) - now_s, -BURST_S)
        if wait_s <= MAX_DEBT_S or size_bytes < 0:
            wait_s += size_bytes / rule.rate
        if rule.message.report_only:  # nothing slows the writes, so the debt would grow without end
            wait_s = min(wait_s, MAX_DELAY_S)
        self._paid_s[bucket] = now_s + wait_s
        return wait_s

    def _as_txn(self, kind: CommandKind, payload: bytes) -> TxnRequest | None:
        """Return None for a write that certainly has no rate."""
        if kind is not CommandKind.PUT:
            return TxnRequest.FromString(payload) if kind is CommandKind.TXN else None
        key = read_put(payload)[0]
        if key and not self._buckets(key):
            return None
        return TxnRequest(success=[RequestOp(request_put=PutRequest.FromString(payload))])

    def _buckets(self, key: bytes) -> list[_Bucket]:
        return [bucket for bucket in self._applier().quotas.table.limiting(key) if bucket[0].rate]

    def _costs(self, request: TxnRequest) -> tuple[Counter[_Bucket], Counter[_Bucket]]:
        """Return the bytes that each branch puts.  Of a nested transaction, the larger branch counts."""
        branches = Counter[_Bucket](), Counter[_Bucket]()
        for costs, ops in zip(branches, (request.success, request.failure), strict=True):
            for op in ops:
                if op.HasField("request_txn"):
                    success, failure = self._costs(op.request_txn)
                    costs.update(success | failure)
                elif op.HasField("request_put"):
                    for bucket in self._buckets(op.request_put.key):
                        costs[bucket] += self._size_of(op.request_put)
        return branches

    def _size_of(self, put: PutRequest) -> int:
        if put.ignore_value:
            applier = self._applier()
            return applier.quotas.size_of(put.key, applier.store.index.latest(put.key))
        return len(put.key) + len(put.value)

    def _is_permitted(self, request: TxnRequest, caller: Caller | None) -> bool:
        """Other users' writes must not use up a prefix's rate.  They are refused when they are applied."""
        try:
            if caller is not None:
                self._applier().permissions.check_txn(caller, request)
        except AuthError:
            return False
        return True


def _may_precede_deletion(put: PutRequest, request: TxnRequest) -> bool:
    if not is_encrypted(put.value):
        return is_being_deleted(put.value)
    # Any update may.  Kubernetes creates an object by comparing its revision with 0.
    return any(compare.key == put.key and compare.mod_revision > 0 for compare in request.compare)


def _puts(request: TxnRequest) -> Iterator[PutRequest]:
    for op in (*request.success, *request.failure):
        if op.HasField("request_txn"):
            yield from _puts(op.request_txn)
        elif op.HasField("request_put"):
            yield op.request_put
