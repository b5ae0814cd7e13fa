"""One pass over a KVSnapshot: from Pending through Running to Succeeded or Failed, and never back.

A Job takes the snapshot; its termination message is the result. A finished KVSnapshot is never read again, so
its Job can be deleted.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, replace

from kvoperator.manifests.agent import uri_of
from kvoperator.manifests.metadata import Manifest
from kvoperator.model.conditions import ConditionStatus, condition, merge_conditions, parse_conditions
from kvoperator.model.conditions import ConditionType as _ClusterConditionType
from kvoperator.model.job import ObservedJob
from kvoperator.model.messages import shortened
from kvoperator.model.names import snapshot_job_name
from kvoperator.model.reading import Reader
from kvoperator.model.snapshot import WRITE_ONLY, Artifact, SnapshotPhase, SnapshotSpec
from kvoperator.model.spec import EffectiveSpec
from kvoperator.model.status import to_timestamp
from kvoperator.snapshot.job import snapshot_job

__all__ = ["ObservedSnapshot", "SnapshotCluster", "SnapshotPlan", "plan_snapshot", "reject_snapshot"]

_POLL_S = 2.0
_REQUEUE_AFTER_CREATE_S = 0.1
_MAX_MESSAGE = 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotCluster:
    """The cluster to take a snapshot of."""

    spec: EffectiveSpec
    cluster_id: int
    is_available: bool
    """Its members serve, even if its Service is closed."""
    is_service_closed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedSnapshot:
    name: str
    namespace: str
    uid: str
    generation: int
    created_s: float
    status: Mapping[str, object]
    agent_image: str
    cluster: SnapshotCluster | None
    cluster_problem: str = ""
    """Why no snapshot of the cluster can be taken yet."""
    job_problem: str = ""
    """Why the Job can't be created yet."""
    job: ObservedJob | None = None
    bounded: frozenset[str] = frozenset()
    """The resources for which a LimitRange sets a minimum or a ratio."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotPlan:
    status: Mapping[str, object]
    job: Manifest | None
    """Job to create."""
    phase: SnapshotPhase
    requeue_after_s: float | None
    """None when the snapshot has ended."""
    deletes_job: bool = False
    """The Job has succeeded, and would overwrite its file if another program ran it again."""


def plan_snapshot(spec: SnapshotSpec, observed: ObservedSnapshot, now_s: float) -> SnapshotPlan:
    job = observed.job
    if job is not None and not job.is_owned:
        # If it belongs to a deleted KVSnapshot of the same name, Kubernetes will delete it soon.
        problem = f"Job {job.name} exists and belongs to another KVSnapshot"
        observed = replace(observed, job=None, job_problem=problem)
        job = None
    if job is None:
        job_name = Reader(observed.status, "status").text("job")
        if job_name is None:
            return _plan_without_job(spec, observed, now_s)
        message = f"Job {job_name} was deleted before it had finished; create another KVSnapshot"
        return _final_plan(observed, now_s, SnapshotPhase.FAILED, message)
    if job.has_succeeded:
        artifact = _artifact(spec, observed, job)
        if artifact is None:
            return _final_plan(
                observed, now_s, SnapshotPhase.FAILED, f"the agent reported no result: {job.agent_message!r}"
            )
        succeeded = _final_plan(observed, now_s, SnapshotPhase.SUCCEEDED, "", artifact)
        return replace(succeeded, deletes_job=bool(_result(job).get(WRITE_ONLY)))
    if job.has_failed:
        return _final_plan(
            observed,
            now_s,
            SnapshotPhase.FAILED,
            _failure(job, Reader(observed.status, "status").text("message")),
        )
    phase = SnapshotPhase.RUNNING if job.is_running else SnapshotPhase.PENDING
    status = _status(observed, now_s, phase, job.pod_message)
    return SnapshotPlan(status=status, job=None, phase=phase, requeue_after_s=_POLL_S)


def reject_snapshot(observed: ObservedSnapshot, message: str, now_s: float) -> SnapshotPlan:
    """Fail a snapshot whose spec is invalid, before it starts."""
    return _final_plan(observed, now_s, SnapshotPhase.FAILED, message)


def _plan_without_job(spec: SnapshotSpec, observed: ObservedSnapshot, now_s: float) -> SnapshotPlan:
    cluster = observed.cluster
    if cluster is not None and cluster.is_available and not observed.job_problem:
        job = snapshot_job(
            name=observed.name,
            namespace=observed.namespace,
            uid=observed.uid,
            snapshot=spec,
            cluster=cluster.spec,
            cluster_id=cluster.cluster_id,
            image=observed.agent_image,
            bounded=observed.bounded,
            is_service_closed=cluster.is_service_closed,
        )
        # The reconciler writes this status before it creates the Job. If the KVSnapshot has changed since it
        # was read, the write fails and no Job is created. `status.job` is set only after a later pass has
        # seen the Job, so a Job that is named there but missing must have been deleted.
        # Keep the previous message: it may say why the API server rejected the Job, which can happen again.
        message = Reader(observed.status, "status").text("message") or ""
        status = _status(observed, now_s, SnapshotPhase.PENDING, message)
        return SnapshotPlan(
            status=status, job=job, phase=SnapshotPhase.PENDING, requeue_after_s=_REQUEUE_AFTER_CREATE_S
        )
    problem = observed.job_problem or observed.cluster_problem
    if now_s - observed.created_s >= spec.active_deadline_s:
        return _final_plan(
            observed, now_s, SnapshotPhase.FAILED, f"{problem}; gave up after {spec.active_deadline_s} s"
        )
    status = _status(observed, now_s, SnapshotPhase.PENDING, problem)
    return SnapshotPlan(status=status, job=None, phase=SnapshotPhase.PENDING, requeue_after_s=_POLL_S)


def _final_plan(
    observed: ObservedSnapshot,
    now_s: float,
    phase: SnapshotPhase,
    message: str,
    artifact: Artifact | None = None,
) -> SnapshotPlan:
    status = dict(_status(observed, now_s, phase, message))
    status["completionTime"] = to_timestamp(now_s)
    if artifact is not None:
        status["artifact"] = artifact.to_json()
    return SnapshotPlan(status=status, job=None, phase=phase, requeue_after_s=None)


def _status(
    observed: ObservedSnapshot, now_s: float, phase: SnapshotPhase, message: str
) -> Mapping[str, object]:
    before = Reader(observed.status, "status")
    done = {SnapshotPhase.SUCCEEDED: ConditionStatus.TRUE, SnapshotPhase.FAILED: ConditionStatus.FALSE}
    ready = condition(
        _ClusterConditionType.READY,
        done.get(phase, ConditionStatus.UNKNOWN),
        phase,
        message,
        generation=observed.generation,
    )
    status: dict[str, object] = {
        "observedGeneration": observed.generation,
        "phase": phase.value,
        "conditions": [
            merged.to_json()
            for merged in merge_conditions(
                parse_conditions(before.values("conditions")), [ready], now_text=to_timestamp(now_s)
            )
        ],
    }
    if message:
        status["message"] = shortened(message, _MAX_MESSAGE)
    if observed.job is not None or before.has("job"):
        status["job"] = snapshot_job_name(observed.name)
        status["startTime"] = before.text("startTime") or to_timestamp(now_s)
    return status


def _result(job: ObservedJob) -> Mapping[str, object]:
    try:
        result = json.loads(job.agent_message)
    except ValueError:
        return {}
    return result if isinstance(result, dict) else {}


def _artifact(spec: SnapshotSpec, observed: ObservedSnapshot, job: ObservedJob) -> Artifact | None:
    reader = Reader(_result(job), "result")
    size, sha256, revision = (
        reader.optional_integer("bytes"),
        reader.text("sha256"),
        reader.optional_integer("revision"),
    )
    if size is None or sha256 is None or revision is None:
        return None
    return Artifact(
        # Take the location from the Job, not the spec: another operator version may have created the Job.
        uri=uri_of(job.target, spec.pvc_claim),
        bytes=size,
        sha256=sha256,
        revision=revision,
        cluster_id=reader.text("clusterID") or "",
        key_secret=job.key_secret,
    )


def _failure(job: ObservedJob, last_message: str | None) -> str:
    """At its deadline, a Job deletes its pod. Only the last message then says why that didn't start."""
    result = Reader(_result(job), "result")
    reason = result.text("error") or job.agent_message or job.pod_message or last_message
    if job.failure and reason:
        return f"{reason} ({job.failure})"
    return reason or job.failure or "the Job failed and gave no reason"
