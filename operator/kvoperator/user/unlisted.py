"""Deletes the KVUsers that were removed from the values of the chart kvstore.

With `keepOnUninstall`, Helm never deletes a KVUser, not even in an upgrade or a rollback. So the chart lists
its users on the KVCluster, which Helm updates first, and which keeps its list after an uninstall.
"""

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.feeds import key_of
from kvoperator.clients.kube import CLUSTERS, USERS, Manifest
from kvoperator.model.names import ANNOTATION_LISTED_BY, ANNOTATION_LISTED_USERS
from kvoperator.model.status import from_timestamp

__all__ = ["delete_if_unlisted", "is_unlisted"]


def _annotation(obj: Manifest, name: str) -> str | None:
    value: str | None = (obj["metadata"].get("annotations") or {}).get(name)
    return value


def _lister(user: Manifest) -> str:
    """The KVCluster in CLUSTER/KVUSER. There is none if somebody has copied that from another KVUser."""
    cluster, _, name = (_annotation(user, ANNOTATION_LISTED_BY) or "").partition("/")
    return cluster if name in ("", user["metadata"]["name"]) else ""


def is_unlisted(user: Manifest, cluster: Manifest | None) -> bool:
    if cluster is None or (listed := _annotation(cluster, ANNOTATION_LISTED_USERS)) is None:
        return False
    namespace, name = key_of(user)
    is_of_chart = key_of(cluster) == (namespace, _lister(user))
    return is_of_chart and name not in listed.split(",")


def _is_newer_than_list(user: Manifest, cluster: Manifest) -> bool:
    """Helm 3 takes a kept KVCluster over without changing it, so a new install leaves the former list."""
    written_s = [
        from_timestamp(entry.get("time"))
        for entry in cluster["metadata"].get("managedFields") or ()
        if f"f:{ANNOTATION_LISTED_USERS}"
        in (entry.get("fieldsV1") or {}).get("f:metadata", {}).get("f:annotations", {})
    ]
    return bool(written_s) and from_timestamp(user["metadata"].get("creationTimestamp")) > max(written_s)


async def delete_if_unlisted(tools: Tools, user: Manifest) -> bool:
    """Return whether the KVUser is gone."""
    (namespace, name), lister = key_of(user), _lister(user)
    if not lister or not is_unlisted(user, await tools.cache.get(CLUSTERS, namespace, lister)):
        return False
    # The cache may have a new KVUser before it has the list that names it.
    cluster = await tools.kube.get(CLUSTERS, namespace, lister)
    if cluster is None or not is_unlisted(user, cluster) or _is_newer_than_list(user, cluster):
        return False
    await tools.guard.confirm()
    await tools.cache.delete(USERS, namespace, name, uid=user["metadata"]["uid"])
    message = f"deleted KVUser {name}: the chart's values no longer have it"
    await tools.events.post(cluster, Event(reason="UserRemoved", message=message))
    return True
