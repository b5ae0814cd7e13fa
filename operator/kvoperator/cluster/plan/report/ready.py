"""The condition Ready, whose reason `kubectl get` shows. It is computed here and nowhere else.

Ready prefers a specific cause to a generic symptom. For example, if the symptom is MembersUnhealthy and a pod
has ImagePullFailed, Ready gets the reason ImagePullFailed. If the members show no symptom, the conditions of
features such as storage and backups decide, in the order of `ConditionType`.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from kvnode.status import ReasonCode

from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.access import is_service_closed
from kvoperator.cluster.plan.facts.closure import is_replaced
from kvoperator.cluster.plan.modes.founding import is_founder_unresponsive
from kvoperator.cluster.plan.protection import why_open
from kvoperator.cluster.plan.report.health import ClusterHealth, ConditionState
from kvoperator.cluster.plan.report.restore import failed_restore
from kvoperator.model.advice import Diagnosis
from kvoperator.model.causes import means_missing_class, means_quota_exceeded
from kvoperator.model.conditions import Condition, ConditionStatus, ConditionType, Reason, Trait
from kvoperator.model.observed import ObservedPod
from kvoperator.model.reasons import Severity, severity_of
from kvoperator.model.restore import RESTORE_CONTAINER

__all__ = ["ready_condition"]


_RANKS: Final = {str(kind): rank for rank, kind in enumerate(ConditionType)}
_ISSUERS: Final = (ConditionType.CERTIFICATES_ISSUED, ConditionType.ISSUER_READY)
"""These conditions explain why an unusable certificate hasn't been reissued."""
_GENERIC_REASONS: Final = frozenset(
    {
        Reason.BOOTSTRAPPING,
        Reason.CERTIFICATES,
        Reason.DEADLINE_EXCEEDED,
        Reason.MEMBERS_UNHEALTHY,
        Reason.PODS_NOT_READY,
        Reason.RECONCILING,
        Reason.REPAIRING,
        Reason.RESTORING,
        Reason.ROLLING_OUT,
        Reason.SCALING_OUT,
        Reason.UNREACHABLE,
    }
)
"""Reasons that name a symptom but not its cause."""
_GRACE_S: Final = 10.0
"""How old a pod or an unmet condition must be before Ready names what it waits for.

A new pod normally waits a few seconds for its volume and Secrets.
"""
_PLATFORM_LIMITS: Final = (Reason.SINGLE_NODE, Reason.SHARED_ZONE, Reason.OTHER_STORAGE_CLASS)
"""Weaknesses that the user may be unable to fix, such as having only one Kubernetes node.

They don't count as problems, so Ready stays True. Ready still shows them as its reason, because AllGood would
hide the weakness.
"""


def ready_condition(context: Context, health: ClusterHealth, features: Iterable[Condition]) -> ConditionState:
    """Compute Ready from the members' health and the other conditions, ``features``.

    Each condition's `Trait` flags say how it affects Ready.
    """
    if health.symptom is not None and health.is_explained:
        return False, health.symptom
    ranked = sorted(features, key=lambda feature: _RANKS.get(feature.type, len(_RANKS)))
    unmet = list(filter(_is_unmet, ranked))
    causes = _certificate_causes(context, unmet)
    if health.symptom is None:
        if causes := [*causes, *_closures(context, ranked), *map(_diagnosis_of, unmet)]:
            return False, causes[0]
        if is_service_closed(context.observed):
            return False, Diagnosis(Reason.RECONCILING, "opening the client Service")
        all_good = Diagnosis(Reason.ALL_GOOD, "the cluster is as specified, and serves")
        return True, next(_warnings(context, ranked), all_good)
    if health.symptom.reason not in _GENERIC_REASONS:
        return False, _with_cause(health.symptom, causes)._replace(reason=health.symptom.reason)
    # A failure that may pass must not turn the status red. If it is red anyway, name that failure.
    is_red = health.conditions[ConditionType.DEGRADED][0] is True or _is_problem(health.symptom.reason)
    calm_reason = None if is_red else health.symptom.reason
    diagnosis = _with_cause(health.symptom, causes + _pod_and_lane_causes(context, unmet, calm_reason))
    return False, diagnosis._replace(reason=_reported_reason(health, health.symptom.reason, diagnosis.reason))


def _closures(context: Context, features: Sequence[Condition]) -> Iterator[Diagnosis]:
    """Why other clusters' data keeps the client Service closed."""
    observed, by_type = context.observed, {feature.type: feature for feature in features}
    if (writer := by_type.get(ConditionType.SOLE_WRITER)) and is_replaced(observed):
        yield _diagnosis_of(writer)._replace(reason=Reason.SUPERSEDED)
    archive, backup = map(by_type.get, (ConditionType.ARCHIVE_CONTINUED, ConditionType.BACKUP_READY))
    if archive and archive.reason == Reason.SERVICE_CLOSED:
        is_restored = context.spec.restore is not None
        yield _diagnosis_of(archive)._replace(
            reason=Reason.NEWER_ARCHIVE if is_restored else Reason.PREDECESSOR_ARCHIVE
        )
    elif archive and archive.reason == Reason.PENDING and backup:
        reason = backup.reason if backup.is_problem else Reason.BACKUP_PENDING
        yield Diagnosis(reason, f"{archive.message}: {backup.message}", backup.remedies)


def _reported_reason(health: ClusterHealth, symptom: str, cause: str) -> str:
    """Choose Ready's reason, which is normally the cause.

    Some causes, such as Unschedulable, have the severity "in progress". Unless Degraded is True, reporting
    such a cause would make a stuck cluster look merely busy. In that case, report the symptom if its severity
    marks a problem.
    """
    if health.conditions[ConditionType.DEGRADED][0] is True or _is_problem(cause):
        return cause
    return symptom if _is_problem(symptom) else cause


def _is_problem(reason: str) -> bool:
    return severity_of(reason, Severity.BROKEN).is_problem


def _is_unmet(feature: Condition) -> bool:
    is_required = feature.has(Trait.REQUIRED) or feature.reason == Reason.SERVICE_CLOSED
    return is_required and feature.status == ConditionStatus.FALSE and feature.reason != Reason.PROMOTED


def _diagnosis_of(feature: Condition) -> Diagnosis:
    return Diagnosis(feature.reason, feature.message, feature.remedies)


def _warnings(context: Context, ranked: Sequence[Condition]) -> Iterator[Diagnosis]:
    """The warnings that Ready can show while it is True, most important first.

    Problems come first, and then an open cluster. Within each group, False conditions come before Unknown
    ones, and member placement comes last.
    """
    openness = why_open(context.spec, context.observed)
    for feature in sorted(
        ranked,
        key=lambda condition: (
            not condition.is_problem,
            condition.status != "False" or condition.has(Trait.QUIET),
        ),
    ):
        if openness and not feature.is_problem:
            yield openness
        is_backup_pending = feature.type == ConditionType.BACKUP_READY and feature.reason == Reason.PENDING
        if is_backup_pending and context.spec.backup:
            yield Diagnosis(Reason.BACKUP_PENDING, feature.message)
        elif feature.is_problem or feature.reason in (*_PLATFORM_LIMITS, Reason.REPLACING_AUTHORITY):
            yield _diagnosis_of(feature)


def _certificate_causes(context: Context, unmet: Sequence[Condition]) -> list[Diagnosis]:
    faults = context.observed.certificates.faults if context.observed.certificates else ()
    issuers = [_diagnosis_of(feature) for feature in unmet if faults and feature.type in _ISSUERS]
    return issuers + [Diagnosis(fault.reason, fault.message) for fault in faults]


def _pod_and_lane_causes(
    context: Context, unmet: Sequence[Condition], calm_reason: str | None
) -> list[Diagnosis]:
    """Possible causes from the pods and from the unmet conditions, best explanation first.

    The conditions outrank SecretMissing and Unreachable: a lane may know why a Secret is missing or a
    member doesn't answer. A failure that hasn't lasted gets ``calm_reason``, if there is one.
    """
    pod_causes = [*_object_causes(context, calm_reason), *_member_causes(context, calm_reason)]
    pod_causes.sort(key=lambda cause: not _is_problem(cause.reason))
    vague = (Reason.SECRET_MISSING, Reason.UNREACHABLE, calm_reason)
    definite_causes = [cause for cause in pod_causes if cause.reason not in vague]
    return (
        definite_causes
        + [_diagnosis_of(feature) for feature in unmet if _can_be_cause(context, feature)]
        + pod_causes
    )


def _with_cause(symptom: Diagnosis, causes: Sequence[Diagnosis]) -> Diagnosis:
    if not causes:
        return symptom
    reason, message, remedies = causes[0]
    if message.split(": ", 1)[-1] in symptom.message:
        return symptom._replace(reason=reason)
    return Diagnosis(reason, f"{message}; {symptom.message}", remedies + symptom.remedies)


def _can_be_cause(context: Context, problem: Condition) -> bool:
    """Whether an unmet condition can be a cause: it has lasted, and isn't a normal step or side effect."""
    is_side_effect = problem.type in (ConditionType.READERS_READY, ConditionType.STORAGE_READY)
    is_normal = is_side_effect or problem.reason in (*_GENERIC_REASONS, Reason.PENDING)
    return not is_normal and context.unmet_for_s(problem.type) >= _GRACE_S


def _object_causes(context: Context, calm_reason: str | None) -> Iterator[Diagnosis]:
    observed, workload = context.observed, context.observed.workload
    source = observed.snapshot_source
    if source is not None and source.is_missing:
        yield Diagnosis(Reason.SNAPSHOT_MISSING, source.reason)
    for claim in context.own_claims:
        if claim.phase == "Pending" and claim.warning:
            is_class_missing = means_missing_class(claim.warning)
            yield Diagnosis(
                Reason.STORAGE_CLASS_MISSING if is_class_missing else Reason.PROVISIONING_FAILED,
                claim.warning,
            )
    if workload is not None and workload.warning and len(observed.pods) < workload.replicas:
        refusal = Reason.QUOTA_EXCEEDED if means_quota_exceeded(workload.warning) else Reason.REFUSED
        yield Diagnosis(refusal if workload.is_stuck else calm_reason or refusal, workload.warning)


def _member_causes(context: Context, calm_reason: str | None) -> Iterator[Diagnosis]:
    observed = context.observed
    pods = (pod for pod in observed.pods if not _awaits_its_turn(context, pod))
    for pod in sorted(pods, key=lambda pod: not (pod.is_stuck or pod.is_node_lost)):
        exit_message = pod.last_exit.last_line if pod.last_exit and not pod.is_ready else ""
        if pod.is_node_lost:
            yield Diagnosis(Reason.NODE_LOST, f"{pod.name}: its node is unreachable")
        elif ReasonCode.MEMORY_TOO_SMALL.numbers_in(exit_message) is not None:
            yield Diagnosis(Reason.MEMORY_TOO_SMALL, f"{pod.name}: {exit_message}")
        elif not (pod.is_running or pod.is_terminating) and (cause := _pod_cause(pod, context.now_s)):
            yield _pod_diagnosis(context, pod, cause, calm_reason)
    if context.unmet_for_s(ConditionType.READY) >= _GRACE_S and observed.lacks_secret:
        yield Diagnosis(Reason.SECRET_MISSING, observed.member_problem)
    if is_founder_unresponsive(context):
        yield Diagnosis(Reason.UNREACHABLE, "")


def _pod_diagnosis(context: Context, pod: ObservedPod, cause: Reason, calm_reason: str | None) -> Diagnosis:
    problem = f"{pod.name}: {pod.message}"
    if calm_reason and pod.is_failing and not pod.is_stuck:
        return Diagnosis(calm_reason, problem)
    return (
        failed_restore(context, pod, problem) if cause is Reason.RESTORE_FAILED else Diagnosis(cause, problem)
    )


def _awaits_its_turn(context: Context, pod: ObservedPod) -> bool:
    """Whether the pod fails only because its member has yet to be added."""
    if pod.detached_member not in ("", pod.name):
        return True
    operation, member = context.operation, context.view.by_ordinal.get(pod.ordinal)
    if pod.cause is not Reason.CRASH_LOOP or context.view.membership is None:
        return False
    if member is None or operation is None:
        return member is None
    # The pod's status may be older than the member's start.
    has_crashed_since = pod.last_exit is not None and pod.last_exit.finished_s > operation.started_s
    is_older = member.is_learner and pod.created_s < operation.started_s
    return is_older and not (member.has_started and has_crashed_since)


def _pod_cause(pod: ObservedPod, now_s: float) -> Reason | None:
    """Why a pod doesn't run; None while that is normal."""
    if pod.cause is Reason.INIT_FAILED and pod.container == RESTORE_CONTAINER:
        return Reason.RESTORE_FAILED
    return pod.cause if pod.is_failing or now_s - pod.created_s >= _GRACE_S else None
