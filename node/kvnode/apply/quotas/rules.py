"""The rules of quotas, and which of them cover a key.

A rule's pattern is a prefix, its *base*, perhaps followed by wildcards.  ``/apps/*/`` limits each *child*,
such as ``/apps/shop/``, separately.
"""

from bisect import bisect_left, bisect_right
from typing import Final

from kvnode.apply.errors import InvalidQuotaError
from kvnode.pb.quota_pb2 import QuotaRule
from kvnode.storage.keyspace import prefix_end

__all__ = ["MAX_RULES", "Account", "Rule", "RuleTable", "check_rule", "printable_prefix"]

#: All rules together must fit into one record and one answer.
MAX_RULES: Final = 4096
MAX_PREFIX_BYTES: Final = 256
#: Enough for the kind and the name of a Kubernetes object.
_MAX_OWNER_BYTES: Final = 300
#: A child's prefix is truncated to this size, because it is kept in memory and appears in errors and metrics.
_MAX_CHILD_BYTES: Final = 512
_WILDCARD: Final = b"*/"


class Account:
    """The usage of one prefix under one rule."""

    __slots__ = ("is_saved", "keys", "prefix", "size_bytes")

    def __init__(self, prefix: bytes, keys: int = 0, size_bytes: int = 0) -> None:
        self.prefix = prefix
        self.keys = keys
        self.size_bytes = size_bytes
        self.is_saved = True


class Rule:
    """A ``QuotaRule`` with its usage.  The limits are copied, because a message's fields are slow to read."""

    def __init__(self, message: QuotaRule) -> None:
        self.pattern: bytes = message.prefix
        #: The pattern without its wildcards, and the number of wildcards.
        self.base = _base_of(self.pattern)
        self.depth = self.pattern.count(_WILDCARD)
        self.accounts: dict[bytes, Account] = {}
        #: The account that was found last, which saves most writes a look-up.
        self._last_account: Account | None = None
        #: Only the keys below this one are counted so far.  None once all are.
        self.cursor: bytes | None = b""
        #: Not replicated: by prefix, the bytes written through other members that have not been charged to
        #: this member's rate limit yet.
        self.remote_bytes: dict[bytes, int] = {}
        self.set_limits(message)

    def set_limits(self, message: QuotaRule) -> None:
        self.message = message
        self.max_keys: int = message.max_keys
        self.max_bytes: int = message.max_bytes
        self.rate: int = message.max_bytes_per_second

    def prefix_of(self, key: bytes) -> bytes | None:
        """Return the prefix that a key under ``base`` counts for; None if the key is in no child."""
        if not self.depth:
            return self.base
        end = len(self.base)
        for _ in range(self.depth):
            end = key.find(b"/", end) + 1
            if not end:
                return None
        return key[: min(end, _MAX_CHILD_BYTES)]

    def account_of(self, key: bytes) -> Account | None:
        """Return the account that a key under ``base`` counts for, if it exists."""
        recent = self._last_account
        if recent is not None and (not self.depth or key.startswith(recent.prefix)):
            return recent
        prefix = self.prefix_of(key)
        if prefix is None:
            return None
        account = self.accounts.get(prefix)
        # The cache above matches with ``startswith``.  A truncated prefix lacks its final slash, so it would
        # also match keys that belong to no child.  Don't cache its account.
        if len(prefix) < _MAX_CHILD_BYTES:
            self._last_account = account
        return account

    def close_account(self, account: Account) -> None:
        del self.accounts[account.prefix]
        self._last_account = None

    def reset(self) -> dict[bytes, Account]:
        """Count from the first key again.  Return the former accounts."""
        accounts = self.accounts
        self.accounts = {}
        self._last_account = None
        self.cursor = b""
        return accounts

    def used_ratio(self, account: Account) -> float:
        key_ratio = account.keys / self.max_keys if self.max_keys else 0.0
        return max(key_ratio, account.size_bytes / self.max_bytes if self.max_bytes else 0.0)


class RuleTable:
    """All rules, indexed by the keys that they cover.

    The key space is split wherever a rule's base prefix begins or ends.  All keys in one of the resulting
    ranges have the same rules, so one binary search finds the rules for a key.
    """

    def __init__(self) -> None:
        self.by_pattern: dict[bytes, Rule] = {}
        #: Where each range begins, and its rules.  Empty until the first search after a change.
        self._starts: list[bytes] = []
        self._rules_by_range: list[list[Rule]] = []
        #: Caches the last look-up, because each put looks up its key twice: before and after the write.
        self._cached_key: bytes | None = None
        self._cached_rules: list[Rule] = []

    def add(self, rule: Rule) -> None:
        self.by_pattern[rule.pattern] = rule
        self._starts = []
        self._cached_key = None

    def remove(self, rule: Rule) -> None:
        del self.by_pattern[rule.pattern]
        self._starts = []
        self._cached_key = None

    def in_order(self) -> list[Rule]:
        return [self.by_pattern[pattern] for pattern in sorted(self.by_pattern)]

    def covering(self, key: bytes) -> list[Rule]:
        """Return the rules whose base is a prefix of the key, sorted by pattern."""
        if key is not self._cached_key:
            at: int = bisect_right(self._starts or self._build_ranges(), key)
            self._cached_key = key
            self._cached_rules = self._rules_by_range[at - 1]
        return self._cached_rules

    def limiting(self, key: bytes) -> list[tuple[Rule, bytes]]:
        """Return the rules whose limits apply to a key, each with the prefix that it limits."""
        found: list[tuple[Rule, bytes]] = []
        for rule in self.covering(key):
            prefix = rule.prefix_of(key)
            if prefix is not None and not self.is_overridden(rule, prefix):
                found.append((rule, prefix))
        return found

    def is_overridden(self, rule: Rule, prefix: bytes) -> bool:
        """Whether this child of a wildcard rule has a rule of its own.

        For example, a rule for ``/apps/shop/`` overrides ``/apps/*/`` for that child.  If a child is
        literally named ``*``, the lookup finds a wildcard rule, which is not an override.
        """
        child_rule = self.by_pattern.get(prefix) if rule.depth else None
        return child_rule is not None and not child_rule.depth

    def _build_ranges(self) -> list[bytes]:
        rules = self.in_order()
        stops = [prefix_end(rule.base) or b"" for rule in rules]
        starts = self._starts = sorted({b"", *stops, *[rule.base for rule in rules]})
        self._rules_by_range = [[] for _ in starts]
        for rule, stop in zip(rules, stops, strict=True):
            end = bisect_left(starts, stop) if stop else len(starts)
            for covering in self._rules_by_range[bisect_left(starts, rule.base) : end]:
                covering.append(rule)
        return starts


def check_rule(rule: QuotaRule) -> None:
    """Raise ``InvalidQuotaError`` if the rule is invalid."""
    if len(rule.prefix) > MAX_PREFIX_BYTES:
        raise InvalidQuotaError(f"the prefix has {len(rule.prefix)} bytes, more than {MAX_PREFIX_BYTES}")
    if b"*" in _base_of(rule.prefix):
        raise InvalidQuotaError(
            f'"{printable_prefix(rule.prefix)}" may have wildcards only at its end,'
            ' each with a slash, as in "/apps/*/"'
        )
    if len(rule.owner.encode()) > _MAX_OWNER_BYTES:
        raise InvalidQuotaError(f"the owner has more than {_MAX_OWNER_BYTES} bytes")
    if min(rule.max_keys, rule.max_bytes, rule.max_bytes_per_second) < 0:
        raise InvalidQuotaError("a limit can't be negative; 0 means no limit")


def printable_prefix(prefix: bytes) -> str:
    """Return a prefix for messages and labels.  Different prefixes give different strings."""
    return prefix.replace(b"\\", b"\\\\").decode("utf-8", "backslashreplace")


def _base_of(pattern: bytes) -> bytes:
    while pattern.endswith(_WILDCARD):
        pattern = pattern[: -len(_WILDCARD)]
    return pattern
