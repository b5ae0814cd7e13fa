"""The entry of this lane in the table: it lists the roles and the KVUsers, and removes or admits accounts."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.base.user_home import home_of
from kvoperator.clients.events import Event
from kvoperator.clients.kube import USERS, KubeReader
from kvoperator.cluster.act import cluster_accounts, healthy_endpoints
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.lanes.users import plan
from kvoperator.cluster.metadata import is_deleted
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.errors import KubeConflictError, MemberError
from kvoperator.model.conditions import ConditionType
from kvoperator.model.follow import awaits_fill
from kvoperator.model.reading import SpecError
from kvoperator.model.users import Identity, identity_of

__all__ = ["LANE"]


async def _propose(context: Context, tools: Tools) -> Proposal[plan.Action]:
    spec, observed = context.spec, context.observed
    key = observed.namespace, observed.name
    kvusers = await _kvusers(tools.cache, observed.namespace)
    has_kvusers = any(one.cluster == observed.name for one in kvusers)
    if not healthy_endpoints(context) or awaits_fill(spec.follow, observed.status):
        # The members may come back with other data, in which the same revision has other roles.
        tools.known_roles.pop(key, None)
        return plan.plan_absent(context, has_kvusers=has_kvusers)
    if not (has_kvusers or key in tools.known_roles or spec.auth_secret or spec.has_tls):
        # The members have let the operator in without a login, so accounts mean nothing.
        return plan.plan_users(context, (), kvusers)
    try:
        roles = await _roles(context, tools)
    except MemberError as error:
        return plan.plan_unchecked(context, str(error))
    if plan.is_waking(context, roles):
        kvusers = await _kvusers(tools.cache, observed.namespace, skips_new=True)
    return plan.plan_users(context, roles, kvusers)


async def _kvusers(kube: KubeReader, namespace: str, *, skips_new: bool = False) -> set[Identity]:
    """A new KVUser has made no account yet. One with its name has the password of a deleted KVUser."""
    found = set()
    for user in await kube.list(USERS, namespace):
        is_new = "clusterID" not in (user.get("status") or {})
        if not (is_deleted(user) or (is_new and skips_new)):
            with suppress(SpecError):  # its user name can't change, so it has never had an account
                named = identity_of(user["metadata"]["name"], user.get("spec") or {})
                found |= {named, replace(named, cluster=await home_of(kube, user, named.cluster))}
    return found


async def _roles(context: Context, tools: Tools) -> frozenset[str]:
    key = context.observed.namespace, context.observed.name
    if known := tools.known_roles.get(key):
        with suppress(MemberError):
            async with await cluster_accounts(context, tools, logs_in=False) as accounts:
                if await accounts.status() == known[0]:
                    return known[1]
    async with await cluster_accounts(context, tools) as accounts:
        known = tools.known_roles[key] = await accounts.status(), await accounts.roles()
    return known[1]


async def _act(action: plan.Action, context: Context, tools: Tools) -> Sequence[Event]:
    is_waking = plan.is_waking(context, await _roles(context, tools))
    kvusers = await _kvusers(tools.kube, context.observed.namespace, skips_new=is_waking)
    if isinstance(action, plan.RemoveAccounts):
        return await _remove(action, kvusers, context, tools)
    if not kvusers.issuperset(action.accounts):
        raise KubeConflictError("a KVUser has just been deleted", code=409)
    async with await cluster_accounts(context, tools) as accounts:
        for change in action.changes:
            await accounts.change(change)
    return ()


async def _remove(
    action: plan.RemoveAccounts, kvusers: set[Identity], context: Context, tools: Tools
) -> Sequence[Event]:
    if kvusers.intersection(action.accounts):
        raise KubeConflictError("a KVUser has just been created", code=409)
    async with await cluster_accounts(context, tools) as accounts:
        for one in action.accounts:
            users = {name: await accounts.roles_of(name) for name in (one.user, one.stand_in)}
            for change in plan.plan_removal(one.role, users):
                await accounts.change(change)
    return [
        Event(reason="UserRemoved", message=f"{one.user} has lost the access of {one.role}: it has no KVUser")
        for one in action.accounts
    ]


LANE: Final[Lane[plan.Action]] = Lane(
    propose_live=_propose, act=_act, conditions=(ConditionType.USERS_MATCH,)
)
