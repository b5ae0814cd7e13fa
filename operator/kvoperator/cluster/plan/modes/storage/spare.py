"""Decides whether the cluster can have a spare, and where its members belong meanwhile."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from kvoperator.cluster.plan.facts.claims import template_of
from kvoperator.cluster.plan.facts.view import ClusterView
from kvoperator.manifests.metadata import drift
from kvoperator.model.causes import means_quota_exceeded
from kvoperator.model.observed import Observed, ObservedPod, ObservedWorkload
from kvoperator.model.spec import ClusterSpec, Retention
from kvoperator.model.status import OperationType

__all__ = [
    "has_other_volume",
    "has_spare_failed",
    "is_changing_nodes",
    "is_rolling_out",
    "may_have_spare",
    "place_of_spare",
]

_NODE_WAIT_S: Final = 180.0
"""If a member can't be scheduled for this long, a voting spare gives up its node. Until then, an autoscaler
may still add a node."""


def is_rolling_out(spec: ClusterSpec, observed: Observed) -> bool:
    """Whether a member has yet to restart with the StatefulSet's template, or to serve again."""
    workload, operation = observed.workload, observed.status.operation
    has_begun = operation is not None and operation.type is OperationType.ROLLOUT
    return workload is not None and any(
        pod.spec_hash != workload.spec_hash
        or workload.restarted_at not in (None, pod.restarted_at)
        or (has_begun and not pod.is_ready)
        for pod in observed.pods
        if pod.ordinal < spec.replicas
    )


def is_changing_nodes(observed: Observed) -> bool:
    """Whether the template asks for other nodes. These may be unable to mount the old volumes."""
    workload = observed.workload
    return workload is not None and any(
        pod.spec_hash != workload.spec_hash and drift(workload.placement, pod.placement) is not None
        for pod in observed.pods
    )


def may_have_spare(spec: ClusterSpec, observed: Observed, view: ClusterView, *, awaits_rollout: bool) -> bool:
    """Whether a spare may run now.

    Until it votes, a spare gives way to repairs, to rollouts, and to members that need a node.
    """
    voters = view.voter_ordinals
    ordinals = range(spec.replicas)
    is_harmless = is_changing_nodes(observed) or all(_has_node(observed.pod(n)) for n in ordinals)
    return spec.replicas in voters or (is_harmless and not awaits_rollout and voters.issuperset(ordinals))


def has_other_volume(spec: ClusterSpec, observed: Observed, new_bytes: int) -> bool:
    """Whether the spare got its volume before the latest change, so that it proves nothing about new ones."""
    claim = observed.claim(spec.replicas)
    if claim is None or template_of(claim, observed) != "former":
        return False
    return (claim.storage_class, claim.granted_bytes) != (spec.storage_class, new_bytes)


def _has_node(pod: ObservedPod | None) -> bool:
    if pod is None or pod.is_terminating or pod.is_node_lost:
        return False
    return bool(pod.node) or pod.phase == "Running"


def has_spare_failed(spec: ClusterSpec, observed: Observed, view: ClusterView, now_s: float) -> bool:
    """Whether to go on without a spare."""
    workload = observed.workload
    pod = observed.pod(spec.replicas)
    if workload is None or view.membership is None:
        return False
    if spec.replicas in view.voter_ordinals:
        unschedulable_pods = (other for other in observed.pods if other.lacks_room)
        return any(now_s - other.created_s >= _NODE_WAIT_S for other in unschedulable_pods)
    if pod is not None:
        # Give up at once if no node has room for the spare. Left pending, its pod would take the node of the
        # next member that is evicted.
        member = view.by_ordinal.get(spec.replicas)
        is_late = now_s - pod.created_s >= spec.progress_deadline_s and not (member and member.has_started)
        return pod.lacks_room or is_late
    return _is_pod_blocked(spec, observed, workload)


def _is_pod_blocked(spec: ClusterSpec, observed: Observed, workload: ObservedWorkload) -> bool:
    """Whether a ResourceQuota or a retained volume keeps the spare's pod from being made."""
    if workload.replicas > spec.replicas:
        return means_quota_exceeded(workload.warning)
    claim = observed.claim(spec.replicas)
    if claim is None or claim.member_id is None:
        return False
    return template_of(claim, observed) == "former" and spec.when_scaled is Retention.RETAIN


def place_of_spare(spec: ClusterSpec, observed: Observed, view: ClusterView) -> dict[str, str] | None:
    """The zone or node where a replacement member should run, or None to leave that to the scheduler.

    Suppose three members run in zones A, B and C, and the spare also runs in A. When the member in A is
    replaced, the scheduler sees one pod in each zone and may pick B. The new volume would pin the member
    there, and A would be empty once the spare is gone. So return the spare's zone or node if it has the
    fewest remaining members.
    """
    spare = observed.pod(spec.replicas) if spec.replicas in view.by_ordinal else None
    started = {ordinal for ordinal, member in view.by_ordinal.items() if member.has_started}
    remaining_pods = [pod for pod in observed.pods if pod.ordinal < spec.replicas and pod.ordinal in started]
    if spare is None or not spare.node or not 0 < len(remaining_pods) < spec.replicas:
        return None
    return _if_emptiest(spare, remaining_pods)


def _if_emptiest(spare: ObservedPod, remaining_pods: Sequence[ObservedPod]) -> dict[str, str] | None:
    """The spare's zone or node, if it has fewer of the ``remaining_pods`` than any other."""
    zones = {pod.zone for pod in (*remaining_pods, spare)}
    has_zones = len(zones) > 1 and "" not in zones
    unit, place = ("zone", spare.zone) if has_zones else ("node", spare.node)
    pod_counts = Counter(pod.zone if has_zones else pod.node for pod in remaining_pods)
    pods_beside_spare = pod_counts.pop(place, 0)
    return (
        {unit: place}
        if all(pods_beside_spare < count for count in pod_counts.values()) and pod_counts
        else None
    )
