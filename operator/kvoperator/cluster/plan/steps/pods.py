"""Deleting pods that have ended, and pods that can't start because their spec is outdated."""

from collections.abc import Sequence

from kvoperator.cluster.plan.decision import Context, Decision, act, wait
from kvoperator.cluster.plan.facts.faults import holds_deleted_volume
from kvoperator.cluster.plan.remedies import by_forcing
from kvoperator.cluster.plan.steps.skips import why_upgrade_stops
from kvoperator.manifests.metadata import drift
from kvoperator.model.actions import DeletePod
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import ObservedPod

__all__ = ["delete_ended_pods", "delete_stuck_outdated_pods", "restartable", "wait_for_pods"]


def delete_ended_pods(context: Context) -> Decision | None:
    """Delete pods that failed or were evicted. Their successors get the same volumes."""
    for pod in restartable(context):
        if pod.phase in ("Failed", "Succeeded"):
            action = DeletePod(name=pod.name, uid=pod.uid, why=f"it has ended ({pod.message or pod.phase})")
            return act(action, f"replacing ended pod {pod.name}")
    return None


def delete_stuck_outdated_pods(context: Context) -> Decision | None:
    """Delete pods that can't start with an outdated spec: the new spec may fix them.

    Such a pod serves nobody, so no quorum depends on it. A pod that Kubernetes doesn't complain about is
    left to start, and restarts in its turn.
    """
    for pod in restartable(context):
        if not _cannot_start(context, pod):
            continue
        if _has_corrected_restore(context, pod):
            why = "its restore is stuck, and the spec has changed"
            return act(DeletePod(name=pod.name, uid=pod.uid, why=why), f"replacing pod {pod.name}")
        if context.is_outdated(pod) and not why_upgrade_stops(context):
            why = f"its spec is outdated, and its member doesn't run ({pod.cause or pod.waiting_reason})"
            return act(DeletePod(name=pod.name, uid=pod.uid, why=why), f"replacing pod {pod.name}")
    return None


def _cannot_start(context: Context, pod: ObservedPod) -> bool:
    if pod.is_running:
        # It keeps being evicted, or lacks a sidecar. With a quorum, the rollout restarts it.
        return (
            pod.is_stuck and context.view.membership is None and pod.ordinal not in context.observed.statuses
        )
    # A backup tool's init container may be filling the volume.
    return bool(pod.cause or ((pod.message or pod.is_stuck) and not pod.is_initializing))


def _has_corrected_restore(context: Context, pod: ObservedPod) -> bool:
    """Whether the pod has yet to restore, and the restore's settings have been changed since it was made.

    The spec's hash covers neither the source nor the identity, so this compares the pod with the template.
    """
    workload = context.observed.workload
    # If the member has run, the restore is over, even if the kubelet no longer shows its result.
    is_over = pod.last_exit is not None or (bool(pod.restore.result) and "error" not in pod.restore.result)
    if pod.restore_inputs is None or workload is None or is_over:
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
    """Wait until the pods have stopped. Only a person can confirm that for a pod that can't stop."""
    remaining = (pod.name + (pod.why_it_stays and f" ({pod.why_it_stays})") for pod in pods)
    message = f"waiting for pods to stop: {', '.join(remaining)}"
    return wait(message, *by_forcing(context.observed, pods), reason=reason)
