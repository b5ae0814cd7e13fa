"""Finds the cluster that has a KVUser's account. The KVUser and KVCluster reconcilers must agree on that."""

from kvoperator.base.tenants import grant_of
from kvoperator.clients.kube import CLUSTERS, KubeReader, Manifest
from kvoperator.model.follow import is_following
from kvoperator.model.grants import Grant, read_grants
from kvoperator.model.reading import Reader, SpecError
from kvoperator.model.status import parse_previous_status
from kvoperator.model.users import cluster_namespace, tenant_of

__all__ = ["home_of", "visible_cluster"]


async def visible_cluster(
    kube: KubeReader, user: Manifest, name: str
) -> tuple[Manifest | None, Grant | None]:
    """The cluster, and its grant for the KVUser's namespace if that is another one (a tenant).

    To a tenant without a grant, the cluster doesn't exist.
    """
    cluster = await kube.get(CLUSTERS, cluster_namespace(user), name)
    tenant = tenant_of(user)
    if cluster is None or not tenant:
        return cluster, None
    try:
        grant = await grant_of(kube, read_grants(Reader(cluster["spec"], "spec")), tenant)
    except SpecError:
        grant = None
    return cluster if grant else None, grant


async def home_of(kube: KubeReader, user: Manifest, named: str) -> str:
    """The name of the cluster that has the account.

    That is normally ``named``, the cluster in the KVUser's spec. After an edit of the spec, the account stays
    in the former cluster until ``named`` can have users.
    """
    former: str = (user.get("status") or {}).get("cluster", named)
    if former == named or (await visible_cluster(kube, user, former))[0] is None:
        return named
    cluster, _ = await visible_cluster(kube, user, named)
    if cluster is None or "deletionTimestamp" in cluster["metadata"]:
        return former
    status = parse_previous_status(named, cluster.get("status") or {})
    is_new = status.cluster_id is None or (cluster["spec"].get("follow") and "follow" not in status.sections)
    return former if is_new or is_following(None, status) else named
