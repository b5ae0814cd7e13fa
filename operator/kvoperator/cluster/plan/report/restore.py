"""`status.restore`, and the conditions while a restore in place has stopped the members.

A restore in place replaces the data of an existing cluster. In its Swapping phase, member 0 starts on the
restored data, and the other volumes keep the old data until member 0 serves. `modes.restoring` describes all
phases.
"""

from collections.abc import Mapping
from typing import Any, Final

from kvoperator.cluster.plan.decision import Context, Decision
from kvoperator.cluster.plan.modes.restore_request import new_request, refusal
from kvoperator.cluster.plan.remedies import (
    by_deleting,
    by_recreating,
    by_renewing_identity,
    by_surveying_again,
)
from kvoperator.cluster.plan.wanted_workload import restore_source
from kvoperator.manifests.metadata import short_hash
from kvoperator.model.advice import Diagnosis, Outcome, advise
from kvoperator.model.conditions import MAX_MESSAGE_LENGTH, Reason
from kvoperator.model.messages import shortened
from kvoperator.model.names import ANNOTATION_RESTORE
from kvoperator.model.observed import Observed, ObservedPod, hex_id
from kvoperator.model.restore import BEGINS_EMPTY, Failure, Phase, Progress

__all__ = ["failed_restore", "restore_diagnosis", "restore_section", "why_empty"]

_RESULT_FIELDS: Final = (
    "archive",
    "archiveEnd",
    "time",
    "revision",
    "savedArchive",
    "savedRevision",
    "error",
    "code",
)


def restore_diagnosis(context: Context, decision: Decision) -> Diagnosis:
    observed, progress = context.observed, context.observed.active_restore
    if progress is None or progress.phase is not Phase.SWAPPING or not _is_stuck(context, progress):
        return _diagnose_preparation(context, decision)
    # Member 0 is stuck in the Swapping phase. It may already have accepted writes on the restored data, or
    # may still be running, so the operator can't safely roll back. Suggest a command, and let the user
    # decide.
    old_claims = [claim for claim in observed.claims[1:] if claim.member_id and not claim.is_terminating]
    name = context.pod_name(0)
    claim = observed.claims[0].name
    has_answered = hex_id(observed.status.cluster_id or 0) == progress.new_id
    if not progress.request:
        way_out, outcome = "restore onto a new volume", Outcome.RESTORES_BACKUP
    elif len(old_claims) >= max(context.spec.replicas - 1, 2) and not has_answered:
        way_out, outcome = "roll back to the data on the other volumes", Outcome.MAY_LOSE_WRITES
    else:
        message = f"{decision.message}. If {name} can't come back, restore a new cluster from the archive"
        return Diagnosis(Reason.RESTORE_FAILED, message, decision.remedies)
    purpose = f"If {name} can't come back, and runs nowhere, {way_out}"
    remedy = by_deleting(observed, purpose, f"pvc/{claim} pod/{name} --force", outcome)
    return Diagnosis(Reason.RESTORE_FAILED, f"{decision.message}. {remedy}", (*decision.remedies, remedy))


def _diagnose_preparation(context: Context, decision: Decision) -> Diagnosis:
    observed = context.observed
    stuck = [pod for pod in observed.pods if pod.restore.step and pod.is_stuck and not pod.is_terminating]
    if failed := next((pod for pod in stuck if pod.is_failing), None):
        return failed_restore(context, failed, decision.message)
    if any(pod.is_pinned and pod.restore.step == Phase.STOPPING for pod in stuck):
        purpose = "If its node is gone for good, and the volumes have no data that you need"
        remedy = by_recreating(observed, purpose, Outcome.RESTORES_BACKUP)
        return advise(Reason.RESTORE_FAILED, decision.message, remedy)
    return decision.diagnosis


def failed_restore(context: Context, pod: ObservedPod, problem: str) -> Diagnosis:
    """The diagnosis for a pod that keeps failing to restore."""
    observed, spec = context.observed, context.spec
    source = restore_source(spec, observed)[0] if observed.active_restore is None else None
    place = source or (spec.backup.target if spec.backup else None)
    remedies = by_renewing_identity(observed, place, pod.name) if "error" in pod.restore.result else []
    if pod.restore.result.get("code") == Failure.STILL_WRITTEN:
        remedies = [by_surveying_again(observed)]
    return advise(Reason.RESTORE_FAILED, problem, *remedies)


def _is_stuck(context: Context, progress: Progress) -> bool:
    pod = context.observed.pod(0)
    claim = context.observed.claims[0]
    is_broken = pod is not None and (pod.is_node_lost or pod.is_stuck)
    is_late = context.now_s - progress.since_s > context.spec.progress_deadline_s
    is_stalled = is_late and not context.is_on_its_way(0)
    return context.view.membership is None and (is_broken or is_stalled or claim.is_terminating)


def restore_section(context: Context) -> Mapping[str, Any]:
    observed, progress = context.observed, context.observed.last_restore
    previous = observed.status.sections.get("restore", {})
    if progress is not None:
        request = short_hash(progress.request) if progress.request else previous.get("request")
        annotation = observed.annotations.get(ANNOTATION_RESTORE)
        is_requested = bool(progress.request) and progress.request == annotation
        if progress.is_active or is_requested or _is_unfinished(previous):
            return _section(progress.phase, progress.result, request)
    elif (claim := observed.claim(0)) and claim.restore and claim.restore.is_active:
        return previous  # the restore goes on once the volume is adopted
    if (text := new_request(observed)) and (why := refusal(context, text)):
        error = shortened(f"the request is refused: {why}", MAX_MESSAGE_LENGTH)
        return _section(Phase.FAILED, {"error": error}, short_hash(text))
    if _is_unfinished(previous):
        return _section(Phase.FAILED, {"error": "the first PVC is gone"}, previous.get("request"))
    return _bootstrap_section(observed, previous)


def _bootstrap_section(observed: Observed, previous: Mapping[str, Any]) -> Mapping[str, Any]:
    first = observed.pod(0)
    if observed.status.cluster_id is not None or first is None or not (result := first.restore.result):
        return previous
    if first.restore.is_running and first.cause is None:
        return {}  # the result is that of an earlier attempt
    if "skipped" in result:
        return previous if previous.get("phase") == Phase.RESTORED or "request" in previous else {}
    return _section(Phase.FAILED if "error" in result else Phase.RESTORED, result, previous.get("request"))


def why_empty(context: Context, decision: Decision) -> str:
    """Why `autoRestore` restored nothing. Non-empty only in the pass that first records the cluster ID."""
    first = context.observed.pod(0)
    if first is None or context.observed.status.cluster_id is not None or decision.cluster_id is None:
        return ""
    return str(first.restore.result.get("skipped", "")) if first.restore.result.get(BEGINS_EMPTY) else ""


def _is_unfinished(section: Mapping[str, Any]) -> bool:
    return section.get("phase") not in (None, Phase.RESTORED, Phase.FAILED)


def _section(phase: Phase, result: Mapping[str, Any], request: str | None) -> dict[str, Any]:
    section = {
        "phase": phase.value,
        "request": request,
        **{name: result.get(name) for name in _RESULT_FIELDS},
    }
    return {name: value for name, value in section.items() if value}
