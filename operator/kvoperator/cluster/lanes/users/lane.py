"""Reads a cluster's roles and KVUsers, withdraws what exceeds them, and reports what is left."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.base.known_auth import KnownAuth
from kvoperator.base.tenants import candidate_tenants
from kvoperator.clients.events import Event
from kvoperator.clients.kube import USERS
from kvoperator.cluster.act import cluster_accounts, healthy_endpoints
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.lanes.users import plan
from kvoperator.cluster.lanes.users.ceiling import Wishes
from kvoperator.cluster.lanes.users.tenants import tenants_section
from kvoperator.cluster.lanes.users.wishes import read_wishes
from kvoperator.cluster.lanes.users.withdrawal import Withdrawal
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.errors import KubeConflictError, KubeError, MemberError
from kvoperator.model.conditions import ConditionType
from kvoperator.model.follow import awaits_fill, is_following

__all__ = ["LANE"]

_TENANTS_POLL_S: Final = 10.0
"""How often a cluster with grants is reconciled. A namespace must lose its access within 30 s of losing the
label that a grant selects, even if the operator may not watch namespaces.
"""


async def _withdraw_and_propose(context: Context, tools: Tools) -> Proposal[plan.AdmitUsers]:
    spec, observed, cache = context.spec, context.observed, tools.cache
    wishes = await _cached_wishes(context, tools)
    key, wanted = (observed.namespace, observed.name), wishes.own_accounts
    if not healthy_endpoints(context) or awaits_fill(spec.follow, observed.status):
        # The members may come back with other data, in which the same auth revision has other roles.
        if key in tools.known_auth:
            tools.known_auth[key].forget_roles()
        return plan.plan_without_members(context, has_kvusers=bool(wanted))
    if not (wanted or key in tools.known_auth or spec.auth_secret or spec.has_tls):
        # The operator connects with neither a password nor a certificate, so authentication is off and there
        # is no need to list the roles.
        return replace(plan.plan_users(context, {}, wishes, plan.Outcome()), sections={"tenants": None})
    try:
        roles = await _roles(context, tools, wishes)
    except (MemberError, KubeError) as error:
        return plan.plan_unchecked(context, f"the roles: {error}")
    if is_following(spec.follow, observed.status):
        outcome = plan.Outcome(accounts=plan.accounts_among(context, roles))
    else:
        outcome = await Withdrawal(context, tools, roles).run(wishes)
    if outcome.accounts and cache.is_outdated(USERS, observed.namespace):
        return plan.plan_unchecked(context, "the KVUsers: the API server refuses it")
    proposal = plan.plan_users(context, roles, wishes, outcome)
    delay_s = min(proposal.requeue_after_s, outcome.requeue_after_s, _TENANTS_POLL_S if spec.grants else inf)
    if outcome.orphans or outcome.too_wide or plan.unread_tenants(wishes, outcome):
        return replace(proposal, requeue_after_s=delay_s)  # a tenant is listed as long as it has its access
    tenants = tenants_section(wishes.grants, wanted, set(filter(cache.watches, wishes.grants)))
    return replace(proposal, sections={"tenants": tenants}, requeue_after_s=delay_s)


async def _cached_wishes(context: Context, tools: Tools) -> Wishes:
    home = context.observed.namespace
    return await read_wishes(
        context, tools, {home, *candidate_tenants(tools.cache, context.spec.grants, home)}
    )


def _known(context: Context, tools: Tools) -> KnownAuth:
    return tools.known_auth[context.observed.namespace, context.observed.name]


async def _roles(context: Context, tools: Tools, wishes: Wishes) -> plan.Roles:
    """The cluster's roles. Only those that may have changed are read again."""
    known = _known(context, tools)
    if known.roles is not None:
        with suppress(MemberError):
            async with await cluster_accounts(context, tools, logs_in=False) as accounts:
                await known.read_status(accounts, tools.clock())
            if (roles := known.roles) is not None:
                return roles
    async with await cluster_accounts(context, tools) as accounts:
        await known.read_status(accounts, tools.clock())
        return await known.read_roles(accounts, {account.role for account in wishes.kvusers})


async def _admit(action: plan.AdmitUsers, context: Context, tools: Tools) -> Sequence[Event]:
    roles = dict(await _roles(context, tools, await _cached_wishes(context, tools)))
    namespaces = {
        account.tenant or context.observed.namespace for account in plan.accounts_among(context, roles)
    }
    live = await read_wishes(context, tools, namespaces, live_labels=True, live_kvusers=True)
    if live.unread or Withdrawal(context, tools, roles).excess(live):
        raise KubeConflictError("a KVUser or a grant has just been revoked", code=409)
    async with await cluster_accounts(context, tools) as accounts:
        for change in action.changes:
            await _known(context, tools).change(accounts, change)
    return ()


LANE: Final[Lane[plan.AdmitUsers]] = Lane(
    propose_live=_withdraw_and_propose, act=_admit, conditions=(ConditionType.USERS_MATCH,)
)
