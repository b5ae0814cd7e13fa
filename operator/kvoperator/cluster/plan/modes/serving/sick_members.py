"""Takes a sick voter's clients away, and restarts its pod if it stays sick. It keeps its volume.

Leaving the Service is the cure, and `steps.drain` puts a member back once it has recovered. A new pod gets a
new network, which mends some cuts. But if the old pod's last packets are lost, nothing ever resets its
clients' connections. So the restart waits for the fault to pass, unless only a restart frees the clients.
"""

from typing import Final

from kvoperator.cluster.plan.decision import START_S, Context, Decision, act
from kvoperator.cluster.plan.facts.faults import holds_deleted_volume
from kvoperator.cluster.plan.modes.serving.upgrade import is_on_trial
from kvoperator.cluster.plan.steps.drain import drained_for_s, take_out
from kvoperator.cluster.plan.steps.sickness import ailment_of, earlier_restarts, must_leave_service, suspects
from kvoperator.model.actions import Action, DeletePod, StepAside, describe
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import Ailment, ObservedPod
from kvoperator.model.spec import RepairMode

__all__ = ["must_keep_pod", "treat_sick_members"]

_RESTART_AFTER_S: Final = 300.0
_EARLY_RESTART_S: Final = 20.0
"""For a member whose clients leave only when it stops. This is soon enough for a lease of a minute."""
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
            if drained_for_s(context, pod) >= _EARLY_RESTART_S / 2:
                actions.append(take_out(context, pod))  # renews the time from which the restart counts
        elif _may_restart(context, pod) and _is_restart_due(context, pod, ailment):
            why = "it can't serve, while the other members do"
            actions.append(DeletePod(name=pod.name, uid=pod.uid, why=why))
    elif must_leave_service(context, pod):
        actions.append(take_out(context, pod))
    if pod.is_ready and ailment.can_step_aside:
        actions.append(StepAside(pod_name=pod.name, ordinal=pod.ordinal))
    return actions


def must_keep_pod(context: Context, pod: ObservedPod) -> bool:
    """Whether deleting the sick pod could do harm, even if a person does it."""
    ailment = context.observed.ailments.get(pod.ordinal)
    return (
        is_on_trial(context, pod)
        or (ailment is not None and ailment.is_disk_stalled)  # it couldn't stop, and would report no more
        or pod.node in context.observed.cordoned  # its volume may allow no other node
        or holds_deleted_volume(context.observed, context.view, pod)
    )


def _may_restart(context: Context, pod: ObservedPod) -> bool:
    certificates = context.observed.certificates
    return not (
        context.spec.repair_mode is RepairMode.MANUAL
        or must_keep_pod(context, pod)
        or (certificates is not None and (certificates.faults or certificates.awaited))
    )


def _is_restart_due(context: Context, pod: ObservedPod, ailment: Ailment) -> bool:
    """The pause between two restarts doubles, even if the member has served in between."""
    has_refused = ailment.can_step_aside and pod.name in context.attempts.failed_to_step_aside
    wait_s = _EARLY_RESTART_S if has_refused else _RESTART_AFTER_S
    pause_s = min(int(max(wait_s, START_S)) << earlier_restarts(context, pod), _MAX_PAUSE_S)
    # The label outlasts a node's reboot, after which the member deserves a new chance.
    sick_for_s = min(drained_for_s(context, pod), context.now_s - pod.started_s)
    return sick_for_s >= wait_s and context.now_s - pod.created_s >= pause_s
