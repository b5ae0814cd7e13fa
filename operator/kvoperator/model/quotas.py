"""Quotas on key prefixes: the rules that a KVCluster and its KVUsers ask for, and those that are stored.

A tenant is another namespace to which the cluster's `spec.grants` gives a key prefix.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from kvoperator.model.quantity import parse_quantity
from kvoperator.model.reading import Reader, SpecError
from kvoperator.model.users import qualified_name

__all__ = [
    "CLUSTER_OWNER",
    "GRANT_OWNER",
    "MAX_ENTRIES_BYTES",
    "QuotaCheck",
    "QuotaRule",
    "StoredQuotas",
    "UserQuotas",
    "read_limits",
    "read_quotas",
    "read_user_quotas",
]

MAX_ENTRIES_BYTES: Final = 600 << 10
"""Of `status.quotas.users`, as JSON: room for 3,000 KVUsers. etcd stores objects of at most 1.5 MiB."""
CLUSTER_OWNER: Final = "KVCluster"
"""The owner of the rules in a KVCluster's spec.

It omits the cluster's name, so that a restored cluster or a standby adopts the rules.
"""
GRANT_OWNER: Final = "grant for "
"""The owner of a grant's rule is this string plus the tenant's namespace."""
_USER_OWNER: Final = "KVUser "
_PATTERN: Final = re.compile(r"[^*]*(\*/)*")
_MAX_PREFIX_BYTES: Final = 256


@dataclass(frozen=True, slots=True)
class QuotaRule:
    """The limits for one prefix. A limit of 0 means none."""

    prefix: str
    owner: str = ""
    max_keys: int = 0
    max_bytes: int = 0
    max_bytes_per_second: int = 0
    report_only: bool = False

    @property
    def is_managed(self) -> bool:
        return self.owner == CLUSTER_OWNER or self.owner.startswith((_USER_OWNER, GRANT_OWNER))

    @property
    def tenant(self) -> str:
        """The namespace whose grant has this rule; empty for other rules."""
        return self.owner.removeprefix(GRANT_OWNER) if self.owner.startswith(GRANT_OWNER) else ""

    @property
    def namespace(self) -> str:
        """The tenant whose grant or KVUser has this rule; empty for other rules."""
        user = self.owner.removeprefix(_USER_OWNER) if self.owner.startswith(_USER_OWNER) else ""
        return self.tenant or user.rpartition("/")[0]

    @property
    def base(self) -> str:
        """The prefix without its wildcards."""
        return self.prefix.partition("*")[0]

    @property
    def depth(self) -> int:
        return self.prefix.count("*")

    def replaces(self, other: "QuotaRule") -> bool:
        """Whether this rule overrides the wildcard rule ``other`` for one match, as /a/b/ does for /a/*/."""
        if self.depth or not other.depth or not self.prefix.startswith(other.base):
            return False
        return self.prefix.endswith("/") and self.prefix.count("/", len(other.base)) == other.depth


@dataclass(frozen=True, slots=True, kw_only=True)
class UserQuotas:
    """What one KVUser asks for."""

    name: str
    uid: str
    generation: int
    rules: tuple[QuotaRule, ...] = ()
    writable: tuple[str, ...] = ()
    """The prefixes that the KVUser may write. It can set quotas only within them."""
    granted: str = ""
    """For a tenant: the prefix of its grant."""
    error: str = ""

    @property
    def owner(self) -> str:
        return _USER_OWNER + self.name

    def may_limit(self, rule: QuotaRule) -> bool:
        return rule.base.startswith(self.writable) and rule.base.startswith(self.granted)


@dataclass(frozen=True, slots=True)
class StoredQuotas:
    rules: Mapping[str, QuotaRule] = field(default_factory=dict)
    full: frozenset[str] = frozenset()
    """The prefixes of the rules whose quota is used up, or nearly."""
    used: Mapping[str, float] = field(default_factory=dict)
    """The used share of each prefix's quota. A rule with wildcards has that of its fullest match."""


@dataclass(slots=True, kw_only=True)
class QuotaCheck:
    """The cached listing of a cluster's rules. Listing needs a login, which costs a bcrypt hash."""

    basis: object = None
    """The inputs at the time of the listing. If they change, the rules are listed again."""
    time_s: float = 0.0
    stored: StoredQuotas = field(default_factory=StoredQuotas)
    failure: str = ""
    """Why the last change has failed."""
    may_change: bool = True
    """Whether the operator may change rules. After a failed change, it must list the rules again first."""


def read_quotas(spec: Reader, owner: str = CLUSTER_OWNER) -> tuple[QuotaRule, ...]:
    rules: dict[str, QuotaRule] = {}
    for entry in spec.sections("quotas"):
        prefix = entry.text("prefix") or ""
        if not entry.has("prefix") or prefix in rules:
            raise SpecError(entry.path("prefix"), entry.value("prefix"), "set, and unlike the other prefixes")
        if not _PATTERN.fullmatch(prefix) or len(prefix.encode()) > _MAX_PREFIX_BYTES:
            requirement = f"at most {_MAX_PREFIX_BYTES} bytes, with wildcards only at its end, as in /apps/*/"
            raise SpecError(entry.path("prefix"), prefix, requirement)
        rules[prefix] = QuotaRule(prefix, owner, *read_limits(entry), entry.boolean("reportOnly", False))
        entry.reject_unknown_fields()
    return tuple(rules.values())


def read_limits(rule: Reader) -> tuple[int, int, int]:
    return _limit(rule, "maxKeys"), _limit(rule, "maxBytes"), _limit(rule, "maxBytesPerSecond")


def read_user_quotas(user: Mapping[str, Any], granted: str) -> UserQuotas:
    """Parse a KVUser's quotas.

    A spec error is returned in ``error`` instead of being raised, so that it can't keep the operator from
    revoking the KVUser's permissions.
    """
    metadata = user["metadata"]
    spec = Reader(user["spec"], "spec")
    quotas = UserQuotas(
        name=qualified_name(user),
        uid=metadata["uid"],
        generation=metadata.get("generation", 0),
        granted=granted,
    )
    try:
        writes = (
            permission
            for permission in spec.sections("permissions")
            if permission.text("access") in ("Write", "ReadWrite")
        )
        prefixes = tuple(write.text("prefix") or "" for write in writes if write.has("prefix"))
        if not spec.has("permissions") and (default := granted or spec.text("prefix")):
            prefixes = (default,)
        quotas = replace(quotas, writable=prefixes)
        return replace(quotas, rules=read_quotas(spec, quotas.owner))
    except SpecError as error:
        return replace(quotas, error=str(error))


def _limit(rule: Reader, name: str) -> int:
    if (text := rule.scalar(name)) is None:
        return 0
    try:
        limit = int(parse_quantity(text))
    except ValueError:
        limit = 0
    if not 1 <= limit < 2**63:
        raise SpecError(rule.path(name), text, "at least 1 and below 8Ei, or left out for no limit")
    return limit
