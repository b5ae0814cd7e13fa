"""Reads the namespace's LimitRanges and ServiceAccount, to which the members' pods must adapt."""

from typing import Any

from kvoperator.clients.kube import LIMIT_RANGES, KubeReader, Manifest, has_labels
from kvoperator.manifests.metadata import is_owned_by
from kvoperator.model import names

__all__ = ["limited_resources", "own_account_name"]


async def limited_resources(kube: KubeReader, namespace: str) -> frozenset[str]:
    """The resources that a LimitRange bounds or defaults.

    The operator's default requests could violate it.
    """
    return frozenset(
        resource
        for limit_range in await kube.list(LIMIT_RANGES, namespace)
        for limit in (limit_range.get("spec") or {}).get("limits") or ()
        if limit.get("type") in ("Container", "Pod")
        for bounds in limit.values()
        if isinstance(bounds, dict)
        for resource in bounds
    )


def own_account_name(cluster: Manifest, account: Manifest | None, stateful_set: Manifest | None) -> str:
    """The name of the ServiceAccount that the operator creates for the members.

    This is the cluster's name, or NAME-kvnode if an application uses that name for its own account.
    ``account`` is the existing ServiceAccount with the cluster's name, if any.
    """
    name: str = cluster["metadata"]["name"]
    fallback = f"{name}-kvnode"
    is_taken = (
        account is not None
        and not is_owned_by(account, cluster["metadata"]["uid"])
        and not has_labels(account, names.common_labels(name, "member"))
    )
    is_user_account = _at(cluster, "spec", "podTemplate", "spec").get("serviceAccountName") == name
    # Keep the fallback name once it is in use: the application may be reinstalled.
    was_taken = _at(stateful_set, "spec", "template", "spec").get("serviceAccountName") == fallback
    return fallback if is_taken or is_user_account or was_taken else name


def _at(obj: Any, *path: str) -> Any:
    for key in path:
        obj = (obj or {}).get(key)
    return obj or {}
