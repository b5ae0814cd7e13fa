"""Finds the grants and KVUsers of a cluster's tenants: the other namespaces in its `spec.grants`.

A failed read withdraws nothing, with one exception. If the operator is limited to `watchNamespaces`, deleting
a namespace also deletes the operator's Role there. So a namespace whose KVUsers it may no longer list counts
as deleted.
"""

import logging
from collections.abc import Iterable, Sequence
from http import HTTPStatus
from typing import NamedTuple

from kvoperator.base.kind import Tools
from kvoperator.clients.cache import Cache
from kvoperator.clients.feeds import Key
from kvoperator.clients.kube import NAMESPACES, USERS, KubeReader, Manifest, ResourceType
from kvoperator.errors import KubeError, KubeRefusedError
from kvoperator.model.grants import Grant, Owned, covers_any, find_grant, key_starts
from kvoperator.model.users import cluster_namespace, tenant_of

__all__ = ["Tenants", "candidate_tenants", "grant_of", "homes_of", "owned_keys", "read_tenants", "users_of"]

logger = logging.getLogger(__name__)


class Tenants(NamedTuple):
    grants: dict[str, Grant]
    unread: dict[str, str]
    """The namespaces whose labels can't be read, with the error. They keep what they have."""

    @property
    def namespaces(self) -> list[str]:
        return [*self.grants, *self.unread]


async def grant_of(kube: KubeReader, grants: Sequence[Grant], namespace: str, owned: Owned) -> Grant | None:
    """A team may choose its namespace's name, so a grant by label never covers the owner's own keys."""
    grant_by_name = find_grant(grants, namespace, None)
    needs_labels = grant_by_name is None and any(grant.namespace is None for grant in grants)
    if needs_labels and (live := await kube.get(NAMESPACES, "", namespace)):
        grant = find_grant(grants, namespace, live["metadata"].get("labels") or {})
        return None if grant is None or covers_any(grant, owned) else grant
    return grant_by_name


def owned_keys(cache: Cache, grants: Sequence[Grant], home: str, cluster: str) -> Owned:
    """Where the keys of the cluster's KVUsers in its own namespace begin. Only grants by label need that."""
    users = cache.known_in(USERS, home) if any(grant.namespace is None for grant in grants) else ()
    return key_starts(
        user for user in users if not tenant_of(user) and user["spec"]["clusterRef"]["name"] == cluster
    )


async def read_tenants(
    tools: Tools, kube: KubeReader, grants: Sequence[Grant], namespaces: Iterable[str], cluster: Key
) -> Tenants:
    """Find the grant of each of these namespaces that has one."""
    owned = owned_keys(tools.cache, grants, *cluster)
    tenants = Tenants({}, {})
    outage = ""
    for name in sorted(namespaces):
        try:
            if outage and not find_grant(grants, name, None):
                tenants.unread[name] = outage  # each further request could take until its timeout
            elif grant := await grant_of(kube, grants, name, owned):
                tenants.grants[name] = grant
        except KubeRefusedError as error:
            if not tools.cache.is_limited or await _users_in(tools.cache, tools.kube, name) is not None:
                tenants.unread[name] = str(error)
        except KubeError as error:
            outage = tenants.unread[name] = str(error)
    return tenants


def homes_of(cache: Cache, resource: ResourceType, obj: Manifest) -> set[str]:
    """The namespaces of the clusters that a changed KVUser, or the KVUsers of a changed namespace, name."""
    if resource is NAMESPACES:
        return set(map(cluster_namespace, cache.known_in(USERS, obj["metadata"]["name"])))
    return {cluster_namespace(obj)} if resource is USERS else set()


def candidate_tenants(cache: Cache, grants: Sequence[Grant], home: str) -> set[str]:
    """Other namespaces that a grant names, or whose KVUsers refer to a cluster in namespace ``home``."""
    users = cache.everywhere(USERS) if grants else ()
    requesting = {user["metadata"]["namespace"] for user in users if cluster_namespace(user) == home}
    return requesting.union(grant.namespace for grant in grants if grant.namespace) - {home}


async def _list_users(cache: Cache, kube: KubeReader, namespace: str) -> list[Manifest]:
    # After a failed write of a status, the cache would read that KVUser again, which may fail too. Its spec
    # comes from the watch anyway.
    known = cache.known_in(USERS, namespace) if kube is cache else ()
    return list(known) or await kube.list(USERS, namespace)


async def _users_in(cache: Cache, kube: KubeReader, tenant: str) -> list[Manifest] | None:
    """A tenant's KVUsers; None if the operator has no Role there."""
    if not cache.watches(tenant) or (kube is cache and cache.is_refused(USERS, tenant)):
        return None
    try:
        return await _list_users(cache, kube, tenant)
    except KubeRefusedError as error:
        if not cache.is_limited or error.code != HTTPStatus.FORBIDDEN:
            raise
        logger.warning("a namespace that can't be read gets no access", extra={"error": str(error)})
        return None


async def users_of(cache: Cache, kube: KubeReader, home: str, namespaces: Iterable[str]) -> list[Manifest]:
    """The KVUsers in ``namespaces`` for clusters in the namespace ``home``."""
    users = []
    for name in namespaces:
        users += (
            await _list_users(cache, kube, home) if name == home else await _users_in(cache, kube, name) or []
        )
    undeleted_users = (user for user in users if "deletionTimestamp" not in user["metadata"])
    return [user for user in undeleted_users if cluster_namespace(user) == home]
