"""Computes `status.backup`, the condition BackupReady and the metrics of backups.

The input is the state of the archiver's pod, and the report that it serves. A proof is a test restore. The
time at risk is the age of the latest state that can be restored.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from kvoperator.clients.pod_state import error_in
from kvoperator.cluster.lanes.backup.plan import (
    ObservedArchiver,
    archiver_of,
    is_own,
    is_suspended,
    previous_status,
    status_location,
)
from kvoperator.cluster.lanes.single_pod import why_stuck
from kvoperator.cluster.plan.decision import START_S, Context
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.remedies import by_annotating, by_renewing_identity
from kvoperator.manifests.archiver import Archiver
from kvoperator.model.advice import Diagnosis, advise
from kvoperator.model.backup import ARCHIVER_PORT, BackupSpec, archiver_name
from kvoperator.model.backup_status import PROOF_JOB, ArchiverReport
from kvoperator.model.conditions import (
    MAX_MESSAGE_LENGTH,
    Condition,
    ConditionStatus,
    ConditionType,
    Reason,
)
from kvoperator.model.messages import shortened
from kvoperator.model.names import ANNOTATION_BACKUP_OUTLIVES
from kvoperator.model.places import VolumeFile
from kvoperator.model.risk import STATUS_REFRESH_S, bound_s
from kvoperator.model.status import from_timestamp, to_timestamp

__all__ = ["BackupSummary", "report"]

_MAX_LAG_S: Final = 60.0
_MAX_SNAPSHOT_S: Final = 3600.0
"""A snapshot that isn't stored this long after it was due is overdue, even if it has not failed."""
_CRASH_WINDOW_S: Final = 600.0
"""Longer than the kubelet's longest pause between restarts, so a crash loop never looks healthy."""
_REFRESH_S: Final = 60.0
_VOLATILE_FIELDS: Final = frozenset({"latestTime", "latestRevision", "lagSeconds", "atRiskSeconds"})
"""These fields change all the time, so their updates are throttled. Each write of the status wakes everybody
who watches KVClusters."""
_MAX_LISTED_GAPS: Final = 10
_OTHER_KEY: Final = "OtherKey"


_STATUS: Final[Mapping[str, ConditionStatus]] = {
    Reason.BACKED_UP: ConditionStatus.TRUE,
    Reason.BACKUP_IN_NAMESPACE: ConditionStatus.TRUE,
    Reason.SUSPENDED: ConditionStatus.TRUE,
    Reason.PENDING: ConditionStatus.UNKNOWN,
}
_Diagnosis = tuple[Reason, str] | Diagnosis


@dataclass(frozen=True, slots=True)
class BackupSummary:
    status: Mapping[str, Any]
    condition: Condition
    metrics: Mapping[str, float]


def report(context: Context, backup: BackupSpec, live: ObservedArchiver) -> BackupSummary:
    """Summarize the backups. If only volatile fields have changed, keep the old status for a while."""
    archiver = archiver_of(context)
    now_s = context.now_s
    old_status = status = previous_status(context, archiver)
    if archiver is not None and live.report is not None and live.report.location:
        status = _status_of(archiver, live.report, old_status, now_s)
    elif "lagSeconds" in old_status and "latestTime" in old_status and not is_suspended(context):
        status = {**old_status, "lagSeconds": _estimated_lag_s(old_status, now_s)}
    has_report = live.report is not None and bool(live.report.location)
    status = {key: value for key, value in status.items() if key != "atRiskSeconds"}
    at_risk_s = _at_risk_s(backup, live, status, now_s)
    if at_risk_s is not None and not _is_in_namespace(context, backup):
        status["atRiskSeconds"] = bound_s(at_risk_s)
    old_condition = context.observed.status.condition(ConditionType.BACKUP_READY)
    diagnosis = Diagnosis(*_diagnose(context, backup, live, status, old_condition))
    reason = diagnosis.reason
    # An idle cluster's status is refreshed less often. An unchanged revision can also mean that the archiver
    # is stuck. That doesn't count as idle, because the status must show the growing lag.
    is_idle = (
        status.get("latestRevision") == old_status.get("latestRevision") and reason != Reason.BACKUP_LAGGING
    )
    is_due = now_s - from_timestamp(old_status.get("checkTime")) >= (
        STATUS_REFRESH_S if is_idle else _REFRESH_S
    )
    changed = {
        key for key in {*status, *old_status} - {"checkTime"} if status.get(key) != old_status.get(key)
    }
    is_due = is_due or status.get("atRiskSeconds", 0) > old_status.get("atRiskSeconds", 0)
    # Hibernation waits until the status shows that the last writes are archived, so don't throttle then.
    is_due |= context.mode is Mode.HIBERNATED
    relevant = changed if is_due or not has_report else changed - _VOLATILE_FIELDS
    has_changed = bool(relevant) or status.keys() != old_status.keys()
    lacks_old_key = reason == Reason.PROOF_FAILED and "proofError" not in status  # new backups still work
    condition = context.condition(
        ConditionType.BACKUP_READY, lacks_old_key or _STATUS.get(reason, ConditionStatus.FALSE), *diagnosis
    )
    keeps_old_status = not has_changed and old_condition is not None and old_condition.reason == reason
    if keeps_old_status and old_condition is not None and reason == Reason.BACKUP_FAILING:
        # Keep the old message. Errors contain request IDs and durations, so each retry would change it.
        condition = replace(condition, message=old_condition.message)
    return BackupSummary(
        old_status if keeps_old_status else status, condition, _metrics(context, backup, live, status)
    )


def _estimated_lag_s(old_status: Mapping[str, Any], now_s: float) -> int:
    """The age of the archive's last known end. It grows in steps, so the status is written less often."""
    age_s = now_s - from_timestamp(old_status["latestTime"])
    reported_s = old_status["lagSeconds"]
    return int(age_s if age_s >= reported_s + min(reported_s, _REFRESH_S) else reported_s)


def _at_risk_s(
    backup: BackupSpec, live: ObservedArchiver, status: Mapping[str, Any], now_s: float
) -> float | None:
    """The age of the latest state that can be restored; None if there may be none."""
    archive = live.report or ArchiverReport()
    if "latestTime" not in status or "proofError" in status or archive.refusal:
        return None
    if backup.is_continuous and archive.location:
        return archive.lag_ms / 1000
    return max(0.0, now_s - from_timestamp(status["latestTime"])) + archive.source_lag_ms / 1000


def _is_in_namespace(context: Context, backup: BackupSpec) -> bool:
    """Whether the backups may be lost with the cluster. The operator can't read a volume's reclaim policy."""
    is_declared_durable = context.observed.annotations.get(ANNOTATION_BACKUP_OUTLIVES) == "true"
    return isinstance(backup.target, VolumeFile) and not is_declared_durable


def _status_of(
    archiver: Archiver, archive: ArchiverReport, old_status: Mapping[str, Any], now_s: float
) -> dict[str, Any]:
    location = status_location(archiver, archive.location)
    backup = archiver.backup
    status: dict[str, Any] = {
        "location": location,
        "folder": "/".join(location.split("/")[-3:]),
        "snapshots": archive.snapshots,
        "checkTime": to_timestamp(now_s),
    }
    if archive.generation > 1:
        status["generation"] = archive.generation
    # Predecessors are the earlier clusters that this one has replaced. The archiver reports none if it fails
    # to list the store, so keep the previous count in that case.
    if predecessors := len(archive.predecessors) or old_status.get("predecessors"):
        status["predecessors"] = predecessors
    if archive.snapshots:
        status |= {
            # The status shows whole seconds. Round the earliest time up and the latest time down, so that a
            # user can restore to either time exactly as shown.
            "earliestTime": _time(min(archive.earliest_ms + 999, archive.latest_ms)),
            "earliestRevision": archive.earliest_revision,
            "latestTime": _time(archive.latest_ms),
            "latestRevision": archive.latest_revision,
            "lastSuccessTime": _time(archive.snapshot_ms),
            "lastSuccessRevision": archive.snapshot_revision,
            "nextTime": _time(archive.due_ms),
        }
    if backup.is_continuous:
        status["lagSeconds"] = archive.lag_ms // 1000
    if archive.gaps:
        status["gaps"] = [
            {"from": _time(start), "to": _time(end + 999)} for start, end in archive.gaps[-_MAX_LISTED_GAPS:]
        ]
    if archive.unproven:
        fields = ("firstRevision", "lastRevision", "reason")
        status["unproven"] = [
            dict(zip(fields, revision_range, strict=True))
            for revision_range in archive.unproven[-_MAX_LISTED_GAPS:]
        ]
    if request := archive.request or old_status.get("lastRequest"):
        status["lastRequest"] = request
    # A restarted archiver has forgotten earlier proofs that the status still records.
    same_archive_status = (
        old_status
        if (old_status.get("location"), old_status.get("generation", 1)) == (location, archive.generation)
        else {}
    )
    last_proof = max(
        same_archive_status.get("lastProofTime", ""), _time(archive.proven_ms) if archive.proven_ms else ""
    )
    if last_proof:
        status["lastProofTime"] = last_proof
    former_error = (
        same_archive_status.get("proofError")
        if last_proof == same_archive_status.get("lastProofTime", "")
        else None
    )
    if backup.proves and (error := archive.errors.get(PROOF_JOB, former_error)):
        status["proofError"] = shortened(error, MAX_MESSAGE_LENGTH)
    return status


def _time(time_ms: int) -> str:
    return to_timestamp(time_ms // 1000)


def _diagnose(
    context: Context,
    backup: BackupSpec,
    live: ObservedArchiver,
    status: Mapping[str, Any],
    old_condition: Condition | None,
) -> _Diagnosis:
    proof_error = status.get("proofError") if backup.proves else None
    failed_proof = (
        (Reason.PROOF_FAILED, f"backup verification failed: {proof_error}") if proof_error else None
    )
    if is_suspended(context) or (context.mode is Mode.HIBERNATED and not context.observed.statuses):
        return failed_proof or (Reason.SUSPENDED, "backups resume when the members run again")
    if archiver_of(context) is None:
        return Reason.PENDING, "backups begin when the cluster serves clients"
    if failure := _pod_failure(context, live):
        return Reason.BACKUP_POD_FAILED, failure
    archive = live.report
    if archive is not None and (
        errors := {job: error for job, error in archive.errors.items() if job != PROOF_JOB}
    ):
        problem = "; ".join(f"{job} failed: {error}" for job, error in sorted(errors.items()))
        remedies = by_renewing_identity(context.observed, backup.target, live.life.name)
        return advise(Reason.BACKUP_FAILING, problem, *remedies)
    if archive is None or not archive.location:
        return _diagnose_without_report(context, live, old_condition)
    if archive.refusal:
        return Reason.BACKUP_FAILING, f"{archive.refusal}. Taking a new snapshot"
    if backup.is_continuous and archive.lag_ms > 1000 * _MAX_LAG_S:
        return Reason.BACKUP_LAGGING, f"the archive is more than {_MAX_LAG_S:.0f} s behind the cluster"
    if context.now_s - max(archive.due_ms / 1000, live.life.started_s) > _MAX_SNAPSHOT_S:
        return Reason.BACKUP_OVERDUE, "a snapshot has been due for more than an hour"
    if failed_proof:
        return failed_proof
    if not archive.snapshots:
        return Reason.PENDING, "taking the first snapshot"
    return _diagnose_healthy(context, backup, archive, status["location"])


def _diagnose_healthy(
    context: Context, backup: BackupSpec, archive: ArchiverReport, location: str
) -> _Diagnosis:
    if locked := [last for _, last, why in archive.unproven if why == _OTHER_KEY]:
        return Reason.PROOF_FAILED, (
            f"no present key opens the backups up to revision {max(locked)}, so they can't be restored. Add "
            f"the old key to Secret {backup.target.key_secret}, and delete pod "
            f"{archiver_name(context.observed.name)}-0. Or wait until the retention deletes them"
        )
    if _is_in_namespace(context, backup):
        return advise(
            Reason.BACKUP_IN_NAMESPACE if backup.has_auto_restore else Reason.BACKED_UP,
            f"backups are in {location}, and may be lost with the namespace. Use a bucket",
            by_annotating(
                context.observed,
                "If the PVC's volume outlives the namespace",
                ANNOTATION_BACKUP_OUTLIVES,
                "true",
            ),
        )
    revision_ranges = ", ".join(
        f"{first} to {last}" for first, last, _ in archive.unproven[-_MAX_LISTED_GAPS:]
    )
    unproven = revision_ranges and f"; revisions {revision_ranges} are unverified, see status.backup.unproven"
    return Reason.BACKED_UP, f"backups are in {location}{unproven}"


def _pod_failure(context: Context, live: ObservedArchiver) -> str:
    """What is wrong with the archiver's objects, if waiting won't help."""
    name = archiver_name(context.observed.name)
    if live.workload is not None and not is_own(context, live.workload):
        return f"StatefulSet {name} already exists, and the operator did not create it"
    pod = live.life
    if pod.is_node_lost and live.report is None:
        return f"the node of {name}-0 is unreachable"
    if crash := pod.crash_loop(context.now_s - _CRASH_WINDOW_S):
        advice = ". Raise spec.backup.resources" if crash.is_out_of_memory else ""
        return f"{name}-0 exited with {crash.code}: {error_in(crash.message)}".strip(": ") + advice
    return why_stuck(pod, f"{name}-0", context.observed.namespace)


def _waited_s(context: Context, live: ObservedArchiver, old_condition: Condition | None) -> float:
    """For how many seconds the operator has been waiting for the running archiver's report."""
    times_s = [live.life.created_s, live.life.started_s]
    if old_condition is None or old_condition.status == ConditionStatus.TRUE:
        times_s.append(context.now_s)
    elif old_condition.status == ConditionStatus.UNKNOWN:
        times_s.append(from_timestamp(old_condition.last_transition))
    return context.now_s - max(times_s)


def _diagnose_without_report(
    context: Context, live: ObservedArchiver, old_condition: Condition | None
) -> _Diagnosis:
    """The reason and message while the archiver has no complete report.

    A starting pod gets some time. An earlier failure stays until the archiver itself clears it.
    """
    name = f"{archiver_name(context.observed.name)}-0"
    pod = live.life
    if not pod.is_running or pod.is_terminating or _waited_s(context, live, old_condition) < START_S:
        if (
            old_condition is not None
            and old_condition.status == ConditionStatus.FALSE
            and old_condition.reason in set(Reason)
        ):
            return Reason(old_condition.reason), old_condition.message
        obstacle = "" if pod.is_terminating else error_in(pod.message)
        return Reason.PENDING, f"waiting for pod {name}" + (obstacle and f": {obstacle}")
    if live.report is not None:
        return Reason.BACKUP_FAILING, "neither the members nor the store have answered the archiver yet"
    advice = f"Check its node, and that the operator may connect to its port {ARCHIVER_PORT}"
    return Reason.BACKUP_UNREACHABLE, f"{name} doesn't answer: {live.problem}. {advice}"


def _metrics(
    context: Context, backup: BackupSpec, live: ObservedArchiver, status: Mapping[str, Any]
) -> dict[str, float]:
    values = {"last_success_seconds": from_timestamp(status.get("lastSuccessTime"))}
    if backup.proves:
        values["last_proof_seconds"] = from_timestamp(status.get("lastProofTime"))
    if "earliestTime" in status:
        values["earliest_seconds"] = from_timestamp(status["earliestTime"])
    if backup.is_continuous:
        values["gaps"] = len(status.get("gaps", ()))
    if is_suspended(context):
        return values
    if (at_risk_s := _at_risk_s(backup, live, status, context.now_s)) is not None:
        values["at_risk_seconds"] = at_risk_s
    if "nextTime" in status:
        values["next_seconds"] = from_timestamp(status["nextTime"])
    if backup.is_continuous and live.report is not None and live.report.location:
        values["lag_seconds"] = live.report.lag_ms / 1000
    elif backup.is_continuous and "latestTime" in status:
        values["lag_seconds"] = context.now_s - from_timestamp(status["latestTime"])
    return values
