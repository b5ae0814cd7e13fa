"""Decides which files of an archive are no longer needed.

A window is a snapshot with the segments of changes after it.  An `UnprovenBoundary` marks where the archiver
couldn't prove that the cluster still had the same history.  `notes` describes the other markers.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise

from kvtools.backup.catalog import Catalog, Snapshot, Window
from kvtools.backup.clock import is_ahead
from kvtools.backup.notes import Claim, Hole, KeysDigest, LagHole, Note, Origin, UnprovenBoundary, name_of

__all__ = ["KEPT_BOUNDARIES", "Retention", "files_before", "windows_before_boundaries"]

#: Keep the last window before each of this many unproven boundaries.  It may be the end of another history.
KEPT_BOUNDARIES = 2
_DAY_MS = 86_400_000


@dataclass(frozen=True, slots=True)
class Retention:
    """What to keep.  With both limits, a file stays if either needs it.  With neither, all files stay."""

    #: Keep this many snapshots, and the changes since the oldest of them.
    count: int | None = None
    #: Keep what is needed to restore any time in this many days.
    days: float | None = None

    def oldest_kept(self, catalog: Catalog, now_ms: int, later: Sequence[Snapshot] = ()) -> Snapshot | None:
        """Return the oldest snapshot to keep, or None to keep every file.

        The snapshots of ``later`` generations count too, but never replace this generation's last one.
        """
        snapshots = [*catalog.snapshots, *later]
        positions = []
        if self.count is not None:
            positions.append(len(snapshots) - max(self.count, 1))
        if self.days is not None and snapshots:
            positions.append(
                _first_needed([snapshot.time_ms for snapshot in snapshots], now_ms, self.days * _DAY_MS)
            )
        if not (catalog.snapshots and positions):
            return None
        return snapshots[max(min(*positions, len(catalog.snapshots) - 1), 0)]


def windows_before_boundaries(catalog: Catalog, kept: Snapshot) -> Iterator[Window]:
    """Yield the expired windows that end at an unproven boundary, newest first."""
    for later, window in pairwise(catalog.windows()):
        if window.snapshot < kept and catalog.unproven_boundary_after(window.snapshot, later.snapshot):
            yield window


def files_before(catalog: Catalog, kept: Snapshot, spared: Sequence[Window] = ()) -> list[str]:
    """Return the files that this snapshot, the later ones and the spared windows don't need."""
    kept_segments = catalog.since(kept).segments
    first_kept = kept_segments[0].number if kept_segments else 0
    # [:2] is a snapshot's revision and number, which its manifest and its data file share.
    spared_snapshots = {window.snapshot[:2] for window in spared}
    spared_segments = {number for window in spared for number, *_ in window.segments.spans()}
    # Also keep the previous segment; see `Catalog.since`.
    spared_segments |= {number - 1 for number in spared_segments}
    oldest_kept = min([kept.number, *(window.snapshot.number for window in spared)])
    # A `Claim` (which process uploads) and an `Origin` (which history) apply until the next note of their
    # kind.  So keep the last of each before the kept files.  If windows are spared, also keep the very first
    # claim: segments before it are recognized as written by version 0.2.0.
    claims = [claim for claim in catalog.notes(Claim) if claim.segment < first_kept][bool(spared) : -1]
    holes = [hole for hole in catalog.notes(Hole) if hole.segment < first_kept]
    notes: set[Note] = {
        *(claim for claim in claims if claim.segment not in spared_segments),
        *[origin for origin in catalog.notes(Origin) if origin.revision <= kept.revision][:-1],
        *(hole for hole in holes if hole.segment not in spared_segments),
        *(
            lag
            for lag in catalog.notes(LagHole)
            if lag.to_ms < kept.time_ms and lag.segment not in spared_segments
        ),
        *(keys for keys in catalog.notes(KeysDigest) if keys.revision < kept.revision),
        *(boundary for boundary in catalog.notes(UnprovenBoundary) if boundary.snapshot < oldest_kept),
    }
    files = (file for file in (*catalog.snapshots, *catalog.snapshot_data) if file[:2] < kept[:2])
    expired = catalog.segments[: len(catalog.segments) - len(kept_segments)]
    return [
        *(file.name for file in files if file[:2] not in spared_snapshots),
        *(segment.name for segment in catalog.strays if segment.number < first_kept),
        *(segment.name for segment in expired if segment.number not in spared_segments),
        *sorted(name_of(kept_segments.cluster_id, note) for note in notes),
    ]


def _first_needed(times_ms: list[int], now_ms: int, period_ms: float) -> int:
    """Return the index of the last snapshot before the period.  Any of the times may be wrong."""
    present_ms = [now_ms, *times_ms[-2:]]
    # Repair wrong times: a time in the future becomes the next snapshot's time, and a time that goes
    # backwards becomes the previous snapshot's.
    for index in reversed(range(len(times_ms) - 1)):
        if is_ahead(times_ms[index], max(present_ms)):
            times_ms[index] = times_ms[index + 1]
    times_ms = list(accumulate(times_ms, max))
    # Count the period back from the earliest of the current time and the last two snapshots' times.  That
    # way, a single run with a clock far in the future can't expire the backups.
    index = max(bisect_right(times_ms, min(present_ms) - period_ms) - 1, 0)
    if index + 1 < len(times_ms) and times_ms[index + 1] - times_ms[index] > 2 * period_ms:
        # The clock may have jumped.  Keep the snapshots that were needed before the jump, until a whole
        # period has passed after it.
        index = max(bisect_right(times_ms, times_ms[index] - period_ms) - 1, 0)
    return bisect_left(times_ms, times_ms[index])
