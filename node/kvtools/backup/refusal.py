"""Builds the error for a revision or time that can't be restored, with the nearest ones that can."""

from typing import NamedTuple

from kvtools.backup.window import HoleError, Point, Window, time_text
from kvtools.changes.errors import BackupError

__all__ = ["refusal"]


class _End(NamedTuple):
    """One end of a window, which is a range that can be restored."""

    revision: int
    time_ms: int
    problem: str = ""


def refusal(point: Point, windows: list[Window], latest: int) -> BackupError:
    ends = [_End(window.last_revision, window.last_time_ms, window.problem) for window in windows]
    ends += [_End(window.snapshot.revision, window.first_time_ms) for window in windows]
    if not ends:
        return BackupError(f"cannot restore {point}, nor any other point")
    for window in windows:
        if point.time_ms is not None and (hole := window.hole_at(point.time_ms)):
            return HoleError(point, hole)

    def distance(end: _End) -> int:
        if point.time_ms is not None:
            return end.time_ms - point.time_ms
        return end.revision - (point.revision or latest)

    ends.sort(key=lambda end: abs(distance(end)))
    nearest = ends[0]
    text = (
        f"cannot restore {point}: {nearest.problem or 'it is outside of what the archive covers'};"
        f" the nearest point that can be restored is revision {nearest.revision}"
        f" at {time_text(nearest.time_ms)}"
    )
    if other := next((end for end in ends if distance(end) * distance(nearest) < 0), None):
        side = "after" if distance(other) > 0 else "before"
        text += f", and the nearest {side} it is revision {other.revision} at {time_text(other.time_ms)}"
    return BackupError(text)
