"""Finds out which fields of `spec.storage` were edited, by comparing them with `status.storage`.

Only an edit replaces volumes. Otherwise they may differ from the spec for good reasons: they were adopted or
grown from outside, or an admission policy chooses their class.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from kvoperator.cluster.plan.facts.claims import template_of, used_claims
from kvoperator.model.observed import Observed, ObservedClaim
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.storage import StorageEdit, StorageRecord

__all__ = ["storage_record"]

_MAX_OUTGROWN_SIZES: Final = 10
"""Helm keeps ten revisions, so a rollback can return to that many former sizes."""


def storage_record(spec: ClusterSpec, observed: Observed) -> StorageRecord:
    """The new `status.storage`.

    Without a previous one, the spec counts as unchanged, so that nothing is replaced.
    """
    section = observed.status.sections.get("storage")
    if section is None:
        return StorageRecord(size=spec.storage_size, storage_class=spec.storage_class)
    previous = StorageRecord.from_json(section)
    if (previous.size_bytes, previous.storage_class) == (spec.storage_bytes, spec.storage_class):
        ongoing_edit = previous.edit and _with_default_class(previous.edit, spec, observed)
        return replace(previous, size=spec.storage_size, edit=ongoing_edit)
    claims = used_claims(spec, observed)
    former_bytes, outgrown_bytes = _edited_size(spec, previous, claims)
    edit = StorageEdit(
        former_bytes=former_bytes,
        settled_bytes=previous.edit.settled_bytes if previous.edit else previous.size_bytes,
        storage_class=_edited_class(spec, previous, claims),
        workload_uid=observed.workload.uid if observed.workload else "",
    )
    return StorageRecord(
        size=spec.storage_size, storage_class=spec.storage_class, outgrown_bytes=outgrown_bytes, edit=edit
    )


def _with_default_class(edit: StorageEdit, spec: ClusterSpec, observed: Observed) -> StorageEdit:
    """Correct the class that `_edited_class` has assumed, once a new volume shows the default class."""
    workload = observed.workload
    is_assumed = spec.storage_class is None and edit.storage_class is not None
    if is_assumed and workload is not None and workload.uid != edit.workload_uid:
        for claim in used_claims(spec, observed):
            if claim.capacity_bytes and template_of(claim, observed) == "current":
                return replace(edit, storage_class=claim.storage_class or "")
    return edit


def _edited_size(
    spec: ClusterSpec, previous: StorageRecord, claims: Sequence[ObservedClaim]
) -> tuple[int | None, tuple[int, ...]]:
    """Return the spec's largest size before the edit, and the updated list of outgrown sizes.

    A size is outgrown if a volume was already larger while the spec had that size. For example, the spec says
    1Gi, somebody expands the volumes to 5Gi, and the spec is then raised to match. A Helm rollback to 1Gi is
    not a request to shrink the volumes, so the first result is None in that case.
    """
    pending_former_bytes = previous.edit.former_bytes if previous.edit else None
    if previous.size_bytes == spec.storage_bytes:
        return pending_former_bytes, previous.outgrown_bytes
    former_bytes = max(previous.size_bytes, pending_former_bytes or 0)
    largest_bytes = max((claim.granted_bytes for claim in claims), default=0)
    outgrown = [
        size for size in previous.outgrown_bytes if size < largest_bytes and size != previous.size_bytes
    ]
    if largest_bytes > former_bytes:
        outgrown.append(previous.size_bytes)
    is_revert = spec.storage_bytes in outgrown and spec.storage_bytes < previous.size_bytes
    return None if is_revert else former_bytes, tuple(outgrown[-_MAX_OUTGROWN_SIZES:])


def _edited_class(spec: ClusterSpec, previous: StorageRecord, claims: Sequence[ObservedClaim]) -> str | None:
    pending_class = previous.edit.storage_class if previous.edit else None
    if previous.storage_class == spec.storage_class:
        return pending_class
    if spec.storage_class is not None or pending_class is None or not claims:
        return spec.storage_class
    # Removing storageClassName during a change of class reverts to the default class. The operator can't
    # look that up, so it assumes that the oldest volume has it.
    oldest = min(claims, key=lambda claim: claim.created_s)
    return oldest.storage_class or ""
