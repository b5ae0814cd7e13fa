"""Reads what tells whether new volumes will work: the trial Job, and the room in ResourceQuotas."""

import contextlib
from collections import Counter
from dataclasses import replace

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import CLAIMS, JOBS, PODS, RESOURCE_QUOTAS, VOLUMES, KubeReader, Manifest
from kvoperator.clients.pod_state import PodState
from kvoperator.clients.warning_events import latest_warnings, with_warning
from kvoperator.errors import KubeRefusedError
from kvoperator.manifests.metadata import is_owned_by
from kvoperator.manifests.trial import TRIAL, trial_labels, trial_name
from kvoperator.model.causes import means_missing_class, means_quota_exceeded
from kvoperator.model.conditions import Reason
from kvoperator.model.names import ANNOTATION_APPLIED_HASH
from kvoperator.model.observed import Observed
from kvoperator.model.quantity import parse_quantity
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.status import from_timestamp
from kvoperator.model.storage import ObservedTrial, claim_usage

__all__ = ["with_storage_room", "with_trial"]


async def with_storage_room(kube: KubeReader, observed: Observed) -> Observed:
    """Ask the API server, but only during an edit."""
    quotas: list[Manifest] = []
    if "edit" in observed.status.sections.get("storage", {}):
        quotas = await kube.list(RESOURCE_QUOTAS, observed.namespace)
    limits = {
        (quota["metadata"]["name"], resource): int(parse_quantity(limit))
        for quota in quotas
        if not (quota["spec"].get("scopes") or quota["spec"].get("scopeSelector"))
        for resource, limit in (quota["spec"].get("hard") or {}).items()
        if resource.endswith(("requests.storage", "persistentvolumeclaims"))
    }
    if not limits:
        return observed
    # A quota's own `status.used` would count the claims that are about to go, such as the trial's.
    used = Counter[str]()
    for claim in await kube.list(CLAIMS, observed.namespace):
        metadata, spec = claim["metadata"], claim["spec"]
        if "deletionTimestamp" not in metadata and not metadata["name"].startswith(trial_name(observed.name)):
            size_bytes = int(parse_quantity(spec["resources"]["requests"]["storage"]))
            used.update(claim_usage(spec.get("storageClassName"), size_bytes))
    return replace(observed, storage_room={key: limit - used[key[1]] for key, limit in limits.items()})


async def with_trial(tools: Tools, observed: Observed, spec: ClusterSpec) -> Observed:
    cache, kube, namespace = tools.cache, tools.kube, observed.namespace
    labels = trial_labels(observed.name)
    jobs = await cache.list(JOBS, namespace, labels=labels)
    if not jobs:
        return observed
    job, metadata = jobs[0], jobs[0]["metadata"]
    pods = [
        pod for pod in await cache.list(PODS, namespace, labels=labels) if is_owned_by(pod, metadata["uid"])
    ]
    pod = max(pods, key=lambda pod: pod["metadata"]["creationTimestamp"], default=None)
    volumes = {volume["name"]: volume for volume in job["spec"]["template"]["spec"]["volumes"]}
    claim = volumes[TRIAL]["ephemeral"]["volumeClaimTemplate"]["spec"]
    # A sidecar may keep the Job from succeeding.
    last_exit = PodState(pod, TRIAL).main.last_exit
    has_passed = bool((job.get("status") or {}).get("succeeded") or (last_exit and last_exit.code == 0))
    cause, obstacle = (None, "") if has_passed else await _why_not_passed(tools, spec, job, pod)
    trial = ObservedTrial(
        name=metadata["name"],
        uid=metadata["uid"],
        created_s=from_timestamp(metadata.get("creationTimestamp")),
        manifest_hash=(metadata.get("annotations") or {}).get(ANNOTATION_APPLIED_HASH, ""),
        storage_class=claim.get("storageClassName"),
        size_bytes=int(parse_quantity(claim["resources"]["requests"]["storage"])),
        has_passed=has_passed,
        may_choose_zone=has_passed and await _may_choose_zone(kube, await _claim_of(cache, namespace, pod)),
        cause=cause,
        obstacle=obstacle,
    )
    return replace(observed, trial=trial)


async def _claim_of(kube: KubeReader, namespace: str, pod: Manifest | None) -> Manifest | None:
    return pod and await kube.get(CLAIMS, namespace, f"{pod['metadata']['name']}-{TRIAL}")


async def _may_choose_zone(kube: KubeReader, claim: Manifest | None) -> bool:
    if claim is None:
        return True
    # With `WaitForFirstConsumer`, the scheduler names a node on the claim before a provisioner is asked.
    annotations = claim["metadata"].get("annotations") or {}
    is_provisioned = "volume.kubernetes.io/storage-provisioner" in annotations
    if not is_provisioned or "volume.kubernetes.io/selected-node" in annotations:
        return False
    volume = None
    if name := claim["spec"].get("volumeName"):
        with contextlib.suppress(KubeRefusedError):  # only a ClusterRole can give this right
            volume = await kube.get(VOLUMES, "", name)
    return volume is None or _restricts_nodes(volume)


def _restricts_nodes(volume: Manifest) -> bool:
    """The scheduler also obeys the labels that older drivers set instead of an affinity."""
    labels = volume["metadata"].get("labels") or {}
    has_place = any(key.endswith(("kubernetes.io/zone", "kubernetes.io/region")) for key in labels)
    return has_place or bool(volume["spec"].get("nodeAffinity"))


async def _why_not_passed(
    tools: Tools, spec: ClusterSpec, job: Manifest, pod: Manifest | None
) -> tuple[Reason | None, str]:
    """The cause and its text. A failure is named as the cause only once it has lasted."""
    namespace, uid = job["metadata"]["namespace"], job["metadata"]["uid"]
    now_s, deadline_s = tools.clock(), spec.progress_deadline_s
    warnings = await latest_warnings(tools.cache, namespace)
    claim = await _claim_of(tools.cache, namespace, pod)
    warning = warnings[(pod or job)["metadata"]["uid"]].message
    is_stuck = tools.pods.is_creation_stuck(uid, warning if claim is None else None, now_s, deadline_s)
    if claim is None:
        refusal = Reason.QUOTA_EXCEEDED if means_quota_exceeded(warning) else Reason.REFUSED
        return refusal if warning and is_stuck else None, warning
    failure = warnings[claim["metadata"]["uid"]].message
    if failure and (claim.get("status") or {}).get("phase") != "Bound":
        is_missing = means_missing_class(failure)
        return Reason.STORAGE_CLASS_MISSING if is_missing else Reason.PROVISIONING_FAILED, failure
    life = with_warning(PodState(pod, TRIAL).life(), warnings)
    life = await tools.pods.judge(life, tools.kube, now_s, deadline_s, owner_uid=uid)
    # The Job's container isn't restarted, so its failure is final.
    is_passing = life.is_failing and not life.is_stuck and life.phase != "Failed"
    return None if is_passing else life.cause, life.message
