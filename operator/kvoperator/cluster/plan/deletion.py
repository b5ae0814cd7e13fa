"""Deleting a cluster.

Kubernetes deletes the objects that the KVCluster owns. Volumes are kept unless the spec says otherwise. No
step needs an answer from a member, so a cluster that is down can be deleted too.
"""

from collections.abc import Collection

from kvoperator.cluster.plan.facts.claims import own_claims
from kvoperator.cluster.plan.steps.volumes import deletion_of
from kvoperator.model.actions import DeleteObject, DeletePod, KubeAction
from kvoperator.model.observed import Observed, ObservedPod
from kvoperator.model.spec import ClusterSpec, Retention

__all__ = ["plan_deletion"]


def plan_deletion(spec: ClusterSpec | None, observed: Observed) -> KubeAction | None:
    """The next object to delete, or None when the finalizer can be removed.

    Volumes are kept if the spec can't be read. The StatefulSet is deleted first because it would recreate the
    claims. Kubernetes keeps a deleted claim until its pod is gone; there is no need to wait for that here.
    """
    workload = observed.workload
    claims_by_ordinal = {claim.ordinal: claim for claim in own_claims(observed)}
    if workload is not None and not workload.is_owned:
        # After `kubectl delete --cascade=orphan`, the members keep running, so they need their volumes.
        return None
    has_workload = workload is not None and not workload.is_terminating
    # Without a StatefulSet, the pods may have no owner. Kubernetes doesn't delete them then.
    # Pods on other volumes belong to a former cluster, and may still serve.
    if not has_workload and (pod := _running_pod(observed, claims_by_ordinal)):
        return DeletePod(name=pod.name, uid=pod.uid, why="the cluster is deleted")
    if spec is None or spec.when_deleted is Retention.RETAIN:
        return None
    if workload is not None and has_workload:
        return DeleteObject(kind="StatefulSet", name=observed.name, uid=workload.uid)
    for claim in claims_by_ordinal.values():
        if not claim.is_terminating:
            return deletion_of(claim, "the cluster is deleted")
    return None


def _running_pod(observed: Observed, ordinals: Collection[int]) -> ObservedPod | None:
    return next((pod for pod in observed.pods if pod.ordinal in ordinals and not pod.is_terminating), None)
