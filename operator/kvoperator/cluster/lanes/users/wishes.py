"""Reads the KVUsers and grants that decide a cluster's ceilings."""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace

from kvoperator.base.kind import Tools
from kvoperator.base.tenants import Tenants, read_tenants, users_of
from kvoperator.base.user_home import cluster_with_account
from kvoperator.clients.cache import Cache
from kvoperator.clients.kube import KubeReader, Manifest
from kvoperator.cluster.lanes.users.ceiling import Wishes
from kvoperator.cluster.plan.decision import Context
from kvoperator.errors import KubeError
from kvoperator.model.reading import SpecError
from kvoperator.model.users import identity_of

__all__ = ["read_wishes"]


async def read_wishes(
    context: Context,
    tools: Tools,
    namespaces: Collection[str],
    *,
    live_labels: bool = False,
    live_kvusers: bool = False,
) -> Wishes:
    """What isn't asked for live comes from the cache. Raises KubeError if KVUsers can't be listed."""
    home, name = context.observed.namespace, context.observed.name
    tenants = await _tenants(context, tools, set(namespaces) - {home}, is_live=live_labels)
    kube: KubeReader = tools.kube if live_kvusers else tools.cache
    kvusers, elsewhere = {}, set()
    for kvuser in await users_of(
        tools.cache, kube, home, [*{home}.intersection(namespaces), *tenants.namespaces]
    ):
        with suppress(SpecError):  # an invalid user name is immutable, so it never had an account
            account = identity_of(kvuser)
            if (named := account.cluster) != name:
                account = replace(account, cluster=name)
                if not await _awaits_move(tools.cache, kube, kvuser, name, named):
                    elsewhere.add(account)
            kvusers[account] = kvuser
    return Wishes(kvusers=kvusers, elsewhere=elsewhere, grants=tenants.grants, unread=tenants.unread)


async def _tenants(context: Context, tools: Tools, namespaces: Collection[str], *, is_live: bool) -> Tenants:
    grants, cluster = context.spec.grants, (context.observed.namespace, context.observed.name)
    if not is_live:
        return await read_tenants(tools, tools.cache, grants, namespaces, cluster)
    live = await read_tenants(tools, tools.kube, grants, namespaces, cluster)
    # If a read fails, the watch on namespaces may still work. Its copy is then the best evidence.
    cached = await read_tenants(tools, tools.cache, grants, live.unread, cluster)
    return Tenants(live.grants | cached.grants, cached.unread)


async def _awaits_move(cache: Cache, kube: KubeReader, kvuser: Manifest, source: str, target: str) -> bool:
    if (kvuser.get("status") or {}).get("cluster") != source:
        return False
    try:
        return await cluster_with_account(cache, kube, kvuser, target) == source
    except KubeError:
        return True
