"""Recovering from a single member after the quorum is lost for good. Only the user can start this.

The user names the member in an annotation. The operator then

1. stops all pods and marks the other volumes, so that their members can't form the former quorum again;
2. starts the chosen member with ``--force-new-cluster-member``, which removes all others from the membership;
3. deletes the other volumes while that member serves, and stops it, so that the flag can't take effect twice;
4. starts it normally. The cluster now has one member and grows to ``spec.replicas``.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from kvoperator.cluster.plan.decision import REQUEUE_ACTED_S, Context, Decision, act, continue_operation, wait
from kvoperator.cluster.plan.facts.claims import own_or_unlabelled_claims
from kvoperator.cluster.plan.facts.faults import pod_of_deleted_claim
from kvoperator.cluster.plan.facts.quorum import tolerates_restart
from kvoperator.cluster.plan.modes.recover_request import has_lost_volume, how_to_keep_volume
from kvoperator.cluster.plan.remedies import by_deleting
from kvoperator.cluster.plan.steps.start_again import (
    SurvivorSteps,
    suggest_if_doubtful,
    suggest_other_survivor,
    with_data,
)
from kvoperator.cluster.plan.steps.volumes import deletion_of
from kvoperator.model.actions import Action, DeletePod, PatchClaim
from kvoperator.model.advice import Outcome
from kvoperator.model.conditions import Reason
from kvoperator.model.names import ANNOTATION_FORCED_MEMBER, ANNOTATION_RECOVER_FROM, pod_name
from kvoperator.model.observed import Membership, Observed, ObservedPod
from kvoperator.model.pod_life import NODE_WAIT_S
from kvoperator.model.status import Operation, OperationType, Step

__all__ = [
    "delete_pods_of_other_steps",
    "forced_member",
    "recover",
]

_REASON: Final = Reason.RECOVERING
_STEPS: Final = SurvivorSteps(_REASON, "recovery from one member", forces_lost_pods=True)
# `_free_node` deletes only pods of at least this age. The scheduler backs off for up to 10 s before it
# retries the chosen member's pod, so a node that is freed sooner could go to another pod again.
_SCHEDULER_BACKOFF_S: Final = 15.0


def forced_member(observed: Observed) -> str:
    """The only member that may start in this step of a recovery; empty at all other times."""
    operation = observed.status.operation
    if (
        operation is None
        or operation.type is not OperationType.RECOVER
        or operation.step is Step.RESTART_POD
        or _has_quorum_of_several(observed.membership)
    ):
        return ""
    if operation.step in (Step.REQUESTED, Step.STOP_POD):
        # The user may have restarted the recovery with another member. Keep the previous
        # --force-new-cluster-member until all pods have stopped, or abandoned members could start.
        return observed.workload.forced_member if observed.workload else ""
    return pod_name(observed.name, operation.ordinal)


def _has_quorum_of_several(membership: Membership | None) -> bool:
    """Whether several members have a quorum, in which case the recovery must not remove any member.

    The quorum has come back, or somebody restored an old status. A learner that somebody adds during the
    recovery can't start, and doesn't count.
    """
    return membership is not None and sum(member.has_started for member in membership.members) > 1


def delete_pods_of_other_steps(context: Context) -> Decision | None:
    """Delete a pod whose --force-new-cluster-member doesn't match the current step.

    Such pods remain if somebody scales the StatefulSet, removes labels, or runs `kubectl rollout undo`.
    """
    observed = context.observed
    chosen_member = forced_member(context.observed)
    if observed.workload is None or observed.workload.forced_member != chosen_member:
        return None
    others = (claim for claim in context.own_claims if context.pod_name(claim.ordinal) != chosen_member)
    if chosen_member and not all(claim.forced_member for claim in others):
        return None  # these members aren't abandoned yet, so they may still restore the quorum
    # The chosen member comes last, so that it doesn't continue alone while others run.
    for pod in sorted(observed.pods, key=lambda pod: pod.name == chosen_member):
        if pod.forced_member != chosen_member and _may_restart(context, pod):
            why = "a recovery needs other flags" if chosen_member else "it still has the flags of a recovery"
            action = DeletePod(name=pod.name, uid=pod.uid, why=why)
            return act(action, f"restarting {pod.name}", reason=_REASON)
    return None


def _may_restart(context: Context, pod: ObservedPod) -> bool:
    view = context.view
    claim = context.observed.claim(pod.ordinal)
    if pod.is_terminating or (claim is not None and claim.is_terminating):
        return False
    member = view.by_ordinal.get(pod.ordinal)
    if member is None or member.id not in view.healthy_ids or len(view.voter_ids) == 1:
        return True
    return tolerates_restart(member.id, view.voter_ids, view.healthy_ids)


def recover(context: Context) -> Decision:
    """The next step of the current recovery."""
    operation = context.operation
    assert operation is not None
    if context.observed.workload is None:
        return wait("waiting for the StatefulSet", reason=_REASON)
    if operation.step is not Step.RESTART_POD:
        if _has_quorum_of_several(context.view.membership):
            ending = _mark_abandoned_claims(context, "") or _step_done(
                "a quorum answers, so no member is abandoned"
            )
            return replace(ending, operation=None)
        if has_lost_volume(context, operation):
            return _keep_other_volumes(context, operation.ordinal)
    # If the status has an unexpected step, begin with the first. A later step could start abandoned members.
    step = operation.step if operation.step in _PHASES else Step.STOP_POD
    take_step, next_step, result = _PHASES[step]
    if decision := take_step(context, _operation_at(context, step)):
        return replace(decision, operation=_operation_at(context, step))
    return replace(_step_done(result), operation=_operation_at(context, next_step) if next_step else None)


def _keep_other_volumes(context: Context, chosen: int) -> Decision:
    """Wait for the user, because the other volumes may be the last copies of the data."""
    claim, name = context.observed.claim(chosen), context.pod_name(chosen)
    problem = f"{name} has lost its volume"
    if claim is not None and claim.is_terminating:
        problem = f"{how_to_keep_volume(context, chosen)}. Then delete the pod"
    remedies = suggest_other_survivor(context.observed, ANNOTATION_RECOVER_FROM, chosen)
    return wait(f"the recovery has stopped. {problem}", *remedies, reason=Reason.VOLUMES_MISSING)


def _operation_at(context: Context, step: Step) -> Operation:
    assert context.operation is not None
    return continue_operation(context, OperationType.RECOVER, context.operation.ordinal, step)


def _step_done(message: str) -> Decision:
    return replace(wait(message, reason=_REASON), requeue_after_s=REQUEUE_ACTED_S)


def _stop_all(context: Context, operation: Operation) -> Decision | None:
    if pod := pod_of_deleted_claim(context.observed, context.view):
        purpose = "Then, if its node is switched off" if pod.is_node_lost else "Then"
        force = " --force" if pod.cannot_stop else ""
        remedy = by_deleting(context.observed, purpose, f"pod {pod.name}{force}", Outcome.MAY_LOSE_WRITES)
        problem = f"the recovery waits. {how_to_keep_volume(context, pod.ordinal)}"
        return wait(problem, remedy, reason=Reason.TERMINATING)
    return _STEPS.run_only(context, 0) or _mark_abandoned_claims(context, context.pod_name(operation.ordinal))


def _start(context: Context, ordinal: int) -> Decision | None:
    """Start the pods up to ``ordinal``. Members with lower ordinals refuse to run, or wait to be added."""
    assert context.observed.workload is not None
    return _STEPS.scale(context, max(context.observed.workload.replicas, ordinal + 1))


def _mark_abandoned_claims(context: Context, chosen: str) -> Decision | None:
    """Write the chosen member's name on all other volumes. An empty name clears the marks."""
    for claim in own_or_unlabelled_claims(context.observed):
        mark = "" if context.pod_name(claim.ordinal) == chosen else chosen
        if claim.forced_member != mark:
            annotations = {ANNOTATION_FORCED_MEMBER: mark}
            action = PatchClaim(name=claim.name, uid=claim.uid, labels={}, annotations=annotations)
            if context.is_backing_off(action):
                problem = f"something refuses or undoes the annotation {ANNOTATION_FORCED_MEMBER}"
                return wait(f"waiting for PVC {claim.name}: {problem}", reason=_REASON)
            return act(action, f"annotating PVC {claim.name}", reason=_REASON)
    return None


def _continue_alone(context: Context, operation: Operation) -> Decision | None:
    observed = context.observed
    ordinal = operation.ordinal
    view = context.view
    if scaling := _start(context, ordinal):
        return scaling
    if len(view.voter_ids) == 1 and ordinal in view.by_ordinal:
        return None
    problem = observed.obstacle(ordinal).rstrip(".")
    message = f"waiting for {context.pod_name(ordinal)} to start as the only member: {problem or 'starting'}"
    remedies = suggest_if_doubtful(context, ANNOTATION_RECOVER_FROM, ordinal)
    return replace(wait(message, *remedies, reason=_REASON), action=_free_node(context, operation))


def _free_node(context: Context, operation: Operation) -> Action | None:
    """Delete a pod without a member that may have taken the only node on which the chosen member can run.

    A StatefulSet creates the pods with lower ordinals first. Their new, empty volumes would tie them to that
    node. A pod on the chosen member's last node goes at once. Others go only once no new node has come.
    """
    observed = context.observed
    chosen = observed.pod(operation.ordinal)
    if chosen is None or chosen.waiting_reason != "Unschedulable" or context.view.membership is not None:
        return None
    if context.now_s >= operation.deadline_s:
        return None  # it hasn't helped
    why = f"it has no member, and may keep {chosen.name} from being scheduled"
    last_node = observed.status.member_nodes.get(operation.ordinal)
    has_waited = context.now_s - chosen.created_s >= min(NODE_WAIT_S, context.spec.progress_deadline_s / 2)
    for pod in observed.pods:
        if not (has_waited or (pod.node and pod.node == last_node)):
            continue
        is_scheduled = pod.waiting_reason != "Unschedulable" and not pod.is_terminating
        if not is_scheduled or pod.ordinal in observed.statuses:
            continue
        if context.now_s - pod.created_s < _SCHEDULER_BACKOFF_S:
            continue
        if action := _eviction(context, operation.step, pod, why):
            return action
    return None


def _eviction(context: Context, step: Step, pod: ObservedPod, why: str) -> Action | None:
    """The next deletion that frees the pod's node.

    Until the other volumes are discarded, delete only the pod. Afterwards, delete its new volume first.
    """
    deletion = DeletePod(name=pod.name, uid=pod.uid, why=why)
    claim = context.observed.claim(pod.ordinal)
    if step is not Step.RESTART_POD:
        return deletion if _may_restart(context, pod) else None
    if (
        claim is None
        or not context.volume(claim).is_fresh
        or pod.ordinal in context.observed.status.member_ids
    ):
        return None
    return deletion if claim.is_terminating else deletion_of(claim, why)


def _discard_abandoned_claims(context: Context, operation: Operation) -> Decision | None:
    others = [
        claim for claim in own_or_unlabelled_claims(context.observed) if claim.ordinal != operation.ordinal
    ]
    others.sort(key=lambda claim: bool(claim.forced_member))  # delete the marked volumes last
    if claims_with_data := with_data(context, others):
        return _continue_alone(context, operation) or _STEPS.discard(
            context, operation.ordinal, claims_with_data
        )
    return _STEPS.run_only(context, 0) or _STEPS.discard(context, operation.ordinal, others)


def _serve_again(context: Context, operation: Operation) -> Decision | None:
    if scaling := _start(context, operation.ordinal):
        return scaling
    member = context.view.by_ordinal.get(operation.ordinal)
    if member is not None and member.id in context.view.healthy_ids:
        return None
    problem = context.observed.obstacle(operation.ordinal)
    message = f"waiting for {context.pod_name(operation.ordinal)} to serve" + (problem and f": {problem}")
    return replace(wait(message, reason=_REASON), action=_free_node(context, operation))


_PHASES: Final[dict[Step, tuple[Callable[[Context, Operation], Decision | None], Step | None, str]]] = {
    Step.STOP_POD: (_stop_all, Step.START_POD, "no member runs"),
    Step.START_POD: (_continue_alone, Step.DISCARD_VOLUME, "the chosen member is the only one now"),
    Step.DISCARD_VOLUME: (_discard_abandoned_claims, Step.RESTART_POD, "no other member can start"),
    Step.RESTART_POD: (_serve_again, None, "the chosen member serves"),
}
"""For each step: its rule, the next step, and what holds when the rule has nothing left to do."""
