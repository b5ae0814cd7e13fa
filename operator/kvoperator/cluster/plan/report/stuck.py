"""The end of every wait for a member's pod: in any mode, a stuck pod makes the cluster Degraded.

So no rule needs a deadline of its own, unless it can retreat.
"""

from collections.abc import Mapping

from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.remedies import by_deleting, by_forcing
from kvoperator.cluster.plan.report.health import ConditionState
from kvoperator.model.advice import Diagnosis, Remedy, advise
from kvoperator.model.causes import means_quota_exceeded
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.observed import ObservedPod
from kvoperator.model.reasons import Severity, severity_of

__all__ = ["with_stuck_pods"]


def with_stuck_pods(
    context: Context, conditions: Mapping[ConditionType, ConditionState]
) -> Mapping[ConditionType, ConditionState]:
    """Make Ready and Degraded show a problem and its cause, if they don't yet."""
    is_ready, ready = conditions[ConditionType.READY]
    is_degraded, _ = conditions[ConditionType.DEGRADED]
    if is_ready is True or context.spec.is_paused or (stuck := _first_stuck(context)) is None:
        return conditions
    reason, name, cause, remedies = stuck
    if cause.rstrip(".")[:128] not in ready.message:
        ready = ready._replace(message=f"{name}: {cause}; {ready.message}")
    if remedies and not ready.remedies:
        ready = advise(reason, ready.message, *remedies)._replace(reason=ready.reason)
    is_red = severity_of(ready.reason, Severity.BROKEN).is_problem
    if not is_red and (is_degraded is not True or not _names_cause(ready)):
        ready = ready._replace(reason=reason)
    degraded = {ConditionType.DEGRADED: (True, ready)} if is_degraded is False else {}
    return {**conditions, ConditionType.READY: (False, ready), **degraded}


def _names_cause(diagnosis: Diagnosis) -> bool:
    """A reason that only names the work, such as ScalingOut, has no advice."""
    return any(reason == diagnosis.reason and reason.remedy for reason in Reason)


def _first_stuck(context: Context) -> tuple[Reason, str, str, list[Remedy]] | None:
    """A reason, the pod's name, the cause, and the remedies."""
    observed, workload = context.observed, context.observed.workload
    for pod in filter(_is_held_up, observed.pods):
        reason = pod.cause if pod.cause and pod.cause.severity.is_problem else Reason.DEADLINE_EXCEEDED
        if pod.is_terminating:
            reason = Reason.NODE_LOST if pod.is_node_lost else Reason.DEADLINE_EXCEEDED
        cause = observed.obstacle(pod.ordinal) or "it doesn't start, and Kubernetes gives no reason"
        return reason, pod.name, cause, _remedies(context, pod)
    if workload is None or not workload.is_stuck:
        return None
    missing = next(n for n in range(len(observed.pods) + 1) if observed.pod(n) is None)
    reason = Reason.QUOTA_EXCEEDED if means_quota_exceeded(workload.warning) else Reason.REFUSED
    return reason, context.pod_name(missing), observed.obstacle(missing), []


def _is_held_up(pod: ObservedPod) -> bool:
    """A member's own exits are left to the rules: some pods are meant to exit until their member is added."""
    if pod.is_terminating:
        return pod.cannot_stop
    is_exit = pod.cause in (None, Reason.CRASH_LOOP) and pod.is_failing
    return pod.is_stuck and not is_exit and pod.detached_member in ("", pod.name)


def _remedies(context: Context, pod: ObservedPod) -> list[Remedy]:
    observed, claim = context.observed, context.observed.claim(pod.ordinal)
    if claim is not None and claim.is_terminating:
        return []  # its volume would go with the pod
    if pod.is_initializing and not (pod.is_terminating or pod.is_restoring) and context.is_outdated(pod):
        purpose = "Unless that container fills the volume, give the pod the present spec"
        return [by_deleting(observed, purpose, f"pod {pod.name}")]
    return by_forcing(observed, [other for other in observed.pods if other.is_terminating])
