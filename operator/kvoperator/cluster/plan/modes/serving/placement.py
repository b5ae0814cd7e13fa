"""Detects an empty volume that would pin a new member to another member's node or zone."""

from kvoperator.cluster.plan.decision import Context
from kvoperator.model.observed import ObservedClaim, ObservedPod
from kvoperator.model.spec import AntiAffinity

__all__ = ["shares_node", "was_placed_too_early"]


def shares_node(context: Context, ordinal: int) -> bool:
    """Whether the pod shares a node with another member, although the spec prefers separate nodes."""
    pod = context.observed.pod(ordinal)
    return pod is not None and any(other.node == pod.node for other in _pods_to_avoid(context, ordinal))


def was_placed_too_early(context: Context, claim: ObservedClaim) -> bool:
    """Whether the volume may share a node or zone with a member whose pod was created after it.

    A StatefulSet creates pods in ordinal order. After a recovery, the lower pods are therefore scheduled
    before the surviving member's pod exists, and anti-affinity can't keep them apart. A volume created after
    that pod never counts, so the operator doesn't retry forever if there is no better place.
    """
    pod = context.observed.pod(claim.ordinal)
    if pod is not None and pod.waiting_reason == "Unschedulable" and claim.is_unprovisioned:
        return False  # the scheduler has yet to choose, and now knows the other pods
    return any(
        pod is None or pod.node in ("", other.node) or pod.zone == other.zone != ""
        for other in _pods_to_avoid(context, claim.ordinal)
        if other.ordinal > claim.ordinal and other.created_s >= claim.created_s
    )


def _pods_to_avoid(context: Context, ordinal: int) -> list[ObservedPod]:
    spec = context.spec
    members = context.view.by_ordinal.keys() - {ordinal}
    if spec.anti_affinity is AntiAffinity.NONE and not (spec.pod.affinity or spec.pod.topology_spread):
        return []
    return [pod for pod in context.observed.pods if pod.node and pod.ordinal in members]
