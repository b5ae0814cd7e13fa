"""Counts the usage of quotas from keys and values, with none of the member's code."""

import re
from collections.abc import Mapping

from kvnode.apply.quotas.rules import Rule

__all__ = ["recount", "usage_of"]

#: Keys and bytes, by prefix.
Usage = dict[bytes, tuple[int, int]]


def recount(pattern: bytes, values: Mapping[bytes, bytes], below: bytes | None = None) -> Usage:
    expression = re.compile(b"[^/]*".join(map(re.escape, pattern.split(b"*"))))
    usage: Usage = {}
    for key, value in values.items():
        if (below is None or key < below) and (found := expression.match(key)):
            keys, size_bytes = usage.get(found[0], (0, 0))
            usage[found[0]] = keys + 1, size_bytes + len(key) + len(value)
    return usage


def usage_of(rule: Rule) -> Usage:
    accounts = rule.accounts.values()
    return {each.prefix: (each.keys, each.size_bytes) for each in accounts if each.keys or each.size_bytes}
