"""What a restore would give, from the names of files alone."""

import pytest
from kvtools.backup.catalog import Point, Segment, Snapshot
from kvtools.backup.listing import Listing
from kvtools.backup.notes import Claim, LagHole, Resumed, UnprovenBoundary, name_of
from kvtools.backup.plan import Plan, Purpose, Request, plan_restore
from kvtools.backup.retention import files_before, windows_before_boundaries
from kvtools.changes.errors import BackupError
from kvtools.stores import Entry

DAY_MS, MARGIN, DIGEST = 86_400_000, 10**9, "0" * 32


def files(folder: str, *parts) -> list[str]:
    """The folder's first letter is the cluster's ID."""
    cluster_id, names = int(folder[0], 16), []
    for part in parts:
        if isinstance(part, Snapshot):
            names += [f"{part.stem(cluster_id)}{end}" for end in (".snapshot.zst", f"-{DIGEST}.json")]
        elif isinstance(part, Segment):
            names.append(f"{part.stem(cluster_id)}-{DIGEST}.zst")
        else:
            names.append(name_of(cluster_id, part))
    return [f"{folder}/{name}" for name in names]


def on_day(day: int, revision: int) -> Snapshot:
    return Snapshot(revision, day, 0, day * DAY_MS)


def plan(names: list[str], **request) -> Plan:
    return plan_restore(Request(**request), Listing(Entry(name, 0, 0) for name in names))


def test_only_a_lost_cluster_may_have_gone_on() -> None:
    names = files("a", on_day(1, 3)) + files("a/generation-2", on_day(9, 4)) + files("b", on_day(2, 2))
    in_place = {"purpose": Purpose.IN_PLACE, "cluster_id": 0xA, "present_revision": 7, "now_ms": 10 * DAY_MS}
    assert plan(names, point=Point(3), **in_place).first_revision == 7 + MARGIN
    assert plan(names, name="b", **in_place).first_revision == 7 + MARGIN + 250 * 8 * DAY_MS
    assert (
        plan(names, purpose=Purpose.AUTOMATIC, now_ms=10 * DAY_MS).first_revision == 4 + MARGIN + 250 * DAY_MS
    )


@pytest.mark.parametrize("purpose", [Purpose.COPY, Purpose.NEW_CLUSTER, Purpose.AUTOMATIC])
@pytest.mark.parametrize(
    "first",
    [[on_day(1, 106)], [on_day(1, 2), Resumed(2, 1)], [on_day(3, 2)]],
    ids=["higher", "resumed", "later"],
)
def test_no_restore_guesses_between_two_histories(purpose: Purpose, first: list) -> None:
    with pytest.raises(BackupError, match=r"a/generation-2 .*; a/generation-1"):
        plan(files("a", *first) + files("a/generation-2", on_day(2, 6)), purpose=purpose)


@pytest.mark.parametrize(
    "request_", [{"purpose": Purpose.NEW_CLUSTER}, {"purpose": Purpose.IN_PLACE, "cluster_id": 0xB}]
)
def test_a_time_before_a_restore_is_in_the_predecessor_s_archive(request_: dict) -> None:
    names = [*files("a", on_day(1, 3)), *files("b", on_day(2, MARGIN)), "b/replaces/a-3"]
    assert plan(names, point=Point(time_ms=DAY_MS), **request_).history.name == "a"
    with pytest.raises(BackupError, match="cannot restore 1970"):
        plan(names, point=Point(time_ms=5), **request_)


def test_a_replica_that_lacks_a_segment_names_the_way_out() -> None:
    names = files("a", Snapshot(2, 1, 0, 1), Segment(1, 2, 3, 2, 0), Segment(3, 4, 5, 4, 0))
    with pytest.raises(BackupError, match=r"is missing.* is revision 3 .*spec.bootstrap.restore"):
        plan(names, purpose=Purpose.AUTOMATIC)


def test_no_change_is_replayed_across_a_doubt_and_its_last_state_is_spared() -> None:
    spared = Snapshot(2, 1, 0, 1), Claim(1, 1, 1, 0, 0), Segment(1, 2, 3, 2, 0), UnprovenBoundary(1, 1)
    names = files("a", *spared, Segment(2, 3, 4, 4, 0))
    with pytest.raises(BackupError, match="could not be verified after revision 3"):
        plan(names)
    names += files("a", Snapshot(4, 2, 2, 5), Segment(3, 4, 5, 6, 0), Snapshot(5, 3, 3, 7))
    catalog = plan(names).history.catalog
    kept = catalog.snapshots[-1]
    deleted = files_before(catalog, kept, list(windows_before_boundaries(catalog, kept)))
    found = plan([name for name in names if name[2:] not in deleted], point=Point(3))
    assert (len(deleted), found.window.lacks_files) == (3, False)


def test_a_standby_s_snapshot_is_as_old_as_its_data() -> None:
    found = plan([*files("a", on_day(9, 3), LagHole(DAY_MS, 9 * DAY_MS + 1, 3, 3, 1)), "a/standby/1-up"])
    assert (found.time_ms, len(found.warnings)) == (DAY_MS, 2)


def test_a_cluster_that_gets_its_right_volume_back_is_the_latest_again() -> None:
    names = files("a", on_day(3, 9), Resumed(2, 2)) + files("a/generation-2", on_day(2, 2))
    for purpose in (Purpose.COPY, Purpose.AUTOMATIC):
        assert plan(names, purpose=purpose).window.last_revision == 9


@pytest.mark.parametrize("purpose", [Purpose.COPY, Purpose.AUTOMATIC])
@pytest.mark.parametrize("order", [1, -1], ids=["original first", "clone first"])
def test_a_clone_that_has_stopped_does_not_block_restores_for_good(purpose: Purpose, order: int) -> None:
    def plan_on(day: int) -> Plan:
        first, second = (on_day(day, 9), on_day(2, 2))[::order]
        return plan(files("a", first, Resumed(2, 0)) + files("a/generation-2", second), purpose=purpose)

    with pytest.raises(BackupError, match="generation-2"):
        plan_on(9)
    assert plan_on(11).window.last_revision == 9


def test_a_missing_segment_without_revisions_may_have_had_users() -> None:
    with pytest.raises(BackupError, match="is missing"):
        plan(files("a", Snapshot(2, 1, 1, 1), Claim(1, 1, 1, 0, 0), Segment(3, 2, 3, 4, 0)))
