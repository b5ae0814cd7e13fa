"""Reads what only a new cluster needs: the survey's Job, and what a deleted namesake has left."""

from collections.abc import AsyncIterator
from dataclasses import replace

from kvoperator.base.kind import Tools
from kvoperator.base.namesakes import is_left_by_namesake
from kvoperator.clients.kube import JOBS, PODS, STATEFUL_SETS, KubeReader, Manifest
from kvoperator.clients.pod_state import PodState, error_in
from kvoperator.clients.warning_events import latest_warnings, with_warning
from kvoperator.manifests.archiver import selector_labels as archiver_labels
from kvoperator.manifests.metadata import is_owned_by
from kvoperator.manifests.survey import survey_labels
from kvoperator.model import names
from kvoperator.model.backup import archiver_name
from kvoperator.model.observed import Observed
from kvoperator.model.pod_life import PodLife
from kvoperator.model.reasons import Reason
from kvoperator.model.restore import json_object
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.status import from_timestamp
from kvoperator.model.survey import SURVEY, ObservedSurvey

__all__ = ["with_leftovers", "with_survey"]


async def with_leftovers(kube: KubeReader, observed: Observed, now_s: float) -> Observed:
    if observed.status.cluster_id is not None:
        return observed
    return replace(observed, leftovers=tuple([name async for name in _leftovers(kube, observed, now_s)]))


async def _leftovers(kube: KubeReader, observed: Observed, now_s: float) -> AsyncIterator[str]:
    name, namespace, labels = observed.name, observed.namespace, {names.LABEL_CLUSTER: observed.name}
    workloads = await kube.list(STATEFUL_SETS, namespace, labels=labels)
    for obj in (*observed.children.values(), *workloads, *await kube.list(JOBS, namespace, labels=labels)):
        if is_left_by_namesake(obj, "KVCluster", name, [observed.uid]):
            yield f"{obj['kind']} {obj['metadata']['name']}"
    # The garbage collector gets to a StatefulSet's pods later. A stopping archiver still adds to the archive.
    pods = await kube.list(PODS, namespace, labels=archiver_labels(name), stem=archiver_name(name))
    if observed.workload is None:
        pods += await kube.list(PODS, namespace, labels=names.selector_labels(name), stem=name)
    present = {workload["metadata"]["uid"] for workload in workloads}
    for pod in pods:
        if _awaits_deletion(pod["metadata"], present, now_s):
            yield f"pod {pod['metadata']['name']}"


def _awaits_deletion(pod: Manifest, workload_uids: set[str], now_s: float) -> bool:
    """Whether the pod's StatefulSet is gone. One that outlasts its grace period may be on a lost node."""
    owners = {one["uid"] for one in pod.get("ownerReferences") or () if one.get("kind") == "StatefulSet"}
    is_late = 0 < from_timestamp(pod.get("deletionTimestamp")) <= now_s
    return bool(owners) and owners.isdisjoint(workload_uids) and not is_late


async def with_survey(tools: Tools, observed: Observed, spec: ClusterSpec) -> Observed:
    cache, namespace, labels = tools.cache, observed.namespace, survey_labels(observed.name)
    if observed.status.cluster_id is not None and names.ANNOTATION_SURVEY not in observed.annotations:
        return observed
    if not (jobs := await cache.list(JOBS, namespace, labels=labels)):
        return observed
    return replace(observed, survey=await _survey_of(jobs[0], tools, observed, spec))


async def _survey_of(job: Manifest, tools: Tools, observed: Observed, spec: ClusterSpec) -> ObservedSurvey:
    metadata, uid = job["metadata"], job["metadata"]["uid"]
    pods = await tools.cache.list(PODS, observed.namespace, labels=survey_labels(observed.name))
    own_pods = (pod for pod in pods if is_owned_by(pod, uid))
    pod = max(own_pods, key=lambda pod: pod["metadata"]["creationTimestamp"], default=None)
    life, problem = await _life_of(pod, uid, tools, observed, spec)
    # A sidecar may keep the Job from succeeding, and a drain may delete the pod of one that has.
    answer = json_object(life.last_exit.last_line) if life.last_exit and not life.last_exit.code else None
    has_lost_answer = pod is None and (job.get("status") or {}).get("succeeded")
    is_usable = is_owned_by(job, observed.uid) and not has_lost_answer
    annotations = (metadata.get("annotations") or {}) if is_usable else {}
    return ObservedSurvey(
        name=metadata["name"],
        uid=uid,
        key=annotations.get(names.ANNOTATION_SURVEY, ""),
        manifest_hash=annotations.get(names.ANNOTATION_APPLIED_HASH, ""),
        life=life,
        answer=answer or None,
        problem=problem,
    )


async def _life_of(
    pod: Manifest | None, job_uid: str, tools: Tools, observed: Observed, spec: ClusterSpec
) -> tuple[PodLife, str]:
    """The pod's state, and why it hasn't succeeded."""
    warnings = await latest_warnings(tools.cache, observed.namespace)
    now_s, deadline_s = tools.clock(), spec.progress_deadline_s
    if pod is None:
        problem = warnings[job_uid].message
        is_stuck = tools.pods.is_creation_stuck(job_uid, problem, now_s, deadline_s)
        return PodLife(is_stuck=is_stuck, cause=Reason.REFUSED if problem else None), problem
    life = with_warning(PodState(pod, SURVEY).life(), warnings)
    life = await tools.pods.judge(life, tools.kube, now_s, deadline_s, owner_uid=job_uid)
    return life, life.why_it_stays or error_in(life.last_exit.message if life.last_exit else life.message)
