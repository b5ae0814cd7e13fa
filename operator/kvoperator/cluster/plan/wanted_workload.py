"""Derives the members' StatefulSet from the spec and from any operation in progress."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from kvoperator.cluster.plan.facts import past
from kvoperator.cluster.plan.facts.beginning import surveyed_state
from kvoperator.cluster.plan.facts.view import ClusterView
from kvoperator.cluster.plan.modes import copy, recovering, restoring
from kvoperator.cluster.plan.modes.storage.spare import place_of_spare
from kvoperator.manifests.metadata import Manifest
from kvoperator.manifests.workload import STATE_EXISTING, STATE_NEW, WorkloadInputs, stateful_set
from kvoperator.model import names
from kvoperator.model.images import node_image
from kvoperator.model.observed import ChildKind, Observed
from kvoperator.model.snapshot import file_of_uri
from kvoperator.model.spec import EffectiveSpec, S3Object, VolumeFile
from kvoperator.model.status import Images
from kvoperator.model.storage import StorageGoal

__all__ = ["restore_source", "wanted_workload"]


def wanted_workload(
    spec: EffectiveSpec,
    observed: Observed,
    view: ClusterView,
    storage: StorageGoal,
    images: Images,
    *,
    initial_state: str,
    restarted_at: str,
    awaited_role: str,
) -> Manifest:
    """The StatefulSet to apply.

    An existing one keeps its replica count and its claim template, which other rules change.
    """
    workload = observed.workload
    source, sha256 = restore_source(spec, observed)
    # Use the operator's current agent image: the cluster's original one may lack commands and fixes.
    pod_images = replace(images, agent=observed.default_images.agent)
    starts_together = initial_state == STATE_NEW and past.starts_together(spec)
    first_replicas = spec.replicas if starts_together else past.initial_replicas(observed, view)
    inputs = WorkloadInputs(
        cluster=observed.name,
        namespace=observed.namespace,
        uid=observed.uid,
        spec=spec,
        images=pod_images,
        replicas=workload.replicas if workload is not None else first_replicas,
        starts_together=starts_together,
        initial_state=initial_state,
        quota_bytes=storage.quota_bytes,
        claim_size=workload.claim_size if workload is not None else storage.size,
        storage_class=workload.storage_class if workload is not None else spec.storage_class,
        claim_metadata=workload.claim_metadata if workload is not None else None,
        ip_families=_ip_families(observed),
        account_name=observed.account_name,
        limited_resources=observed.limited_resources,
        restarted_at=restarted_at,
        awaited_role=awaited_role,
        forced_member=recovering.forced_member(observed),
        recovery_started_s=int(observed.status.operation.started_s) if observed.status.operation else 0,
        restore=source,
        restore_sha256=sha256,
        takeovers=observed.takeovers,
        ignored_standbys=tuple(observed.ignored_standbys),
        preferred_place=place_of_spare(spec, observed, view),
        surveyed=surveyed_state(spec, observed) if initial_state == STATE_NEW else "",
        had_data=past.former_id(observed) is not None,
    )
    return stateful_set(_for_restore_or_detach(inputs, observed))


def _for_restore_or_detach(inputs: WorkloadInputs, observed: Observed) -> WorkloadInputs:
    """Adjust the inputs during a restore in place, or while a copied cluster is being detached."""
    workload = observed.workload
    images = inputs.images
    if (progress := observed.active_restore) is not None:
        inputs = replace(inputs, replicas=workload.replicas if workload else 0, in_place=progress)
    elif restoring.has_leftover_copy(observed):
        # A failed restore has left partial data, which an init container must delete. Run that container with
        # the member's image, because the restore may have failed for lack of the agent's image.
        cleanup_images = replace(images, agent=node_image(inputs.spec.image, images.node))
        inputs = replace(inputs, images=cleanup_images, in_place=observed.last_restore)
    if (surviving_claim := copy.chosen_claim(observed)) is None:
        return inputs
    return replace(
        inputs,
        replicas=surviving_claim.ordinal + 1,
        initial_state=STATE_EXISTING,
        detached_member=names.pod_name(observed.name, surviving_claim.ordinal),
    )


def _ip_families(observed: Observed) -> tuple[str, ...]:
    """The pods' address families, as the API server chose them for the headless Service."""
    service: Mapping[str, Any] = observed.children.get(ChildKind.HEADLESS_SERVICE) or {}
    return tuple((service.get("spec") or {}).get("ipFamilies") or ("IPv4",))


def restore_source(
    spec: EffectiveSpec, observed: Observed
) -> tuple[VolumeFile | S3Object | None, str | None]:
    if spec.restore is None:
        return None, None
    if spec.restore.archive is not None:
        return spec.restore.archive.place(observed.namespace, observed.name), None
    if spec.restore.source is not None:
        return spec.restore.source, spec.restore.sha256
    snapshot = observed.snapshot_source
    if snapshot is None or not snapshot.is_ready:
        return None, None
    return file_of_uri(snapshot.uri, snapshot.target), snapshot.sha256
