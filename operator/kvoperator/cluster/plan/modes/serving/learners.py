"""How a new member joins, in a scale-out or a replacement: it is added as a learner, and then promoted."""

from dataclasses import replace
from typing import Final

from kvoperator.cluster.plan.decision import Context, Decision, act, continue_operation, wait
from kvoperator.cluster.plan.facts.claims import Content
from kvoperator.cluster.plan.facts.faults import fault_of
from kvoperator.cluster.plan.facts.quorum import can_promote, can_remove, has_quorum
from kvoperator.cluster.plan.facts.view import Health
from kvoperator.cluster.plan.steps.budget import is_budget_too_low
from kvoperator.cluster.plan.steps.evidence import foreign_member_problem
from kvoperator.cluster.plan.steps.volumes import discard_volume
from kvoperator.model.actions import AddLearner, DeletePod, PromoteMember, RemoveMember
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import MemberView, ObservedClaim, ObservedPod
from kvoperator.model.status import Operation, OperationType, Step

__all__ = [
    "MAX_PROMOTABLE_LAG",
    "add_learner",
    "is_replacing",
    "is_unused_ordinal",
    "next_ordinal",
    "promote_learner",
    "wait_for_budget",
    "wait_to_add",
]

MAX_PROMOTABLE_LAG: Final = 1000
"""Ask for a learner's promotion once it lags by at most this many log entries. The members then decide."""


def is_replacing(context: Context, ordinal: int) -> bool:
    operation = context.operation
    return operation is not None and operation.type is OperationType.REPLACE and operation.ordinal == ordinal


def is_unused_ordinal(context: Context, ordinal: int) -> bool:
    """Whether no member has run at this ordinal yet: its pod may have been started ahead."""
    claim = context.observed.claim(ordinal)
    if is_replacing(context, ordinal):
        return False
    return claim is None or (context.volume(claim).is_fresh and not claim.is_terminating)


def next_ordinal(context: Context) -> int | None:
    """The lowest ordinal that needs a member."""
    return next((n for n in range(context.wanted_members.count) if n not in context.view.by_ordinal), None)


def wait_to_add(context: Context) -> Decision | None:
    """Hold up the rules that add members while one is unaccounted for, or too few are healthy."""
    if (ordinal := next_ordinal(context)) is None or context.observed.workload is None:
        return None
    problem = foreign_member_problem(context)
    if problem is not None or has_quorum(context.view.voter_ids, context.view.healthy_ids):
        return problem
    message = f"{context.pod_name(ordinal)} can't be added: too few voters are healthy"
    return wait(message, reason=Reason.SCALING_OUT)


def wait_for_budget(context: Context) -> Decision | None:
    """Hold up a scale-out while drains could take the quorum of the larger cluster."""
    # A single member has no protection from drains anyway, so its spare needs none.
    if context.spec.replicas == 1 or not is_budget_too_low(context):
        return None
    message = (
        f"no member is added before minAvailable of PodDisruptionBudget {context.observed.name} is raised"
    )
    return wait(message, reason=Reason.SCALING_OUT)


def add_learner(context: Context, operation: Operation, reason: Reason) -> Decision:
    action = AddLearner(ordinal=operation.ordinal, peer_url=context.peer_url(operation.ordinal))
    message = f"adding {context.pod_name(operation.ordinal)} as a learner"
    return act(action, message, reason=reason, operation=replace(operation, step=Step.ADD_LEARNER))


def promote_learner(context: Context) -> Decision | None:
    """Start the new learner, wait until it has caught up, and promote it; remove it if no node can run it."""
    problem = foreign_member_problem(context)
    if problem is not None and any(member.is_learner for member in context.view.foreign_members):
        return problem
    for ordinal, member in context.view.by_ordinal.items():
        if member.is_learner and ordinal < context.wanted_members.count:
            return _advance_learner(context, ordinal, member)
    return None


def _advance_learner(context: Context, ordinal: int, member: MemberView) -> Decision:
    current = context.operation
    is_replacement = is_replacing(context, ordinal)
    kind = OperationType.REPLACE if is_replacement else OperationType.SCALE_OUT
    reason = Reason.REPAIRING if is_replacement else Reason.SCALING_OUT
    step = Step.CATCH_UP if member.has_started else Step.START_POD
    operation = continue_operation(context, kind, ordinal, step, member_id=member.id)
    pod = context.observed.pod(ordinal)

    is_overdue = current is not None and current.ordinal == ordinal and context.now_s >= operation.deadline_s
    if is_overdue and _is_tied_to_bad_node(context, ordinal):
        # The volume pins the pod to its node, so replace both. A learner that is just slow is never removed.
        return _remove_stuck_learner(context, ordinal, member, operation)

    if not member.has_started:
        operation = _discard_volume_if_unusable(context, operation)
        if discarding := discard_volume(context, ordinal, operation):
            return discarding
        operation = replace(operation, discard_claim_uid=None)
    restart = None if member.has_started else _skip_back_off(pod, operation)
    return replace(restart or _promote(context, ordinal, member), reason=reason, operation=operation)


def _is_tied_to_bad_node(context: Context, ordinal: int) -> bool:
    # A claim that is still unprovisioned (Content.NOTHING) ties the pod to no node.
    pod, claim = context.observed.pod(ordinal), context.observed.claim(ordinal)
    has_volume = claim is None or context.volume(claim).content is not Content.NOTHING
    return pod is not None and (pod.cannot_stop or (pod.waiting_reason == "Unschedulable" and has_volume))


def _discard_volume_if_unusable(context: Context, operation: Operation) -> Operation:
    """If a member that has never run can't use its volume, keep the member and replace only the volume."""
    claim = context.observed.claim(operation.ordinal)
    if claim is None or operation.discard_claim_uid == claim.uid:
        return operation
    if not (why := _why_unusable(context, claim, operation.started_s)):
        return operation
    return replace(operation, step=Step.DISCARD_VOLUME, discard_claim_uid=claim.uid, message=why)


def _why_unusable(context: Context, claim: ObservedClaim, since_s: float) -> str:
    """Why a learner that has never started needs a new volume, or "".

    Container exits before ``since_s`` are ignored: they belong to the previous member.
    """
    pod = context.observed.pod(claim.ordinal)
    if why := context.wanted_members.unusable_volumes.get(claim.ordinal):
        return why
    fault = fault_of(pod)
    operation = context.operation
    if fault is None or fault.keeps_volume or (operation and operation.discard_claim_uid):
        return ""
    return fault.why if pod and pod.last_exit and pod.last_exit.finished_s >= since_s else ""


def _skip_back_off(pod: ObservedPod | None, operation: Operation) -> Decision | None:
    """Recreate a pod that is in CrashLoopBackOff because of the previous member's failures.

    Otherwise the kubelet would wait for minutes before it starts the new member.
    """
    if pod is None or pod.is_running or pod.is_terminating:
        return None
    if pod.waiting_reason != "CrashLoopBackOff" or pod.created_s >= operation.started_s:
        return None
    action = DeletePod(name=pod.name, uid=pod.uid, why="its container has to start again as a new member")
    return act(action, f"recreating pod {pod.name}")


def _promote(context: Context, ordinal: int, member: MemberView) -> Decision:
    view = context.view
    name = context.pod_name(ordinal)
    status = context.observed.statuses.get(ordinal)
    applied = max((other.applied_index for other in context.observed.statuses.values()), default=0)
    has_caught_up = (
        view.health(member) is Health.HEALTHY
        and status is not None
        and applied - status.applied_index <= MAX_PROMOTABLE_LAG
    )
    if not has_caught_up:
        detail = context.observed.obstacle(ordinal) or "catching up"
        return wait(f"learner {name}{context.wanted_members.notes.get(ordinal, '')}: {detail}")
    # The step stays CATCH_UP and keeps its deadline: the members decide whether the learner has caught up.
    if not can_promote(member.id, view.voter_ids, view.healthy_ids):
        return wait(f"{name} has caught up, but too few voters are healthy")
    if not is_replacing(context, ordinal) and (waiting := wait_for_budget(context)):
        return waiting
    promotion = PromoteMember(member_id=member.id, pod_name=name)
    return act(promotion, f"promoting {name} as soon as it has caught up")


def _remove_stuck_learner(
    context: Context, ordinal: int, member: MemberView, operation: Operation
) -> Decision:
    """Remove a learner that no node can run, together with its volume, and start over."""
    view = context.view
    name = context.pod_name(ordinal)
    claim = context.observed.claim(ordinal)
    if not can_remove(member.id, view.voter_ids, view.healthy_ids):
        return wait(
            f"learner {name} is past its deadline", reason=Reason.DEADLINE_EXCEEDED, operation=operation
        )
    replacement = Operation(
        type=OperationType.REPLACE,
        ordinal=ordinal,
        step=Step.REMOVE_MEMBER,
        started_s=int(context.now_s),
        deadline_s=int(context.now_s) + context.spec.progress_deadline_s,
        member_id=member.id,
        discard_claim_uid=claim.uid if claim is not None else None,
        message="no node runs the learner",
    )
    action = RemoveMember(
        member_id=member.id,
        pod_name=name,
        why=f"no node has run this learner for {context.spec.progress_deadline_s:.0f} s",
    )
    return act(
        action, f"learner {name} is past its deadline", reason=Reason.DEADLINE_EXCEEDED, operation=replacement
    )
