"""Reads the state of the trial Job, which tests a new kind of volume before members depend on it."""

import contextlib
from collections.abc import Mapping
from dataclasses import replace

from kvoperator.clients.kube import CLAIMS, JOBS, PODS, KubeReader, Manifest
from kvoperator.clients.pod_state import PodState
from kvoperator.clients.warning_events import latest_warnings
from kvoperator.errors import KubeError
from kvoperator.manifests.metadata import is_owned_by
from kvoperator.manifests.trial import TRIAL, trial_labels
from kvoperator.model.causes import means_missing_class, means_quota_exceeded
from kvoperator.model.conditions import Reason
from kvoperator.model.names import ANNOTATION_APPLIED_HASH
from kvoperator.model.observed import Observed
from kvoperator.model.quantity import parse_quantity
from kvoperator.model.status import from_timestamp
from kvoperator.model.storage import ObservedTrial

__all__ = ["with_trial"]


async def with_trial(kube: KubeReader, observed: Observed) -> Observed:
    namespace = observed.namespace
    labels = trial_labels(observed.name)
    jobs = await kube.list(JOBS, namespace, labels=labels)
    if not jobs:
        return observed
    job, metadata = jobs[0], jobs[0]["metadata"]
    pods = [
        pod for pod in await kube.list(PODS, namespace, labels=labels) if is_owned_by(pod, metadata["uid"])
    ]
    pod = max(pods, key=lambda pod: pod["metadata"]["creationTimestamp"], default=None)
    volumes = {volume["name"]: volume for volume in job["spec"]["template"]["spec"]["volumes"]}
    claim = volumes[TRIAL]["ephemeral"]["volumeClaimTemplate"]["spec"]
    # A sidecar may keep the Job from succeeding.
    last_exit = PodState(pod, TRIAL).main.last_exit
    has_passed = bool((job.get("status") or {}).get("succeeded") or (last_exit and last_exit.code == 0))
    cause, obstacle = (None, "") if has_passed else await _why_not_passed(kube, namespace, job, pod)
    trial = ObservedTrial(
        name=metadata["name"],
        uid=metadata["uid"],
        created_s=from_timestamp(metadata.get("creationTimestamp")),
        manifest_hash=(metadata.get("annotations") or {}).get(ANNOTATION_APPLIED_HASH, ""),
        storage_class=claim.get("storageClassName"),
        size_bytes=int(parse_quantity(claim["resources"]["requests"]["storage"])),
        has_passed=has_passed,
        cause=cause,
        obstacle=obstacle,
    )
    return replace(observed, trial=trial)


async def _why_not_passed(
    kube: KubeReader, namespace: str, job: Manifest, pod: Manifest | None
) -> tuple[Reason | None, str]:
    warnings: Mapping[str, str] = {}
    with contextlib.suppress(KubeError):  # the operator may lack the right to read Events
        warnings = await latest_warnings(kube, namespace)
    warning = warnings.get((pod or job)["metadata"]["uid"], "")
    claim = pod and await kube.get(CLAIMS, namespace, f"{pod['metadata']['name']}-{TRIAL}")
    if pod is None or claim is None:
        refusal = Reason.QUOTA_EXCEEDED if means_quota_exceeded(warning) else Reason.REFUSED
        return refusal if warning else None, warning
    failure = warnings.get(claim["metadata"]["uid"])
    if failure and (claim.get("status") or {}).get("phase") != "Bound":
        is_missing = means_missing_class(failure)
        return Reason.STORAGE_CLASS_MISSING if is_missing else Reason.PROVISIONING_FAILED, failure
    cause, message = PodState(pod, TRIAL).explain()
    return cause, message or warning
