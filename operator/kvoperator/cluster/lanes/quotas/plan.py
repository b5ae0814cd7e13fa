"""Compares the members' quota rules with those of the KVCluster and its KVUsers.

Each rule names its owner, so the comparison also holds for data that was restored or copied. A tenant is
another namespace. Its grant in `spec.grants` gives it a prefix, and may set a quota for it.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kvoperator.cluster.lanes.quotas.precedence import EffectiveQuotas
from kvoperator.cluster.plan.changes import Change, Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.model.conditions import ConditionStatus, ConditionType, Reason
from kvoperator.model.follow import is_following
from kvoperator.model.quotas import CLUSTER_OWNER, QuotaCheck, QuotaRule, UserQuotas

__all__ = ["ChangeQuotas", "plan_quotas", "plan_unchecked"]

_RULES_PER_PASS: Final = 50
"""Each rule costs a write, and other work on the cluster waits meanwhile."""
_MAX_LISTED_RULES: Final = 3

_Diagnosis = tuple[Reason, str]


@dataclass(frozen=True, slots=True)
class ChangeQuotas:
    before: Mapping[str, QuotaRule]
    steps: tuple[tuple[str, QuotaRule | None], ...]
    """Prefixes with their new rules. None deletes a rule."""


def plan_quotas(
    context: Context, granted: Sequence[QuotaRule], users: Sequence[UserQuotas], check: QuotaCheck
) -> Proposal[ChangeQuotas]:
    stored = check.stored.rules
    cluster_rules = (*context.spec.quotas, *granted)
    effective = EffectiveQuotas(stored, cluster_rules, users)
    # Add specific rules before wildcards, and delete them after wildcards (`depth` counts the `*`). So a
    # prefix with its own rule never falls under a wildcard, even briefly.
    rules_to_set = sorted(
        set(effective.rules.values()) - set(stored.values()), key=lambda rule: (rule.depth, rule.prefix)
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

    def diagnose(owner: str, granted_prefix: str = "") -> _Diagnosis:
        # The KVCluster also reports on the rules of grants and of deleted KVUsers.
        pending_rules = [
            rule for rule in rules_to_set if owner == (CLUSTER_OWNER if rule.tenant else rule.owner)
        ]
        pending_rules += (rule for rule in rules_to_set if rule.tenant and rule.prefix == granted_prefix)
        pending_rules += (rule for rule in rules_to_delete if owner in (rule.owner, CLUSTER_OWNER))
        return _diagnose(owner, granted_prefix, pending_rules, effective, check)

    proposal = _status_proposal(
        context, diagnose(CLUSTER_OWNER), [(user, diagnose(user.owner, user.granted)) for user in users]
    )
    if not (rules_to_set or rules_to_delete) or not check.may_change:
        return proposal
    steps = (
        *((rule.prefix, rule) for rule in rules_to_set),
        *((rule.prefix, None) for rule in rules_to_delete),
    )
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


def _diagnose(
    owner: str,
    granted_prefix: str,
    pending_rules: Sequence[QuotaRule],
    effective: EffectiveQuotas,
    check: QuotaCheck,
) -> _Diagnosis:
    if pending_rules and check.failure:
        return Reason.QUOTA_NOT_SET, f"the operator can't change the quotas: {check.failure}"
    if pending_rules:
        return Reason.PENDING, f"changing the quotas for {_names(pending_rules)}"
    if owner in effective.problems:
        return Reason.QUOTA_NOT_SET, effective.problems[owner]
    rules = (effective.rules[prefix] for prefix in sorted(check.stored.full) if prefix in effective.rules)
    if full := [
        rule for rule in rules if rule.owner == owner or (rule.tenant and rule.prefix == granted_prefix)
    ]:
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
            "message": text,
        }
        for user, (why, text) in users
    ]
    condition = context.condition(ConditionType.QUOTAS_READY, status, *cluster_diagnosis)
    return Proposal(conditions=(condition,), sections={"quotas": {"users": entries}})


def _names(rules: Sequence[QuotaRule]) -> str:
    named = ", ".join(f'"{rule.prefix}"' for rule in rules[:_MAX_LISTED_RULES])
    return named + (f" and {len(rules) - _MAX_LISTED_RULES} more" if len(rules) > _MAX_LISTED_RULES else "")
