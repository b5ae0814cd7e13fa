"""Decides which files of an archive are no longer needed."""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate

from kvtools.backup.catalog import Catalog, Snapshot
from kvtools.backup.clock import is_ahead
from kvtools.backup.notes import Claim, Hole, Keys, Note, Origin, name_of

__all__ = ["Retention", "files_before"]

_DAY_MS = 86_400_000


@dataclass(frozen=True, slots=True)
class Retention:
    """What to keep.  With both limits, whatever either of them keeps; without any, everything."""

    #: Keep this many snapshots, and the changes since the oldest of them.
    count: int | None = None
    #: Keep what is needed to restore any time in this many days.
    days: float | None = None

    def oldest_kept(self, catalog: Catalog, now_ms: int, later: Sequence[Snapshot] = ()) -> Snapshot | None:
        """Return the oldest snapshot to keep, or None to keep every file.

        The snapshots of ``later`` generations count too, but never replace this generation's last one.
        """
        snapshots, positions = [*catalog.snapshots, *later], []
        if self.count is not None:
            positions.append(len(snapshots) - max(self.count, 1))
        if self.days is not None and snapshots:
            positions.append(_first_needed([each.time_ms for each in snapshots], now_ms, self.days * _DAY_MS))
        if not (catalog.snapshots and positions):
            return None
        return snapshots[max(min(*positions, len(catalog.snapshots) - 1), 0)]


def files_before(catalog: Catalog, kept: Snapshot) -> list[str]:
    """Return the files that neither this snapshot nor a later one needs, manifests first."""
    rest = catalog.since(kept).segments
    first = rest[0].number if rest else 0
    # The last claim and the last origin before the kept files still hold for them.
    notes: list[Note] = [
        *[each for each in catalog.notes(Claim) if each.segment < first][:-1],
        *[each for each in catalog.notes(Origin) if each.revision <= kept.revision][:-1],
        *(each for each in catalog.notes(Hole) if each.segment < first),
        *(each for each in catalog.notes(Keys) if each.revision < kept.revision),
    ]
    return [
        *(each.name for each in (*catalog.snapshots, *catalog.snapshot_data) if each[:2] < kept[:2]),
        *(segment.name for segment in catalog.strays if segment.number < first),
        *(segment.name for segment in catalog.segments[: len(catalog.segments) - len(rest)]),
        *(name_of(rest.cluster_id, note) for note in notes),
    ]


def _first_needed(times_ms: list[int], now_ms: int, period_ms: float) -> int:
    """Return the index of the last snapshot before the period.  Any of the times may be wrong."""
    present_ms = [now_ms, *times_ms[-2:]]
    # A time in the future counts as the next snapshot's, and one that goes back as the former snapshot's.
    for index in reversed(range(len(times_ms) - 1)):
        if is_ahead(times_ms[index], max(present_ms)):
            times_ms[index] = times_ms[index + 1]
    times_ms = list(accumulate(times_ms, max))
    # The period ends at the snapshot before the newest, so it takes two runs to let a backup expire.
    index = max(bisect_right(times_ms, min(present_ms) - period_ms) - 1, 0)
    if index + 1 < len(times_ms) and times_ms[index + 1] - times_ms[index] > 2 * period_ms:
        # The clock may have jumped.  What was kept then stays until a whole period has passed since.
        index = max(bisect_right(times_ms, times_ms[index] - period_ms) - 1, 0)
    return bisect_left(times_ms, times_ms[index])
