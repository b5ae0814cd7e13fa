"""Computes the condition StorageReady: whether all volumes are bound, with the right size and class."""

from collections.abc import Sequence

from kvoperator.cluster.plan.decision import Context, Decision
from kvoperator.cluster.plan.remedies import by_patch, by_request
from kvoperator.model import names
from kvoperator.model.advice import Diagnosis, advise
from kvoperator.model.causes import means_missing_class, means_not_expandable, means_quota_exceeded
from kvoperator.model.conditions import Condition, ConditionStatus, ConditionType, Reason
from kvoperator.model.names import ANNOTATION_REPLACE_MEMBER
from kvoperator.model.observed import Observed, ObservedClaim
from kvoperator.model.quantity import quantity_text
from kvoperator.model.storage import VolumeAction

__all__ = ["storage_ready"]

_READY_REASONS = (Reason.BOUND, Reason.OTHER_STORAGE_CLASS)
_STORAGE_REASONS = frozenset({Reason.FOREIGN_VOLUME, Reason.RETAINED_VOLUME, Reason.VOLUMES_MISSING})


def storage_ready(context: Context, decision: Decision) -> Condition:
    diagnosis = _diagnose(context, decision)
    if diagnosis.reason is Reason.RESIZING and _is_suspended(context):
        # No volume is resized while the cluster is paused or hibernated. The resize deadline starts when this
        # condition becomes False, so report Unknown to keep the deadline from expiring during the pause.
        message = "the volumes will be changed once the cluster is neither paused nor hibernated"
        return context.condition(
            ConditionType.STORAGE_READY, ConditionStatus.UNKNOWN, diagnosis.reason, message
        )
    return context.condition(ConditionType.STORAGE_READY, diagnosis.reason in _READY_REASONS, *diagnosis)


def _is_suspended(context: Context) -> bool:
    return context.spec.is_paused or context.spec.is_hibernated


def _diagnose(context: Context, decision: Decision) -> Diagnosis:
    observed = context.observed
    if decision.reason in _STORAGE_REASONS:
        return decision.diagnosis
    if refusal := _diagnose_missing_pod(context):
        return refusal
    for claim in context.own_claims:
        if claim.is_terminating:
            return Diagnosis(Reason.TERMINATING, f"PVC {claim.name} is being deleted")
        if claim.phase != "Bound":
            message = f"PVC {claim.name} is {claim.phase}" + (claim.warning and f": {claim.warning}")
            unbound = Reason.LOST if claim.phase == "Lost" else Reason.PENDING
            failure = (
                Reason.STORAGE_CLASS_MISSING
                if means_missing_class(claim.warning)
                else Reason.PROVISIONING_FAILED
            )
            reason = failure if claim.warning else unbound
            return Diagnosis(reason, _with_advice(observed, message))
    return _diagnose_sizes(context)


def _diagnose_missing_pod(context: Context) -> Diagnosis | None:
    observed, workload = context.observed, context.observed.workload
    if workload is None or not workload.warning or len(observed.pods) >= workload.replicas:
        return None
    if workload.is_stuck:
        return Diagnosis(Reason.REFUSED, _with_advice(observed, workload.warning))
    is_deleting = any(claim.is_terminating for claim in context.own_claims)
    return None if is_deleting else Diagnosis(Reason.PENDING, _with_advice(observed, workload.warning))


def _diagnose_sizes(context: Context) -> Diagnosis:
    spec, storage, used = context.spec, context.storage, context.used_claims
    if outdated_names := [claim.name for claim in used if claim.ordinal in storage.outdated]:
        return Diagnosis(Reason.RESIZING, f"these PVCs will be replaced: {', '.join(outdated_names)}")
    for claim in used:
        if storage.changes[claim.ordinal].treatment is VolumeAction.GROW:
            return _diagnose_growth(context, claim)
    if storage.lacks_room and context.observed.statuses:
        problem = f"{spec.storage_size} leaves too little room. Delete keys and compact"
        keep = by_patch(context.observed, "Or, to keep the present size", {"storage": {"size": storage.size}})
        return advise(Reason.RESIZE_FAILED, f"the volumes can't shrink: {problem}", keep)
    return _diagnose_settled(context, used)


def _diagnose_settled(context: Context, claims: Sequence[ObservedClaim]) -> Diagnosis:
    """The diagnosis when no resize or replacement is pending.

    The volumes may still differ in class or size, from each other or from the spec. The message lists such
    differences.
    """
    desired_class = context.spec.storage_class
    if desired_class is None and len({claim.storage_class for claim in claims}) > 1:
        classes = ", ".join(f"{claim.name} has {claim.storage_class or 'none'}" for claim in claims)
        advice = "To give all volumes one class, set spec.storage.storageClassName"
        return Diagnosis(Reason.OTHER_STORAGE_CLASS, f"the classes differ: {classes}. {advice}")
    if others := [claim for claim in claims if desired_class not in (None, claim.storage_class)]:
        classes = ", ".join(f"{claim.name} keeps the class {claim.storage_class}" for claim in others)
        advice = "To replace such volumes, remove spec.storage.storageClassName, and set it again"
        return Diagnosis(Reason.OTHER_STORAGE_CLASS, f"{classes}. {advice}")
    message = f"{len(context.own_claims)} volumes are bound"
    sizes = {claim.name: max(claim.granted_bytes, context.spec.storage_bytes) for claim in claims}
    if len(set(sizes.values())) > 1:
        listed = ", ".join(f"{name} has {quantity_text(size)}" for name, size in sizes.items())
        message += f"; their sizes differ: {listed}"
    elif (size_bytes := max(sizes.values(), default=0)) > context.spec.storage_bytes:
        message += f"; each keeps {quantity_text(size_bytes)}"
    return Diagnosis(Reason.BOUND, message)


def _with_advice(observed: Observed, problem: str) -> str:
    """Append a helpful command if the cause is a ResourceQuota or a missing storage class."""
    if "must specify" in problem:
        return (
            f"{problem}. Set these in spec.resources, also in your manifest: kubectl edit kvcluster "
            f"{observed.name} -n {observed.namespace} --field-manager={names.PLUGIN_FIELD_MANAGER}"
        )
    if means_quota_exceeded(problem):
        return f"{problem}. To see or raise the quota: kubectl edit resourcequota -n {observed.namespace}"
    if means_missing_class(problem):
        return f"{problem}. Create the class, or set spec.storage.storageClassName: kubectl get storageclass"
    return problem


def _diagnose_growth(context: Context, claim: ObservedClaim) -> Diagnosis:
    spec, observed = context.spec, context.observed
    size_bytes = context.storage.changes[claim.ordinal].size_bytes
    desired_size = spec.storage_size if size_bytes == spec.storage_bytes else quantity_text(size_bytes)
    if not (problem := _why_stuck(context, claim)):
        detail = claim.warning and f"; the driver tries again after: {claim.warning}"
        return Diagnosis(Reason.RESIZING, f"PVC {claim.name} is growing to {desired_size}{detail}")
    size = quantity_text(claim.granted_bytes)
    remedies = []
    is_unexpandable = means_not_expandable(claim.resize_refusal)
    if is_unexpandable:
        problem += ". After the next edit of spec.storage.size, the operator replaces such volumes"
    # If the size itself was refused, a new volume would be refused too, so suggest no replacement.
    if spec.replicas > 1 and (is_unexpandable or not (claim.resize_refusal or claim.is_growth_infeasible)):
        purpose = f"If its class can make a new volume of {desired_size}, replace the member"
        remedies.append(by_request(observed, purpose, ANNOTATION_REPLACE_MEMBER, claim.ordinal))
    if claim.granted_bytes < spec.storage_bytes:
        patch = {"storage": {"size": size}}
        if (spec.config.quota_bytes or 0) > claim.granted_bytes:
            patch["config"] = {"quota": size}  # a larger quota would make the spec invalid
        remedies.append(by_patch(observed, "To keep the present size", patch))
    problem = f"PVC {claim.name} can't grow from {size} to {desired_size}: {problem}"
    return advise(Reason.RESIZE_FAILED, problem, *remedies)


def _why_stuck(context: Context, claim: ObservedClaim) -> str:
    """Why a volume can't grow. A warning alone proves nothing: drivers retry timeouts and rate limits."""
    deadline_s = context.spec.progress_deadline_s
    if claim.resize_refusal or claim.is_growth_infeasible:
        return claim.resize_refusal or claim.warning or "its driver has given up"
    last = context.observed.status.condition(ConditionType.STORAGE_READY)
    is_running = last is not None and last.status == ConditionStatus.FALSE and not _is_suspended(context)
    if not is_running or context.operation or context.unmet_for_s(ConditionType.STORAGE_READY) < deadline_s:
        return ""
    timeout_message = (
        f"it hasn't grown in {deadline_s:.0f} s. Its driver may lack a resizer, or need a new pod"
    )
    return claim.warning or timeout_message
