"""Lists the fullest prefixes, in steps, because one rule with a wildcard may cover millions."""

from collections.abc import Callable, Iterator
from heapq import heappush, heappushpop

from kvnode.apply.quotas.rules import Account, Rule, RuleTable
from kvnode.base.steps import ITEMS_PER_STEP, Steps
from kvnode.pb.quota_pb2 import QuotaUsageResponse

__all__ = ["fullest"]


def fullest(
    table: RuleTable, limit: int, is_wanted: Callable[[Rule, bytes], bool] = lambda rule, prefix: True
) -> Steps[QuotaUsageResponse]:
    """Return the usage of the ``limit`` prefixes that are closest to their quotas, fullest first."""
    response = QuotaUsageResponse()
    response.is_counting = any(rule.cursor is not None for rule in table.by_pattern.values())
    heap: list[tuple[float, int, int, bytes, bytes, Rule]] = []
    for scanned_count, (rule, account) in enumerate(_accounts(table), 1):
        prefix = account.prefix
        # For a wildcard rule (``depth`` > 0), skip prefixes that are empty or have a rule of their own.
        is_listed = not rule.depth or (account.keys and not table.is_overridden(rule, prefix))
        if is_listed and is_wanted(rule, prefix):
            response.count += 1
            row = rule.used_ratio(account), account.size_bytes, account.keys, prefix, rule.pattern, rule
            (heappush if len(heap) < limit else heappushpop)(heap, row)
        if scanned_count % ITEMS_PER_STEP == 0:
            yield None
    for ratio, size_bytes, keys, prefix, _, rule in sorted(heap, reverse=True):
        usage = response.usages.add(rule=rule.message, prefix=prefix, used_keys=keys, used_bytes=size_bytes)
        usage.used_ratio = ratio
        usage.is_counting = rule.cursor is not None
        if len(response.usages) % ITEMS_PER_STEP == 0:
            yield None
    return response


def _accounts(table: RuleTable) -> Iterator[tuple[Rule, Account]]:
    for rule in table.in_order():
        for account in list(rule.accounts.values()) or [Account(rule.base)]:
            yield rule, account
