"""Keeps the StatefulSet, pod and NetworkPolicy of the archiver, which writes backups, as the spec asks."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from kvoperator.cluster.lanes import single_pod
from kvoperator.cluster.lanes.single_pod import Apply, Delete, change, correction, deletion
from kvoperator.cluster.plan.changes import Change
from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.modes.table import MODES
from kvoperator.manifests.agent import storage_of, uri_of
from kvoperator.manifests.archiver import Archiver, selector_labels
from kvoperator.manifests.metadata import Manifest
from kvoperator.model.backup_status import ArchiverReport
from kvoperator.model.follow import awaits_fill
from kvoperator.model.names import ANNOTATION_BACKUP_NOW
from kvoperator.model.observed import ChildKind
from kvoperator.model.places import VolumeFile
from kvoperator.model.pod_life import PodLife
from kvoperator.model.restore import Phase

__all__ = [
    "Action",
    "Apply",
    "Delete",
    "ObservedArchiver",
    "PassRequest",
    "archiver_of",
    "changes",
    "is_own",
    "is_suspended",
    "previous_status",
    "status_location",
]


@dataclass(frozen=True, slots=True)
class PassRequest:
    """Set or remove the pod's annotation that asks for a snapshot."""

    name: str
    uid: str
    request: str | None


Action = Apply | Delete | PassRequest


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedArchiver:
    """The objects that have the archiver's names, and what is known about it."""

    workload: Manifest | None = None
    policy: Manifest | None = None
    service: Manifest | None = None
    pod: Manifest | None = None
    life: PodLife = field(default_factory=PodLife)
    secrets_hash: str = ""
    report: ArchiverReport | None = None
    problem: str = ""
    """Why a running archiver didn't answer."""


def archiver_of(context: Context) -> Archiver | None:
    """None without `spec.backup`, and until the cluster serves clients."""
    observed, backup = context.observed, context.spec.backup
    cluster_id = observed.status.cluster_id
    if backup is None or cluster_id is None or ChildKind.CLIENT_SERVICE not in observed.children:
        return None
    if awaits_fill(context.spec.follow, observed.status):
        return None
    return Archiver(
        cluster=observed.name,
        namespace=observed.namespace,
        uid=observed.uid,
        cluster_id=cluster_id,
        spec=context.spec,
        backup=backup,
        # Use the current agent image. The one that the cluster was created with may lack the archiver.
        image=observed.default_images.agent,
        limited_resources=observed.limited_resources,
    )


def is_suspended(context: Context) -> bool:
    """Whether the archiver must be stopped in the cluster's current mode.

    A recovery can roll revisions back. The archiver checks for that only at startup, so it must not keep
    running through a recovery.
    """
    # Members still accept writes in the first phase of a restore, and while they shut down for hibernation.
    # Keep the archiver running so that those writes are backed up.
    if (restore := context.observed.active_restore) and restore.phase is Phase.GATHERING:
        return False
    if context.mode is Mode.HIBERNATED and context.observed.pods:
        return False
    return "backup" in MODES[context.mode].stops


def is_own(context: Context, obj: Manifest) -> bool:
    return single_pod.is_own(obj, context.observed.uid, selector_labels(context.observed.name))


def status_location(archiver: Archiver, location: str = "") -> str:
    """Convert a location as the archiver sees it (by default its target) to the URI for the status."""
    folder = archiver.folder
    location = location or storage_of(folder, is_read_only=False).location
    return uri_of(location, folder.claim_name if isinstance(folder, VolumeFile) else None)


def previous_status(context: Context, archiver: Archiver | None) -> Mapping[str, Any]:
    """`status.backup`, unless it describes another target."""
    old_status = context.observed.status.sections.get("backup") or {}
    if archiver is None or str(old_status.get("location")).startswith(status_location(archiver)):
        return old_status
    return {key: value for key, value in old_status.items() if key == "lastRequest"}


def changes(context: Context, live: ObservedArchiver) -> Iterator[Change[Action]]:
    """The changes that the archiver's objects need, the most urgent first."""
    if context.spec.backup is None:
        for obj in (live.workload, live.policy):  # the Service selects no pod then, and goes with the cluster
            if obj is not None and is_own(context, obj):
                yield from deletion(obj, "spec.backup was removed")
        return
    archiver = archiver_of(context)
    if archiver is None or (live.workload is not None and not is_own(context, live.workload)):
        return
    if live.policy is None or is_own(context, live.policy):
        if context.spec.closes_peer_port:
            yield from correction(archiver.network_policy(context.observed.operator_namespace), live.policy)
        elif live.policy is not None:
            yield from deletion(live.policy, "spec.networkPolicy.enabled is false")
    old_status = previous_status(context, archiver)
    wanted = archiver.stateful_set(
        replicas=0 if is_suspended(context) else 1,
        secrets_hash=live.secrets_hash,
        last_proof=old_status.get("lastProofTime", ""),
    )
    yield from correction(wanted, live.workload)
    if live.pod is None or live.workload is None:
        return
    eviction = single_pod.eviction(live.pod, live.life, is_silent=live.report is None)
    if eviction and is_own(context, live.pod):
        yield eviction
    elif "deletionTimestamp" not in live.pod["metadata"]:
        yield from _pod_changes(context, live.pod, live.workload, old_status.get("lastRequest", ""))
    # Create the Service only for a pod with an Istio sidecar. Nothing else needs it, and an extra Service
    # could exceed a ResourceQuota.
    if "sidecar.istio.io/status" in (live.pod["metadata"].get("annotations") or {}):
        yield from correction(archiver.service(), live.service)


def _pod_changes(
    context: Context, pod: Manifest, workload: Manifest, completed_request: str
) -> Iterator[Change[Action]]:
    metadata = pod["metadata"]
    name = metadata["name"]
    uid = metadata["uid"]
    annotations = metadata.get("annotations") or {}
    if replacement := single_pod.replacement(pod, workload, is_own_pod=is_own(context, pod)):
        yield replacement
    elif is_own(context, pod):
        # Remove a request that is done, or the container would repeat it after a restart.
        request = (context.observed.requests.get(ANNOTATION_BACKUP_NOW) or "").strip()
        pending_request = request if request not in ("", completed_request) else None
        if annotations.get(ANNOTATION_BACKUP_NOW) != pending_request:
            verb = "asking for a snapshot at" if pending_request else "removing the last request from"
            yield change(PassRequest(name, uid, pending_request), f"{name}/request", f"{verb} pod {name}")
