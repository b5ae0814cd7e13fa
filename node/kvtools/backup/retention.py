"""Decides which files of an archive are no longer needed."""

from dataclasses import dataclass

from kvtools.backup.catalog import Catalog, Snapshot
from kvtools.backup.clock import is_ahead

__all__ = ["Retention", "files_before"]

_DAY_MS = 86_400_000


@dataclass(frozen=True, slots=True)
class Retention:
    """What to keep.  With both limits, whatever either of them keeps; without any, everything."""

    #: Keep this many snapshots, and the changes since the oldest of them.
    count: int | None = None
    #: Keep what is needed to restore any time in this many days.
    days: float | None = None

    def oldest_kept(self, catalog: Catalog, now_ms: int) -> Snapshot | None:
        """Return the oldest snapshot to keep, or None to keep every file."""
        snapshots, positions = catalog.snapshots, []
        if self.count is not None:
            positions.append(len(snapshots) - max(self.count, 1))
        if self.days is not None:
            # The first moment of the period needs the last snapshot before it.
            first_ms = now_ms - self.days * _DAY_MS
            recent = (each.time_ms > first_ms and not is_ahead(each.time_ms, now_ms) for each in snapshots)
            positions.append([*recent, True].index(True) - 1)
        return snapshots[max(min(positions), 0)] if snapshots and positions else None


def files_before(catalog: Catalog, kept: Snapshot) -> list[str]:
    """Return the files that neither this snapshot nor a later one needs, manifests first."""
    unneeded = len(catalog.segments) - len(catalog.since(kept).segments)
    return [
        *(each.name for each in (*catalog.snapshots, *catalog.snapshot_data) if each[:2] < kept[:2]),
        *(segment.name for segment in catalog.segments[:unneeded]),
    ]
