"""Which volumes an edit of `spec.storage` has outdated.

Only an edit replaces volumes. Otherwise they may differ from the spec for good reasons: they were adopted, a
policy chooses their class, or an earlier operator has left them as they were. So `status.storage` records
the spec that the operator has seen, and an edit until it is carried out.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from kvoperator.cluster.plan.facts.claims import own_claims, used_claims
from kvoperator.cluster.plan.facts.defaults import VOLUME_PARTS
from kvoperator.cluster.plan.facts.view import ClusterView
from kvoperator.model.causes import is_about_quota
from kvoperator.model.observed import Observed, ObservedClaim, ObservedWorkload
from kvoperator.model.quantity import parse_quantity, quantity_text
from kvoperator.model.sections import StorageStatus
from kvoperator.model.spec import ClusterSpec

__all__ = ["StorageGoal", "storage_goal"]

_ROOM_FACTOR: Final = 5
"""A smaller volume must have this many times the size of the data. The default quota is a third of it, and
members give up history from 70 % of the quota."""
_LOG_BYTES: Final = 64 * 2**20
"""Besides, even an empty member needs room for its log."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageGoal:
    section: StorageStatus
    size: str
    """The size of new volumes. It is larger than the spec's while the others keep a larger one."""
    member_count: int
    """`spec.replicas`, and one spare while a member has an outdated volume."""
    is_class_outdated: bool = False
    """The StatefulSet still has the class from before the edit."""
    outdated: Mapping[int, str] = field(default_factory=dict)
    """Why a volume must be replaced, by ordinal."""
    lacks_room: bool = False
    """The data isn't known to fit into the smaller volumes that an edit asks for."""

    def accepts_template(self, spec: ClusterSpec, workload: ObservedWorkload) -> bool:
        """Whether new volumes of this StatefulSet would have the right class and size."""
        template_bytes = parse_quantity(workload.claim_size or "0")
        has_size = spec.storage_bytes <= template_bytes <= parse_quantity(self.size)
        return has_size and not self.is_class_outdated


def storage_goal(spec: ClusterSpec, observed: Observed, view: ClusterView) -> StorageGoal:
    section: StorageStatus = {"size": spec.storage_size}
    if spec.storage_class is not None:
        section["storageClassName"] = spec.storage_class
    largest = max((claim.capacity_bytes for claim in own_claims(observed)), default=0)
    size = spec.storage_size if spec.storage_bytes >= largest else quantity_text(largest)
    goal = StorageGoal(section=section, size=size, member_count=spec.replicas)
    if (edit := _edit(section, observed)) is None:
        return goal
    goal = _after_edit(goal, edit, spec, observed, view)
    return goal if _is_reached(goal, spec, observed) else replace(goal, section={**section, "edit": edit})


def _after_edit(
    goal: StorageGoal, edit: Mapping[str, str], spec: ClusterSpec, observed: Observed, view: ClusterView
) -> StorageGoal:
    workload = observed.workload
    # Somebody may have grown the volumes by hand, so only a lower size in the spec makes them smaller.
    is_lowered = spec.storage_bytes < parse_quantity(edit.get("formerSize", "0"))
    may_shrink = is_lowered and _has_room(spec, observed, view)
    outdated = {
        claim.ordinal: why
        for claim in own_claims(observed)
        # A later volume is the best that the StatefulSet can make. Its successor would be the same.
        if workload is None or claim.created_s <= workload.created_s
        if (why := _why_outdated(spec, claim, may_shrink=may_shrink))
    }
    return replace(
        goal,
        size=spec.storage_size if may_shrink else goal.size,
        is_class_outdated=workload is not None
        and workload.uid == edit.get("statefulSetUID")
        and workload.storage_class != spec.storage_class,
        outdated=outdated,
        member_count=spec.replicas + _needs_spare(spec, view, outdated),
        lacks_room=is_lowered
        and not may_shrink
        and any(_is_too_large(spec, claim) for claim in used_claims(spec, observed)),
    )


def _needs_spare(spec: ClusterSpec, view: ClusterView, outdated: Mapping[int, str]) -> bool:
    """There is one learner at a time, so a spare that may never start gives way to a missing voter."""
    voters = {ordinal for ordinal, member in view.by_ordinal.items() if not member.is_learner}
    has_turn = spec.replicas in voters or voters.issuperset(range(spec.replicas))
    return has_turn and any(ordinal < spec.replicas and ordinal in view.by_ordinal for ordinal in outdated)


def _is_reached(goal: StorageGoal, spec: ClusterSpec, observed: Observed) -> bool:
    workload = observed.workload
    return (
        workload is not None
        and goal.accepts_template(spec, workload)
        and not (goal.lacks_room or observed.status.operation)
        and all(
            claim.ordinal not in goal.outdated and claim.capacity_bytes >= spec.storage_bytes
            for claim in used_claims(spec, observed)
        )
    )


def _edit(wanted: StorageStatus, observed: Observed) -> dict[str, str] | None:
    """The edit under way. Without a status, the spec counts as unchanged, so that nothing is replaced."""
    seen = observed.status.sections.get("storage")
    if seen is None:
        return None
    if all(seen.get(key) == wanted.get(key) for key in ("size", "storageClassName")):
        return seen.get("edit")
    sizes = seen.get("size", "0"), seen.get("edit", {}).get("formerSize", "0")
    uid = observed.workload.uid if observed.workload else ""
    return {"statefulSetUID": uid, "formerSize": max(sizes, key=parse_quantity)}


def _has_room(spec: ClusterSpec, observed: Observed, view: ClusterView) -> bool:
    """Once a member runs on a smaller volume, the change goes on while the data fits the new quota."""
    sizes = [status.data_bytes for status in observed.statuses.values()]
    started = {ordinal for ordinal, member in view.by_ordinal.items() if member.has_started}
    has_begun = any(
        claim.ordinal in started and claim.requested_bytes == spec.storage_bytes for claim in observed.claims
    )
    factor = VOLUME_PARTS if has_begun else _ROOM_FACTOR
    return bool(sizes) and max(sizes) * factor + _LOG_BYTES <= spec.storage_bytes


def _is_too_large(spec: ClusterSpec, claim: ObservedClaim) -> bool:
    """A provisioner may round a size up, and a growth may have failed."""
    return min(claim.requested_bytes, claim.capacity_bytes or claim.requested_bytes) > spec.storage_bytes


def _why_outdated(spec: ClusterSpec, claim: ObservedClaim, *, may_shrink: bool) -> str:
    if spec.storage_class not in (None, claim.storage_class):
        return f"its volume doesn't have the class {spec.storage_class}"
    if may_shrink and _is_too_large(spec, claim):
        return f"its volume is larger than {spec.storage_size}"
    # A quota that refuses a growth would refuse a further volume too.
    can_grow = not claim.resize_refusal or is_about_quota(claim.resize_refusal)
    if claim.capacity_bytes < spec.storage_bytes and not can_grow:
        return f"its volume can't grow to {spec.storage_size}"
    return ""
