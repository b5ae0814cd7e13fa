"""Restarting members whose pods are outdated: one at a time, the leader last."""

from collections.abc import Collection
from dataclasses import replace

from kvoperator.cluster.plan.decision import Context, Decision, act, continue_operation, wait
from kvoperator.cluster.plan.facts.quorum import tolerates_restart
from kvoperator.cluster.plan.facts.view import Health
from kvoperator.cluster.plan.modes.serving.repair import move_leader_off
from kvoperator.model.actions import DeletePod
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import ObservedPod
from kvoperator.model.status import OperationType, Step

__all__ = ["hold_restarts", "not_serving", "roll_out"]


def roll_out(context: Context) -> Decision | None:
    """Delete the next outdated pod, so that it is recreated from the new template.

    This happens only once the membership is settled. While a cluster grows from one member to three, it has
    two voters for a while, and any restart would stop it.
    """
    view, observed = context.view, context.observed
    outdated = [
        pod
        for pod in observed.pods
        if context.is_outdated(pod) and not pod.is_terminating and pod.ordinal in view.by_ordinal
    ]
    if not outdated:
        return _wait_for_restarted(context)
    leader = view.ordinal(view.leader_id)

    pod = min(outdated, key=lambda pod: (_works(context, pod), pod.ordinal == leader, -pod.ordinal))
    ordinal = pod.ordinal
    member = view.by_ordinal[ordinal]
    operation = continue_operation(
        context, OperationType.ROLLOUT, ordinal, Step.RESTART_POD, member_id=member.id
    )
    if len(view.voter_ids) > 1:
        unavailable_member = not_serving(context, besides=(ordinal,))
        if unavailable_member is not None and _works(context, pod):
            # The operation keeps naming the last restarted pod, so that only its absence counts as planned.
            if context.operation is not None and context.operation.type is OperationType.ROLLOUT:
                operation = context.operation
            return wait(
                f"waiting for {unavailable_member} before {pod.name} is restarted",
                reason=Reason.ROLLING_OUT,
                operation=operation,
            )
        if not tolerates_restart(member.id, view.voter_ids, view.healthy_ids):
            return wait(
                f"{pod.name} can't be restarted: too few other voters are healthy",
                reason=Reason.ROLLING_OUT,
                operation=operation,
            )
        leader_transfer = move_leader_off(context, ordinal, why="it will be restarted", operation=operation)
        if leader_transfer is not None:
            return replace(leader_transfer, reason=Reason.ROLLING_OUT)
    why = "a restart was requested" if pod.spec_hash == context.wanted_hash else "its spec has changed"
    if pod.has_backup_access:
        why = "it still has access to the backups"
    action = DeletePod(name=pod.name, uid=pod.uid, why=why)
    return act(action, f"restarting {pod.name}", reason=Reason.ROLLING_OUT, operation=operation)


def _works(context: Context, pod: ObservedPod) -> bool:
    """A broken sidecar keeps a healthy member from its clients, and the new spec may mend it."""
    is_healthy = context.view.health(context.view.by_ordinal[pod.ordinal]) is Health.HEALTHY
    return is_healthy and (pod.is_ready or not (pod.cause or pod.is_stuck))


def not_serving(context: Context, *, besides: Collection[int]) -> str | None:
    """The name of a member that isn't healthy and ready."""
    for ordinal, member in context.view.by_ordinal.items():
        pod = context.observed.pod(ordinal)
        is_serving = (
            context.view.health(member) is Health.HEALTHY
            and pod is not None
            and pod.is_ready
            and not pod.is_terminating
        )
        if ordinal not in besides and not is_serving:
            return context.pod_name(ordinal)
    return None


def _wait_for_restarted(context: Context) -> Decision | None:
    operation = context.operation
    if operation is None or operation.type is not OperationType.ROLLOUT:
        return None
    unavailable_member = not_serving(context, besides=())
    if unavailable_member is None:
        return None
    waiting = continue_operation(context, OperationType.ROLLOUT, operation.ordinal, Step.WAIT_HEALTHY)
    return wait(
        f"waiting for {unavailable_member} to serve again", reason=Reason.ROLLING_OUT, operation=waiting
    )


def hold_restarts(context: Context) -> Decision | None:
    """Restart no member while certificates are invalid. Open connections work, but new ones would fail."""
    inspection = context.observed.certificates
    if inspection is None or not any(map(context.is_outdated, context.observed.pods)):
        return None
    if inspection.faults:
        return wait(
            f"no member is restarted, because {inspection.faults[0].message}", reason=Reason.CERTIFICATES
        )
    if inspection.awaited:
        return wait(f"no member is restarted before Secret {inspection.awaited[0]} has its certificate")
    return None
