"""The conditions about the members and the mode: Available, Degraded, Progressing, Paused and Hibernated."""

import textwrap
from collections.abc import Iterator, Mapping
from math import inf
from typing import NamedTuple

from kvoperator.cluster.plan.decision import START_S, Context, Decision
from kvoperator.cluster.plan.facts.access import is_service_closed
from kvoperator.cluster.plan.facts.beginning import is_restoring
from kvoperator.cluster.plan.facts.closure import awaits_archives, is_replaced
from kvoperator.cluster.plan.facts.mode import Mode, pod_to_keep
from kvoperator.cluster.plan.facts.network import network_hint, network_remedies
from kvoperator.cluster.plan.facts.quorum import quorum_of
from kvoperator.cluster.plan.facts.view import Health
from kvoperator.cluster.plan.modes.founding import is_founder_unresponsive
from kvoperator.cluster.plan.modes.hibernated import HIBERNATION_REASONS
from kvoperator.cluster.plan.modes.recover_request import explain_lost_quorum
from kvoperator.cluster.plan.modes.serving.repair import faults
from kvoperator.cluster.plan.modes.serving.sick_members import must_keep_pod
from kvoperator.cluster.plan.remedies import by_deleting, by_patch, by_request
from kvoperator.cluster.plan.report.restarts import with_restart_cause
from kvoperator.cluster.plan.report.restore import restore_diagnosis
from kvoperator.cluster.plan.steps.sickness import ailment_of
from kvoperator.cluster.plan.steps.skips import skipped_commands
from kvoperator.model.advice import Diagnosis, Remedy, advise
from kvoperator.model.conditions import ConditionStatus, ConditionType, Reason
from kvoperator.model.names import ANNOTATION_REPLACE_MEMBER
from kvoperator.model.observed import NO_POD, ChildKind, Observed, ObservedPod
from kvoperator.model.reasons import Severity
from kvoperator.model.spec import RepairMode
from kvoperator.model.status import Operation, OperationType

__all__ = ["ClusterHealth", "ConditionState", "health_of"]


ConditionState = tuple[ConditionStatus | bool, Diagnosis]
"""The status of a condition, and why."""
# Leaves room in a message for the advice that follows the causes.
_MAX_CAUSES_LENGTH = 512
_PLANNED_STOPS = (*HIBERNATION_REASONS, Reason.RESTORING, Reason.RESTORE_FAILED, Reason.WAKING)
"""After these reasons, the members start again together."""


class ClusterHealth(NamedTuple):
    conditions: Mapping[ConditionType, ConditionState]
    symptom: Diagnosis | None
    """The first thing that keeps the members from serving as specified."""
    is_explained: bool
    """The symptom already names its cause."""


def health_of(
    context: Context, decision: Decision, operation: Operation | None, refusal: str
) -> ClusterHealth:
    overdue_operation = operation if operation is not None and _is_overdue(context, operation) else None
    available = _available(context, decision)
    degraded = _degraded(context, decision, overdue_operation)
    progressing = _progressing(context, decision, overdue_operation)
    if known_cause := _planned_stop(context, decision, is_available=available[0] is True):
        # The members are missing on purpose, so don't report QuorumLost, whose advice is a recovery.
        degraded = known_cause.reason is Reason.RESTORE_FAILED, known_cause
        if context.mode is not Mode.RESTORING:
            available = (False, known_cause)
            progressing = (known_cause.reason is not Reason.HIBERNATED, known_cause)
        elif context.view.membership is None:
            available = False, known_cause
    if refusal:
        if context.observed.workload is None and context.observed.pods:
            refusal += (
                ". Without the StatefulSet, no pod comes back. If a change to the spec caused this, revert it"
            )
        known_cause = Diagnosis(Reason.REFUSED, refusal)
        degraded = True, known_cause
    symptom = known_cause or _symptom(context, decision, available, degraded)
    if available[0] is True and is_service_closed(context.observed):
        available = False, _why_closed(context.observed)
    conditions = {
        ConditionType.AVAILABLE: available,
        ConditionType.DEGRADED: degraded,
        ConditionType.PROGRESSING: progressing,
        **dict(_paused_and_hibernated(context, decision)),
    }
    return ClusterHealth(conditions, symptom, is_explained=known_cause is not None)


def _why_closed(observed: Observed) -> Diagnosis:
    if is_replaced(observed):
        return Diagnosis(Reason.SUPERSEDED, "the Service is closed: another cluster has replaced this one")
    if awaits_archives(observed):
        return Diagnosis(Reason.BACKUP_PENDING, "the Service opens once no earlier archive is in question")
    return Diagnosis(Reason.WAKING, "the Service opens once the users are checked")


def _is_overdue(context: Context, operation: Operation) -> bool:
    """A step may wait for a node, a volume and an image in turn. While it advances, it gets more time."""
    pod = context.observed.pod(operation.ordinal)
    is_advancing = pod is not None and not pod.is_ready and context.is_on_its_way(operation.ordinal)
    return context.now_s >= operation.deadline_s + is_advancing * context.spec.progress_deadline_s


def _symptom(
    context: Context, decision: Decision, available: ConditionState, degraded: ConditionState
) -> Diagnosis | None:
    is_recovery_stuck = context.mode is Mode.RECOVERING and decision.remedies
    is_survey_stuck = context.mode is Mode.FOUNDING and decision.reason.severity.is_problem
    if decision.reason.severity is Severity.NEEDS_PERSON or is_recovery_stuck or is_survey_stuck:
        return decision.diagnosis  # only this message says what to do
    if available[0] is not True:
        return available[1]
    if degraded[0] is not False:
        return degraded[1]
    if decision.reason is not Reason.RECONCILED:
        return decision.diagnosis
    ready = {pod.ordinal for pod in context.observed.pods if pod.is_ready}
    unready = ", ".join(context.pod_name(n) for n in context.view.by_ordinal if n not in ready)
    return Diagnosis(Reason.PODS_NOT_READY, f"not ready: {unready}") if unready else None


def _planned_stop(context: Context, decision: Decision, *, is_available: bool) -> Diagnosis | None:
    status = context.observed.status
    if context.mode is Mode.RESTORING and decision.reason is Reason.RESTORING:
        return restore_diagnosis(context, decision)
    if decision.reason in HIBERNATION_REASONS:
        return decision.diagnosis
    awaits_service = context.view.membership and ChildKind.CLIENT_SERVICE not in context.observed.children
    if is_available or awaits_service or context.spec.is_paused or status.cluster_id is None:
        return None
    return _planned_start(context, decision)


def _starts_together(context: Context) -> bool:
    observed = context.observed
    last_reason = observed.status.reason(ConditionType.AVAILABLE)
    # Members on adopted volumes have their cluster ID before they run.
    is_first_start = observed.workload is not None and context.now_s - observed.workload.created_s < START_S
    return last_reason in _PLANNED_STOPS or (is_first_start and last_reason == Reason.BOOTSTRAPPING)


def _planned_start(context: Context, decision: Decision) -> Diagnosis | None:
    """Explain an expected loss of the quorum: after a planned stop, or while a sole member restarts."""
    observed = context.observed
    ordinals = list(observed.status.member_ids)
    starting = {ordinal for ordinal in ordinals if _is_starting(context, ordinal)}
    obstacle = next(filter(None, map(observed.obstacle, ordinals)), "")
    if _starts_together(context):
        # The first member may have run for minutes when the second gets its node.
        running = {pod.ordinal for pod in observed.pods if pod.is_running and not pod.cannot_stop}
        may_form_quorum = len(starting | running.intersection(ordinals)) >= quorum_of(len(ordinals))
        if _waking_for_s(context) < START_S or (starting and may_form_quorum):
            return Diagnosis(Reason.WAKING, "the members are starting" + (obstacle and f": {obstacle}"))
    elif len(ordinals) == len(starting) == 1 and decision.reason.severity is not Severity.NEEDS_PERSON:
        if context.mode is Mode.RECOVERING:
            return decision.diagnosis
        message = f"{context.pod_name(ordinals[0])} restarts, and is the only member"
        return Diagnosis(Reason.ROLLING_OUT, message + (obstacle and f": {obstacle}"))
    return None


def _paused_and_hibernated(
    context: Context, decision: Decision
) -> Iterator[tuple[ConditionType, ConditionState]]:
    paused = True, Diagnosis(Reason.REQUESTED, "spec.paused is set: the operator changes nothing")
    yield (
        ConditionType.PAUSED,
        paused if context.spec.is_paused else (False, Diagnosis(Reason.NOT_REQUESTED, "")),
    )
    if decision.reason is Reason.HIBERNATED:
        yield ConditionType.HIBERNATED, (True, decision.diagnosis)
    elif context.spec.is_hibernated:
        name = pod_to_keep(context.observed, context.view)
        why = name and f"the PVC of {name} was deleted, so its data would be lost with the pod"
        yield ConditionType.HIBERNATED, (False, Diagnosis(Reason.HIBERNATING, why or decision.message))


def _available(context: Context, decision: Decision) -> ConditionState:
    """Whether the cluster can accept writes; Unknown if the operator can't tell."""
    observed, view = context.observed, context.view
    if view.foreign_cluster_id is not None:
        message = f"cluster {view.foreign_cluster_id:x} answers instead of this one"
        return ConditionStatus.UNKNOWN, Diagnosis(Reason.CLUSTER_ID_MISMATCH, message)
    if context.mode is Mode.RECOVERING and observed.status.cluster_id is None and view.membership is None:
        return False, Diagnosis(Reason.QUORUM_LOST, decision.message, decision.remedies)
    has_service = ChildKind.CLIENT_SERVICE in observed.children
    # The cluster is bootstrapping until it has an ID and a client Service. But if it loses its quorum before
    # the Service exists, report the lost quorum. The Service may be waiting for authentication to be enabled,
    # which needs a quorum, so the status would otherwise say Bootstrapping forever.
    if observed.status.cluster_id is None or (not has_service and view.membership is not None):
        return False, _while_created(context, decision)
    if view.membership is not None:
        healthy = len(view.healthy_ids.intersection(view.voter_ids))
        return True, Diagnosis(
            Reason.QUORUM_HEALTHY, f"{healthy} of {len(view.voter_ids)} voters are healthy"
        )
    if context.mode is Mode.SERVING and decision.reason is Reason.VOLUMES_MISSING:
        return False, decision.diagnosis
    return _availability_without_quorum(context)


def _while_created(context: Context, decision: Decision) -> Diagnosis:
    observed = context.observed
    # A new pod's name needs some seconds to appear in DNS.
    is_early = observed.unresolved and not is_founder_unresponsive(context)
    hint = "" if is_early else network_hint(context.spec, observed)
    message = f"the cluster is being created: {decision.message}{hint}"
    reason = Reason.RESTORING if is_restoring(context.spec, observed) else Reason.BOOTSTRAPPING
    if is_founder_unresponsive(context) and not decision.remedies:
        return advise(reason, message, *network_remedies(context.spec, observed))
    return Diagnosis(reason, message, decision.remedies)


def _availability_without_quorum(context: Context) -> ConditionState:
    observed, member_ids = context.observed, context.observed.status.member_ids
    running = sum(
        pod.is_running and not pod.cannot_stop for pod in observed.pods if pod.ordinal in member_ids
    )
    count = f"{running} of {len(member_ids)} members run"
    needed = quorum_of(len(member_ids))
    causes = _why_stopped(context)
    if member_ids and running < needed:
        return False, explain_lost_quorum(
            context, Reason.QUORUM_LOST, f"{count}; {needed} are needed{causes}"
        )
    problem = f"{count}, but no quorum of them answers{causes}"
    hint = network_hint(context.spec, observed)
    if (network_fixes := network_remedies(context.spec, observed)) or observed.member_problem:
        problem += observed.member_problem and f": {observed.member_problem}"
        return ConditionStatus.UNKNOWN, advise(Reason.UNREACHABLE, problem + hint, *network_fixes)
    return ConditionStatus.UNKNOWN, explain_lost_quorum(context, Reason.UNREACHABLE, problem + hint)


def _why_stopped(context: Context) -> str:
    """Why members don't run or can't serve. Lost nodes come first, because a long message is truncated."""
    observed = context.observed
    lost = []
    others = []
    for ordinal in observed.status.member_ids:
        pod = observed.pod(ordinal)
        name = context.pod_name(ordinal)
        if pod is not None and pod.is_node_lost:
            lost.append(f"; the node of {name} is unreachable")
        elif obstacle := observed.obstacle(ordinal):
            others.append(f"; {name}: {obstacle.rstrip('.')}")
    return textwrap.shorten("".join(lost + others), _MAX_CAUSES_LENGTH, placeholder=" ...")


def _progressing(context: Context, decision: Decision, overdue: Operation | None) -> ConditionState:
    if decision.reason in (Reason.RECONCILED, Reason.PAUSED):
        return False, decision.diagnosis
    if overdue is not None:
        name = context.pod_name(overdue.ordinal)
        message = f"{overdue.type} of {name}, step {overdue.step}: {decision.message}"
        return False, Diagnosis(Reason.DEADLINE_EXCEEDED, message)
    return not decision.reason.severity.is_problem, decision.diagnosis


def _degraded(context: Context, decision: Decision, overdue_operation: Operation | None) -> ConditionState:
    if decision.reason.severity is Severity.NEEDS_PERSON:
        return True, decision.diagnosis
    overdue = overdue_operation and decision.diagnosis._replace(reason=Reason.DEADLINE_EXCEEDED)
    if (
        diagnosis := _refused_writes(context)
        or _lost_data(context)
        or overdue
        or (None if decision.reason is Reason.DETACHING else _failed_voters(context))
        or _skipped_commands(context)
    ):
        return True, diagnosis
    if context.view.membership is None and context.observed.status.cluster_id is not None:
        return ConditionStatus.UNKNOWN, Diagnosis(Reason.UNREACHABLE, "no quorum of members answers")
    if _was_waking(context) and not context.view.healthy_ids.issuperset(context.view.voter_ids):
        return False, Diagnosis(Reason.WAKING, "a voter is still starting")
    return False, Diagnosis(Reason.ALL_HEALTHY, "no voter has failed")


def _refused_writes(context: Context) -> Diagnosis | None:
    observed = context.observed
    if observed.is_switched:
        message = (
            "writes are refused, because a standby has taken over or is doing so. Reads get old data. "
            "`kvctl migrate status` names the standby"
        )
        return Diagnosis(Reason.SWITCHED, message)
    if any(status.is_out_of_space for status in observed.statuses.values()):
        return _out_of_space(context)
    return None


def _out_of_space(context: Context) -> Diagnosis:
    observed = context.observed
    quota_bytes = context.storage.quota_bytes or context.spec.config.quota_bytes or 0
    full = sorted(n for n, status in observed.statuses.items() if status.has_raised_nospace)
    pods = ", ".join(map(context.pod_name, full))
    # Data that is far below the quota hasn't filled the disk, so deleting keys would free next to nothing.
    if not full or any(observed.statuses[n].data_bytes > quota_bytes / 4 for n in full):
        message = (
            f"writes are refused: the quota or disk of {pods or 'a member'} is used up. Delete keys and "
            "compact, or raise config.quota and storage.size. Once there is room, writes are accepted again"
        )
        return Diagnosis(Reason.OUT_OF_SPACE, message)
    problem = (
        f"writes are refused: the disk of {pods} is full, although the data is far below the quota. Free "
        "space on that disk, or raise storage.size"
    )
    if len(full) * 2 >= len(context.view.voter_ids):
        return Diagnosis(Reason.OUT_OF_SPACE, problem)
    remedy = by_request(observed, "Or, to give it a new volume", ANNOTATION_REPLACE_MEMBER, full[0])
    return advise(Reason.OUT_OF_SPACE, problem, remedy)


def _skipped_commands(context: Context) -> Diagnosis | None:
    problem = skipped_commands(context)
    return Diagnosis(Reason.COMMAND_SKIPPED, problem) if problem else None


def _lost_data(context: Context) -> Diagnosis | None:
    if not (lost := sorted(faults(context), key=lambda fault: fault.still_serves)):
        return None
    observed = context.observed
    problem = "; ".join(f"{context.pod_name(fault.ordinal)}: {fault.why}" for fault in lost)
    if context.spec.replicas == 1 and lost[0].still_serves:
        return advise(Reason.DATA_LOST, problem, by_patch(observed, "To save the data", {"replicas": 3}))
    if context.spec.repair_mode is RepairMode.MANUAL:
        remedy = by_request(observed, "To replace it", ANNOTATION_REPLACE_MEMBER, lost[0].ordinal)
        return advise(Reason.DATA_LOST, problem, remedy)
    return advise(Reason.DATA_LOST, problem)


def _failed_voters(context: Context) -> Diagnosis | None:
    observed = context.observed
    view = context.view
    problems = []
    remedies = []
    for ordinal, member in view.by_ordinal.items():
        if member.is_learner or member.id in view.healthy_ids or _is_starting(context, ordinal):
            continue
        why = observed.obstacle(ordinal) or ("" if observed.pod(ordinal) else NO_POD)
        why = why or ("its DNS name doesn't resolve" if ordinal in observed.unresolved else "")
        why = with_restart_cause(context, ordinal, why)
        ailment = ailment_of(context, ordinal)
        health, why = (Health.UNHEALTHY, ailment.why) if ailment else (view.health(member), why)
        problems.append(f"{context.pod_name(ordinal)} is {health}" + (why and f": {why}"))
        if ordinal in observed.foreign_ids:
            problems.append(f"cluster {observed.foreign_ids[ordinal]:x} answers at its address")
        remedies += _voter_remedies(context, ordinal)
    return advise(Reason.MEMBERS_UNHEALTHY, "; ".join(problems), *remedies) if problems else None


def _voter_remedies(context: Context, ordinal: int) -> list[Remedy]:
    observed = context.observed
    pod, ailment = observed.pod(ordinal), ailment_of(context, ordinal)
    remedies = []
    # A silent member's node may be dead. Its deleted pod would then stay, and no new one would start.
    has_answered = ordinal in observed.ailments
    if ailment and has_answered and not ailment.is_catching_up and pod and not must_keep_pod(context, pod):
        remedies.append(by_deleting(observed, "To give it a new pod and network now", f"pod {pod.name}"))
    if pod is None:
        return remedies
    purpose = ""
    if pod.is_node_lost or pod.is_pinned:
        purpose = "If its node is gone for good, replace the member"
    elif pod.cannot_stop or (ailment and ailment.is_disk_stalled) or _cannot_mount(pod):
        purpose = "Check its storage. If that doesn't recover, replace the member"
    elif _crashes_alone(context, pod):
        again = "If its volume has failed or become read-only, mount it again"
        remedies.append(by_deleting(observed, again, f"pod {pod.name}"))
        purpose = "If the volume still fails, replace the member"
    return (
        [*remedies, by_request(observed, purpose, ANNOTATION_REPLACE_MEMBER, ordinal)]
        if purpose
        else remedies
    )


def _cannot_mount(pod: ObservedPod) -> bool:
    return pod.is_stuck and pod.cause is Reason.MOUNT_FAILED


def _crashes_alone(context: Context, pod: ObservedPod) -> bool:
    """Whether the member keeps exiting with settings that work for the others."""
    has_twin = any(other.is_ready and other.spec_hash == pod.spec_hash for other in context.observed.pods)
    return pod.is_stuck and pod.cause is Reason.CRASH_LOOP and has_twin and not must_keep_pod(context, pod)


def _was_waking(context: Context) -> bool:
    status = context.observed.status
    # An invalid spec replaces the reason of Degraded, and keeps that of Available.
    is_asleep = status.reason(ConditionType.AVAILABLE) in HIBERNATION_REASONS
    return is_asleep or status.reason(ConditionType.DEGRADED) in _PLANNED_STOPS


def _waking_for_s(context: Context) -> float:
    """For how long the cluster has been unavailable, not counting a restore or the wait for its volumes."""
    restore, workload = context.observed.last_restore, context.observed.workload
    since_s = max(restore.since_s if restore else -inf, workload.created_s if workload else -inf)
    return min(context.unavailable_s, context.now_s - since_s)


def _is_starting(context: Context, ordinal: int) -> bool:
    """Whether the operator has just restarted, promoted or woken this member, and nothing has gone wrong."""
    operation = context.operation
    pod = context.observed.pod(ordinal)
    is_restarted = (
        operation is not None
        and operation.type in (OperationType.ROLLOUT, OperationType.SCALE_OUT, OperationType.RECOVER)
        and operation.ordinal == ordinal
        and not _is_overdue(context, operation)
    )
    # While the cluster wakes, a pod that stops or is missing for long was deleted by somebody else.
    # `unavailable_s` is 0 while the cluster is available.
    is_woken = _was_waking(context) and (
        context.unavailable_s > 0 and _waking_for_s(context) < START_S
        if pod is None
        else not pod.is_terminating
    )
    return (is_restarted or is_woken) and context.is_on_its_way(ordinal)
