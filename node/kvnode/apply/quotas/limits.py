"""Decides whether a write fits into the quotas, before it changes anything.

A write is judged by its net effect on each prefix, so a write that adds nothing is always allowed.  Far
from a limit, ``has_room`` decides without looking at the stored keys.

Kubernetes updates an object before it deletes it, so such an update may exceed the quota.  The excess is
recorded as the key's *overdraft* (see ``overdrafts``).  When a transaction shrinks or deletes that key, the
overdrawn bytes don't count as freed.  Otherwise the transaction could spend them on another key, and a client
could grow a full prefix without limit by overdrawing again and again.
"""

from collections.abc import Iterator
from typing import Final

from kvnode.apply.errors import QuotaExceededError
from kvnode.apply.quotas.kubernetes import is_being_deleted, is_encrypted
from kvnode.apply.quotas.ledger import Ledger
from kvnode.apply.quotas.rules import Account, Rule, printable_prefix
from kvnode.base.steps import RECORDS_PER_STEP, Steps
from kvnode.mvcc.store import Store
from kvnode.pb.rpc_pb2 import DeleteRangeRequest, PutRequest
from kvnode.read.ranges import stop_of
from kvnode.read.txn import Branch, Op
from kvnode.storage.keyspace import prefix_end

__all__ = ["UPDATE_MARGIN_PERCENT", "Limits"]

#: Updates may exceed the byte limit by this percentage, so that existing keys stay writable when new keys are
#: already refused.
UPDATE_MARGIN_PERCENT: Final = 10


class _Growth:
    """The keys and bytes that a write would add to an ``Account``: one prefix's usage under one rule."""

    def __init__(self, rule: Rule, prefix: bytes) -> None:
        self.rule = rule
        self.account = rule.accounts.get(prefix) or Account(prefix)
        self.keys = self.size_bytes = 0
        #: By key, the part of ``size_bytes`` that an overdraft could cover.
        self.overdraft_candidates: dict[bytes, int] = {}

    def excess(self) -> str:
        """Describe the limit that the write would exceed, if any."""
        rule, account = self.rule, self.account
        if self.keys > 0 and 0 < rule.max_keys < account.keys + self.keys:
            return f"{account.keys} keys, its limit is {rule.max_keys}, and the request adds {self.keys}"
        margin_bytes = 0 if self.keys > 0 else rule.max_bytes * UPDATE_MARGIN_PERCENT // 100
        used_bytes, added_bytes = account.size_bytes, self.size_bytes
        if added_bytes > 0 and 0 < rule.max_bytes < used_bytes + added_bytes - margin_bytes:
            return f"{used_bytes} bytes, its limit is {rule.max_bytes}, and the request adds {added_bytes}"
        return ""


class _Effect:
    """The net effect of one command's operations."""

    def __init__(self) -> None:
        #: The new value of each key.  None means that it keeps its value (``ignore_value``).
        self.values: dict[bytes, bytes | None] = {}
        #: The deleted ranges.  A stop of None is no upper bound.
        self.deleted: list[tuple[bytes, bytes | None]] = []

    def add(self, op: Op) -> None:
        if isinstance(op, PutRequest):
            key = op.key
            keeps_value = op.ignore_value and not self.deletes(key)
            self.values[key] = None if keeps_value else op.value
        elif isinstance(op, DeleteRangeRequest):
            deleted = op.key, stop_of(op.range_end) if op.range_end else op.key + b"\0"
            self.deleted.append(deleted)
            self.values = {key: value for key, value in self.values.items() if not _is_in(key, deleted)}

    def deletes(self, key: bytes) -> bool:
        return any(_is_in(key, span) for span in self.deleted)

    def deleted_under(self, prefix: bytes) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield the deleted parts of a prefix, without overlaps."""
        position, end = prefix, prefix_end(prefix)
        for start, stop in sorted(self.deleted, key=lambda span: span[0]):
            until = min(stop, end) if stop and end else stop or end
            if until is None or max(start, position) < until:
                yield max(start, position), until
                if until is None:
                    return
                position = until


class Limits:
    """Checks writes against the quotas.  Use it only while the ledger counts usage (``Ledger.is_on``)."""

    def __init__(self, store: Store, ledger: Ledger) -> None:
        self._store = store
        self._ledger = ledger

    def has_room(self, key: bytes, keys: int, size_bytes: int) -> bool:
        """Whether each prefix of ``key`` can take this many more keys and bytes."""
        table = self._ledger.table
        for rule in table.covering(key):
            account = rule.account_of(key)
            all_keys, all_bytes = keys, size_bytes
            if account is not None:
                all_keys += account.keys
                all_bytes += account.size_bytes
            if 0 < rule.max_keys < all_keys or 0 < rule.max_bytes < all_bytes:
                prefix = rule.prefix_of(key)
                if prefix is not None and not table.is_overridden(rule, prefix):
                    return False
        return True

    def refusal(self, ops: list[Op]) -> Steps[QuotaExceededError | None]:
        """Return the error if these valid operations would exceed a quota, or else None.

        If it returns None, it has recorded their overdrafts, so the caller must run them.
        """
        effect = _Effect()
        for op in _flattened(ops):
            effect.add(op)
            if len(effect.deleted) * len(effect.values) > RECORDS_PER_STEP:
                yield None
        new_overdrafts: dict[bytes, int] = {}
        for growth in self._growths(effect):
            if effect.deleted and growth.excess():
                yield from self._subtract_deletions(growth, effect)
            if growth.overdraft_candidates and growth.excess():
                growth.size_bytes -= sum(growth.overdraft_candidates.values())
                if not growth.rule.message.report_only:
                    new_overdrafts.update(growth.overdraft_candidates)
            if excess := growth.excess():
                rule = growth.rule
                prefix = growth.account.prefix
                self._store.operations.over_quota["reported" if rule.message.report_only else "refused"] += 1
                if not rule.message.report_only:
                    origin = f' (rule "{printable_prefix(rule.pattern)}")' if rule.depth else ""
                    return QuotaExceededError(f'prefix "{printable_prefix(prefix)}" has {excess}{origin}')
        for key, size_bytes in new_overdrafts.items():
            self._ledger.overdrafts.add(key, size_bytes)
        return None

    def _growths(self, effect: _Effect) -> list[_Growth]:
        """Return how much the puts add to each prefix."""
        growths: dict[tuple[bytes, bytes], _Growth] = {}
        overdrafts = self._ledger.overdrafts
        for key, value in effect.values.items():
            if value is None or not (limiting_rules := self._ledger.table.limiting(key)):
                continue
            previous = self._store.index.latest(key)
            size_bytes = self._ledger.size_of(key, previous)
            added_bytes = len(key) + len(value) - size_bytes
            may_overdraw = False
            if effect.deletes(key):
                added_bytes += overdrafts.of(key)
            elif added_bytes <= 0:
                added_bytes = min(added_bytes + overdrafts.of(key), 0)
            elif overdrafts.allows(key, size_bytes, added_bytes):
                may_overdraw = is_encrypted(value) or is_being_deleted(value)
            for rule, prefix in limiting_rules:
                growth = growths.setdefault((rule.pattern, prefix), _Growth(rule, prefix))
                growth.keys += 0 if previous else 1
                growth.size_bytes += added_bytes
                if may_overdraw:
                    growth.overdraft_candidates[key] = added_bytes
        return list(growths.values())

    def _subtract_deletions(self, growth: _Growth, effect: _Effect) -> Steps[None]:
        """Credit the keys that the write deletes.

        Stop as soon as the write fits, so that the size of the request bounds the work.
        """
        prefix = growth.account.prefix
        for first, stop in effect.deleted_under(prefix):
            start: bytes | None = first
            while start is not None and growth.excess():
                versions, last = self._store.index.slice(start, stop, RECORDS_PER_STEP)
                for key, packed in versions:
                    if key not in effect.values and growth.rule.prefix_of(key) == prefix:
                        growth.keys -= 1
                        overdraft_bytes = self._ledger.overdrafts.of(key)
                        growth.size_bytes -= self._ledger.size_of(key, packed) - overdraft_bytes
                start = None if last is None else last + b"\0"
                yield None


def _flattened(ops: list[Op]) -> list[Op]:
    flat: list[Op] = []
    for op in ops:
        flat += _flattened(op.ops) if isinstance(op, Branch) else [op]
    return flat


def _is_in(key: bytes, keys: tuple[bytes, bytes | None]) -> bool:
    start, stop = keys
    return start <= key and (stop is None or key < stop)
