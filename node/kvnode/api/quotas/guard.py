"""Applies the quotas of prefixes to a write before it is admitted.  There are four checks:

- A write waits, or is refused, while its prefix is over its bytes per second (see ``rates``).
- In a nearly full store, a write is refused if its prefix has too much history (see ``history``).
- After a restore, a write that adds data waits until the keys of its prefix are counted again.
- A tenant's write is refused if its prefix has overdrawn too much (see ``overdrafts``).

Updates that Kubernetes needs for a deletion are exempt from most limits.  Anybody can imitate them, so a
tenant's exemptions are bounded.  A tenant is a user without the role root, or any writer under a grant.
"""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from heapq import nlargest
from typing import TYPE_CHECKING, Final

from kvnode.api.load.cost import operations_in
from kvnode.api.load.usage import Meter
from kvnode.api.load.window import Slot, Ticket
from kvnode.api.quotas.history import COUNTING_FRACTION, FULL_FRACTION, RECORD_BYTES, HistorySizes
from kvnode.api.quotas.overdrafts import Claim, ClaimedPut, OverdraftGuard
from kvnode.api.quotas.rates import BURST_S, Bucket
from kvnode.apply.commands import CommandKind
from kvnode.apply.intent import Intent
from kvnode.apply.quotas.kubernetes import is_being_deleted, is_encrypted
from kvnode.apply.quotas.rules import Rule
from kvnode.auth.caller import Caller
from kvnode.auth.errors import AuthError
from kvnode.base.poller import Poller
from kvnode.base.scheduler import Priority, Work, this_scheduler
from kvnode.mvcc.revision import MAIN_SHIFT
from kvnode.pb.rpc_pb2 import Compare, PutRequest, TxnRequest, TxnResponse
from kvnode.server.errors import RequestTimeoutError
from kvnode.status import KvError, StatusCode

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["QuotaGuard", "RatePermit"]

POLL_INTERVAL_S: Final = 0.02
#: A prefix is never refused for history that takes at most this fraction of the store's free space.
SMALL_HISTORY_FRACTION: Final = 1 / 16
#: The memory of a waiting write, besides its request.
WAITING_BYTES: Final = 2000
#: The memory of a token bucket with a long prefix.
BUCKET_BYTES: Final = 2000
#: Kubernetes updates this key before each compaction.
_COMPACTION_KEY: Final = b"compact_rev_key"
#: The operator begins the owner of a grant's rule with this.
_GRANT_OWNER: Final = "grant for "

#: A rule, and one prefix that it applies to.  A wildcard rule has many.
Limit = tuple[Rule, bytes]


class QuotaGuard:
    """Keeps a member's token buckets, each prefix's history size, and the writes that wait."""

    def __init__(self, member: Member, meter: Meter) -> None:
        self._member = member
        self._meter = meter
        self.memory = member.memory.requests
        self._loop = asyncio.get_running_loop()
        self.now_s: Callable[[], float] = self._loop.time
        #: The key includes the rate, so changing a rule's rate starts a new bucket.
        self._buckets: dict[tuple[Rule, bytes, int], Bucket] = {}
        self._buckets_with_waiters: set[tuple[Rule, bytes, int]] = set()
        self._history: HistorySizes | None = None
        self._history_scan: Work | None = None
        #: The rules that this member has started with and that are not counted yet, as after a restore.
        self._uncounted_rules = member.applier.quotas.uncounted
        self._awaiting_count: list[RatePermit] = []
        self._poll_timer: asyncio.TimerHandle | None = None
        self.overdrafts = OverdraftGuard(member, self._stored_size)
        self._sweeper = Poller()
        self._first_rule = self._await_first_rule()

    def close(self) -> None:
        self._first_rule.remove_done_callback(self._start_sweeping)
        self._sweeper.stop()
        self._forget_history()

    def is_recounting(self) -> bool:
        """Whether a rule's keys are being counted.  Writes then need a ``permit`` even without rates."""
        self._uncounted_rules = [rule for rule in self._uncounted_rules if self._will_be_counted(rule)]
        return bool(self._uncounted_rules)

    def history_check_bytes(self) -> int:
        """Return the store's ``retained_bytes`` above which writes need ``check_history``."""
        quota_bytes = self._member.state.quota_bytes if self._member.applier.quotas.is_on else None
        if quota_bytes is None:
            return sys.maxsize
        other_bytes = self._member.state.db_size_bytes - self._member.applier.store.retained_bytes
        return int(COUNTING_FRACTION * quota_bytes) - other_bytes

    def permit(self, write: Ticket, intent: Intent, caller: Caller | None) -> RatePermit | None:
        """Return the permit that a checked write must wait for, or None if it needs none."""
        applier = self._member.applier
        rules = {rule for key in intent.puts for rule in applier.quotas.table.covering(key)}
        uncounted = rules.intersection(self._uncounted_rules)
        if not uncounted and not any(rule.rate for rule in rules):
            return None
        if (request := self._txn_to_check(intent, caller)) is None:
            return None
        permit = RatePermit(self, write, *self._sizes(request))
        permit.may_precede_deletion = all(_may_precede_deletion(put, request) for put in _puts(request))
        permit.is_of_tenant = any(self._is_tenant(caller, rule) for rule in rules)
        if uncounted and any(self._size_of(put) > self._stored_size(put.key) for put in _puts(request)):
            permit.uncounted = list(uncounted)
        return permit

    def claim(self, write: Ticket, intent: Intent, caller: Caller | None) -> Claim | None:
        """Return what a write must claim from ``overdrafts``, if anything."""
        limiting = self._member.applier.quotas.table.limiting
        limits = {
            (rule, prefix)
            for key in intent.puts
            for rule, prefix in limiting(key)
            if rule.max_bytes and not rule.message.report_only and self._is_tenant(caller, rule)
        }
        if not limits or (request := self._txn_to_check(intent, caller)) is None:
            return None
        claim = Claim({}, write.arrived_s)
        for put, revision in _guarded_puts(request):
            if not is_encrypted(put.value) and not is_being_deleted(put.value):
                continue
            if (growth_bytes := self._max_growth(put, revision)) > 0:
                claimed = ClaimedPut(put.key, self._size_of(put), growth_bytes)
                for rule, prefix in limits.intersection(limiting(put.key)):
                    claim.puts.setdefault((rule.pattern, prefix), []).append(claimed)
        return claim if claim.puts else None

    def _max_growth(self, put: PutRequest, revision: int | None) -> int:
        """Return the most that a put can add to an existing key, if it runs only at that ``mod_revision``."""
        store = self._member.applier.store
        if revision is None or revision > store.current_revision:
            return self._size_of(put)
        if not revision or revision != store.index.latest(put.key) >> MAIN_SHIFT:
            return 0  # it creates the key, or its comparison fails
        return self._size_of(put) - self._stored_size(put.key)

    def _is_tenant(self, caller: Caller | None, rule: Rule) -> bool:
        is_root = caller is None or self._member.applier.auth.is_root(caller)
        return not is_root or rule.message.owner.startswith(_GRANT_OWNER)

    def check_history(self, intent: Intent, caller: Caller | None, pending_bytes: int) -> None:
        """Refuse a prefix with too much history.  ``pending_bytes`` are on their way into the store."""
        applier = self._member.applier
        quota_bytes = self._member.state.quota_bytes or 0
        used_bytes = self._member.state.db_size_bytes + min(pending_bytes, quota_bytes // 10)
        # ``quota_bytes`` is 0 if the store has no quota.
        if not applier.quotas.is_on or not 0 < COUNTING_FRACTION * quota_bytes < used_bytes:
            return
        # This starts counting, so that the sizes are known by the time the store reaches ``FULL_FRACTION``.
        history = self._current_history()
        limiting = applier.quotas.table.limiting
        if used_bytes < FULL_FRACTION * quota_bytes:
            return
        # ``pending_bytes`` overestimates.  Put a floor under the room, so that small histories still fit.
        min_bytes = int((quota_bytes - self._member.state.db_size_bytes) * SMALL_HISTORY_FRACTION)
        room_bytes = max(quota_bytes - used_bytes, min_bytes, 0)
        for rule, prefix in {limit for key in intent.puts for limit in limiting(key)}:
            if history.fits(prefix, room_bytes) or (request := self._txn_to_check(intent, caller)) is None:
                continue
            puts = [put for put in _puts(request) if put.key.startswith(prefix)]
            if not self._is_tenant(caller, rule):
                puts = [put for put in puts if not _makes_room(put)]
            is_update = any(applier.store.index.latest(put.key) for put in puts)
            kind = "deletion" if all(map(_makes_room, puts)) else "update" if is_update else "creation"
            size_bytes = sum(self._size_of(put) + RECORD_BYTES for put in puts)
            free_bytes = quota_bytes - (
                self._member.state.db_size_bytes if kind == "deletion" else used_bytes
            )
            if puts and not history.allows(prefix, kind, size_bytes, free_bytes):
                self.count("reported" if rule.message.report_only else "refused")
                if not rule.message.report_only:
                    raise history.refusal(prefix, room_bytes)

    def count(self, outcome: str) -> None:
        self._member.applier.store.operations.over_quota[outcome] += 1

    # Waiting.

    def bucket(self, rule: Rule, prefix: bytes) -> Bucket:
        """Return a prefix's token bucket, after charging it for writes through other members."""
        bucket = self._buckets.get((rule, prefix, rule.rate))
        if bucket is None:
            self._evict_buckets()
            bucket = self._buckets[rule, prefix, rule.rate] = Bucket(prefix, rule.rate)
        if remote_bytes := rule.remote_bytes.pop(prefix, 0):
            bucket.charge(None, remote_bytes, self.now_s())
        if rule.message.report_only:
            bucket.cap_debt(self.now_s())
        return bucket

    def _evict_buckets(self) -> None:
        """Drop the buckets with the least debt.  A wildcard rule may match any number of prefixes."""
        buckets = self._buckets
        max_buckets = self._member.memory.ceilings.table // BUCKET_BYTES
        if len(buckets) >= max_buckets + len(self._buckets_with_waiters):
            kept = nlargest(max_buckets // 2, buckets, key=lambda name: buckets[name].debt_s(0))
            self._buckets = {name: buckets[name] for name in (*kept, *self._buckets_with_waiters)}

    def note_queue(self, rule: Rule, prefix: bytes) -> None:
        self._buckets_with_waiters.add((rule, prefix, rule.rate))
        self._poll_soon()

    def hold(self, permit: RatePermit) -> None:
        """Make a write wait until the keys of its rules are counted."""
        self._awaiting_count.append(permit)
        self._poll_soon()

    def _poll_soon(self) -> None:
        if self._poll_timer is None and (self._buckets_with_waiters or self._awaiting_count):
            self._poll_timer = self._loop.call_later(POLL_INTERVAL_S, self.release)

    def release(self) -> None:
        """Resume the writes whose turn has come, and refuse those that have waited too long."""
        now_s = self.now_s()
        permits, self._awaiting_count = self._awaiting_count, []
        self._poll_timer = None
        for permit in permits:
            if not any(map(self._will_be_counted, permit.uncounted)):
                permit.resume()
            elif now_s - permit.arrived_s > self._member.config.request_timeout_s:
                permit.end(RequestTimeoutError())
            else:
                self._awaiting_count.append(permit)
        for rule, prefix, rate in list(self._buckets_with_waiters):
            bucket = self.bucket(rule, prefix) if rule.rate == rate else self._buckets[rule, prefix, rate]
            bucket.release(now_s)
            if not bucket.waiting.count:
                self._buckets_with_waiters.remove((rule, prefix, rate))
        self._poll_soon()

    def _await_first_rule(self) -> asyncio.Future[None]:
        future = self._member.state.until(lambda: bool(self._member.applier.quotas.table.by_pattern))
        future.add_done_callback(self._start_sweeping)
        return future

    def _start_sweeping(self, _: object) -> None:
        self._sweeper.start(BURST_S, self._sweep)

    def _sweep(self) -> None:
        """Charge the writes of other members, and forget what is no longer needed."""
        applier = self._member.applier
        now_s = self.now_s()
        for rule in applier.quotas.table.by_pattern.values():
            for prefix in list(rule.remote_bytes) if rule.rate else ():
                self.bucket(rule, prefix)
        self._buckets = {name: bucket for name, bucket in self._buckets.items() if bucket.sweep(now_s)}
        if applier.store.retained_bytes > self.history_check_bytes():
            self._current_history()
        else:
            self._forget_history()
        if not applier.quotas.table.by_pattern and not self._buckets:
            self._sweeper.stop()
            self._first_rule = self._await_first_rule()

    def _will_be_counted(self, rule: Rule) -> bool:
        applier = self._member.applier
        if rule.cursor is None or applier.quotas.table.by_pattern.get(rule.pattern) is not rule:
            return False
        # Counting needs a high enough feature level.  A restored cluster reaches it before it serves clients,
        # unless `--max-feature-level` prevents that.
        may_count = applier.features.allows(CommandKind.QUOTA_COUNT) or not self._member.is_published
        return may_count and not rule.message.report_only

    # Sizes.

    def _current_history(self) -> HistorySizes:
        applier, config = self._member.applier, self._member.config
        if self._history is None or not self._history.is_current(applier):
            self._forget_history()
            self._history = HistorySizes(applier)
            self._meter.on_changes = self._history.count_changes
            after, last = applier.store.compact_revision, self._member.hub.revision
            # Don't count older history, which is compacted automatically when the room is needed.
            if config.quota_compaction:
                after = max(after, last - config.quota_compaction_min_revisions)
            self._history_scan = this_scheduler().start(
                self._history.count_stored(after, last), Priority.UPKEEP
            )
        return self._history

    def _forget_history(self) -> None:
        if self._history_scan is not None:
            self._history_scan.cancel()
        self._history = self._history_scan = self._meter.on_changes = None

    def _txn_to_check(self, intent: Intent, caller: Caller | None) -> TxnRequest | None:
        """Return a write as a transaction, or None if no quota applies to it.

        None means that it has no puts, that its caller lacks permission, or that this cluster is a standby,
        which forwards writes to its source.
        """
        if not intent.puts or self._member.applier.following.is_on:
            return None
        request = intent.as_txn()
        try:
            if caller is not None:
                self._member.applier.permissions.check_txn(caller, request)
        except AuthError:
            return None  # it is refused when it is applied, and must not use up a rate
        return request

    def _sizes(self, request: TxnRequest) -> tuple[Counter[Limit], Counter[Limit]]:
        """Return the bytes that each branch puts.  In a nested transaction, the larger branch counts."""
        branches = Counter[Limit](), Counter[Limit]()
        for sizes, ops in zip(branches, (request.success, request.failure), strict=True):
            for op in ops:
                if op.HasField("request_txn"):
                    success, failure = self._sizes(op.request_txn)
                    sizes.update(success | failure)
                elif op.HasField("request_put"):
                    for limit in self._member.applier.quotas.table.limiting(op.request_put.key):
                        sizes[limit] += self._size_of(op.request_put)
        return branches

    def _size_of(self, put: PutRequest) -> int:
        return self._stored_size(put.key) if put.ignore_value else len(put.key) + len(put.value)

    def _stored_size(self, key: bytes) -> int:
        applier = self._member.applier
        return applier.quotas.size_of(key, applier.store.index.latest(key))


class RatePermit:
    """Acquires one write's bytes from the token buckets of its prefixes, one after another."""

    _done: Callable[[KvError | None], None]

    def __init__(
        self, guard: QuotaGuard, write: Ticket, success: Counter[Limit], failure: Counter[Limit]
    ) -> None:
        self.flow = write.flow
        self.arrived_s = guard.now_s()
        self._guard = guard
        self._success_bytes = success
        self._failure_bytes = failure
        #: Nobody knows yet which branch will run, so the larger one counts.
        self._unpaid = list((success | failure).items())
        self._paid: list[tuple[Limit, Bucket]] = []
        self._held_bytes = write.size_bytes + WAITING_BYTES
        #: Set for an update that Kubernetes may need in order to delete an object.
        self.may_precede_deletion = False
        self.is_of_tenant = False
        #: The rules whose keys must be counted before the write goes on.
        self.uncounted: list[Rule] = []

    def begin(self, done: Callable[[KvError | None], None]) -> None:
        """Call ``done`` once the write may go on, or with its refusal.  Raises ``MemoryBudgetError``."""
        self._guard.memory.take_for((self.flow.client,), self._held_bytes)
        self._done = done
        if self.uncounted:
            self._guard.hold(self)
        else:
            self.resume()

    def resume(self) -> None:
        guard = self._guard
        now_s = self._guard.now_s()
        while self._unpaid:
            limit, size_bytes = self._unpaid.pop()
            rule = limit[0]
            if not rule.rate:
                continue
            bucket = guard.bucket(*limit)
            slot = Slot(
                self.flow, partial(self._after_wait, limit, bucket, size_bytes), 1, size_bytes, self.arrived_s
            )
            if rule.message.report_only:
                if bucket.debt_s(now_s) > 0:
                    guard.count("reported")
                bucket.charge(self.flow.client, size_bytes, now_s)
            elif not self._is_exempt(bucket) and bucket.would_time_out(slot, now_s):
                slot.refuse(bucket.refusal(size_bytes, now_s))
                return
            elif not bucket.enter(slot, now_s):
                guard.count("delayed")
                guard.note_queue(*limit)
                return
            self._paid.append((limit, bucket))
        self.end(None)

    def _is_exempt(self, bucket: Bucket) -> bool:
        return self.may_precede_deletion and (not self.is_of_tenant or bucket.may_lend(self._guard.now_s()))

    def _after_wait(self, limit: Limit, bucket: Bucket, size_bytes: int, error: KvError | None) -> None:
        if error is not None:
            if not self._is_exempt(bucket):
                self._guard.count("refused")
                self.end(error)
                return
            bucket.charge(self.flow.client, size_bytes, self._guard.now_s())
        self._paid.append((limit, bucket))
        self.resume()

    def end(self, error: KvError | None) -> None:
        self._guard.memory.add_for((self.flow.client,), -self._held_bytes)
        self._done(error)

    def close(self, result: object) -> None:
        """Refund the bytes that the write has not stored.  ``result`` is None if it was never proposed."""
        paid, self._paid = self._paid, []
        stored = Counter[Limit]()
        if isinstance(result, KvError):
            if result.code is StatusCode.UNAVAILABLE:
                return  # it may have been applied
        elif result is not None:
            has_failed = isinstance(result, TxnResponse) and not result.succeeded
            stored = self._failure_bytes if has_failed else self._success_bytes
        for limit, bucket in paid:
            if unused_bytes := max(self._success_bytes[limit], self._failure_bytes[limit]) - stored[limit]:
                bucket.charge(self.flow.client, -unused_bytes, self._guard.now_s())


def _makes_room(put: PutRequest) -> bool:
    return put.key == _COMPACTION_KEY or is_being_deleted(put.value)


def _may_precede_deletion(put: PutRequest, request: TxnRequest) -> bool:
    if not is_encrypted(put.value):
        return is_being_deleted(put.value)
    # We can't read encrypted values, so any update may be part of a deletion.  Kubernetes creates an object
    # by comparing its revision with 0.
    return any(compare.key == put.key and compare.mod_revision > 0 for compare in request.compare)


def _puts(request: TxnRequest) -> Iterator[PutRequest]:
    return (operation for operation in operations_in(request) if isinstance(operation, PutRequest))


def _guarded_puts(request: TxnRequest) -> Iterator[tuple[PutRequest, int | None]]:
    """Yield each put, with the ``mod_revision`` that its own transaction demands of its key, if any."""
    revisions = {
        compare.key: compare.mod_revision
        for compare in request.compare
        if compare.target == Compare.MOD and compare.result == Compare.EQUAL and not compare.range_end
    }
    for ops, is_success in ((request.success, True), (request.failure, False)):
        for op in ops:
            if op.HasField("request_txn"):
                yield from _guarded_puts(op.request_txn)
            elif op.HasField("request_put"):
                yield op.request_put, revisions.get(op.request_put.key) if is_success else None
