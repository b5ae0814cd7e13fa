"""Decides for one volume: keep it, let it grow, or replace it."""

from enum import StrEnum
from typing import NamedTuple

from kvoperator.model.causes import means_not_expandable
from kvoperator.model.observed import ObservedClaim
from kvoperator.model.quantity import quantity_text
from kvoperator.model.storage import StorageEdit

__all__ = ["Sizes", "Treatment", "VolumeChange", "volume_change"]


class Treatment(StrEnum):
    KEEP = "keep"
    GROW = "grow"
    REPLACE = "replace"


class Sizes(NamedTuple):
    min_bytes: int
    """Every volume needs this much, for the spec and for the quota."""
    new_bytes: int
    """New volumes get this much. Only a lowered size in the spec puts it below that of a volume in use."""


class VolumeChange(NamedTuple):
    treatment: Treatment
    size_bytes: int
    """What the claim or its successor should request."""
    why: str = ""


def volume_change(claim: ObservedClaim, edit: StorageEdit, sizes: Sizes) -> VolumeChange:
    """A volume is replaced only for a field that was edited, and for a larger size only if it can't grow."""
    if why := _why_replaced(claim, edit, sizes):
        return VolumeChange(Treatment.REPLACE, sizes.new_bytes, why)
    if not 0 < claim.capacity_bytes < sizes.min_bytes:
        return VolumeChange(Treatment.KEEP, claim.requested_bytes)
    # Correct the request of our own unfinished growth, but not a larger one that somebody else has made.
    is_foreign = claim.requested_bytes > max(sizes.min_bytes, edit.former_bytes or 0)
    return VolumeChange(Treatment.GROW, claim.requested_bytes if is_foreign else sizes.min_bytes)


def _why_replaced(claim: ObservedClaim, edit: StorageEdit, sizes: Sizes) -> str:
    if edit.storage_class not in (None, claim.storage_class or ""):
        return f"its volume doesn't have the class {edit.storage_class or 'of the others'}"
    if edit.former_bytes is None:
        return ""
    if sizes.new_bytes < claim.granted_bytes <= edit.former_bytes:
        return f"its volume is larger than {quantity_text(sizes.new_bytes)}"
    if 0 < claim.capacity_bytes < sizes.min_bytes and means_not_expandable(claim.resize_refusal):
        return f"its volume can't grow to {quantity_text(sizes.min_bytes)}"
    return ""
