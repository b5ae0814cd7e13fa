"""One pass over one KVSnapshot: read it, its cluster and its Job; write its status; create the Job."""

import contextlib
import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from kvoperator.base.kind import Guard
from kvoperator.base.metrics import Metrics
from kvoperator.base.patch import merge_patch
from kvoperator.clients.events import Event, EventRecorder
from kvoperator.clients.kube import CLUSTERS, JOBS, LIMIT_RANGES, PODS, SNAPSHOTS, KubeApi, Manifest
from kvoperator.clients.pod_state import PodState
from kvoperator.clients.warning_events import latest_warnings
from kvoperator.cluster.migration import migrate_snapshot
from kvoperator.cluster.observe import read_effective_spec
from kvoperator.errors import (
    KubeConflictError,
    KubeError,
    KubeNotFoundError,
    KubeRefusedError,
    KubeUnavailableError,
    LimitError,
)
from kvoperator.manifests.agent import key_secret_of_job, target_of
from kvoperator.manifests.metadata import is_owned_by
from kvoperator.model import names
from kvoperator.model.consent import ConsentPolicy, consent_for_snapshot
from kvoperator.model.job import ObservedJob
from kvoperator.model.reading import SpecError
from kvoperator.model.reasons import Reason
from kvoperator.model.snapshot import SnapshotPhase, parse_snapshot_spec
from kvoperator.model.status import Images, from_timestamp, parse_previous_status
from kvoperator.snapshot.plan import (
    ObservedSnapshot,
    SnapshotCluster,
    SnapshotPlan,
    plan_snapshot,
    reject_snapshot,
)

__all__ = ["SnapshotReconciler"]

logger = logging.getLogger(__name__)

_RETRY_S: Final = 0.5
_RETRY_REFUSED_S: Final = 10.0
_FINAL_PHASES: Final = frozenset({SnapshotPhase.SUCCEEDED.value, SnapshotPhase.FAILED.value})


class SnapshotReconciler:
    def __init__(
        self,
        *,
        cache: KubeApi,
        kube: KubeApi,
        events: EventRecorder,
        guard: Guard,
        default_images: Images,
        consent: Callable[[], ConsentPolicy] = ConsentPolicy,
        metrics: Metrics | None = None,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._cache = cache
        self._kube = kube
        self._events = events
        self._guard = guard
        self._default_images = default_images
        self._consent = consent
        self._metrics = metrics or Metrics()
        self._clock = clock

    async def run_pass(self, namespace: str, name: str) -> float | None:
        """Make one pass. Return the seconds until the next, or None if nothing is left to do.

        Raises:
            LeadershipLostError: this process may no longer act.
            KubeError: the API server could not be asked.
        """
        snapshot = await self._cache.get(SNAPSHOTS, namespace, name)
        if snapshot is None or "deletionTimestamp" in snapshot["metadata"]:
            return None
        if await migrate_snapshot(self._cache, self._guard, snapshot):
            return _RETRY_S
        if (snapshot.get("status") or {}).get("phase") in _FINAL_PHASES:
            job = await self._cache.get(JOBS, namespace, names.snapshot_job_name(name))
            if job is not None and not job_from(job, [], "").has_ended:
                await self._stop_lingering_pod(
                    namespace, await self._job(namespace, name, snapshot["metadata"]["uid"])
                )
            return None
        observed = await self._observe(snapshot)
        consent_problem = (
            await self._missing_consent(snapshot) if observed.cluster and not observed.job else ""
        )
        if consent_problem and self._consent().is_enforced:
            observed = replace(observed, job_problem=consent_problem)
        planned = self._plan(snapshot, observed)
        if planned.requeue_after_s is not None and observed.job and not observed.job.has_ended:
            await self._stop_lingering_pod(namespace, observed.job, is_retried=True)
        if planned.job is None and not merge_patch(snapshot.get("status"), dict(planned.status)):
            return planned.requeue_after_s
        await self._guard.confirm()
        if planned.phase is SnapshotPhase.SUCCEEDED:
            await self._delete_failed_jobs(snapshot)
        try:
            written = await self._write_status(snapshot, planned)
            if planned.deletes_job and observed.job:
                await self._cache.delete(JOBS, namespace, observed.job.name, uid=observed.job.uid)
            elif planned.requeue_after_s is None:
                await self._stop_lingering_pod(namespace, observed.job)
            if planned.job is not None:
                try:
                    await self._cache.create(JOBS, namespace, planned.job)
                except (KubeRefusedError, KubeUnavailableError) as error:
                    if error.code == 0:
                        raise  # Without an answer, the Job may exist.
                    observed = replace(observed, status=written["status"], job_problem=str(error))
                    refused = self._plan(written, observed)
                    await self._write_status(written, refused)
                    return None if refused.requeue_after_s is None else _RETRY_REFUSED_S
                await self._post_event(
                    snapshot, "SnapshotStarted", f"created Job {planned.job['metadata']['name']}"
                )
                if consent_problem:
                    await self._post_event(snapshot, "NoConsent", consent_problem, is_warning=True)
        except (KubeConflictError, KubeNotFoundError):
            # The KVSnapshot has changed, or an earlier pass created the Job and died before it reported that.
            return _RETRY_S
        return planned.requeue_after_s

    async def _missing_consent(self, snapshot: Manifest) -> str:
        name = snapshot["spec"]["clusterRef"]["name"]
        if (cluster := await self._cache.get(CLUSTERS, snapshot["metadata"]["namespace"], name)) is None:
            return f"KVCluster {name} does not exist"
        try:
            missing = consent_for_snapshot(cluster, snapshot["spec"])
        except SpecError as error:
            return str(error)
        return self._consent().explain(missing.message) if missing else ""

    async def _stop_lingering_pod(
        self, namespace: str, job: ObservedJob | None, *, is_retried: bool = False
    ) -> None:
        """Stop a pod whose agent has exited, but which a sidecar keeps running.

        With ``is_retried``, delete only the pod, so that the Job starts another. Otherwise delete the Job.
        """
        if job is None or not job.is_owned or job.lingering_pod is None:
            return
        resource, (name, uid) = (PODS, job.lingering_pod) if is_retried else (JOBS, (job.name, job.uid))
        await self._guard.confirm()
        with contextlib.suppress(KubeConflictError, KubeNotFoundError):
            await self._cache.delete(resource, namespace, name, uid=uid)

    async def _delete_failed_jobs(self, succeeded: Manifest) -> None:
        """Delete the Jobs of the cluster's failed snapshots to this target, whose logs were kept until now.

        The usual alert for a failed Job lasts as long as the Job. The KVSnapshots keep the causes.
        """
        namespace, spec = succeeded["metadata"]["namespace"], succeeded["spec"]
        for other in await self._cache.list(SNAPSHOTS, namespace):
            status = other.get("status") or {}
            has_failed = status.get("phase") == SnapshotPhase.FAILED and "job" in status
            if has_failed and all(other["spec"].get(key) == spec[key] for key in ("clusterRef", "target")):
                with contextlib.suppress(KubeError):  # the next snapshot tries again
                    labels = {names.LABEL_SNAPSHOT: other["metadata"]["name"]}
                    for job in await self._cache.list(JOBS, namespace, labels=labels):
                        metadata = job["metadata"]
                        if is_owned_by(job, other["metadata"]["uid"]):
                            await self._cache.delete(JOBS, namespace, metadata["name"], uid=metadata["uid"])

    async def _bounded_resources(self, namespace: str) -> frozenset[str]:
        """The resources for which a LimitRange sets a minimum or a ratio."""
        ranges = await self._kube.list(LIMIT_RANGES, namespace)
        limits = [limit for limit_range in ranges for limit in limit_range["spec"].get("limits") or ()]
        bounds = (limit.get(bound) or () for limit in limits for bound in ("min", "maxLimitRequestRatio"))
        return frozenset(name for bound in bounds for name in bound)

    def _plan(self, snapshot: Manifest, observed: ObservedSnapshot) -> SnapshotPlan:
        now_s = self._clock()
        try:
            return plan_snapshot(parse_snapshot_spec(snapshot["spec"]), observed, now_s)
        except SpecError as error:
            return reject_snapshot(observed, str(error), now_s)

    async def _observe(self, snapshot: Manifest) -> ObservedSnapshot:
        metadata = snapshot["metadata"]
        namespace, name = metadata["namespace"], metadata["name"]
        cluster_name = (snapshot["spec"].get("clusterRef") or {}).get("name", "")
        cluster, problem = await self._cluster(namespace, cluster_name)
        job = await self._job(namespace, name, metadata["uid"])
        is_due = job is None and cluster is not None and cluster.is_available
        return ObservedSnapshot(
            name=name,
            namespace=namespace,
            uid=metadata["uid"],
            generation=int(metadata.get("generation", 0)),
            created_s=from_timestamp(metadata.get("creationTimestamp")),
            status=snapshot.get("status") or {},
            agent_image=self._default_images.agent,
            cluster=cluster,
            cluster_problem=problem,
            job=job,
            bounded=await self._bounded_resources(namespace) if is_due else frozenset(),
        )

    async def _cluster(self, namespace: str, name: str) -> tuple[SnapshotCluster | None, str]:
        cluster = await self._cache.get(CLUSTERS, namespace, name) if name else None
        if cluster is None:
            return None, f"KVCluster {name} does not exist"
        status: Mapping[str, Any] = cluster.get("status") or {}
        previous = parse_previous_status(name, status)
        if previous.cluster_id is None:
            return None, f"KVCluster {name} is still being created"
        try:
            spec = await read_effective_spec(self._cache, cluster, self._default_images, self._clock())
        except (SpecError, LimitError) as error:
            return None, f"KVCluster {name}: {error}"
        available = next(
            (condition for condition in previous.conditions if condition.type == "Available"), None
        )
        is_closed = available is not None and available.reason in (Reason.SUPERSEDED, Reason.BACKUP_PENDING)
        is_available = is_closed or (available is not None and available.status == "True")
        problem = "" if is_available else f"KVCluster {name} is not available"
        found = SnapshotCluster(
            spec=spec, cluster_id=previous.cluster_id, is_available=is_available, is_service_closed=is_closed
        )
        return found, problem

    async def _job(self, namespace: str, snapshot: str, uid: str) -> ObservedJob | None:
        name = names.snapshot_job_name(snapshot)
        job = await self._cache.get(JOBS, namespace, name)
        if job is None:
            return None
        # Ask the API server: the cache may show that the Job has ended, but not yet the pod's last message.
        pods = await self._kube.list(PODS, namespace, labels={names.LABEL_SNAPSHOT: snapshot})
        observed = job_from(job, pods, uid)
        if not (observed.is_running or observed.agent_message or observed.pod_message):
            # Only Events say why a pod can't be created, or can't mount a volume.
            warnings = await latest_warnings(self._cache, namespace)
            messages = (warnings[obj["metadata"]["uid"]].message for obj in (job, *pods))
            observed = replace(observed, pod_message=next(filter(None, messages), "")[:512])
        return observed

    async def _write_status(self, snapshot: Manifest, planned: SnapshotPlan) -> Manifest:
        """Write the status if it has changed. Return the KVSnapshot as it is now."""
        before = snapshot.get("status") or {}
        patch = merge_patch(before, dict(planned.status))
        if not patch:
            return snapshot
        metadata = snapshot["metadata"]
        written = await self._cache.patch(
            SNAPSHOTS,
            metadata["namespace"],
            metadata["name"],
            {"status": patch},
            resource_version=metadata["resourceVersion"],
            subresource="status",
        )
        if planned.phase is SnapshotPhase.SUCCEEDED:
            self._metrics.snapshots.labels(planned.phase.value).inc()
            artifact = planned.status.get("artifact")
            uri = artifact.get("uri") if isinstance(artifact, dict) else ""
            await self._post_event(snapshot, "SnapshotTaken", f"snapshot is at {uri}")
        elif planned.phase is SnapshotPhase.FAILED:
            self._metrics.snapshots.labels(planned.phase.value).inc()
            message = str(planned.status.get("message", ""))
            await self._post_event(snapshot, "SnapshotFailed", message, is_warning=True)
        return written

    async def _post_event(
        self, snapshot: Manifest, reason: str, message: str, *, is_warning: bool = False
    ) -> None:
        await self._events.post(snapshot, Event(reason=reason, message=message, is_warning=is_warning))


def job_from(job: Manifest, pods: list[Manifest], owner_uid: str) -> ObservedJob:
    """Convert the Job for the planner."""
    status: Mapping[str, Any] = job.get("status") or {}
    conditions = {
        condition.get("type"): condition
        for condition in status.get("conditions") or ()
        if condition.get("status") == "True"
    }
    failed = conditions.get("Failed") or {}
    job_pods = [pod for pod in pods if is_owned_by(pod, job["metadata"]["uid"])]
    job_pods.sort(key=lambda pod: pod["metadata"].get("creationTimestamp") or "")
    agent_message, pod_message, is_running = "", "", False
    lingering_pod, agent_exit_code = None, None
    for pod in job_pods:
        state = PodState(pod, "snapshot")
        last_exit = state.main.last_exit
        if last_exit is not None and last_exit.message:
            agent_message = last_exit.message
        has_sidecar = not all(sidecar.has_ended for sidecar in state.sidecars)
        if last_exit is not None and has_sidecar and not state.is_terminating:
            lingering_pod = (pod["metadata"]["name"], pod["metadata"]["uid"])
            agent_exit_code = last_exit.code
        is_running = is_running or state.main.is_running
        life = state.life()
        pod_message = life.eviction or (life.detail if last_exit is None else "") or pod_message
    is_last_try = status.get("failed", 0) >= job.get("spec", {}).get("backoffLimit", 0)
    return ObservedJob(
        uid=job["metadata"]["uid"],
        lingering_pod=lingering_pod,
        name=job["metadata"]["name"],
        target=target_of(job),
        key_secret=key_secret_of_job(job),
        is_owned=is_owned_by(job, owner_uid),
        has_succeeded="Complete" in conditions or "SuccessCriteriaMet" in conditions or agent_exit_code == 0,
        has_failed="Failed" in conditions or (bool(agent_exit_code) and is_last_try),
        failure=str(failed.get("reason") or ""),
        is_running=is_running,
        agent_message=agent_message,
        pod_message=pod_message[:512],
    )
