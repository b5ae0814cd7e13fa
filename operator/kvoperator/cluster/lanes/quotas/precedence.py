"""Decides which quota rule a prefix gets if several owners ask for one.

A rule that was set by hand wins. Then come the KVCluster, the grants to other namespaces, and the KVUsers.

A rule with wildcards, such as ``/apps/*/``, is the parent of the rule for a prefix that it matches, such as
``/apps/a/``. For that prefix, the members apply only the child's rule.
"""

from collections import Counter
from collections.abc import Container, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from kvoperator.model.quotas import CLUSTER_OWNER, QuotaRule, UserQuotas

__all__ = ["MEMBERS_MAX_RULES", "EffectiveQuotas"]

MEMBERS_MAX_RULES: Final = 4096
_MAX_RULES: Final = 3000
"""KVUsers must leave room for the administrator's rules."""
_LIMITS: Final = ("max_keys", "max_bytes", "max_bytes_per_second")


def _lowest(limit: str, rules: Sequence[QuotaRule]) -> int:
    """The lowest value of this limit among the rules. 0 means unlimited."""
    return min(filter(None, (int(getattr(rule, limit)) for rule in rules)), default=0)


class EffectiveQuotas:
    """All ``rules`` that the cluster should have, by prefix, and the first of each owner's ``problems``."""

    def __init__(
        self,
        stored: Mapping[str, QuotaRule],
        cluster_rules: Sequence[QuotaRule],
        users: Sequence[UserQuotas],
        unread: Container[str] = (),
    ) -> None:
        self.rules = {
            prefix: rule for prefix, rule in stored.items() if not rule.is_managed or rule.namespace in unread
        }
        self.problems: dict[str, str] = {}
        for rule in sorted(cluster_rules, key=lambda rule: rule.report_only):
            existing_rule = self.rules.get(rule.prefix)
            # Several namespaces may be granted the same prefix, with the same limits.
            if not (
                existing_rule and existing_rule.tenant and replace(existing_rule, owner=rule.owner) == rule
            ):
                self._add(rule)
        # Beyond the members' limit, new rules wait, so that no tenant loses the one that it has.
        for rule in [rule for rule in reversed(self.rules.values()) if rule.prefix not in stored]:
            if len(self.rules) > MEMBERS_MAX_RULES:
                del self.rules[rule.prefix]
                self._add_problem(rule, f"is not set: the cluster has {MEMBERS_MAX_RULES} rules")
        self._inherit_limits()
        user_rules = [rule for user in users for rule in self._permitted(user, stored)]
        user_rules = [rule for rule in user_rules if not self._merge_into_grant(rule)]
        stored_owners = {(rule.prefix, rule.owner) for rule in stored.values()}
        # If two KVUsers ask for the same prefix, the one that already owns its rule keeps it.
        user_rules.sort(key=lambda rule: ((rule.prefix, rule.owner) not in stored_owners, rule.owner))
        added = self._share_room([rule for rule in user_rules if self._add(rule)])
        parents = [rule for rule in self.rules.values() if rule.depth and not rule.report_only]
        for rule in added:
            for parent in parents:
                if parent.owner != rule.owner and rule.replaces(parent):
                    self._clamp_to_parent(rule, parent)

    def _inherit_limits(self) -> None:
        """Fill in the limits that a grant's rule leaves unset from the wildcard rules that it replaces."""
        wildcards = [rule for rule in self.rules.values() if rule.depth and not rule.report_only]
        for rule in [rule for rule in self.rules.values() if rule.tenant]:
            parents = list(filter(rule.replaces, wildcards))
            limits: dict[str, Any] = {name: getattr(rule, name) or _lowest(name, parents) for name in _LIMITS}
            self.rules[rule.prefix] = replace(rule, **limits)

    def _merge_into_grant(self, user_rule: QuotaRule) -> bool:
        """Merge a KVUser's rule into a grant's rule for the same prefix. Return whether it was merged."""
        grant_rule = self.rules.get(user_rule.prefix)
        if grant_rule is None or not grant_rule.tenant or user_rule.report_only:
            return False
        limits: dict[str, Any] = {name: _lowest(name, (grant_rule, user_rule)) for name in _LIMITS}
        self.rules[user_rule.prefix] = replace(grant_rule, **limits)
        for name, limit in limits.items():
            if limit < getattr(user_rule, name):
                self._add_problem(
                    user_rule, f"is lowered to {limit}, the limit of the grant or of another KVUser"
                )
        return True

    def _permitted(self, user: UserQuotas, stored: Mapping[str, QuotaRule]) -> list[QuotaRule]:
        rules = user.rules
        if user.error:  # keep the stored rules, so that a typo removes no limit
            self.problems[user.owner] = user.error
            rules = tuple(rule for rule in stored.values() if rule.owner == user.owner)
        for rule in rules:
            if not user.may_limit(rule):
                self._add_problem(rule, "is not set: it must be within a prefix that the user may write")
        return [rule for rule in rules if user.may_limit(rule)]

    def _share_room(self, user_rules: Sequence[QuotaRule]) -> list[QuotaRule]:
        """Drop the rules that don't fit, from the namespaces with the most. Return the others."""
        counts, ranks = Counter[str](), {}
        for rule in user_rules:
            counts[rule.namespace] += 1
            ranks[rule.prefix] = counts[rule.namespace]
        kept = sorted(user_rules, key=lambda rule: ranks[rule.prefix])
        while kept and len(self.rules) > _MAX_RULES:
            rule = self.rules.pop(kept.pop().prefix)
            self._add_problem(rule, f"is not set: the cluster has {_MAX_RULES} rules")
        return kept

    def _add(self, rule: QuotaRule) -> bool:
        existing_rule = self.rules.setdefault(rule.prefix, rule)
        if existing_rule is not rule and existing_rule.is_managed:
            self._add_problem(rule, f"is not set: {existing_rule.owner} has a rule for the same prefix")
        elif existing_rule is not rule:
            self._add_problem(
                rule, "is not set: a rule was set by hand. Remove that with kubectl kv quota delete"
            )
        return existing_rule is rule

    def _clamp_to_parent(self, user_rule: QuotaRule, parent: QuotaRule) -> None:
        """A child's rule replaces its parent's rule, so it must carry the parent's limits."""
        if user_rule.report_only:
            self.rules.pop(user_rule.prefix, None)
            self._add_problem(
                user_rule, f'is not set: with reportOnly, it would lift the rule "{parent.prefix}"'
            )
            return
        for name in _LIMITS:
            rule = self.rules[user_rule.prefix]
            bound = getattr(parent, name)
            if bound and not 0 < getattr(rule, name) <= bound:
                self.rules[rule.prefix] = replace(rule, **{name: bound})
            if 0 < bound < getattr(user_rule, name):
                self._add_problem(
                    user_rule, f'is lowered to {bound}, the limit of the rule "{parent.prefix}"'
                )

    def _add_problem(self, rule: QuotaRule, problem: str) -> None:
        self.problems.setdefault(
            CLUSTER_OWNER if rule.tenant else rule.owner, f'the quota for "{rule.prefix}" {problem}'
        )
