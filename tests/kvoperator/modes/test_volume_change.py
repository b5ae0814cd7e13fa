"""Every combination of a volume, an edit and the wanted sizes."""

from itertools import product

import pytest
from kvoperator.cluster.plan.modes.storage.volume_change import Sizes, volume_change
from kvoperator.model.observed import ObservedClaim
from kvoperator.model.storage import Method, StorageEdit, StorageRecord, VolumeAction

SIZES = (2, 4, 8)
WHOLE_DISK = 1800
FIXED = "the storageclass that provisions the pvc must support resize"
CLAIMS = [
    ObservedClaim(
        name="data-demo-0",
        uid="1",
        ordinal=0,
        cluster_uid="2",
        storage_class=storage_class,
        requested_bytes=request,
        capacity_bytes=capacity,
        resize_refusal=refusal,
        warning=warning,
    )
    for storage_class, request, capacity, refusal, warning in product(
        (None, "slow", "fast"),
        SIZES,
        (0, *SIZES, WHOLE_DISK),
        ("", FIXED, "exceeded quota", "denied by a policy"),
        ("", "DeadlineExceeded"),
    )
]
EDITS = [
    StorageEdit(former_bytes=former, storage_class=name)
    for former, name in product((None, *SIZES), (None, "", "fast"))
]


def test_every_decision_follows_the_rules() -> None:
    seen = set()
    all_sizes = [Sizes(needed, new) for needed, new in product(SIZES, SIZES) if needed <= new]
    for case in product(CLAIMS, EDITS, all_sizes):
        claim, edit, sizes = case
        treatment, size, why = volume_change(*case)
        seen.add(treatment)
        is_small = 0 < claim.capacity_bytes < sizes.min_bytes
        assert size in (claim.requested_bytes, *sizes), case
        assert bool(why) == (treatment is VolumeAction.REPLACE), case
        if edit.storage_class is not None and edit.storage_class != (claim.storage_class or ""):
            assert (treatment, size) == (VolumeAction.REPLACE, sizes.new_bytes), case
        elif is_small:
            has_evidence = edit.former_bytes is not None and claim.resize_refusal == FIXED
            assert treatment is (VolumeAction.REPLACE if has_evidence else VolumeAction.GROW), case
            assert size >= sizes.min_bytes, case
        elif edit.former_bytes is None or claim.granted_bytes > edit.former_bytes:
            assert treatment is VolumeAction.KEEP, case
        else:
            shrinks = claim.granted_bytes > sizes.new_bytes
            assert treatment is (VolumeAction.REPLACE if shrinks else VolumeAction.KEEP), case
    assert seen == set(VolumeAction)


@pytest.mark.parametrize(
    "edit", [None, StorageEdit(method=Method.TRIAL, settled_bytes=4, tried_bytes=8), *EDITS[:6]]
)
def test_the_status_keeps_the_edit(edit: StorageEdit | None) -> None:
    record = StorageRecord(size="2Gi", storage_class="slow", outgrown_bytes=(2**30,), edit=edit)
    assert StorageRecord.from_json(record.to_json()) == record
