"""Reads the members' quota rules and the KVUsers, and sets or deletes the rules that `plan` asks for.

A tenant is another namespace. Its grant in `spec.grants` gives it a prefix, and may set a quota for it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.base.tenants import candidate_tenants, read_tenants, users_of
from kvoperator.base.user_home import cluster_with_account
from kvoperator.clients.cache import Cache
from kvoperator.clients.events import Event
from kvoperator.cluster.act import cluster_accounts, healthy_endpoints
from kvoperator.cluster.lanes.quotas import plan
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.errors import KubeConflictError, MemberError
from kvoperator.model.conditions import ConditionType
from kvoperator.model.follow import awaits_fill, is_following
from kvoperator.model.grants import Grant
from kvoperator.model.quotas import QuotaCheck, StoredQuotas, UserQuotas, read_user_quotas

__all__ = ["LANE"]

_ACT_S: Final = 1.0
"""Further rules are left to the next pass, because a withdrawal may be waiting for it."""
_POLL_INTERVAL_S: Final = 30.0
_IDLE_POLL_INTERVAL_S: Final = 3600.0
"""For a cluster that has no quota rules managed by the operator, and needs none."""


async def _propose(context: Context, tools: Tools) -> Proposal[plan.ChangeQuotas]:
    spec, observed = context.spec, context.observed
    key = observed.namespace, observed.name
    if not healthy_endpoints(context) or awaits_fill(spec.follow, observed.status):
        tools.known_quotas.pop(key, None)  # the members may come back with other data
        tools.metrics.show_tenants(*key, {})
        return Proposal()
    requesting = candidate_tenants(tools.cache, spec.grants, observed.namespace)
    grants, unread = await read_tenants(tools, tools.cache, spec.grants, requesting, key)
    users = await _users(tools.cache, *key, grants)
    check = tools.known_quotas.setdefault(key, QuotaCheck())
    is_standby = is_following(spec.follow, observed.status)
    inputs = spec.quotas, grants, users, observed.status.cluster_id, is_standby
    uses_quotas = spec.quotas or users or is_standby or "quotas" in observed.status.sections
    if check.basis != inputs or abs(context.now_s - check.time_s) >= (
        _POLL_INTERVAL_S if uses_quotas else _IDLE_POLL_INTERVAL_S
    ):
        try:
            async with await cluster_accounts(context, tools) as accounts:
                check.stored = await accounts.quotas()
        except MemberError as error:
            return plan.plan_unchecked(context, users, str(error))
        check.basis = inputs
        check.time_s = context.now_s
        check.may_change = True
    # A grant's rule stays while the grant does, so a tenant can't lift it by deleting its KVUsers.
    limited_tenants = {rule.tenant for rule in check.stored.rules.values()} - {"", observed.namespace}
    idle = await read_tenants(tools, tools.cache, spec.grants, limited_tenants - requesting, key)
    grants = grants | idle.grants
    tools.metrics.show_tenants(*key, _usage(check.stored, grants))
    grant_rules = [grant.quota for _, grant in sorted(grants.items()) if grant.quota]
    proposal = plan.plan_quotas(context, grant_rules, users, check, unread | idle.unread)
    if check.may_change and not proposal.changes:
        check.failure = ""
    return proposal


def _usage(stored: StoredQuotas, grants: Mapping[str, Grant]) -> dict[str, float]:
    """The used share of each tenant's fullest quota."""
    used = {name: stored.used[grant.prefix] for name, grant in grants.items() if grant.prefix in stored.used}
    for prefix, rule in stored.rules.items():
        if (name := rule.namespace) and prefix in stored.used:
            used[name] = max(used.get(name, 0.0), stored.used[prefix])
    return used


async def _users(cache: Cache, namespace: str, cluster: str, grants: Mapping[str, Grant]) -> list[UserQuotas]:
    users = []
    for user in await users_of(cache, cache, namespace, [namespace, *grants]):
        grant = grants.get(user["metadata"]["namespace"])
        if (user.get("spec") or {}).get("quotas") or (grant and grant.quota):
            spec_cluster = user["spec"]["clusterRef"]["name"]
            if cluster in (spec_cluster, await cluster_with_account(cache, cache, user, spec_cluster)):
                users.append(read_user_quotas(user, grant.prefix if grant else ""))
    return sorted(users, key=lambda quotas: quotas.name)


async def _act(action: plan.ChangeQuotas, context: Context, tools: Tools) -> Sequence[Event]:
    key = context.observed.namespace, context.observed.name
    check = tools.known_quotas.setdefault(key, QuotaCheck())
    basis, check.basis, check.failure = check.basis, None, ""
    try:
        async with await cluster_accounts(context, tools) as accounts:
            if (await accounts.quotas()).rules != action.before:
                raise KubeConflictError("somebody has just changed a quota", code=409)
            rules = dict(action.before)
            check.stored = replace(check.stored, rules=rules)  # a new tenant's KVUsers wait for this
            until_s = tools.clock() + _ACT_S
            for prefix, rule in action.steps:
                await accounts.set_quota(prefix, rule)
                if rule is None:
                    del rules[prefix]
                else:
                    rules[prefix] = rule
                if tools.clock() > until_s:
                    break
    except MemberError as error:
        check.failure = str(error)
        check.may_change = False
        check.basis = basis
        raise
    return [
        Event(
            reason="QuotaRemoved",
            message=f'removed the quota of {action.before[prefix].owner} for "{prefix}"',
        )
        for prefix in action.before
        if prefix not in rules
    ]


LANE: Final[Lane[plan.ChangeQuotas]] = Lane(
    propose_live=_propose, act=_act, conditions=(ConditionType.QUOTAS_READY,)
)
