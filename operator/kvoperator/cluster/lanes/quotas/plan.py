"""Compares the members' quota rules with those of the KVCluster and its KVUsers.

Each rule names its owner, so the comparison also holds for data that was restored or copied. A tenant is
another namespace. Its grant in `spec.grants` gives it a prefix, and may set a quota for it.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate
from typing import Final

from kvoperator.cluster.lanes.quotas.precedence import MEMBERS_MAX_RULES, EffectiveQuotas
from kvoperator.cluster.plan.changes import Change, Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.model.conditions import ConditionStatus, ConditionType, Reason
from kvoperator.model.follow import is_following
from kvoperator.model.messages import shortened
from kvoperator.model.quotas import CLUSTER_OWNER, MAX_ENTRIES_BYTES, QuotaCheck, QuotaRule, UserQuotas

__all__ = ["ChangeQuotas", "plan_quotas", "plan_unchecked"]

_RULES_PER_PASS: Final = 50
"""Each rule costs a write, and other work on the cluster waits meanwhile."""
_MAX_LISTED_RULES: Final = 3
_MAX_MESSAGE: Final = 512

_Diagnosis = tuple[Reason, str]


@dataclass(frozen=True, slots=True)
class ChangeQuotas:
    before: Mapping[str, QuotaRule]
    steps: tuple[tuple[str, QuotaRule | None], ...]
    """Prefixes with their new rules. None deletes a rule."""


def plan_quotas(
    context: Context,
    granted: Sequence[QuotaRule],
    users: Sequence[UserQuotas],
    check: QuotaCheck,
    unread: Container[str] = (),
) -> Proposal[ChangeQuotas]:
    """``unread`` has the tenants whose grants are unknown. Their rules stay as they are."""
    stored = check.stored.rules
    cluster_rules = (*context.spec.quotas, *granted)
    effective = EffectiveQuotas(stored, cluster_rules, users, unread)
    # Add specific rules before wildcards, and delete them after wildcards (`depth` counts the `*`). So a
    # prefix with its own rule never falls under a wildcard, even briefly. Grants go first, because access
    # waits for them.
    rules_to_set = sorted(
        set(effective.rules.values()) - set(stored.values()),
        key=lambda rule: (rule.depth, not rule.tenant, rule.prefix),
    )
    rules_to_delete = sorted(
        (rule for rule in stored.values() if rule.prefix not in effective.rules), key=lambda rule: -rule.depth
    )
    if is_following(context.spec.follow, context.observed.status):
        message = (
            f"the promotion removes the quotas for {_names(rules_to_delete)}. "
            "Add them to this cluster or its KVUsers"
        )
        return _status_proposal(context, (Reason.QUOTA_NOT_IN_SPEC, message) if rules_to_delete else None)
    if not (cluster_rules or users or rules_to_delete):
        return _status_proposal(context, None)

    being_set, being_deleted = _by_party(rules_to_set), _by_party(rules_to_delete)
    full = _by_party(
        effective.rules[prefix] for prefix in sorted(check.stored.full) if prefix in effective.rules
    )

    def diagnose(user: UserQuotas) -> _Diagnosis:
        pending = [*being_set[user.owner], *being_set[user.granted], *being_deleted[user.owner]]
        return _diagnose(
            user.owner, user.granted, pending, full[user.owner] + full[user.granted], effective, check
        )

    # The KVCluster also reports on the rules of grants and of deleted KVUsers.
    pending = [rule for rule in rules_to_set if rule.tenant or rule.owner == CLUSTER_OWNER] + rules_to_delete
    diagnoses = ((user, diagnose(user)) for user in users)
    proposal = _status_proposal(
        context,
        _diagnose(CLUSTER_OWNER, "", pending, full[CLUSTER_OWNER], effective, check),
        # A KVUser that has only its grant's quota needs no entry while all is well.
        [(user, found) for user, found in diagnoses if user.rules or found[0] is not Reason.QUOTAS_SET],
    )
    if not (rules_to_set or rules_to_delete) or not check.may_change:
        return proposal
    # Members that have all the rules that they take would refuse a new one, so make room first.
    excess = max(len(stored.keys() | effective.rules.keys()) - MEMBERS_MAX_RULES, 0)
    deletions = [(rule.prefix, None) for rule in rules_to_delete]
    steps = (*deletions[:excess], *((rule.prefix, rule) for rule in rules_to_set), *deletions[excess:])
    change = Change(
        action=ChangeQuotas(stored, steps[:_RULES_PER_PASS]),
        subject="quotas",
        description=f"changing the quotas for {_names([*rules_to_set, *rules_to_delete])}",
        needs_recheck=False,  # the lane itself lists the rules again
        # After a change of its own spec, the cluster becomes Ready only once the rules are set.
        is_routine=bool(check.failure) or context.observed.was_ready,
    )
    return replace(proposal, changes=(change,))


def plan_unchecked(context: Context, users: Sequence[UserQuotas], error: str) -> Proposal[ChangeQuotas]:
    """Report that the rules can't be listed. The KVUsers' entries stay, because no rule has changed."""
    if not (context.spec.quotas or users or "quotas" in context.observed.status.sections):
        return Proposal()
    proposal = _status_proposal(
        context, (Reason.QUOTA_NOT_SET, f"the operator can't list the quotas: {error}")
    )
    return Proposal(conditions=proposal.conditions)


def _by_party(rules: Iterable[QuotaRule]) -> defaultdict[str, list[QuotaRule]]:
    """Group rules by their owner, but those of grants by their prefix, which several tenants may share."""
    groups = defaultdict(list)
    for rule in rules:
        groups[rule.prefix if rule.tenant else rule.owner or "by hand"].append(rule)
    return groups


def _diagnose(
    owner: str,
    granted_prefix: str,
    pending_rules: Sequence[QuotaRule],
    full: Sequence[QuotaRule],
    effective: EffectiveQuotas,
    check: QuotaCheck,
) -> _Diagnosis:
    if pending_rules and check.failure:
        return Reason.QUOTA_NOT_SET, f"the operator can't change the quotas: {check.failure}"
    if pending_rules:
        return Reason.PENDING, f"changing the quotas for {_names(pending_rules)}"
    if owner in effective.problems:
        return Reason.QUOTA_NOT_SET, effective.problems[owner]
    if full:
        # Name the rule, not the full prefix that its wildcard matches. That prefix is stored data, which
        # somebody who reads the status may have no right to see.
        advice = "Delete keys, or ask the cluster's owner" if granted_prefix else "See kubectl kv quota usage"
        return (
            Reason.PREFIX_FULL,
            f"the quota for {_names(full)} is used up, or nearly. {advice}",
        )
    return Reason.QUOTAS_SET, "the members have the rules of spec.quotas"


def _status_proposal(
    context: Context,
    cluster_diagnosis: _Diagnosis | None,
    users: Iterable[tuple[UserQuotas, _Diagnosis]] = (),
) -> Proposal[ChangeQuotas]:
    if cluster_diagnosis is None:
        return Proposal(sections={"quotas": None})
    status = (
        ConditionStatus.UNKNOWN
        if cluster_diagnosis[0] is Reason.PENDING
        else cluster_diagnosis[0] is Reason.QUOTAS_SET
    )
    entries = [
        {
            "name": user.name,
            "uid": user.uid,
            "generation": user.generation,
            "reason": why.value,
            "message": shortened(text, _MAX_MESSAGE),
        }
        for user, (why, text) in users
    ]
    condition = context.condition(ConditionType.QUOTAS_READY, status, *cluster_diagnosis)
    return Proposal(conditions=(condition,), sections={"quotas": {"users": _fair_share(entries)}})


def _fair_share(entries: Sequence[Mapping[str, object]]) -> list[Mapping[str, object]]:
    """The entries that fit into the status. Those of the namespaces with the most are left out."""
    used, ranked = Counter[str](), []
    for number, entry in enumerate(entries):
        tenant = str(entry["name"]).rpartition("/")[0]
        used[tenant] += (size := len(json.dumps(entry)))
        ranked.append((used[tenant], number, size))
    ranked.sort()
    totals = accumulate(size for _, _, size in ranked)
    kept = [
        number for (_, number, _), total in zip(ranked, totals, strict=True) if total <= MAX_ENTRIES_BYTES
    ]
    return [entries[number] for number in sorted(kept)]


def _names(rules: Sequence[QuotaRule]) -> str:
    named = ", ".join(f'"{rule.prefix}"' for rule in rules[:_MAX_LISTED_RULES])
    return named + (f" and {len(rules) - _MAX_LISTED_RULES} more" if len(rules) > _MAX_LISTED_RULES else "")
