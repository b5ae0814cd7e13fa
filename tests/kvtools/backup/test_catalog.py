"""What names, schedules and retention mean, without a store."""

import random
import tracemalloc
from datetime import datetime

import pytest
from kvtools.backup.catalog import Catalog, Point
from kvtools.backup.notes import Claim, name_of
from kvtools.backup.retention import Retention, files_before
from kvtools.backup.schedule import Schedule
from kvtools.backup.window import HoleError
from kvtools.changes.errors import BackupError, ForeignArchiveError

DAY_MS = 86_400_000
FOLDER = f"v1-{7:016x}"


def snapshot(revision: int, number: int, segment: int, time_ms: int) -> str:
    return f"{FOLDER}/snapshots/{revision:019}-{number:012}-{segment:012}-{time_ms:013}-{'0' * 32}.json"


def segment(number: int, after: int, last: int, time_ms: int) -> str:
    return f"{FOLDER}/changes/{number:012}-{after}-{last}-{time_ms:013}-00000000-{'0' * 32}.zst"


def pruned(names: list[str], retention: Retention, now_ms: int = 0) -> Catalog:
    catalog = Catalog(names)
    return Catalog(set(names) - set(files_before(catalog, retention.oldest_kept(catalog, now_ms))))


#: A snapshot each day, and a segment each half day, with a revision each.
NAMES = [
    *(snapshot(2 * day, day, 2 * day, day * DAY_MS) for day in range(1, 6)),
    *(segment(last, last - 1, last, last * DAY_MS // 2) for last in range(3, 12)),
]


@pytest.mark.parametrize(
    ("retention", "now_days", "first_day"),
    [
        (Retention(count=2), 5.5, 4),
        (Retention(count=9), 5.5, 1),
        (Retention(days=2), 5.5, 2),
        (Retention(days=9), 5.5, 1),
        (Retention(days=1), 99, 3),
        (Retention(count=4, days=1), 5.5, 2),
        (Retention(count=1, days=2), 5.5, 2),
    ],
)
def test_retention_keeps_what_each_kept_time_needs(
    retention: Retention, now_days: float, first_day: int
) -> None:
    rest = pruned(NAMES, retention, int(now_days * DAY_MS))
    assert rest.snapshots[0].time_ms == first_day * DAY_MS
    assert rest.segments[0].last == max(2 * first_day, 3)
    assert not any(window.problem for window in rest.windows())
    for revision in range(2 * first_day, 12):
        assert rest.choose(Point(revision)).has(Point(time_ms=revision * DAY_MS // 2))


def test_a_gap_after_the_oldest_snapshot_is_not_taken_for_a_missing_file() -> None:
    names = [snapshot(1, 1, 0, 1), segment(1, 1, 3, 2), segment(2, 3, 4, 3), snapshot(5, 2, 1, 4)]
    names += [segment(3, 9, 10, 5), snapshot(10, 3, 3, 6)]
    _, older = pruned(names, Retention(count=2)).windows()
    assert ("compacted" in older.problem, older.lacks_files) == (True, False)


def test_a_wrong_date_changes_neither_the_order_nor_the_window_nor_retention() -> None:
    wrong_ms = 9999 * DAY_MS
    names = [snapshot(2, 1, 0, DAY_MS), segment(1, 2, 3, wrong_ms), snapshot(3, 2, 1, wrong_ms)]
    names += [snapshot(3, 3, 1, 2 * DAY_MS), segment(2, 3, 3, 3 * DAY_MS)]
    catalog = Catalog(names)
    for point in (Point(), Point(time_ms=3 * DAY_MS)):
        assert (catalog.choose(point).snapshot.number, len(catalog.choose(point).segments)) == (3, 1)
    with pytest.raises(BackupError, match="outside"):
        catalog.choose(Point(time_ms=4 * DAY_MS))
    assert [each.number for each in pruned(names, Retention(count=1), 3 * DAY_MS).snapshots] == [3]
    assert Schedule("0 3 * * *").wait_s(wrong_ms, 3 * DAY_MS) == 0


def test_the_segments_of_two_archivers_make_one_window_also_after_retention() -> None:
    seed = random.getrandbits(32)
    print("seed", seed)
    chance = random.Random(seed)
    for _ in range(200):
        names, ends, revision = [snapshot(1, 1, 0, 0)], [(0, 1), (0, 1)], 1
        for time_ms in range(1, 40):
            revision += chance.randrange(3)
            if chance.random() < 0.1:
                names.append(snapshot(revision, time_ms + 1, max(ends)[0], time_ms))
            # One is faster, and then it dies.
            writer = int(time_ms > 20 or chance.random() < 0.3)
            number, after = ends[writer]
            names.append(segment(number + 1, after, revision, time_ms))
            ends[writer] = number + 1, revision
        for window in pruned(names, Retention(count=2)).windows():
            assert (window.last_revision, window.problem) == (revision, "")


@pytest.mark.parametrize(
    ("days", "first_kept"),
    [
        pytest.param([100, 101, 102, 103, 104, 105], 101, id="right"),
        pytest.param([100, 101, 102, 103, 108], 100, id="once a little ahead"),
        pytest.param([100, 101, 102, 103, 999], 100, id="once far ahead"),
        pytest.param([100, 101, 102, 103, 999, 1000, 1001], 100, id="stays ahead"),
        pytest.param([100, 101, 102, 103, 1], 100, id="once behind"),
        pytest.param([100, 101, 102, 103, 1, 2, 3], 100, id="stays behind"),
        pytest.param([100, 1, 102, 103, 104], 100, id="was behind"),
        pytest.param([100, 999, 102, 103, 104, 105, 106, 107], 103, id="was ahead"),
        pytest.param([100, 110, 120, 130, 140], 110, id="rarer than the period"),
    ],
)
def test_a_wrong_clock_lets_no_backup_expire(days: list[int], first_kept: int) -> None:
    names = [snapshot(number, number, 0, day * DAY_MS) for number, day in enumerate(days, 1)]
    assert pruned(names, Retention(days=3), days[-1] * DAY_MS).snapshots[0].time_ms == first_kept * DAY_MS


def test_a_clock_that_was_behind_does_not_give_old_times_a_new_state() -> None:
    now_ms = 500 * DAY_MS
    names = [snapshot(1, 1, 0, now_ms), segment(1, 1, 2, now_ms + 4000), segment(2, 2, 3, 1000)]
    names += [snapshot(3, 2, 2, 2000), segment(3, 3, 4, 5000), segment(4, 4, 4, now_ms + 20_000)]
    catalog = Catalog(names)
    assert catalog.choose(Point(time_ms=now_ms + 2000)).snapshot.number == 1
    with pytest.raises(HoleError):
        catalog.choose(Point(time_ms=now_ms + 10_000))


def test_an_outage_of_a_released_archiver_is_a_hole() -> None:
    times_s = (4, 8, 12, 90, 94)
    names = [segment(number, number, number + 1, 1000 * each) for number, each in enumerate(times_s, 1)]
    catalog = Catalog([snapshot(1, 1, 0, 1), *names])
    assert catalog.gaps() == [(12_000, 90_000)]
    with pytest.raises(HoleError, match=r"before it is revision 4 at .* after it is revision 5 at"):
        catalog.choose(Point(time_ms=50_000))


def test_the_gap_of_a_released_archiver_that_woke_up_hides_nothing() -> None:
    assert Catalog([*NAMES, segment(3, 11, 11, 6 * DAY_MS)]).gaps() == []


def test_a_claim_holds_only_with_its_segment_and_until_a_later_one_overrules_it() -> None:
    def digest(name: str, digit: str) -> str:
        return name.replace("0.zst", f"{digit}.zst")

    late, claimed = digest(segment(2, 2, 5, 3), "a"), digest(segment(2, 2, 2, 2), "b")
    names = [snapshot(1, 1, 0, 1), segment(1, 1, 2, 2), late, name_of(7, Claim(2, 0, 2, 0xB, 0))]
    assert Catalog(names).strays == []
    assert [each.name for each in Catalog([*names, claimed]).strays] == [late]
    third = [name_of(7, Claim(3, 0, 3, 0xC, 0xA)), digest(segment(3, 5, 5, 3), "c")]
    assert [each.name for each in Catalog([*names, claimed, *third]).strays] == [claimed]


def test_a_schedule_may_be_a_nickname() -> None:
    assert Schedule("@daily").due_ms(DAY_MS + 5) == 2 * DAY_MS


@pytest.mark.costly
def test_a_day_of_segments_needs_little_memory() -> None:
    tracemalloc.start()
    try:
        catalog = Catalog(segment(number, number, number + 1, number) for number in range(1, 21_601))
        held, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert catalog.segments[-1].name == segment(21_600, 21_600, 21_601, 21_600)
    assert held < 2e6
    assert peak < 5e6


def test_without_limits_nothing_is_deleted() -> None:
    assert Retention().oldest_kept(Catalog(NAMES), 99 * DAY_MS) is None


@pytest.mark.parametrize(
    ("folder", "message"), [(f"v2-{7:016x}", "newer kvctl"), (f"v1-{8:016x}", "two clusters")]
)
def test_other_formats_and_clusters_are_refused(folder: str, message: str) -> None:
    with pytest.raises(ForeignArchiveError, match=message):
        Catalog([*NAMES, *(f"{folder}/{name.partition('/')[2]}" for name in NAMES)])


def test_a_schedule_follows_its_time_zone_into_summer_time() -> None:
    last, due = (
        datetime.fromisoformat(text).timestamp() for text in ("2026-03-28T02:00Z", "2026-03-29T01:00Z")
    )
    assert Schedule("0 3 * * *", "Europe/Berlin").due_ms(int(last) * 1000 + 5) == due * 1000


def test_a_snapshot_in_the_repeated_hour_of_autumn_makes_no_other_one_due() -> None:
    last, due = (
        datetime.fromisoformat(text).timestamp() for text in ("2026-10-25T01:10Z", "2026-10-26T01:30Z")
    )
    assert Schedule("30 2 * * *", "Europe/Berlin").due_ms(int(last) * 1000) == due * 1000


@pytest.mark.parametrize(
    ("expression", "zone"), [("daily", "UTC"), ("0 0 31 2 *", "UTC"), ("* * * * *", "Mars")]
)
def test_a_wrong_schedule_is_refused(expression: str, zone: str) -> None:
    with pytest.raises(ValueError, match="is not a"):
        Schedule(expression, zone)
