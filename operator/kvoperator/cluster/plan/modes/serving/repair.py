"""Replacing a member that has lost its data.

A voter that came back under its old ID without data would have forgotten its vote and the entries that it
acknowledged. So the operator removes the old ID from the membership and deletes the volume. A new member then
joins at the same address as a learner.

This needs proof: the member's own exit code, a node that was lost for as long as the spec allows, or a user's
request. It also needs a quorum that survives the removal.
"""

from dataclasses import replace

from kvoperator.cluster.plan.decision import Context, Decision, act, continue_operation, wait
from kvoperator.cluster.plan.facts.faults import Fault, fault_of
from kvoperator.cluster.plan.facts.quorum import can_remove
from kvoperator.cluster.plan.facts.view import Health
from kvoperator.cluster.plan.modes.serving import learners
from kvoperator.cluster.plan.modes.serving.placement import shares_node, was_placed_too_early
from kvoperator.cluster.plan.steps.drain import drain
from kvoperator.cluster.plan.steps.request import accept, give_up, operation_in_progress, refuse, request_of
from kvoperator.cluster.plan.steps.volumes import discard_volume
from kvoperator.model.actions import MoveLeader, RemoveMember, UpdateMember
from kvoperator.model.causes import means_missing_class
from kvoperator.model.conditions import Reason
from kvoperator.model.names import ANNOTATION_REPLACE_MEMBER
from kvoperator.model.observed import MemberView
from kvoperator.model.readers import reader_ordinal
from kvoperator.model.spec import RepairMode
from kvoperator.model.status import Operation, OperationType, Step

__all__ = [
    "add_replacement",
    "correct_peer_url",
    "discard_misplaced_volume",
    "faults",
    "move_leader_off",
    "remove_to_replace",
    "repair",
    "take_replace_request",
]


def faults(context: Context) -> list[Fault]:
    """All started members with proven data loss, lowest ordinal first."""
    proven = []
    for ordinal, member in context.view.by_ordinal.items():
        fault = _member_fault(context, ordinal, member)
        if fault is not None:
            proven.append(fault)
    return proven


def _member_fault(context: Context, ordinal: int, member: MemberView) -> Fault | None:
    claim, pod = context.observed.claim(ordinal), context.observed.pod(ordinal)
    is_healthy = context.view.health(member) is Health.HEALTHY
    if claim is not None and claim.is_terminating and member.has_started:
        why = f"its PVC {claim.name} was deleted, and will disappear when the pod restarts"
        return Fault(ordinal=ordinal, why=why, still_serves=is_healthy)
    # A member that answers is alive, no matter what the pod's status says.
    if is_healthy:
        return None
    # Ignore the exit code for a learner that hasn't started, because it comes from the pod's previous member.
    # A voter that hasn't started is different: it was added by hand and can't use the previous member's
    # volume, so it must be replaced.
    fault = fault_of(pod) if member.has_started or not member.is_learner else None
    return fault or _lost_for_too_long(context, ordinal)


def _lost_for_too_long(context: Context, ordinal: int) -> Fault | None:
    pod = context.observed.pod(ordinal)
    timeout_s = context.spec.lost_node_timeout_s
    if (
        timeout_s is not None
        and pod is not None
        and (pod.cannot_stop or pod.is_last_node_deleted)
        and pod.unready_since_s is not None
        and context.now_s - pod.unready_since_s >= timeout_s
        and ordinal not in context.observed.statuses
    ):
        lost = "its node" if pod.is_node_lost or pod.is_last_node_deleted else "its pod"
        return Fault(ordinal=ordinal, why=f"{lost} has been lost for more than {timeout_s:.0f} s")
    return None


def take_replace_request(context: Context) -> Decision | None:
    """Make the annotation's request the current operation, then remove the annotation."""
    request = request_of(context, ANNOTATION_REPLACE_MEMBER, OperationType.REPLACE)
    if request is None:
        return None
    current = operation_in_progress(context, request)
    # After its deadline, a replacement no longer blocks a new request.
    if current is not None and context.now_s < current.deadline_s:
        return refuse(context, request, f"a replacement of {context.pod_name(current.ordinal)} is under way")
    ordinal = request.ordinal
    members_by_ordinal = context.view.by_ordinal
    member = members_by_ordinal.get(ordinal) if ordinal is not None else None
    if reader_ordinal(context.observed.name, request.value) in context.observed.readers.pods:
        command = f"kubectl delete pod {request.value} -n {context.observed.namespace}"
        return refuse(context, request, f"it is a reader. To replace it, delete its pod: {command}")
    if ordinal is None or member is None:
        members = ", ".join(context.pod_name(n) for n in sorted(members_by_ordinal))
        return refuse(context, request, f"no member has this name; the members are {members}")
    if why := _why_irreplaceable(context, member):
        return refuse(context, request, why)
    return accept(context, request, ordinal, reason=Reason.REPAIRING, member_id=member.id)


def _why_irreplaceable(context: Context, member: MemberView) -> str:
    """Why the member must not be replaced now, or ""."""
    if len(context.view.voter_ids) == 1 and not member.is_learner:
        return "it is the only voter"
    trial = context.observed.trial
    warnings = [claim.warning for claim in context.own_claims if claim.phase == "Pending"]
    is_class_missing = any(map(means_missing_class, [*warnings, trial.obstacle if trial else ""]))
    if is_class_missing and member.id in context.view.healthy_ids:
        return "its successor would get no volume. Correct spec.storage.storageClassName first"
    return ""


def repair(context: Context) -> Decision | None:
    """Remove the first member that must be replaced."""
    operation = context.operation
    if operation is not None and operation.step is Step.REQUESTED:
        member = context.view.by_ordinal.get(operation.ordinal)
        if member is not None and member.id == operation.member_id:
            if why := _why_give_up(context, operation, member):
                return give_up(context, ANNOTATION_REPLACE_MEMBER, operation.ordinal, why)
            return remove_to_replace(context, Fault(ordinal=operation.ordinal, why="requested"), member)
    if context.spec.repair_mode is RepairMode.MANUAL:
        return None
    for fault in faults(context):
        member = context.view.by_ordinal[fault.ordinal]
        # A member that still serves is needed until others have its data. The cluster may have to grow first.
        if fault.still_serves and not can_remove(member.id, context.view.voter_ids, context.view.healthy_ids):
            continue
        if fault.ordinal < context.wanted_members.count:
            return remove_to_replace(context, fault, member)
    return None


def _why_give_up(context: Context, request: Operation, member: MemberView) -> str:
    """Why to drop the request: it has timed out, or it blocks the repair that would let it go ahead."""
    if context.now_s >= request.deadline_s:
        waited_s = request.deadline_s - request.started_s
        return f"timed out: for {waited_s:.0f} s, too few other members were healthy"
    lost = [
        fault.ordinal
        for fault in faults(context)
        if fault.ordinal != request.ordinal and not fault.still_serves
    ]
    if lost and not can_remove(member.id, context.view.voter_ids, context.view.healthy_ids):
        return f"is refused: {context.pod_name(lost[0])} has to be replaced first"
    return ""


def correct_peer_url(context: Context) -> Decision | None:
    """If a member doesn't serve and its peer URL isn't its pod's URL, correct the peer URL.

    A member with a new or lost volume finds itself in the member list only by this URL. A running member that
    has joined, but doesn't answer the operator, keeps its URL: the other members may still reach it there.
    """
    used_urls = {url for member in context.view.by_ordinal.values() for url in member.peer_urls}
    used_urls.update(url for member in context.view.foreign_members for url in member.peer_urls)
    for ordinal, member in context.view.by_ordinal.items():
        peer_url, health = context.peer_url(ordinal), context.view.health(member)
        has_answered = ordinal in context.observed.statuses
        is_known = has_answered or not member.has_started
        is_down = health is Health.UNHEALTHY or (health is Health.UNKNOWN and is_known)
        if is_down and peer_url not in used_urls:
            action = UpdateMember(
                member_id=member.id,
                pod_name=context.pod_name(ordinal),
                before=member.peer_urls,
                peer_url=peer_url,
            )
            return act(
                action, f"correcting the peer URL of {context.pod_name(ordinal)}", reason=Reason.REPAIRING
            )
    return None


def remove_to_replace(
    context: Context, fault: Fault, member: MemberView, *, is_planned: bool = False
) -> Decision:
    view = context.view
    name = context.pod_name(fault.ordinal)
    claim = context.observed.claim(fault.ordinal)
    is_requested = context.operation is not None and context.operation.step is Step.REQUESTED
    keeps_volume = fault.keeps_volume and not shares_node(context, fault.ordinal)
    operation = replace(
        continue_operation(
            context,
            OperationType.REPLACE,
            fault.ordinal,
            # Keep the step REQUESTED until the member is removed: nothing else records the request.
            Step.REQUESTED if is_requested else Step.REMOVE_MEMBER,
            member_id=member.id,
            message=fault.why,
        ),
        discard_claim_uid=claim.uid if claim is not None and not keeps_volume else None,
    )
    if not can_remove(member.id, view.voter_ids, view.healthy_ids):
        return wait(
            f"{name} has to be replaced ({fault.why}), but removing it could break the quorum",
            reason=Reason.REPAIRING,
            operation=operation,
        )
    leader_transfer = move_leader_off(context, fault.ordinal, why="it will be replaced", operation=operation)
    if leader_transfer is not None:
        return leader_transfer
    if draining := drain(context, fault.ordinal, reason=Reason.REPAIRING, operation=operation):
        return draining
    action = RemoveMember(
        member_id=member.id,
        pod_name=name,
        why=fault.why,
        is_wanted=is_requested or is_planned,
    )
    return act(action, f"replacing {name}: {fault.why}", reason=Reason.REPAIRING, operation=operation)


def discard_misplaced_volume(context: Context) -> Decision | None:
    """Discard the next member's empty volume if it may be on another member's node or in its zone.

    `add_replacement` then adds the member on a new volume.
    """
    missing = next((n for n in range(context.spec.replicas) if n not in context.view.by_ordinal), None)
    claim = None if missing is None else context.observed.claim(missing)
    current = context.operation
    if claim is None or not context.volume(claim).is_fresh or not was_placed_too_early(context, claim):
        return None
    if current is not None and (current.type, current.ordinal) == (OperationType.REPLACE, missing):
        return None
    why = "its empty volume may be in the node or zone of another member"
    operation = continue_operation(
        context, OperationType.REPLACE, claim.ordinal, Step.DISCARD_VOLUME, message=why
    )
    return discard_volume(context, claim.ordinal, replace(operation, discard_claim_uid=claim.uid))


def add_replacement(context: Context) -> Decision | None:
    """Where a member was removed, discard its volume, and add a learner in its place."""
    ordinal, workload = learners.next_ordinal(context), context.observed.workload
    has_pod = ordinal is not None and workload is not None and ordinal < workload.replicas
    if ordinal is None or not has_pod or learners.is_unused_ordinal(context, ordinal):
        return None
    operation = continue_operation(context, OperationType.REPLACE, ordinal, Step.DISCARD_VOLUME)
    if not learners.is_replacing(context, ordinal) and (claim := context.observed.claim(ordinal)):
        operation = replace(operation, discard_claim_uid=claim.uid)
    discarding = discard_volume(context, ordinal, operation)
    return discarding or learners.add_learner(context, operation, Reason.REPAIRING)


def move_leader_off(context: Context, ordinal: int, *, why: str, operation: Operation) -> Decision | None:
    """Move leadership from ``ordinal`` to a healthy voter; None if it does not lead."""
    view = context.view
    if view.leader_id is None or view.ordinal(view.leader_id) != ordinal:
        return None
    # Prefer members that stay, so that leadership doesn't have to move again.
    for other, member in sorted(
        view.by_ordinal.items(), key=lambda item: (item[0] >= context.spec.replicas, item[0])
    ):
        if other != ordinal and not member.is_learner and member.id in view.healthy_ids:
            action = MoveLeader(
                from_name=context.pod_name(ordinal),
                target_id=member.id,
                target_name=context.pod_name(other),
                why=why,
            )
            return act(
                action,
                f"moving leadership away from {context.pod_name(ordinal)}",
                operation=replace(operation, step=Step.MOVE_LEADER)
                if operation.step is not Step.REQUESTED
                else operation,
            )
    return wait(f"{context.pod_name(ordinal)} leads and no other voter is healthy", operation=operation)
