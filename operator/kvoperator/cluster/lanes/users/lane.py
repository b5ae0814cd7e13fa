"""Reads a cluster's roles and KVUsers, and removes, restricts or admits accounts as `plan` asks.

A tenant is another namespace that `spec.grants` gives a prefix. An account is the etcd user and role that the
operator makes for a KVUser.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.base.tenants import candidate_tenants, grants_of, users_of
from kvoperator.base.user_home import cluster_with_account
from kvoperator.clients.events import Event
from kvoperator.clients.kube import KubeReader
from kvoperator.cluster.act import cluster_accounts, healthy_endpoints
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.lanes.users import plan
from kvoperator.cluster.lanes.users.tenants import tenants_section
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.errors import KubeConflictError, MemberError
from kvoperator.model import auth
from kvoperator.model.conditions import ConditionType
from kvoperator.model.follow import awaits_fill
from kvoperator.model.grants import Grant
from kvoperator.model.reading import SpecError
from kvoperator.model.users import Identity, identity_of

__all__ = ["LANE"]

_TENANTS_POLL_S: Final = 10.0
"""How often a cluster with grants is reconciled. A namespace must lose its access within 30 s of losing the
label that a grant selects, and that change triggers no reconcile.
"""


async def _propose(context: Context, tools: Tools) -> Proposal[plan.Action]:
    spec = context.spec
    observed = context.observed
    cache = tools.cache
    grants = await grants_of(cache, spec.grants, candidate_tenants(cache, spec.grants, observed.namespace))
    kvusers = await _kvusers(context, tools, cache, grants)
    key = observed.namespace, observed.name
    has_kvusers = any(kvuser.cluster == observed.name for kvuser in kvusers)
    if not healthy_endpoints(context) or awaits_fill(spec.follow, observed.status):
        # The members may come back with other data, in which the same auth revision has other roles.
        tools.known_roles.pop(key, None)
        return plan.plan_without_members(context, has_kvusers=has_kvusers)
    if not (has_kvusers or key in tools.known_roles or spec.auth_secret or spec.has_tls):
        # The operator connects with neither a password nor a certificate, so authentication is off and there
        # is no need to list the roles.
        return replace(plan.plan_users(context, {}, kvusers, grants), sections={"tenants": None})
    try:
        roles = await _roles(context, tools)
    except MemberError as error:
        return plan.plan_unchecked(context, str(error))
    if plan.is_refusing_users(context, roles):
        kvusers = await _kvusers(context, tools, tools.cache, grants, skips_new=True)
    proposal = plan.plan_users(context, roles, kvusers, grants)
    if proposal.changes:  # a tenant stays in the status as long as it has its access
        return proposal
    own_kvusers = [kvuser for kvuser in kvusers if kvuser.cluster == observed.name]
    return replace(
        proposal,
        sections={"tenants": tenants_section(grants, own_kvusers, set(filter(cache.watches, grants)))},
        requeue_after_s=min(proposal.requeue_after_s, _TENANTS_POLL_S if spec.grants else inf),
    )


async def _kvusers(
    context: Context, tools: Tools, kube: KubeReader, tenants: Iterable[str], *, skips_new: bool = False
) -> set[Identity]:
    """The accounts that KVUsers ask for.

    ``skips_new`` leaves out KVUsers whose account hasn't been created yet. If an account of that name exists
    anyway, it belonged to a deleted KVUser and still has the old password, so it must be removed.
    """
    identities = set()
    for user in await users_of(tools.cache, kube, context.observed.namespace, tenants):
        is_new = "clusterID" not in (user.get("status") or {})
        if not (is_new and skips_new):
            with suppress(SpecError):  # an invalid user name is immutable, so it never had an account
                identity = identity_of(user)
                identities |= {
                    identity,
                    replace(identity, cluster=await cluster_with_account(kube, user, identity.cluster)),
                }
    return identities


async def _roles(context: Context, tools: Tools) -> plan.Roles:
    """The cluster's roles. They are listed again only if its auth revision has changed."""
    key = context.observed.namespace, context.observed.name
    if cached := tools.known_roles.get(key):
        with suppress(MemberError):
            async with await cluster_accounts(context, tools, logs_in=False) as accounts:
                if await accounts.status() == cached[0]:
                    return cached[1]
    async with await cluster_accounts(context, tools) as accounts:
        status = await accounts.status()
        roles: dict[str, auth.Permissions] = {role: {} for role in await accounts.roles()}
        for account in plan.accounts_among(context, roles):
            if account.tenant:
                roles[account.role] = await accounts.permissions_of(account.role) or {}
    tools.known_roles[key] = status, roles
    return roles


async def _act(action: plan.Action, context: Context, tools: Tools) -> Sequence[Event]:
    tenants = {account.tenant for account in action.accounts} - {"", context.observed.namespace}
    roles = await _roles(context, tools)
    grants = await grants_of(tools.kube, context.spec.grants, tenants)
    if isinstance(action, plan.ConfineRoles):
        return await _confine(roles, grants, context, tools)
    kvusers = await _kvusers(
        context, tools, tools.kube, grants, skips_new=plan.is_refusing_users(context, roles)
    )
    if isinstance(action, plan.RemoveAccounts):
        return await _remove(action, kvusers, context, tools)
    if not kvusers.issuperset(action.accounts) or plan.accounts_exceeding_grants(context, roles, grants):
        raise KubeConflictError("a KVUser or a grant has just been withdrawn", code=409)
    async with await cluster_accounts(context, tools) as accounts:
        for change in action.changes:
            await accounts.change(change)
    return ()


async def _confine(
    roles: plan.Roles, grants: Mapping[str, Grant], context: Context, tools: Tools
) -> Sequence[Event]:
    exceeding_accounts = plan.accounts_exceeding_grants(context, roles, grants)
    if not exceeding_accounts:
        raise KubeConflictError("the tenants' permissions have just changed", code=409)
    allowed_permissions = {
        account.role: grants[account.tenant].confine(roles[account.role]) for account in exceeding_accounts
    }
    # Grant before revoking, so that access to the remaining keys is never interrupted. Ignore errors here:
    # after a standby has taken over, the cluster is fenced and accepts only revocations.
    with suppress(MemberError):
        async with await cluster_accounts(context, tools) as accounts:
            for role, permissions in allowed_permissions.items():
                for keys, access in sorted(permissions.items() - roles[role].items()):
                    await accounts.change(auth.GrantPermission(role, keys, access))
    async with await cluster_accounts(context, tools) as accounts:
        for role, permissions in allowed_permissions.items():
            for keys in sorted(roles[role].keys() - permissions.keys()):
                await accounts.change(auth.RevokePermission(role, keys))
    return ()


async def _remove(
    action: plan.RemoveAccounts, kvusers: set[Identity], context: Context, tools: Tools
) -> Sequence[Event]:
    orphans = [account for account in action.accounts if account not in kvusers]
    if not orphans:
        raise KubeConflictError("a KVUser has just been created", code=409)
    async with await cluster_accounts(context, tools) as accounts:
        for orphan in orphans:
            users = {name: await accounts.roles_of(name) for name in (orphan.user, orphan.stand_in)}
            for change in plan.plan_removal(orphan.role, users):
                await accounts.change(change)
    return [
        Event(
            reason="UserRemoved",
            message=f"{orphan.user} has lost the access of {orphan.role}: it has no KVUser"
            + (" or no grant" if orphan.tenant else ""),
        )
        for orphan in orphans
    ]


LANE: Final[Lane[plan.Action]] = Lane(
    propose_live=_propose, act=_act, conditions=(ConditionType.USERS_MATCH,)
)
