"""Finds out why Kubernetes doesn't create a pod or a volume. It gives the reason only in Events."""

import contextlib
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple, TypeVar

from kvoperator.clients.kube import EVENTS, KubeReader
from kvoperator.errors import KubeError
from kvoperator.model.causes import NO_CLASS, pod_cause_in
from kvoperator.model.observed import NO_POD, Observed, ObservedClaim
from kvoperator.model.pod_life import PodLife
from kvoperator.model.reasons import Reason
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.status import from_timestamp

__all__ = ["WarningEvent", "WarningReader", "latest_warnings", "with_warning"]

_GRACE_S: Final = 10.0
"""Pods and volumes normally appear within this time, so don't read Events before."""
_PULL_WARNINGS: Final = ("Failed", "InspectFailed", "ErrImageNeverPull")
_MAX_AGE_S: Final = 1800.0
"""Kubernetes tries again at least every 1000 s, and then repeats its warning. An older one is outdated."""


_P = TypeVar("_P", bound=PodLife)


class WarningEvent(NamedTuple):
    message: str = ""
    reason: str = ""
    first_s: float = 0.0
    last_s: float = 0.0


class WarningReader:
    """Finds the warnings that explain why one cluster makes no progress."""

    def __init__(self, kube: KubeReader, clock: Callable[[], float]) -> None:
        self._kube = kube
        self._clock = clock
        self._last_complete_s: float | None = None
        """When a pass last found that no pod and no volume was missing."""
        self._attach_warnings: dict[str, WarningEvent] = {}
        """By the uid of a pod without a sandbox. That a volume is still in use is reported only once."""

    async def add_to(self, observed: Observed, spec: ClusterSpec, event_refusal: str = "") -> Observed:
        """Add the warnings about the StatefulSet, its pods and its volume claims, if one isn't ready.

        ``event_refusal`` says why the operator's own Events are refused, if they are.
        """
        workload = observed.workload
        now_s = self._clock()
        if workload is None or not (
            len(observed.pods) < workload.replicas
            or any(map(_has_warnings, (*observed.pods, *observed.readers.pods.values())))
            or any(_is_unfinished(claim, spec) for claim in observed.claims)
        ):
            self._last_complete_s = now_s
            return observed
        if self._last_complete_s is not None and now_s - self._last_complete_s < _GRACE_S:
            return observed
        # Earlier warnings had other causes.
        since_s = max(self._last_complete_s or 0.0, now_s - _MAX_AGE_S)
        warnings = self._with_attach_warnings(
            await latest_warnings(self._kube, observed.namespace, since_s), observed
        )
        refusal = warnings[workload.uid].message or _why_missing(observed, workload.replicas, event_refusal)
        readers = {n: with_warning(pod, warnings) for n, pod in observed.readers.pods.items()}
        return replace(
            observed,
            workload=replace(workload, warning=refusal),
            pods=tuple(with_warning(pod, warnings) for pod in observed.pods),
            readers=replace(observed.readers, pods=readers),
            claims=tuple(
                replace(claim, warning=warnings[claim.uid].message or _own_warning(claim))
                for claim in observed.claims
            ),
        )

    def _with_attach_warnings(
        self, latest: Mapping[str, WarningEvent], observed: Observed
    ) -> Mapping[str, WarningEvent]:
        known = {**self._attach_warnings, **latest}
        self._attach_warnings = {
            pod.uid: known[pod.uid]
            for pod in observed.pods
            if pod.placed_s is None and pod.uid in known and known[pod.uid].reason == "FailedAttachVolume"
        }
        return defaultdict(WarningEvent, {**latest, **self._attach_warnings})


def _why_missing(observed: Observed, replicas: int, event_refusal: str) -> str:
    is_missing = event_refusal and len(observed.pods) < replicas
    return f"{NO_POD}, and the namespace's Events are refused too: {event_refusal}" if is_missing else ""


def _is_unfinished(claim: ObservedClaim, spec: ClusterSpec) -> bool:
    """Whether the claim is unbound, or its volume still needs a resize. Capacity 0 means no volume."""
    return claim.phase == "Pending" or 0 < claim.capacity_bytes < spec.storage_bytes


def _own_warning(claim: ObservedClaim) -> str:
    """Kubernetes gives no warning for a claim that waits without a storage class."""
    return NO_CLASS if claim.phase == "Pending" and not claim.storage_class else claim.warning


def with_warning(pod: _P, warnings: Mapping[str, WarningEvent]) -> _P:
    """Explain the pod by its latest warning if its status doesn't, and note when that came."""
    message, reason, first_s, last_s = warnings[pod.uid]
    if not (message and _has_warnings(pod)):
        return pod
    if pod.cause is None:
        pod = replace(pod, cause=pod_cause_in(message), message=message[:256], detail=message)
    elif reason not in _PULL_WARNINGS:
        return pod
    return replace(pod, first_warned_s=first_s, last_warned_s=last_s)


def _has_warnings(pod: PodLife) -> bool:
    """Whether Events may know more about the pod than its status."""
    return _is_pending_without_reason(pod) or pod.cause is Reason.IMAGE_PULL_FAILED


def _is_pending_without_reason(pod: PodLife) -> bool:
    """Whether the pod's status doesn't say why it hasn't started. For example, a Secret may be missing."""
    return pod.phase == "Pending" and not (pod.is_running or pod.message) and pod.placed_s is None


async def latest_warnings(
    kube: KubeReader, namespace: str, since_s: float = 0.0
) -> Mapping[str, WarningEvent]:
    """The latest warning about each object, by uid. An object without any has an empty one."""
    events = []
    # Continue without warnings if Events can't be read. They only explain other facts.
    with contextlib.suppress(KubeError):
        events = await kube.list(EVENTS, namespace)
    warnings = [
        event
        for event in events
        if event.get("type") == "Warning"
        # Skip warnings that don't help. For FailedScheduling, the pod's status has a newer message. Kyverno's
        # PolicyViolation only reports, and blocks nothing. ExternalExpanding only says that a driver will
        # resize the volume.
        and event.get("reason") not in ("FailedScheduling", "PolicyViolation", "ExternalExpanding")
        # Most Events have their time in whole seconds, so compare with whole seconds.
        and _time_s(event) >= int(since_s)
    ]
    latest = defaultdict[str, WarningEvent](WarningEvent)
    for event in sorted(warnings, key=_time_s):
        message = str(event.get("message") or "").strip()
        first_s = from_timestamp(event.get("firstTimestamp") or event.get("eventTime")) or _time_s(event)
        latest[event["involvedObject"].get("uid", "")] = WarningEvent(
            message, event.get("reason", ""), first_s, _time_s(event)
        )
    return latest


def _time_s(event: Mapping[str, Any]) -> float:
    last = event.get("lastTimestamp") or (event.get("series") or {}).get("lastObservedTime")
    return from_timestamp(last or event.get("eventTime"))
