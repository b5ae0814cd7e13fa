"""Plans changes to a pod with its own StatefulSet, such as the archiver or a standby's follower."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final, TypeVar

from kvoperator.cluster.plan.changes import Change
from kvoperator.manifests.metadata import Manifest, drift, is_owned_by
from kvoperator.model import names
from kvoperator.model.pod_life import PodLife

__all__ = [
    "Apply",
    "Delete",
    "change",
    "correction",
    "deletion",
    "eviction",
    "is_own",
    "replacement",
    "why_stuck",
]

_COOLDOWN_S: Final = 2.0
"""Seconds between two corrections of an object. Another program may change it back each time."""

_A = TypeVar("_A")


@dataclass(frozen=True, slots=True)
class Apply:
    manifest: Manifest
    version: str | None


@dataclass(frozen=True, slots=True)
class Delete:
    kind: str
    name: str
    uid: str
    is_forced: bool = False


def is_own(obj: Manifest, cluster_uid: str, own_labels: Mapping[str, str]) -> bool:
    """Whether the cluster owns the object.

    Without an owner, ``own_labels`` count, because a restore from a backup drops ownerReferences.
    """
    spec = obj.get("spec") or {}
    selector = spec.get("selector") or spec.get("podSelector") or {}
    labels = obj["metadata"].get("labels") or {}
    if any(owner.get("kind") == "KVCluster" for owner in obj["metadata"].get("ownerReferences") or ()):
        return is_owned_by(obj, cluster_uid)
    return own_labels.items() <= labels.items() or selector == {"matchLabels": own_labels}


def correction(wanted: Manifest, live: Manifest | None) -> Iterator[Change[Apply]]:
    kind, name = wanted["kind"], wanted["metadata"]["name"]
    if live is None:
        yield change(Apply(wanted, None), kind, f"creating {kind} {name}", is_routine=False)
    elif "deletionTimestamp" not in live["metadata"] and drift(wanted, live) is not None:
        yield change(Apply(wanted, live["metadata"]["resourceVersion"]), kind, f"updating {kind} {name}")


def deletion(obj: Manifest, why: str) -> Iterator[Change[Delete]]:
    kind, metadata = obj["kind"], obj["metadata"]
    if "deletionTimestamp" not in metadata:
        action = Delete(kind, metadata["name"], metadata["uid"])
        yield change(action, kind, f"deleting {kind} {action.name}: {why}", is_routine=False)


def eviction(pod: Manifest, life: PodLife, *, is_silent: bool) -> Change[Delete] | None:
    """The forced deletion of a pod that can't stop. ``is_silent``: the pod itself doesn't respond.

    The pod may still run. That does no harm, because an archive accepts changes only from the newest
    archiver, and members only from the newest follower.
    """
    metadata, name = pod["metadata"], pod["metadata"]["name"]
    is_lost = life.cannot_stop and (is_silent or life.is_terminating)
    if not is_lost or metadata.get("deletionGracePeriodSeconds") == 0:
        return None
    action = Delete("Pod", name, metadata["uid"], is_forced=True)
    return change(action, name, f"replacing pod {name}: {life.why_it_stays}")


def replacement(pod: Manifest, workload: Manifest, *, is_own_pod: bool) -> Change[Delete] | None:
    """The deletion of a pod that doesn't match its StatefulSet."""
    metadata = pod["metadata"]
    template = workload["spec"]["template"]["metadata"]
    pod_hash, template_hash = (
        (source.get("annotations") or {}).get(names.ANNOTATION_SPEC_HASH) for source in (metadata, template)
    )
    if is_own_pod:
        why = "its settings have changed" if pod_hash != template_hash else ""
    else:
        # A StatefulSet orphans a pod that has lost its labels, and can't create another of that name.
        why = "it has lost its labels" if pod_hash and not metadata.get("ownerReferences") else ""
    name = metadata["name"]
    return change(Delete("Pod", name, metadata["uid"]), name, f"replacing pod {name}: {why}") if why else None


def change(action: _A, subject: str, description: str, *, is_routine: bool = True) -> Change[_A]:
    # Each request is conditional on the resourceVersion or uid that was read, so a stale plan does no harm.
    is_update = isinstance(action, Apply) and action.version is not None
    return Change(
        action=action,
        subject=subject,
        description=description,
        needs_recheck=False,
        is_optional=True,
        is_routine=is_routine,
        repeat_after_s=inf if is_update else _COOLDOWN_S,
        cooldown_s=_COOLDOWN_S,
    )


def why_stuck(pod: PodLife, name: str, namespace: str) -> str:
    """The message for a pod that takes too long to start or to stop; empty for any other."""
    if not pod.is_stuck or (pod.is_running and not pod.is_terminating):  # it works without its sidecars
        return ""
    if pod.is_terminating:
        return f"{name} doesn't stop. Check its node and its finalizers"
    why = pod.detail or f"see kubectl describe pod {name} -n {namespace}"
    return f"{name} doesn't start: {why}"
