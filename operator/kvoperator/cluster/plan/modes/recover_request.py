"""Decides whether a cluster without a quorum may recover from one member, and which member to advise.

A recovery abandons all other members, and marks their claims with the chosen member's name (`forced_member`).
"""

from kvoperator.cluster.plan.decision import START_S, Context, Decision, wait
from kvoperator.cluster.plan.facts.faults import (
    fault_of,
    has_reported_no_data,
    is_damaged,
    pod_of_deleted_claim,
)
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.facts.quorum import quorum_of
from kvoperator.cluster.plan.remedies import by_forcing, by_request
from kvoperator.cluster.plan.steps.request import accept, operation_in_progress, refuse, request_of
from kvoperator.model.advice import Advice, Diagnosis, advise
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.names import ANNOTATION_RECOVER_FROM
from kvoperator.model.observed import ObservedPod
from kvoperator.model.status import Operation, OperationType, Step

__all__ = [
    "explain_lost_quorum",
    "has_lost_volume",
    "how_to_keep_volume",
    "recovery_advice",
    "take_recover_request",
]


def take_recover_request(context: Context) -> Decision | None:
    """Make the annotation's request the current operation, then remove the annotation."""
    request = request_of(context, ANNOTATION_RECOVER_FROM, OperationType.RECOVER)
    if request is None:
        return None
    ordinal = request.ordinal
    recovery = operation_in_progress(context, request)
    if (problem := _why_not_now(context, ordinal, recovery)) or ordinal is None:
        return refuse(context, request, problem)
    last_pod_start_s = max((max(pod.created_s, pod.started_s) for pod in context.observed.pods), default=0.0)
    if recovery is None and min(context.unavailable_s, context.now_s - last_pod_start_s) < START_S:
        # These pods may restore the quorum, and a recovery would lose what only they have stored.
        message = f"{request}: the pods first have {START_S:.0f} s to restore the quorum"
        return wait(message, reason=Reason.RECOVERING)
    if context.observed.status.reason(ConditionType.AVAILABLE) == Reason.WAKING:
        return wait(
            f"{request}: the members are still starting, and may restore the quorum", reason=Reason.RECOVERING
        )
    claim = context.observed.claim(ordinal)
    # A member that answers has its volume, even if somebody has removed the labels.
    is_own = claim in context.own_claims or ordinal in context.observed.statuses
    if claim is None or claim.is_terminating or not is_own:
        return refuse(context, request, "it has no volume")
    if risk := _risk_of_choice(context, ordinal, was_given_up=bool(claim.forced_member)):
        return refuse(context, request, risk)
    return accept(context, request, ordinal, reason=Reason.RECOVERING)


def _why_not_now(context: Context, ordinal: int | None, recovery: Operation | None) -> str:
    observed, known_members = context.observed, context.observed.status.member_ids
    if recovery is not None and not _can_choose_again(context, recovery):
        return f"a recovery from {context.pod_name(recovery.ordinal)} is under way"
    if context.view.membership is not None:
        return "the cluster still has a quorum"
    # The user may also choose a member that the current recovery has abandoned. Its claim normally has
    # `forced_member`. Somebody may have removed that, so any claim older than the recovery counts too.
    recovery_started_s = recovery.started_s if recovery else 0
    abandoned = {
        claim.ordinal
        for claim in context.own_claims
        if claim.forced_member or claim.created_s < recovery_started_s
    }
    if ordinal is None or ordinal not in {*known_members, *abandoned}:
        members = ", ".join(map(context.pod_name, known_members)) or "not known"
        return f"no member has this name; the members are {members}"
    if ready := _ready_quorum(context):
        return f"the quorum is not lost: Kubernetes reports {ready} as ready"
    if is_damaged(observed.pod(ordinal)):
        return "its data is damaged. Choose another member, or restore a backup"
    is_empty = has_reported_no_data(observed.pod(ordinal), context.now_s - context.unavailable_s)
    return "its volume is empty" if is_empty and not observed.statuses else ""


def _risk_of_choice(context: Context, ordinal: int, *, was_given_up: bool) -> str:
    """Why another member that answers may be the better one to recover from; empty if there is none."""
    applied = _applied_indexes(context)
    pod = context.observed.pod(ordinal)
    members_ahead = [n for n, index in applied.items() if index > applied.get(ordinal, -1)]
    if not members_ahead:
        return ""
    advice = [how_to_keep_volume(context, n) for n in members_ahead if _loses_volume(context, n)]
    if ordinal in applied:
        problem = "it could lose writes"
        others = ", ".join(map(context.pod_name, members_ahead))
        advice.append(
            f"To recover from this member anyway, switch off the nodes of {others}, and ask again. Don't do "
            "that if this member runs on one of these nodes"
        )
    elif pod is not None and pod.is_node_lost:
        problem = "its node is unreachable. Start that node, or choose a member that answers"
    elif was_given_up:
        # An abandoned member refuses to start until it is chosen, so it isn't expected to answer.
        return ""
    elif fault := fault_of(pod):
        problem = f"{fault.why}. Choose a member that answers"
    else:
        problem = "it doesn't answer, and may lack writes. Start it, or choose a member that answers"
    return ". ".join([problem, _applied_text(context), *advice])


def _fixed_choice(context: Context) -> int | None:
    """The ordinal that the current recovery has chosen, if it is too late to choose another."""
    operation = context.operation
    if operation and operation.type is OperationType.RECOVER and not _can_choose_again(context, operation):
        return operation.ordinal
    return None


def _best_survivor(context: Context) -> int | None:
    # Pods that were just stopped or scaled down may be on their way back.
    if context.unavailable_s < START_S or _fixed_choice(context) is not None:
        return None
    applied = _applied_indexes(context)
    return max(applied, key=lambda n: (applied[n], not _loses_volume(context, n)), default=None)


def recovery_advice(context: Context) -> Advice | None:
    """The member that a cluster without a quorum should recover from; None if none can be advised."""
    # Hibernation would interrupt a recovery as soon as the pods stop.
    if context.spec.is_hibernated or context.mode is Mode.RESTORING:
        return None
    best = _best_survivor(context)
    if best is None or _loses_volume(context, best) or _ready_quorum(context) or _quorum_can_return(context):
        return None
    applied = {context.pod_name(n): index for n, index in _applied_indexes(context).items()}
    return Advice(recoverFrom=context.pod_name(best), appliedEntries=applied)


def _quorum_can_return(context: Context) -> bool:
    """Whether enough members lack only a pod that starts. Correcting that loses no write."""
    members = context.observed.status.member_ids
    held_up = {n for n in members if _lacks_only_pod(context, n)}
    return bool(held_up) and len(held_up | _leaderless_ordinals(context)) >= quorum_of(len(members))


def _lacks_only_pod(context: Context, ordinal: int) -> bool:
    """Whether Kubernetes names a cause that has nothing to do with the member's node, volume or data."""
    observed = context.observed
    pod, claim = observed.pod(ordinal), observed.claim(ordinal)
    if claim is None or claim.is_terminating or claim.member_id is None or claim.phase != "Bound":
        return False
    if pod is None:
        return bool(observed.obstacle(ordinal))
    if pod.cannot_stop or pod.is_pinned:
        return False
    if pod.follows_eviction and not pod.restarts:
        return True
    if pod.is_running or pod.is_terminating or pod.last_exit:
        return False
    if pod.cause is Reason.UNSCHEDULABLE:
        return pod.lacks_room
    return bool(pod.message) and pod.cause not in (Reason.MOUNT_FAILED, Reason.VOLUME_PENDING)


def explain_lost_quorum(context: Context, reason: Reason, problem: str) -> Diagnosis:
    """Add to a message about a lost quorum what to check, and how to recover."""
    observed = context.observed
    if (chosen := _fixed_choice(context)) is not None:
        return advise(reason, f"{problem}. A recovery from {context.pod_name(chosen)} is under way")
    if (best := _best_survivor(context)) is None:
        return advise(reason, problem)
    if _loses_volume(context, best):
        problem += f". {how_to_keep_volume(context, best)}"
    if len(_leaderless_ordinals(context)) >= max(2, quorum_of(len(observed.status.member_ids))):
        problem += (
            ". Enough members are running, but they can't elect a leader. Check that they reach each other "
            "on port 2380: NetworkPolicies, DNS, peer certificates"
        )
    if recovery_advice(context) is None:
        hint = ". For advice, unset spec.hibernated" if context.spec.is_hibernated else ""
        hint += ". Correct that, and no write is lost" if _quorum_can_return(context) else ""
        return advise(reason, problem + hint)
    purpose = (
        "If the other members are lost for good, make sure that they no longer run (switch off unreachable "
        "nodes), and then"
    )
    remedy = by_request(observed, purpose, ANNOTATION_RECOVER_FROM, best)
    # On a node that works, such a member may come back with all its writes.
    hanging = (
        pod for pod in observed.pods if not pod.is_node_lost and not _loses_volume(context, pod.ordinal)
    )
    return advise(reason, f"{problem}. {_applied_text(context)}", *by_forcing(observed, hanging), remedy)


def _leaderless_ordinals(context: Context) -> set[int]:
    known_members, answers = context.observed.status.member_ids, context.observed.statuses
    return {n for n, status in answers.items() if n in known_members and status.leader_id is None}


def _applied_indexes(context: Context) -> dict[int, int]:
    """The applied index of each member that answers without a leader."""
    return {n: context.observed.statuses[n].applied_index for n in sorted(_leaderless_ordinals(context))}


def _loses_volume(context: Context, ordinal: int) -> bool:
    """Whether the member's volume disappears when its pod stops."""
    claim = context.observed.claim(ordinal)
    return claim is None or claim.is_terminating


def _applied_text(context: Context) -> str:
    applied = (f"{index} on {context.pod_name(n)}" for n, index in _applied_indexes(context).items())
    return f"Applied log entries: {', '.join(applied)}"


def how_to_keep_volume(context: Context, ordinal: int) -> str:
    return (
        f"The PVC of {context.pod_name(ordinal)} was deleted, so its data will disappear with the "
        "pod. To keep the data, set the reclaim policy of its PersistentVolume to Retain"
    )


def _ready_quorum(context: Context) -> str:
    """The names of the ready pods, if they form a quorum that perhaps only the operator can't reach."""
    known_members = context.observed.status.member_ids
    ready = [pod.name for pod in context.observed.pods if pod.ordinal in known_members and _is_ready(pod)]
    return (
        ", ".join(ready)
        if len(ready) >= quorum_of(len(known_members)) and not _needs_unknown_voters(context)
        else ""
    )


def _needs_unknown_voters(context: Context) -> bool:
    """Whether the remaining members seem to lack a leader because of a voter unknown to the operator.

    A voter that somebody adds by hand counts for the quorum even if it never starts. A one-member cluster
    then loses its quorum at once, and a three-member cluster after one failure.
    """
    known_members = context.observed.status.member_ids
    leaderless = _leaderless_ordinals(context)
    ready = {pod.ordinal for pod in context.observed.pods if pod.ordinal in known_members and _is_ready(pod)}
    # If three or more members are known and all answer, the network between them is at fault.
    return bool(leaderless) and ready <= leaderless and len(leaderless) < max(len(known_members), 3)


def _can_choose_again(context: Context, recovery: Operation) -> bool:
    """Whether the chosen member can't serve, so that the user may start the recovery again."""
    if recovery.step is Step.RESTART_POD:
        return len(context.observed.status.member_ids) == 1 and _needs_unknown_voters(context)
    pod = context.observed.pod(recovery.ordinal)
    is_down = pod is None or pod.cannot_stop or not pod.is_running
    if recovery.step in (Step.START_POD, Step.DISCARD_VOLUME):
        return is_down or _needs_unknown_voters(context) or has_lost_volume(context, recovery)
    is_waiting = pod_of_deleted_claim(context.observed, context.view) is not None
    return (is_down and is_waiting) or has_lost_volume(context, recovery)


def has_lost_volume(context: Context, recovery: Operation) -> bool:
    """Whether the chosen member's claim was deleted or recreated since the recovery began."""
    claim = context.observed.claim(recovery.ordinal)
    return claim is None or claim.is_terminating or claim.created_s > recovery.started_s


def _is_ready(pod: ObservedPod) -> bool:
    return pod.is_ready and not (pod.is_node_lost or pod.is_terminating)
