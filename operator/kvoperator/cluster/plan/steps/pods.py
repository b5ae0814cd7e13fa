"""Deleting pods that have ended, and pods that can't start because their spec is outdated."""

from collections.abc import Sequence
from typing import Final

from kvoperator.cluster.plan.decision import Context, Decision, act, wait
from kvoperator.cluster.plan.facts.faults import holds_deleted_volume
from kvoperator.cluster.plan.remedies import by_deleting
from kvoperator.manifests.metadata import drift
from kvoperator.model.actions import DeletePod
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import ObservedPod

__all__ = ["delete_ended_pods", "delete_stuck_outdated_pods", "restartable", "wait_for_pods"]

_STUCK_REASONS: Final = frozenset(
    {
        "ImagePullBackOff",
        "ErrImagePull",
        "ErrImageNeverPull",
        "InvalidImageName",
        # Perhaps a Secret is missing that the new spec no longer names.
        "ContainerCreating",
        "CreateContainerConfigError",
        "CreateContainerError",
        "RunContainerError",
        "CrashLoopBackOff",
        "Unschedulable",
    }
)


def delete_ended_pods(context: Context) -> Decision | None:
    """Delete pods that failed or were evicted. Their successors get the same volumes."""
    for pod in restartable(context):
        if pod.phase in ("Failed", "Succeeded"):
            action = DeletePod(name=pod.name, uid=pod.uid, why=f"it has ended ({pod.message or pod.phase})")
            return act(action, f"replacing ended pod {pod.name}")
    return None


def delete_stuck_outdated_pods(context: Context) -> Decision | None:
    """Delete pods that can't start with an outdated spec: the new spec may fix them.

    Such a pod runs no member, so no quorum depends on it.
    """
    for pod in restartable(context):
        is_stuck = not pod.is_running and pod.waiting_reason in _STUCK_REASONS
        if pod.waiting_reason == "ContainerCreating" and pod.last_exit is not None:
            is_stuck = False  # its node has restarted, and the member comes back by itself
        if _has_corrected_restore(context, pod):
            why = "its restore is stuck, and the spec has changed"
            return act(DeletePod(name=pod.name, uid=pod.uid, why=why), f"replacing pod {pod.name}")
        if is_stuck and context.is_outdated(pod):
            why = f"its spec is outdated, and its member doesn't run ({pod.waiting_reason})"
            return act(DeletePod(name=pod.name, uid=pod.uid, why=why), f"replacing pod {pod.name}")
    return None


def _has_corrected_restore(context: Context, pod: ObservedPod) -> bool:
    """Whether the pod's restore is stuck or has failed, and its settings have been changed since.

    The spec's hash doesn't cover the restore's source, so this compares the pod with the template.
    """
    workload = context.observed.workload
    # If the member has run, the restore is over, even if the kubelet no longer shows its result.
    has_begun = pod.restore.is_running or bool(pod.restore.result) or pod.last_exit is not None
    is_stuck = pod.cause is not None and not has_begun
    if pod.restore_inputs is None or pod.is_running or workload is None:
        return False
    if not (is_stuck or "error" in pod.restore.result):
        return False
    return workload.restore_inputs is None or drift(workload.restore_inputs, pod.restore_inputs) is not None


def restartable(context: Context) -> list[ObservedPod]:
    """The pods that can be deleted and recreated without losing data.

    A deleted volume claim survives only as long as its pod, so a member's pod with such a claim is excluded.
    `repair` replaces that member once there is a quorum.
    """
    return [
        pod
        for pod in context.observed.pods
        if not pod.is_terminating and not holds_deleted_volume(context.observed, context.view, pod)
    ]


def wait_for_pods(context: Context, pods: Sequence[ObservedPod], reason: Reason) -> Decision:
    """Wait until the pods have stopped. Only a person can confirm that for a pod on a lost node."""
    remaining = (pod.name + (" (its node doesn't report)" if pod.is_node_lost else "") for pod in pods)
    message = f"waiting for pods to stop: {', '.join(remaining)}"
    if lost := " ".join(pod.name for pod in pods if pod.is_node_lost):
        remedy = by_deleting(context.observed, "If the node is switched off", f"pod {lost} --force")
        return wait(message, remedy, reason=reason)
    return wait(message, reason=reason)
