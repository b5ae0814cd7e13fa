"""Turns the cluster of a simulated world into what a backup tool restores from another namespace."""

import json

from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    NETWORK_POLICIES,
    PODS,
    SERVICE_ACCOUNTS,
    SERVICES,
    STATEFUL_SETS,
    Manifest,
)
from kvoperator.manifests.metadata import short_hash
from kvoperator.model import names
from kvtest.operator.world import NAME, NAMESPACE, World

__all__ = ["become_copy"]

ORIGINAL = "live"
_KINDS = (
    CLAIMS,
    SERVICE_ACCOUNTS,
    PODS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    NETWORK_POLICIES,
    SERVICES,
    STATEFUL_SETS,
)


def become_copy(
    world: World,
    *,
    has_status: bool = False,
    has_workload: bool = False,
    has_pods: bool = False,
    has_homes: bool = True,
    has_identity: bool = True,
) -> None:
    """Every object gets a new uid and loses its owners.

    Some backup tools also drop annotations, such as the homes or the identity.
    """
    backup = [(kind, one) for kind in _KINDS for one in world.kube.all(kind, NAMESPACE)]
    for kind, one in backup:
        world.kube.remove(kind, one)
    world.processes.clear()
    world.cluster = None
    for kind, one in backup:
        if (kind is PODS and not has_pods) or (kind not in (CLAIMS, CLUSTERS, PODS) and not has_workload):
            continue
        restored = _made_elsewhere(one)
        annotations = restored["metadata"]["annotations"]
        if not has_homes:
            annotations.pop(names.ANNOTATION_HOME, None)
        if not has_identity:
            annotations.pop(names.ANNOTATION_IDENTITY, None)
        if kind is PODS:
            restored["status"] = {"phase": "Pending"}
        elif kind is CLUSTERS and not has_status:
            del restored["status"]
        uid = world.kube.put(kind, restored)["metadata"]["uid"]
        if kind is CLAIMS:
            disk = world.disks[uid] = world.disks.pop(one["metadata"]["uid"])
            if disk is not None:
                disk.is_copy = True


def _made_elsewhere(live: Manifest) -> Manifest:
    text = (
        json.dumps(live)
        .replace(f".{NAMESPACE}.svc", f".{ORIGINAL}.svc")
        .replace(f"{NAMESPACE}/", f"{ORIGINAL}/")
    )
    restored = json.loads(text.replace(short_hash([NAMESPACE, NAME]), short_hash([ORIGINAL, NAME])))
    kept = {key: restored["metadata"].get(key, {}) for key in ("name", "namespace", "labels", "annotations")}
    return {**restored, "metadata": kept}
