"""Which cluster has a KVUser's account. The KVUser's passes and the clusters' lanes must agree on that."""

from kvoperator.clients.kube import CLUSTERS, KubeReader, Manifest
from kvoperator.model.follow import is_following
from kvoperator.model.status import parse_previous_status

__all__ = ["home_of"]


async def home_of(kube: KubeReader, user: Manifest, named: str) -> str:
    """The cluster that the spec has ``named``; after a change, the former one until that can have users."""
    namespace = user["metadata"]["namespace"]
    former: str = (user.get("status") or {}).get("cluster", named)
    if former == named or await kube.get(CLUSTERS, namespace, former) is None:
        return named
    cluster = await kube.get(CLUSTERS, namespace, named)
    if cluster is None or "deletionTimestamp" in cluster["metadata"]:
        return former
    status = parse_previous_status(named, cluster.get("status") or {})
    is_new = status.cluster_id is None or (cluster["spec"].get("follow") and "follow" not in status.sections)
    return former if is_new or is_following(None, status) else named
