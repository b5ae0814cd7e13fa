"""What an archive holds, and what can be restored from it, judging by the names of its files alone."""

import re
from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator
from copy import copy
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from kvtools.backup.names import FORMAT_VERSION, Segment, Segments, Snapshot, folder_of, parse_snapshot
from kvtools.changes.errors import BackupError, ForeignArchiveError
from kvtools.stores import Entry

__all__ = ["Catalog", "Point", "Segment", "Snapshot", "Window", "time_text"]

_FOLDER: Final = re.compile(r"v(\d+)-([0-9a-f]{16})/(?:snapshots|changes)/")


def time_text(time_ms: int) -> str:
    moment = datetime.fromtimestamp(time_ms // 1000, UTC)
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{time_ms % 1000:03}Z"


@dataclass(frozen=True, slots=True)
class Point:
    """A revision or a time to restore.  Without either, it is the latest state."""

    revision: int | None = None
    time_ms: int | None = None

    def __str__(self) -> str:
        if self.revision is not None:
            return f"revision {self.revision}"
        return "the latest state" if self.time_ms is None else time_text(self.time_ms)


@dataclass(slots=True)
class Window:
    """A snapshot, and the segments that follow it without a break."""

    snapshot: Snapshot
    segments: Segments
    #: Why later segments can't be used.
    problem: str = ""
    #: Whether that is because files are missing, and not because of a compaction.
    lacks_files: bool = False
    last_revision: int = 0
    last_time_ms: int = 0

    def has(self, point: Point) -> bool:
        if point.revision is not None:
            return self.snapshot.revision <= point.revision <= self.last_revision
        return point.time_ms is None or self.snapshot.time_ms <= point.time_ms <= self.last_time_ms

    def segments_to(self, point: Point) -> Segments:
        """Return the segments that a restore of the point reads."""
        revision, time_ms = self.snapshot.revision, self.snapshot.time_ms
        for index, (_, _, last, last_ms) in enumerate(self.segments.spans()):
            has_revision = point.revision is not None and revision >= point.revision
            if has_revision or (point.time_ms is not None and time_ms >= point.time_ms):
                return self.segments[:index]
            revision, time_ms = last, last_ms
        return self.segments


class Catalog:
    """The files of an archive, oldest first.  Files with other names are ignored.

    Raises:
        ForeignArchiveError: There are files of several clusters, or of a later format.
    """

    def __init__(self, files: Iterable[str | Entry]) -> None:
        self.cluster_id: int | None = None
        #: The manifests.  A snapshot counts only once it has one.
        self.snapshots: list[Snapshot] = []
        self.snapshot_data: list[Snapshot] = []
        packed = []
        for file in files:
            name, size_bytes = (file, 0) if isinstance(file, str) else (file.name, file.size)
            if found := _FOLDER.match(name):
                self._check_folder(name, int(found[1]), int(found[2], 16))
                if segment := Segments.pack(name, size_bytes):
                    packed.append(segment)
                elif snapshot := parse_snapshot(name):
                    (self.snapshots if name.endswith(".json") else self.snapshot_data).append(snapshot)
        self.snapshots.sort()
        packed.sort()
        # `join` would need 80 more bytes for each segment.
        joined = bytearray()
        for segment in packed:
            joined += segment
        self.segments = Segments(self.cluster_id or 0, memoryview(joined))

    def _check_folder(self, name: str, version: int, cluster_id: int) -> None:
        if version != FORMAT_VERSION:
            raise ForeignArchiveError(f"{name} has archive format {version}, which needs a newer kvctl")
        if self.cluster_id not in (None, cluster_id):
            raise ForeignArchiveError(
                f"there are archives of two clusters, {self.cluster_id:x} and {cluster_id:x}; move one away"
            )
        self.cluster_id = cluster_id

    @property
    def last_number(self) -> int:
        """The highest number that a segment has had."""
        return max(
            [0, *(each.number for each in self.segments[-1:]), *(each.segment for each in self.snapshots)]
        )

    @property
    def without_data(self) -> list[str]:
        """The manifests whose snapshot's file is gone."""
        present = {each[:4] for each in self.snapshot_data}
        return [each.name for each in self.snapshots if each[:4] not in present]

    def since(self, kept: Snapshot) -> "Catalog":
        """Return the files that this snapshot and the later ones need.

        That includes the segment before theirs.  Its number tells a gap from a missing file, and if it is the
        last one, the next segment continues it.
        """
        rest = copy(self)
        rest.snapshots = [each for each in self.snapshots if each[:2] >= kept[:2]]
        rest.snapshot_data = [each for each in self.snapshot_data if each[:2] >= kept[:2]]
        rest.segments = self.segments[max(rest._starts()[0] - 1, 0) :]
        return rest

    def until(self, number: int) -> "Catalog":
        """Return the files without the segments that have a higher number."""
        rest = copy(self)
        rest.segments = self.segments[: bisect_right(self.segments, number, key=lambda each: each.number)]
        return rest

    def _starts(self) -> list[int]:
        """Return for each snapshot the index of the first segment that may have changes which it lacks."""
        starts, waiting = [], self.snapshots[::-1]
        for index, (number, _, last, _) in enumerate(self.segments.spans()):
            while waiting and (last, number) > (waiting[-1].revision, waiting[-1].segment):
                starts.append(index)
                waiting.pop()
            if not waiting:
                break
        return starts + [len(self.segments)] * len(waiting)

    def windows(self, damaged: Collection[str] = ()) -> Iterator[Window]:
        """Yield how far each snapshot can be brought forward without the damaged files, newest first."""
        later: tuple[int, Window, int] | None = None
        for snapshot, start in zip(reversed(self.snapshots), reversed(self._starts()), strict=True):
            if snapshot.name in damaged:
                continue
            window = Window(snapshot, Segments(), last_revision=snapshot.revision)
            stop, end_ms = start, 0
            former = max(snapshot.segment, self.segments[start - 1].number if start else 0)
            for number, after, last, time_ms in self.segments[start:].spans():
                skips_revisions = after > window.last_revision
                if number > former + 1 and (skips_revisions or stop > start):
                    missing = f"{folder_of(self.segments.cluster_id)}/changes/{number - 1:012}-*"
                    window.problem, window.lacks_files = f"{missing} is missing", True
                elif skips_revisions:
                    lost = f"{window.last_revision + 1} to {after}"
                    window.problem = f"revisions {lost} were compacted before they could be archived"
                elif damaged and (name := self.segments[stop].name) in damaged:
                    window.problem, window.lacks_files = f"{name} can't be used", True
                if window.problem:
                    break
                if later is not None and stop == later[0]:
                    # The rest is the later window's.  So is the end's time, even if the clock was ahead.
                    _, rest, end_ms = later
                    stop += len(rest.segments)
                    window.last_revision = rest.last_revision
                    window.problem, window.lacks_files = rest.problem, rest.lacks_files
                    break
                window.last_revision, end_ms = max(window.last_revision, last), max(end_ms, time_ms)
                stop, former = stop + 1, number
            window.segments, window.last_time_ms = self.segments[start:stop], max(snapshot.time_ms, end_ms)
            if window.segments:
                later = start, window, end_ms
            yield window

    def choose(self, point: Point, damaged: Collection[str] = ()) -> Window:
        """Return the window with the newest snapshot from which the point can be restored.

        Raises:
            BackupError: There is none.  The message names the nearest point that can be restored.
        """
        if not self.snapshots:
            raise BackupError("there is no backup at this place")
        latest = max(self.snapshots[-1].revision, max((span[2] for span in self.segments.spans()), default=0))
        is_latest = point == Point()
        #: Distance from the point, revision, time, and what is in between.
        ends: list[tuple[int, int, int, str]] = []
        for window in self.windows(damaged):
            if window.has(point) and not (is_latest and (window.problem or window.last_revision < latest)):
                return window
            for revision, time_ms, problem in (
                (window.last_revision, window.last_time_ms, window.problem),
                (window.snapshot.revision, window.snapshot.time_ms, ""),
            ):
                wanted = latest if point.revision is None else point.revision
                distance = revision - wanted if point.time_ms is None else time_ms - point.time_ms
                ends.append((abs(distance), revision, time_ms, problem))
        if not ends:
            raise BackupError(f"cannot restore {point}, nor any other point")
        _, revision, time_ms, problem = min(ends, key=lambda end: end[0])
        raise BackupError(
            f"cannot restore {point}: {problem or 'it is outside of what the archive covers'};"
            f" the nearest point that can be restored is revision {revision} at {time_text(time_ms)}"
        )
