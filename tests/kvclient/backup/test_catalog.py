"""What names, schedules and retention mean, without a store."""

from datetime import datetime

import pytest
from kvclient.backup.catalog import Catalog, Point
from kvclient.backup.errors import ForeignArchiveError
from kvclient.backup.retention import Retention, files_before
from kvclient.backup.schedule import Schedule

DAY_MS = 86_400_000
FOLDER = f"v1-{7:016x}"
#: A snapshot each day, and a segment each half day, with a revision each.
NAMES = [
    *(f"{FOLDER}/snapshots/{2 * day:019}-{day * DAY_MS:013}-{'0' * 32}.json" for day in range(1, 6)),
    *(
        f"{FOLDER}/changes/{last:012}-{last - 1}-{last}-{last * DAY_MS // 2:013}-00000000-{'0' * 32}.zst"
        for last in range(3, 12)
    ),
]


@pytest.mark.parametrize(
    ("retention", "now_days", "first_day"),
    [
        (Retention(count=2), 5.5, 4),
        (Retention(count=9), 5.5, 1),
        (Retention(days=2), 5.5, 3),
        (Retention(days=9), 5.5, 1),
        (Retention(days=1), 99, 5),
        (Retention(count=4, days=1), 5.5, 2),
        (Retention(count=1, days=2), 5.5, 3),
    ],
)
def test_retention_keeps_what_each_kept_time_needs(
    retention: Retention, now_days: float, first_day: int
) -> None:
    catalog = Catalog(NAMES)
    deleted = files_before(catalog, retention.oldest_kept(catalog, int(now_days * DAY_MS)))
    rest = Catalog(set(NAMES) - set(deleted))
    assert rest.snapshots[0].time_ms == first_day * DAY_MS
    assert rest.segments[0].last == max(2 * first_day, 3)
    for revision in range(2 * first_day, 12):
        assert rest.choose(Point(revision)).has(Point(time_ms=revision * DAY_MS // 2))


def test_without_limits_nothing_is_deleted() -> None:
    assert Retention().oldest_kept(Catalog(NAMES), 99 * DAY_MS) is None


@pytest.mark.parametrize(
    ("folder", "message"), [(f"v2-{7:016x}", "newer kvctl"), (f"v1-{8:016x}", "two clusters")]
)
def test_other_formats_and_clusters_are_refused(folder: str, message: str) -> None:
    with pytest.raises(ForeignArchiveError, match=message):
        Catalog([*NAMES, f"{folder}/snapshots/any"])


def test_a_schedule_follows_its_time_zone_into_summer_time() -> None:
    last, due = (
        datetime.fromisoformat(text).timestamp() for text in ("2026-03-28T02:00Z", "2026-03-29T01:00Z")
    )
    assert Schedule("0 3 * * *", "Europe/Berlin").due_ms(int(last) * 1000 + 5) == due * 1000


@pytest.mark.parametrize(
    ("expression", "zone"), [("daily", "UTC"), ("0 0 31 2 *", "UTC"), ("* * * * *", "Mars")]
)
def test_a_wrong_schedule_is_refused(expression: str, zone: str) -> None:
    with pytest.raises(ValueError, match="is not a"):
        Schedule(expression, zone)
