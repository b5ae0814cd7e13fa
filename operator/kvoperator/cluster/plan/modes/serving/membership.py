"""Scaling: adds and removes members until there are as many as wanted, one membership change at a time."""

from dataclasses import replace

from kvoperator.cluster.plan.decision import START_S, Context, Decision, act, continue_operation, wait
from kvoperator.cluster.plan.facts.claims import Content
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.facts.past import initial_replicas
from kvoperator.cluster.plan.facts.quorum import can_remove, has_quorum
from kvoperator.cluster.plan.modes.serving import learners
from kvoperator.cluster.plan.modes.serving.repair import faults, move_leader_off
from kvoperator.cluster.plan.remedies import by_deleting
from kvoperator.cluster.plan.steps.drain import drain
from kvoperator.cluster.plan.steps.evidence import foreign_member_problem, why_unused
from kvoperator.cluster.plan.steps.volumes import delete_volume
from kvoperator.cluster.plan.steps.workload import scale_to
from kvoperator.model.actions import DeletePod, RemoveMember
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import ObservedClaim, hex_id
from kvoperator.model.spec import Retention
from kvoperator.model.status import Operation, OperationType, Step

__all__ = [
    "delete_leftover_volumes",
    "grow",
    "shrink",
    "start_missing_pods",
    "start_pods_ahead",
    "stop_leftover_pods",
    "wait_for_members",
]


def _pods_needed(context: Context) -> int:
    return max(context.view.by_ordinal, default=0) + 1


def _pod_count_from_members(context: Context) -> int:
    """How many pods the members need. Extra members that never started get none: they will be removed."""
    members = context.view.by_ordinal.items()
    return 1 + max(
        (n for n, member in members if member.has_started or n < context.wanted_members.count), default=0
    )


def _pod_count_from_status(context: Context) -> int:
    """Number of pods for the members in the last status. It is used while no quorum reports the members.

    If these pods don't restore the quorum within START_S, the status may be out of date. Every volume then
    gets a pod.
    """
    observed = context.observed
    if observed.status.member_ids and context.unavailable_s < START_S:
        return max(observed.status.member_ids) + 1
    return initial_replicas(observed, context.view)


def start_missing_pods(context: Context) -> Decision | None:
    """Start a pod for every member, even without a quorum: the quorum may need these pods."""
    workload, operation = context.observed.workload, context.operation
    if context.mode is Mode.FOUNDING and workload is not None and workload.replicas > 0:
        # Bootstrap needs only pod 0. In a restore, other pods would fail on the bootstrap template.
        return None
    needed = (
        _pod_count_from_status(context)
        if context.view.membership is None
        else _pod_count_from_members(context)
    )
    if workload is None or needed <= workload.replicas:
        return None
    ordinal = needed - 1
    member = context.view.by_ordinal.get(ordinal)
    if member is not None and member.is_learner:
        kind = OperationType.REPLACE if learners.is_replacing(context, ordinal) else OperationType.SCALE_OUT
        operation = continue_operation(context, kind, ordinal, Step.START_POD, member_id=member.id)
    missing = ", ".join(context.pod_name(n) for n in range(workload.replicas, needed))
    action = scale_to(context, needed, f"the members need {missing}")
    return act(
        action, f"starting pod {context.pod_name(ordinal)}", reason=Reason.SCALING_OUT, operation=operation
    )


def start_pods_ahead(context: Context) -> Decision | None:
    """Start the pods of members that will be added.

    A pod needs some seconds to get its volume and to start. Its member then waits to be added. So members can
    be added and promoted without a pause.

    The pods don't wait for the PodDisruptionBudget: some policies let it rise only once there are more pods.
    """
    observed, view, workload = context.observed, context.view, context.observed.workload
    if (
        workload is None
        or not context.wanted_members.can_start_ahead
        or foreign_member_problem(context)
        or not has_quorum(view.voter_ids, view.healthy_ids)
    ):
        return None
    count = workload.replicas
    while (
        count < context.wanted_members.count and observed.pod(count) is None and observed.claim(count) is None
    ):
        count += 1
    if count == workload.replicas:
        return None
    action = scale_to(context, count, context.wanted_members.why)
    return act(action, f"starting pod {context.pod_name(count - 1)}", reason=Reason.SCALING_OUT)


def stop_leftover_pods(context: Context) -> Decision | None:
    """Stop the pods that are left after their members were removed."""
    workload = context.observed.workload
    if workload is None:
        return None
    needed = _pods_needed(context)
    operation = context.operation
    if (
        operation is not None
        and operation.type is OperationType.REPLACE
        and operation.ordinal < context.wanted_members.count
    ):
        # This ordinal has no member right now, but will get one.
        needed = max(needed, operation.ordinal + 1)
    while needed < context.wanted_members.count and learners.is_unused_ordinal(context, needed):
        needed += 1
    if workload.replicas > needed:
        ordinal = workload.replicas - 1
        operation = continue_operation(context, OperationType.SCALE_IN, ordinal, Step.STOP_POD)
        # Don't list every surplus pod: somebody may have scaled the StatefulSet to a million.
        surplus_pods = context.pod_name(needed) + (" or above" if workload.replicas > needed + 1 else "")
        members = ", ".join(hex_id(member_id) for member_id in context.view.member_ids)
        action = scale_to(context, needed, f"no member runs in {surplus_pods}; the members are {members}")
        return act(
            action, f"stopping pod {context.pod_name(ordinal)}", reason=Reason.SCALING_IN, operation=operation
        )
    for pod in context.observed.pods:
        if pod.ordinal >= workload.replicas:
            operation = continue_operation(context, OperationType.SCALE_IN, pod.ordinal, Step.STOP_POD)
            # Delete the pod directly: a StatefulSet doesn't scale down while it fails to create another pod.
            if pod.cannot_stop or not pod.is_terminating:
                why = pod.why_it_stays or "no member runs in it"
                deletion = DeletePod(name=pod.name, uid=pod.uid, why=why, is_forced=pod.cannot_stop)
                return act(
                    deletion, f"deleting pod {pod.name}", reason=Reason.SCALING_IN, operation=operation
                )
            return wait(f"waiting for pod {pod.name} to stop", reason=Reason.SCALING_IN, operation=operation)
    return None


def delete_leftover_volumes(context: Context) -> Decision | None:
    workload = context.observed.workload
    if workload is None:
        return None
    for claim in context.own_claims:
        if claim.ordinal >= workload.replicas and not (claim.is_terminating or _is_retained(context, claim)):
            operation = continue_operation(context, OperationType.SCALE_IN, claim.ordinal, Step.DELETE_VOLUME)
            deleting = delete_volume(context, claim, why_unused(context, claim), Reason.SCALING_IN)
            return replace(deleting, operation=operation)
    return None


def _is_retained(context: Context, claim: ObservedClaim) -> bool:
    is_temporary = claim.ordinal == context.wanted_members.temporary_volume
    if is_temporary or context.volume(claim).content is Content.NOTHING:
        return False
    return context.spec.when_scaled is Retention.RETAIN


def shrink(context: Context) -> Decision | None:
    """Remove one member beyond the wanted number.

    Learners go first, then members whose data is lost or about to be lost, so that the quorum never depends
    on them. Among equals the highest ordinal goes first, unless only a lower one can be removed without
    breaking the quorum.
    """
    view = context.view
    faulty = {fault.ordinal for fault in faults(context)}
    extra = sorted(
        (ordinal for ordinal in view.by_ordinal if ordinal >= context.wanted_members.count),
        key=lambda ordinal: (not view.by_ordinal[ordinal].is_learner, ordinal not in faulty, -ordinal),
    )
    is_member_missing = any(n not in view.by_ordinal for n in range(context.wanted_members.count))
    if not extra or (is_member_missing and not view.by_ordinal[extra[0]].is_learner):
        # Add missing members before removing others, so that there is still a member to copy the data from.
        return None
    removable = (n for n in extra if can_remove(view.by_ordinal[n].id, view.voter_ids, view.healthy_ids))
    ordinal = next(removable, None)
    if ordinal is None:
        operation = continue_operation(context, OperationType.SCALE_IN, extra[0], Step.REMOVE_MEMBER)
        problem = (
            f"{context.pod_name(extra[0])} can't be removed: too few other voters are known to be healthy"
        )
        waiting = foreign_member_problem(context) or wait(problem, reason=Reason.SCALING_IN)
        return replace(waiting, operation=operation)
    member = view.by_ordinal[ordinal]
    name = context.pod_name(ordinal)
    operation = continue_operation(
        context, OperationType.SCALE_IN, ordinal, Step.REMOVE_MEMBER, member_id=member.id
    )
    leader_transfer = move_leader_off(context, ordinal, why="it will be removed", operation=operation)
    if leader_transfer is not None:
        return replace(leader_transfer, reason=Reason.SCALING_IN)
    if draining := drain(context, ordinal, reason=Reason.SCALING_IN, operation=operation):
        return draining
    action = RemoveMember(
        member_id=member.id,
        pod_name=name,
        why=context.wanted_members.why,
        is_wanted=True,
    )
    return act(action, f"removing {name}", reason=Reason.SCALING_IN, operation=operation)


def grow(context: Context) -> Decision | None:
    """Add the lowest missing member as a learner, on a new volume."""
    ordinal, workload = learners.next_ordinal(context), context.observed.workload
    if ordinal is None or workload is None:
        return None
    if waiting := learners.wait_for_budget(context):
        return waiting
    operation = continue_operation(context, OperationType.SCALE_OUT, ordinal, Step.ADD_LEARNER)
    blocked = _remove_old_volume(context, ordinal, operation) if ordinal >= workload.replicas else None
    return blocked or learners.add_learner(context, operation, Reason.SCALING_OUT)


def _remove_old_volume(context: Context, ordinal: int, operation: Operation) -> Decision | None:
    """Delete the former member's volume before a new member starts at the same ordinal."""
    name = context.pod_name(ordinal)
    if context.observed.pod(ordinal) is not None:
        return wait(
            f"waiting for the former pod {name} to stop", reason=Reason.SCALING_OUT, operation=operation
        )
    claim = context.observed.claim(ordinal)
    if claim is None:
        return None
    decision = delete_volume(context, claim, why_unused(context, claim), Reason.SCALING_OUT)
    if decision.action is not None and _is_retained(context, claim):
        decision = wait(
            f"PVC {claim.name} was kept when its member was removed (storage.retention.whenScaled)",
            by_deleting(context.observed, "To delete it and scale out", f"pvc {claim.name}"),
            reason=Reason.RETAINED_VOLUME,
        )
    return replace(decision, operation=operation)


def wait_for_members(context: Context) -> Decision | None:
    """Wait until a quorum reports the members: all later rules need the member list."""
    if context.view.foreign_cluster_id is not None:
        return wait(
            f"cluster {context.view.foreign_cluster_id:x} answers at this cluster's addresses",
            reason=Reason.CLUSTER_ID_MISMATCH,
        )
    if context.view.membership is None:
        problem = context.observed.member_problem or "no quorum of members answers"
        return wait(problem, reason=Reason.UNREACHABLE)
    return None
