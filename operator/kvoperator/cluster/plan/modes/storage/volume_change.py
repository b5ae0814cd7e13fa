"""Decides for one volume: keep it, expand it, or replace it."""

from typing import NamedTuple

from kvoperator.model.causes import means_not_expandable
from kvoperator.model.observed import ObservedClaim
from kvoperator.model.quantity import quantity_text
from kvoperator.model.storage import StorageEdit, VolumeAction, VolumeChange

__all__ = ["Sizes", "volume_change"]


class Sizes(NamedTuple):
    min_bytes: int
    """The minimum size of every volume, to satisfy both the spec and the backend quota."""
    new_bytes: int
    """The size of new volumes. It is smaller than a volume in use only if the spec's size was lowered."""


def volume_change(claim: ObservedClaim, edit: StorageEdit, sizes: Sizes) -> VolumeChange:
    """Decide what happens to the claim's volume.

    It is replaced only if the class or size in `spec.storage` was edited. For a larger size, it is replaced
    only if it can't be expanded.
    """
    if why := _why_replaced(claim, edit, sizes):
        return VolumeChange(VolumeAction.REPLACE, sizes.new_bytes, why)
    # A capacity of 0 means that the claim has no volume yet, so there is nothing to expand.
    if not 0 < claim.capacity_bytes < sizes.min_bytes:
        return VolumeChange(VolumeAction.KEEP, claim.requested_bytes)
    # Correct the request of the operator's own pending resize, but keep a larger request by somebody else.
    is_foreign = claim.requested_bytes > max(sizes.min_bytes, edit.former_bytes or 0)
    return VolumeChange(VolumeAction.GROW, claim.requested_bytes if is_foreign else sizes.min_bytes)


def _why_replaced(claim: ObservedClaim, edit: StorageEdit, sizes: Sizes) -> str:
    if edit.storage_class not in (None, claim.storage_class or ""):
        return f"its volume doesn't have the class {edit.storage_class or 'of the others'}"
    if edit.former_bytes is None:
        return ""
    # If the spec's size was lowered, replace a volume that is now too large. Keep a volume that exceeds even
    # the former size, because somebody else has expanded it. Compare `granted_bytes`, the smaller of request
    # and capacity, because a local volume reports its whole disk as its capacity.
    if sizes.new_bytes < claim.granted_bytes <= edit.former_bytes:
        return f"its volume is larger than {quantity_text(sizes.new_bytes)}"
    if 0 < claim.capacity_bytes < sizes.min_bytes and means_not_expandable(claim.resize_refusal):
        return f"its volume can't grow to {quantity_text(sizes.min_bytes)}"
    return ""
