"""Computes the goal for storage: the size of new volumes, the backend quota, and each volume's change.

Sizes come from the spec and from the claims' requests. A claim's capacity only shows whether its volume is
large enough, because local and static volumes report their whole disk.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from kvoperator.cluster.plan.facts.claims import own_claims, template_of, used_claims
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.facts.view import ClusterView
from kvoperator.cluster.plan.modes.storage.edit import storage_record
from kvoperator.cluster.plan.modes.storage.quota import (
    VOLUME_PARTS,
    bytes_for_quota,
    settled_size,
    volume_quota,
)
from kvoperator.cluster.plan.modes.storage.spare import (
    has_other_volume,
    has_spare_failed,
    is_changing_nodes,
    is_rolling_out,
    may_have_spare,
)
from kvoperator.cluster.plan.modes.storage.volume_change import Sizes, volume_change
from kvoperator.model.observed import Observed, ObservedClaim, ObservedWorkload
from kvoperator.model.quantity import parse_quantity, quantity_text
from kvoperator.model.spec import ClusterSpec, EffectiveSpec
from kvoperator.model.status import OperationType
from kvoperator.model.storage import (
    Method,
    StorageEdit,
    StorageGoal,
    StorageRecord,
    VolumeAction,
    VolumeChange,
)

__all__ = ["storage_goal"]

_SHRINK_HEADROOM_FACTOR: Final = 5
"""Volumes shrink only if the new size is this many times the size of the data. The default quota is a third
of the volume, and members start to compact history at 70 % of the quota: 3 / 0.7, rounded up, is 5."""
_LOG_BYTES: Final = 64 * 2**20
"""Room for the Raft log, which even an empty member needs."""


def storage_goal(
    spec: EffectiveSpec, observed: Observed, view: ClusterView, mode: Mode, now_s: float
) -> StorageGoal:
    record = storage_record(spec, observed)
    edit = record.edit or StorageEdit()
    new_bytes, lacks_room = _new_size(spec, observed, view, edit)
    if kept_bytes := _size_of_replacement(spec, observed, edit):
        new_bytes, lacks_room = kept_bytes, lacks_room and kept_bytes > spec.storage_bytes
    quota_bytes = volume_quota(spec, observed, edit, new_bytes)
    has_template = _has_template(observed.workload, record, new_bytes)
    goal = StorageGoal(
        record=record,
        size=spec.storage_size if new_bytes == spec.storage_bytes else quantity_text(new_bytes),
        quota_bytes=quota_bytes,
        changes=dict(_changes(spec, observed, edit, new_bytes, quota_bytes or 0)),
        has_spare=False,
        needs_trial=False,
        lacks_room=lacks_room,
        awaits_rollout=_awaits_rollout(spec, observed, view),
        is_template_outdated=_is_template_outdated(spec, observed, mode, has_template=has_template),
    )
    if record.edit is None:
        return goal
    if has_template and _is_reached(goal, spec, observed):
        final_quota_bytes = volume_quota(spec, observed, StorageEdit(), new_bytes)
        return replace(goal, record=replace(record, edit=None), quota_bytes=final_quota_bytes)
    # The edit can outlast its changes of volumes, for example while a scale-out is stuck.
    # Until the StatefulSet has the new template, `_changes` replaces none of the volumes that it has made.
    treatments = {change.treatment for change in goal.changes.values()}
    if has_template and new_bytes == spec.storage_bytes and treatments == {VolumeAction.KEEP}:
        edit = replace(edit, settled_bytes=new_bytes)
    return _with_method(goal, _with_trial_result(edit, spec, observed), spec, observed, view, now_s)


def _has_template(workload: ObservedWorkload | None, record: StorageRecord, new_bytes: int) -> bool:
    """Whether new volumes of this StatefulSet would have the right class and size."""
    if workload is None or _bytes(workload.claim_size or "0") != new_bytes:
        return False
    # An admission policy may change the class in each new StatefulSet, so check the class only in the
    # StatefulSet from before the edit.
    predates_edit = record.edit is not None and workload.uid == record.edit.workload_uid
    return not predates_edit or workload.storage_class == record.storage_class


def _is_template_outdated(spec: ClusterSpec, observed: Observed, mode: Mode, *, has_template: bool) -> bool:
    if (workload := observed.workload) is None:
        return False
    lacks_class = mode is Mode.FOUNDING and workload.storage_class != spec.storage_class
    return lacks_class or not has_template or workload.claim_metadata != spec.common_metadata


def _awaits_rollout(spec: EffectiveSpec, observed: Observed, view: ClusterView) -> bool:
    is_upgrading = spec.current_upgrade is not None and not spec.current_upgrade.has_failed
    has_rollout = is_upgrading or is_rolling_out(spec, observed)
    # Neither a single member nor its voting spare may restart, so their rollout has to come afterwards.
    blocks_rollout = spec.replicas == 1 and len(view.voter_ids) == 2
    return has_rollout and not (blocks_rollout or is_changing_nodes(observed))


def _changes(
    spec: ClusterSpec, observed: Observed, edit: StorageEdit, new_bytes: int, quota_bytes: int
) -> Iterator[tuple[int, VolumeChange]]:
    needed_bytes = min(bytes_for_quota(quota_bytes), new_bytes)
    for claim in own_claims(observed):
        holds_quota = claim.capacity_bytes // VOLUME_PARTS >= quota_bytes
        sizes = Sizes(max(spec.storage_bytes, 0 if holds_quota else needed_bytes), new_bytes)
        # Don't replace a volume that the current StatefulSet has made: its replacement would be the same.
        is_from_current_template = template_of(claim, observed) == "current"
        yield claim.ordinal, volume_change(claim, StorageEdit() if is_from_current_template else edit, sizes)


def _with_trial_result(edit: StorageEdit, spec: ClusterSpec, observed: Observed) -> StorageEdit:
    trial = observed.trial
    if trial is None or not trial.has_passed or trial.storage_class != spec.storage_class:
        return edit
    # The trial's pod can follow its volume into any zone, but a member may find no room there.
    may_miss_zone = trial.may_choose_zone and len({pod.zone for pod in observed.pods} - {""}) > 1
    return edit if may_miss_zone else replace(edit, tried_bytes=trial.size_bytes)


def _with_method(
    goal: StorageGoal,
    edit: StorageEdit,
    spec: ClusterSpec,
    observed: Observed,
    view: ClusterView,
    now_s: float,
) -> StorageGoal:
    """Choose how to replace volumes: with a spare member, or else in place after a trial Job has passed."""
    needs_trial, has_spare = edit.tried_bytes != _bytes(goal.size), False
    method = Method.TRIAL if needs_trial else Method.IN_PLACE
    # A single member can't do without a spare: no other member has the data.
    if spec.replicas == 1 or (
        edit.method is Method.SPARE and not has_spare_failed(spec, observed, view, now_s)
    ):
        method = Method.SPARE
        is_needed = any(ordinal < spec.replicas and ordinal in view.by_ordinal for ordinal in goal.outdated)
        has_spare = is_needed and may_have_spare(spec, observed, view, awaits_rollout=goal.awaits_rollout)
        needs_trial = needs_trial and has_spare and has_other_volume(spec, observed, _bytes(goal.size))
    record = replace(goal.record, edit=replace(edit, method=method))
    return replace(goal, record=record, has_spare=has_spare, needs_trial=needs_trial)


def _bytes(size: str) -> int:
    return int(parse_quantity(size))


def _new_size(
    spec: ClusterSpec, observed: Observed, view: ClusterView, edit: StorageEdit
) -> tuple[int, bool]:
    """The size of new volumes, and whether it exceeds the spec's only because the data may not fit."""
    claims = [
        claim
        for claim in own_claims(observed)
        if claim.capacity_bytes and (claim.ordinal < spec.replicas or observed.pod(claim.ordinal))
    ]
    largest_bytes = max(spec.storage_bytes, _largest_request(spec, observed, claims))
    former_bytes = edit.former_bytes or 0
    # If a volume is larger than the spec has asked for, somebody else has grown it.
    if spec.storage_bytes >= former_bytes or largest_bytes > former_bytes:
        return largest_bytes, False
    tried_bytes = edit.tried_bytes or 0
    if edit.method is Method.IN_PLACE and tried_bytes > spec.storage_bytes and observed.status.operation:
        # While members are being replaced, they must get no smaller size than the trial has tested.
        new_bytes = tried_bytes
    elif _data_fits(spec, observed, view, claims):
        new_bytes = spec.storage_bytes
    else:
        new_bytes = max(largest_bytes, settled_size(edit, claims))
    return new_bytes, new_bytes > spec.storage_bytes


def _size_of_replacement(spec: ClusterSpec, observed: Observed, edit: StorageEdit) -> int | None:
    """A replacement keeps the size that was tried before it began, unless the spec or the data need more."""
    workload, operation = observed.workload, observed.status.operation
    is_replacing = operation is not None and operation.type is OperationType.REPLACE
    if not (is_replacing and workload and observed.statuses) or edit.workload_uid in ("", workload.uid):
        return None
    size_bytes = _bytes(workload.claim_size or "0")
    data_bytes = max(status.data_bytes for status in observed.statuses.values())
    return size_bytes if size_bytes >= max(spec.storage_bytes, data_bytes * VOLUME_PARTS) else None


def _largest_request(spec: ClusterSpec, observed: Observed, claims: Sequence[ObservedClaim]) -> int:
    """The largest storage request that has been fulfilled.

    The spare's claim counts only if there is no other, because it may have the size of an earlier edit.
    """
    if member_sizes := [claim.granted_bytes for claim in claims if claim.ordinal < spec.replicas]:
        return max(member_sizes)
    spare_bytes = max((claim.granted_bytes for claim in claims), default=0)
    return min(spare_bytes, _bytes(observed.workload.claim_size or "0")) if observed.workload else spare_bytes


def _data_fits(
    spec: ClusterSpec, observed: Observed, view: ClusterView, claims: Sequence[ObservedClaim]
) -> bool:
    """Whether the data fits the spec's size.

    Once a started member's claim requests that size, the data only has to fit the new quota.
    """
    sizes = [status.data_bytes for status in observed.statuses.values()]
    started = {ordinal for ordinal, member in view.by_ordinal.items() if member.has_started}
    has_begun = any(
        claim.ordinal in started and claim.requested_bytes == spec.storage_bytes for claim in claims
    )
    factor = VOLUME_PARTS if has_begun else _SHRINK_HEADROOM_FACTOR
    return bool(sizes) and max(sizes) * factor + _LOG_BYTES <= spec.storage_bytes


def _is_reached(goal: StorageGoal, spec: ClusterSpec, observed: Observed) -> bool:
    return not (goal.lacks_room or observed.status.operation or observed.pod(spec.replicas)) and all(
        claim.capacity_bytes and goal.changes[claim.ordinal].treatment is VolumeAction.KEEP
        for claim in used_claims(spec, observed)
    )
