"""Finds out which fields of `spec.storage` were edited, by comparing them with `status.storage`.

Only an edit replaces volumes. Otherwise they may differ from the spec for good reasons: they were adopted or
grown from outside, an admission policy chooses their class, or an earlier operator has left them as they
were.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from kvoperator.cluster.plan.facts.claims import used_claims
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
    seen = StorageRecord.from_json(section)
    if (seen.size_bytes, seen.storage_class) == (spec.storage_bytes, spec.storage_class):
        return replace(seen, size=spec.storage_size)
    claims = used_claims(spec, observed)
    former_bytes, outgrown_bytes = _edited_size(spec, seen, claims)
    edit = StorageEdit(
        former_bytes=former_bytes,
        storage_class=_edited_class(spec, seen, claims),
        workload_uid=observed.workload.uid if observed.workload else "",
    )
    return StorageRecord(
        size=spec.storage_size, storage_class=spec.storage_class, outgrown_bytes=outgrown_bytes, edit=edit
    )


def _edited_size(
    spec: ClusterSpec, seen: StorageRecord, claims: Sequence[ObservedClaim]
) -> tuple[int | None, tuple[int, ...]]:
    """Return the largest size before the edit, and the outgrown sizes.

    A former size of the spec is outgrown if a volume was already larger. Going back to such a size shrinks
    nothing, so the first result is then None.
    """
    unfinished = seen.edit.former_bytes if seen.edit else None
    if seen.size_bytes == spec.storage_bytes:
        return unfinished, seen.outgrown_bytes
    former_bytes = max(seen.size_bytes, unfinished or 0)
    largest = max((claim.granted_bytes for claim in claims), default=0)
    outgrown = [size for size in seen.outgrown_bytes if size < largest and size != seen.size_bytes]
    if largest > former_bytes:
        outgrown.append(seen.size_bytes)
    is_revert = spec.storage_bytes in outgrown and spec.storage_bytes < seen.size_bytes
    return None if is_revert else former_bytes, tuple(outgrown[-_MAX_OUTGROWN_SIZES:])


def _edited_class(spec: ClusterSpec, seen: StorageRecord, claims: Sequence[ObservedClaim]) -> str | None:
    unfinished = seen.edit.storage_class if seen.edit else None
    if seen.storage_class == spec.storage_class:
        return unfinished
    if spec.storage_class is not None or unfinished is None or not claims:
        return spec.storage_class
    # Removing storageClassName during a change of class reverts to the class of the oldest volume.
    oldest = min(claims, key=lambda claim: (claim.is_terminating, claim.created_s))
    return oldest.storage_class or ""
