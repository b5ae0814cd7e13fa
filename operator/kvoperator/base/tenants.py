"""Finds the grants and KVUsers of a cluster's tenants: the other namespaces in its `spec.grants`.

If the API server refuses a read with 403, the namespace is treated as having no labels and no KVUsers. This
is expected when the operator is limited to `watchNamespaces`: deleting a namespace also deletes the
operator's Role there, so reads return 403 instead of 404.
"""

import logging
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from http import HTTPStatus

from kvoperator.clients.cache import Cache
from kvoperator.clients.kube import NAMESPACES, USERS, KubeReader, Manifest
from kvoperator.errors import KubeRefusedError
from kvoperator.model.grants import Grant, find_grant
from kvoperator.model.users import cluster_namespace

__all__ = ["candidate_tenants", "grant_of", "grants_of", "users_of"]

logger = logging.getLogger(__name__)


@contextmanager
def _unless_forbidden() -> Iterator[None]:
    try:
        yield
    except KubeRefusedError as error:
        if error.code != HTTPStatus.FORBIDDEN:
            raise
        logger.warning("a namespace that can't be read gets no access", extra={"error": str(error)})


async def grant_of(kube: KubeReader, grants: Sequence[Grant], namespace: str) -> Grant | None:
    grant_by_name = find_grant(grants, namespace, None)
    if grant_by_name is None and any(grant.namespace is None for grant in grants):
        with _unless_forbidden():
            if live := await kube.get(NAMESPACES, "", namespace):
                return find_grant(grants, namespace, live["metadata"].get("labels") or {})
    return grant_by_name


async def grants_of(kube: KubeReader, grants: Sequence[Grant], namespaces: Iterable[str]) -> dict[str, Grant]:
    """The grant of each of these namespaces that has one."""
    return {name: grant for name in sorted(namespaces) if (grant := await grant_of(kube, grants, name))}


def candidate_tenants(cache: Cache, grants: Sequence[Grant], home: str) -> set[str]:
    """Other namespaces that a grant names, or whose KVUsers refer to a cluster in namespace ``home``."""
    users = cache.everywhere(USERS) if grants else ()
    requesting = {user["metadata"]["namespace"] for user in users if cluster_namespace(user) == home}
    return requesting.union(grant.namespace for grant in grants if grant.namespace) - {home}


async def users_of(cache: Cache, kube: KubeReader, home: str, tenants: Iterable[str]) -> list[Manifest]:
    """The KVUsers for clusters in namespace ``home``, from there and from ``tenants``."""
    users = await kube.list(USERS, home)
    for namespace in filter(cache.watches, tenants):
        if kube is not cache or not cache.is_refused(USERS, namespace):
            with _unless_forbidden():
                users += await kube.list(USERS, namespace)
    undeleted_users = (user for user in users if "deletionTimestamp" not in user["metadata"])
    return [user for user in undeleted_users if cluster_namespace(user) == home]
