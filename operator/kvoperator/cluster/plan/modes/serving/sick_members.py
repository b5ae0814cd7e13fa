"""Takes a sick voter's clients away, and restarts its pod if it stays sick. It keeps its volume.

A new pod gets a new network, which mends many cuts. `steps.drain` puts a member back once it has recovered.
"""

from typing import Final

from kvoperator.cluster.plan.decision import START_S, Context, Decision, act
from kvoperator.cluster.plan.facts.faults import holds_deleted_volume
from kvoperator.cluster.plan.steps.drain import drained_for_s, take_out
from kvoperator.cluster.plan.steps.sickness import ailment_of, suspects
from kvoperator.model.actions import Action, DeletePod, StepAside, describe
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.observed import Ailment, ObservedPod
from kvoperator.model.spec import RepairMode
from kvoperator.model.status import from_timestamp

__all__ = ["treat_sick_members"]

_RESTART_AFTER_S: Final = 20.0
"""Clients leave a member of 0.6.0 only when it stops. This is soon enough for a lease of a minute."""
_MAX_PAUSE_S: Final = 3600.0


def treat_sick_members(context: Context) -> Decision | None:
    for pod in suspects(context):
        ailment = ailment_of(context, pod.ordinal)
        for action in _treatments(context, pod, ailment) if ailment else ():
            if not context.is_backing_off(action):
                return act(action, f"{pod.name} can't serve: {describe(action)}", reason=Reason.REPAIRING)
    return None


def _treatments(context: Context, pod: ObservedPod, ailment: Ailment) -> list[Action]:
    actions: list[Action] = []
    if pod.is_drained:
        if ailment.is_catching_up:
            if drained_for_s(context, pod) >= _RESTART_AFTER_S / 2:
                actions.append(take_out(context, pod))  # renews the time from which the restart counts
        elif _may_restart(context, pod) and _is_restart_due(context, pod):
            why = "it can't serve, while the other members do"
            actions.append(DeletePod(name=pod.name, uid=pod.uid, why=why))
    elif pod.is_ready or not ailment.is_catching_up:
        actions.append(take_out(context, pod))
    if pod.is_ready and ailment.can_step_aside:
        actions.append(StepAside(pod_name=pod.name, ordinal=pod.ordinal))
    return actions


def _may_restart(context: Context, pod: ObservedPod) -> bool:
    certificates = context.observed.certificates
    return not (
        context.spec.repair_mode is RepairMode.MANUAL
        or holds_deleted_volume(context.observed, context.view, pod)
        or (certificates is not None and (certificates.faults or certificates.awaited))
    )


def _is_restart_due(context: Context, pod: ObservedPod) -> bool:
    """Each new pod gets as long as the cluster was degraded before it began, so the pauses double."""
    status = context.observed.status
    degraded = status.condition(ConditionType.DEGRADED)
    if degraded is None or not status.holds(ConditionType.DEGRADED):
        return False
    pause_s = min(max(pod.created_s - from_timestamp(degraded.last_transition), START_S), _MAX_PAUSE_S)
    return drained_for_s(context, pod) >= _RESTART_AFTER_S and context.now_s - pod.created_s >= pause_s
