"""Hibernation: all pods stop, and the members and their volumes stay.

An operation that was under way continues after waking. Waking needs no separate rule: the operator always
starts a pod for every member.
"""

from dataclasses import replace
from typing import Final

from kvoperator.cluster.plan.decision import REQUEUE_IDLE_S, Context, Decision, act, wait
from kvoperator.cluster.plan.steps.pods import wait_for_pods
from kvoperator.cluster.plan.steps.workload import scale_to
from kvoperator.model.actions import DeletePod
from kvoperator.model.conditions import ConditionStatus, ConditionType, Reason
from kvoperator.model.observed import Observed
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.status import from_timestamp, to_timestamp

__all__ = ["HIBERNATION_REASONS", "hibernate", "with_new_deadlines"]

_ARCHIVER_TIMEOUT_S: Final = 60
HIBERNATION_REASONS: Final = (Reason.HIBERNATING, Reason.HIBERNATED)


def hibernate(context: Context) -> Decision:
    """Stop all pods, whether they are healthy or not."""
    observed, workload = context.observed, context.observed.workload
    why = "spec.hibernated is set"
    reason = Reason.HIBERNATING
    if workload is not None and workload.replicas > 0 and not workload.is_terminating:
        if _awaits_archiver(context):
            return wait("waiting for the archiver to store the last writes", reason=reason)
        return act(scale_to(context, 0, why), "stopping all pods", reason=reason)
    for pod in observed.pods:
        # No StatefulSet stops a pod that it doesn't own.
        if pod.is_orphan and not pod.is_terminating:
            return act(DeletePod(name=pod.name, uid=pod.uid, why=why), f"stopping {pod.name}", reason=reason)
    if observed.pods:
        return wait_for_pods(context, observed.pods, reason)
    message = "no member runs, and the volumes are kept. To wake the cluster, unset spec.hibernated"
    return replace(wait(message, reason=Reason.HIBERNATED), requeue_after_s=REQUEUE_IDLE_S)


def _awaits_archiver(context: Context) -> bool:
    """Whether to wait for the backup to store the writes from before the request to hibernate.

    A failing backup doesn't delay hibernation.
    """
    observed, backup = context.observed, context.spec.backup
    ready = observed.status.condition(ConditionType.BACKUP_READY)
    if backup is None or not backup.is_continuous or context.view.membership is None:
        return False
    waited_s = context.unmet_for_s(ConditionType.HIBERNATED)
    archive = observed.status.sections.get("backup", {})
    if ready is None or ready.status == ConditionStatus.FALSE or waited_s >= _ARCHIVER_TIMEOUT_S:
        return False
    is_behind = any(
        status.revision > archive.get("latestRevision", 0) for status in observed.statuses.values()
    )
    return is_behind and from_timestamp(archive.get("latestTime")) <= context.now_s - waited_s


def with_new_deadlines(spec: ClusterSpec, observed: Observed, now_s: float) -> Observed:
    """On waking, the time asleep counts neither for an operation's deadline nor as time without a quorum."""
    status = observed.status
    if status.reason(ConditionType.AVAILABLE) not in HIBERNATION_REASONS:
        return observed
    deadline_s = int(now_s) + spec.progress_deadline_s
    operation = status.operation and replace(status.operation, deadline_s=deadline_s)
    conditions = tuple(
        replace(condition, last_transition=to_timestamp(now_s))
        if condition.type == ConditionType.AVAILABLE
        else condition
        for condition in status.conditions
    )
    return replace(observed, status=replace(status, operation=operation, conditions=conditions))
