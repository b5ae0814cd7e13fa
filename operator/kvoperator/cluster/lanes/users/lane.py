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
from kvoperator.base.known_auth import KnownAuth
from kvoperator.base.tenants import Tenants, candidate_tenants, read_tenants, users_of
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
from kvoperator.model.users import Identity, identity_of, is_new

__all__ = ["LANE"]

_TENANTS_POLL_S: Final = 10.0
"""How often a cluster with grants is reconciled. A namespace must lose its access within 30 s of losing the
label that a grant selects, even if the operator may not watch namespaces.
"""
_REMOVALS_PER_PASS: Final = 50
"""Other work on the cluster waits meanwhile, and a grant may come back."""


async def _propose(context: Context, tools: Tools) -> Proposal[plan.Action]:
    spec = context.spec
    observed = context.observed
    cache = tools.cache
    candidates = candidate_tenants(cache, spec.grants, observed.namespace)
    grants, unread = tenants = await read_tenants(tools, cache, spec.grants, candidates)
    namespaces = [observed.namespace, *tenants.namespaces]
    kvusers = await _kvusers(context, tools, cache, namespaces)
    key = observed.namespace, observed.name
    has_kvusers = any(kvuser.cluster == observed.name for kvuser in kvusers)
    if not healthy_endpoints(context) or awaits_fill(spec.follow, observed.status):
        # The members may come back with other data, in which the same auth revision has other roles.
        if key in tools.known_auth:
            tools.known_auth[key].forget_roles()
        return plan.plan_without_members(context, has_kvusers=has_kvusers)
    if not (has_kvusers or key in tools.known_auth or spec.auth_secret or spec.has_tls):
        # The operator connects with neither a password nor a certificate, so authentication is off and there
        # is no need to list the roles.
        return replace(plan.plan_users(context, {}, kvusers, grants), sections={"tenants": None})
    try:
        roles = await _roles(context, tools)
    except MemberError as error:
        return plan.plan_unchecked(context, str(error))
    if plan.is_refusing_users(context, roles):
        kvusers = await _kvusers(context, tools, cache, namespaces, skips_new=True)
    proposal = plan.plan_users(context, roles, kvusers, grants)
    with_accounts = {account.tenant for account in plan.accounts_among(context, roles)} if unread else ()
    if unread := {name: error for name, error in unread.items() if name in with_accounts}:
        return replace(plan.with_unread(context, proposal, unread), requeue_after_s=_TENANTS_POLL_S)
    if proposal.changes:  # a tenant stays in the status as long as it has its access
        return proposal
    own_kvusers = [kvuser for kvuser in kvusers if kvuser.cluster == observed.name]
    return replace(
        proposal,
        sections={"tenants": tenants_section(grants, own_kvusers, set(filter(cache.watches, grants)))},
        requeue_after_s=min(proposal.requeue_after_s, _TENANTS_POLL_S if spec.grants else inf),
    )


async def _kvusers(
    context: Context,
    tools: Tools,
    kube: KubeReader,
    namespaces: Iterable[str],
    *,
    skips_new: bool = False,
) -> set[Identity]:
    """The accounts that KVUsers ask for.

    ``skips_new`` leaves out KVUsers whose account hasn't been created yet. If an account of that name exists
    anyway, it belonged to a deleted KVUser and still has the old password, so it must be removed.
    """
    identities = set()
    for user in await users_of(tools.cache, kube, context.observed.namespace, namespaces):
        if not (skips_new and is_new(user)):
            with suppress(SpecError):  # an invalid user name is immutable, so it never had an account
                identity = identity_of(user)
                identities.add(identity)
                if (cluster := await cluster_with_account(kube, user, identity.cluster)) != identity.cluster:
                    identities.add(replace(identity, cluster=cluster))
    return identities


def _known(context: Context, tools: Tools) -> KnownAuth:
    return tools.known_auth[context.observed.namespace, context.observed.name]


async def _roles(context: Context, tools: Tools) -> plan.Roles:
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
        return await known.read_roles(accounts)


async def _live_tenants(accounts: Iterable[Identity], context: Context, tools: Tools) -> Tenants:
    namespaces = {account.tenant for account in accounts} - {"", context.observed.namespace}
    tenants = await read_tenants(tools, tools.kube, context.spec.grants, namespaces)
    if not tenants.unread:
        return tenants
    # The watch on namespaces may still work. If so, its copy is the best evidence.
    grants, unread = await read_tenants(tools, tools.cache, context.spec.grants, tenants.unread)
    return Tenants(tenants.grants | grants, unread)


async def _act(action: plan.Action, context: Context, tools: Tools) -> Sequence[Event]:
    roles = await _roles(context, tools)
    skips_new = plan.is_refusing_users(context, roles)
    if isinstance(action, plan.RemoveAccounts):
        return await _remove(action, context, tools, skips_new=skips_new)
    grants, _ = await _live_tenants(action.accounts, context, tools)
    if isinstance(action, plan.ConfineRoles):
        return await _confine(roles, grants, context, tools)
    kvusers = await _kvusers(
        context, tools, tools.kube, [context.observed.namespace, *grants], skips_new=skips_new
    )
    if not kvusers.issuperset(action.accounts) or plan.accounts_exceeding_grants(context, roles, grants):
        raise KubeConflictError("a KVUser or a grant has just been withdrawn", code=409)
    async with await cluster_accounts(context, tools) as accounts:
        for change in action.changes:
            await _known(context, tools).change(accounts, change)
    return ()


async def _confine(
    roles: plan.Roles, grants: Mapping[str, Grant], context: Context, tools: Tools
) -> Sequence[Event]:
    exceeding_accounts = plan.accounts_exceeding_grants(context, roles, grants)
    if not exceeding_accounts:
        raise KubeConflictError("the tenants' permissions have just changed", code=409)
    known = _known(context, tools)
    allowed_permissions = {
        account: grants[account.tenant].confine(roles[account.role]) for account in exceeding_accounts
    }
    # Grant before revoking, so that access to the remaining keys is never interrupted. Ignore errors here:
    # after a standby has taken over, the cluster is fenced and accepts only revocations.
    with suppress(MemberError):
        async with await cluster_accounts(context, tools) as accounts:
            for account, permissions in allowed_permissions.items():
                for keys, access in sorted(permissions.items() - roles[account.role].items()):
                    await known.change(accounts, auth.GrantPermission(account.role, keys, access))
                    known.touch(account)
    async with await cluster_accounts(context, tools) as accounts:
        for account, permissions in allowed_permissions.items():
            for keys in sorted(roles[account.role].keys() - permissions.keys()):
                await known.change(accounts, auth.RevokePermission(account.role, keys))
                known.touch(account)
    return ()


async def _remove(
    action: plan.RemoveAccounts, context: Context, tools: Tools, *, skips_new: bool
) -> Sequence[Event]:
    known = _known(context, tools)
    orphans = []
    async with await cluster_accounts(context, tools) as accounts:
        for account in action.accounts[:_REMOVALS_PER_PASS]:
            async with known.lock(account):
                # Ask for each account, because a label or a KVUser may come back while others are removed.
                tenants = await _live_tenants([account], context, tools)
                namespaces = tenants.namespaces if account.tenant else [context.observed.namespace]
                kvusers = await _kvusers(context, tools, tools.kube, namespaces, skips_new=skips_new)
                if account in kvusers:
                    continue
                known.touch(account)
                users = {name: await accounts.roles_of(name) for name in (account.user, account.stand_in)}
                for change in plan.plan_removal(account.role, users):
                    await known.change(accounts, change)
                orphans.append(account)
    if not orphans:
        raise KubeConflictError("a KVUser has just been created", code=409)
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
