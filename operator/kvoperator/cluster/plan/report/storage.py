"""The condition StorageReady."""

from collections.abc import Sequence

from kvoperator.cluster.plan.decision import Context, Decision
from kvoperator.cluster.plan.remedies import by_patch
from kvoperator.model.advice import Verdict, advise
from kvoperator.model.causes import is_about_missing_class, is_about_quota
from kvoperator.model.conditions import Condition, ConditionType, Reason
from kvoperator.model.observed import Observed, ObservedClaim
from kvoperator.model.quantity import quantity_text

__all__ = ["storage_ready"]

_READY = (Reason.BOUND, Reason.OTHER_STORAGE_CLASS)
_STORAGE_REASONS = frozenset({Reason.FOREIGN_VOLUME, Reason.RETAINED_VOLUME, Reason.VOLUMES_MISSING})


def storage_ready(context: Context, decision: Decision) -> Condition:
    verdict = _judge(context, decision)
    return context.condition(ConditionType.STORAGE_READY, verdict.reason in _READY, *verdict)


def _judge(context: Context, decision: Decision) -> Verdict:
    observed, workload = context.observed, context.observed.workload
    if decision.reason in _STORAGE_REASONS:
        return decision.verdict
    if workload is not None and workload.warning and len(observed.pods) < workload.replicas:
        return Verdict(Reason.REFUSED, _with_advice(observed, workload.warning))
    for claim in context.own_claims:
        if claim.is_terminating:
            return Verdict(Reason.TERMINATING, f"volume claim {claim.name} is being deleted")
        if claim.phase != "Bound":
            message = f"volume claim {claim.name} is {claim.phase}" + (claim.warning and f": {claim.warning}")
            unbound = Reason.LOST if claim.phase == "Lost" else Reason.PENDING
            failure = (
                Reason.STORAGE_CLASS_MISSING
                if is_about_missing_class(claim.warning)
                else Reason.PROVISIONING_FAILED
            )
            reason = failure if claim.warning else unbound
            return Verdict(reason, _with_advice(observed, message))
    return _sizes(context)


def _sizes(context: Context) -> Verdict:
    spec, storage, used = context.spec, context.storage, context.used_claims
    if left := [claim.name for claim in used if claim.ordinal in storage.outdated]:
        return Verdict(Reason.RESIZING, f"these volume claims will be replaced: {', '.join(left)}")
    for claim in used:
        if (claim.capacity_bytes or claim.requested_bytes) < spec.storage_bytes:
            return _growing(context, claim)
    if storage.lacks_room and context.observed.statuses:
        problem = f"{spec.storage_size} leaves too little room. Delete keys and compact"
        keep = by_patch(context.observed, "Or, to keep the present size", {"storage": {"size": storage.size}})
        return advise(Reason.RESIZE_FAILED, f"the volumes can't shrink: {problem}", keep)
    return _as_they_are(context, used)


def _as_they_are(context: Context, claims: Sequence[ObservedClaim]) -> Verdict:
    """Say how the volumes differ from the spec, although no edit is left to carry out."""
    message = f"{len(context.own_claims)} volumes are bound"
    for claim in claims:
        if context.spec.storage_class not in (None, claim.storage_class):
            advice = "To replace such volumes, remove spec.storage.storageClassName, and set it again"
            return Verdict(
                Reason.OTHER_STORAGE_CLASS, f"{claim.name} keeps the class {claim.storage_class}. {advice}"
            )
    larger = (claim for claim in claims if claim.requested_bytes > context.spec.storage_bytes)
    if kept := next(larger, None):
        message += f"; {kept.name} keeps {quantity_text(kept.capacity_bytes)}"
    return Verdict(Reason.BOUND, message)


def _with_advice(observed: Observed, problem: str) -> str:
    """Add the command that helps with the two usual causes."""
    if "must specify" in problem:
        return (
            f"{problem}. Set these in spec.resources: kubectl edit kvcluster {observed.name} "
            f"-n {observed.namespace}"
        )
    if is_about_quota(problem):
        return f"{problem}. To see or raise the quota: kubectl edit resourcequota -n {observed.namespace}"
    if is_about_missing_class(problem):
        return f"{problem}. Create the class, or set spec.storage.storageClassName: kubectl get storageclass"
    return problem


def _growing(context: Context, claim: ObservedClaim) -> Verdict:
    problem, deadline_s = claim.resize_refusal or claim.warning, context.spec.progress_deadline_s
    if not problem and context.untrue_s(ConditionType.STORAGE_READY) >= deadline_s and not context.operation:
        problem = f"it hasn't grown in {deadline_s:.0f} s. Some drivers need a restart of the pod"
    if not problem:
        return Verdict(
            Reason.RESIZING, f"volume claim {claim.name} is growing to {context.spec.storage_size}"
        )
    size_bytes = claim.capacity_bytes or claim.requested_bytes
    size = quantity_text(size_bytes)
    patch = {"storage": {"size": size}}
    if (context.spec.config.quota_bytes or 0) > size_bytes:
        patch["config"] = {"quota": size}  # a larger one would make the spec invalid
    problem = f"volume claim {claim.name} can't grow from {size} to {context.spec.storage_size}: {problem}"
    if claim.resize_refusal and "edit" not in context.storage.section:
        problem += ". After the next edit of spec.storage, the operator replaces such volumes"
    return advise(
        Reason.RESIZE_FAILED, problem, by_patch(context.observed, "To keep the present size", patch)
    )
