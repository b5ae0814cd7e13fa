"""What an archive holds, and what can be restored from it, judging by the names of its files alone."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final, NamedTuple

from kvclient.backup.errors import BackupError, ForeignArchiveError

__all__ = ["Catalog", "Point", "Segment", "Snapshot", "Window", "folder_of", "time_text"]

FORMAT_VERSION: Final = 1

_FOLDER: Final = re.compile(r"v(\d+)-([0-9a-f]{16})/((?:snapshots|changes)/.*)")
_SNAPSHOT: Final = re.compile(r"snapshots/(\d{19})-(\d{13})-[0-9a-f]{32}\.json")
_DATA: Final = re.compile(r"snapshots/(\d{19})-(\d{13})\.snapshot\.zst(?:\.age)?")
_SEGMENT: Final = re.compile(
    r"changes/(\d{12})-(\d+)-(\d+)-(\d{13})-([0-9a-f]{8})-[0-9a-f]{32}\.zst(?:\.age)?"
)


def folder_of(cluster_id: int) -> str:
    return f"v{FORMAT_VERSION}-{cluster_id:016x}"


def time_text(time_ms: int) -> str:
    moment = datetime.fromtimestamp(time_ms // 1000, UTC)
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{time_ms % 1000:03}Z"


class Snapshot(NamedTuple):
    """A file of a snapshot."""

    revision: int
    time_ms: int
    name: str


class Segment(NamedTuple):
    """A file of changes, which leads from revision ``after`` to revision ``last``."""

    number: int
    after: int
    last: int
    time_ms: int
    #: CRC-32 of the events of revision ``last``, or 0 if they are unknown.
    fingerprint: int
    name: str

    def follows(self, snapshot: Snapshot) -> bool:
        """Return whether it may have changes that the snapshot lacks."""
        return (self.last, self.time_ms) >= (snapshot.revision, snapshot.time_ms)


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
    segments: list[Segment] = field(default_factory=list)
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

    def segments_to(self, point: Point) -> list[Segment]:
        """Return the segments that a restore of the point reads."""
        needed = []
        revision, time_ms = self.snapshot.revision, self.snapshot.time_ms
        for segment in self.segments:
            if point.revision is not None and revision >= point.revision:
                break
            if point.time_ms is not None and time_ms >= point.time_ms:
                break
            needed.append(segment)
            revision, time_ms = segment.last, segment.time_ms
        return needed


class Catalog:
    """The files of an archive, oldest first.  Files with other names are ignored.

    Raises:
        ForeignArchiveError: There are files of several clusters, or of a later format.
    """

    def __init__(self, names: Iterable[str]) -> None:
        self.cluster_id: int | None = None
        #: The manifests.  A snapshot counts only once it has one.
        self.snapshots: list[Snapshot] = []
        self.snapshot_data: list[Snapshot] = []
        self.segments: list[Segment] = []
        for name in names:
            if found := _FOLDER.fullmatch(name):
                self._add(name, int(found[1]), int(found[2], 16), found[3])
        self.snapshots.sort()
        self.segments.sort()

    def _add(self, name: str, version: int, cluster_id: int, rest: str) -> None:
        if version != FORMAT_VERSION:
            raise ForeignArchiveError(f"{name} has archive format {version}, which needs a newer kvctl")
        if self.cluster_id not in (None, cluster_id):
            raise ForeignArchiveError(
                f"there are archives of two clusters, {self.cluster_id:x} and {cluster_id:x}; move one away"
            )
        self.cluster_id = cluster_id
        if found := _SEGMENT.fullmatch(rest):
            number, after, last, time_ms = map(int, found.groups()[:4])
            self.segments.append(Segment(number, after, last, time_ms, int(found[5], 16), name))
        elif found := _SNAPSHOT.fullmatch(rest):
            self.snapshots.append(Snapshot(int(found[1]), int(found[2]), name))
        elif found := _DATA.fullmatch(rest):
            self.snapshot_data.append(Snapshot(int(found[1]), int(found[2]), name))

    def window(self, snapshot: Snapshot, damaged: Iterable[str] = ()) -> Window:
        """Return how far the snapshot can be brought forward without the damaged files."""
        window = Window(snapshot, last_revision=snapshot.revision, last_time_ms=snapshot.time_ms)
        number = 0
        for segment in self.segments:
            if segment.follows(snapshot):
                skips_revisions = segment.after > window.last_revision
                if segment.number > number + 1 and (skips_revisions or window.segments):
                    missing = f"{segment.name.partition('/')[0]}/changes/{segment.number - 1:012}-*"
                    window.problem, window.lacks_files = f"{missing} is missing", True
                elif skips_revisions:
                    lost = f"{window.last_revision + 1} to {segment.after}"
                    window.problem = f"revisions {lost} were compacted before they could be archived"
                elif segment.name in damaged:
                    window.problem, window.lacks_files = f"{segment.name} is damaged", True
                if window.problem:
                    break
                window.segments.append(segment)
                window.last_revision = max(window.last_revision, segment.last)
                window.last_time_ms = max(window.last_time_ms, segment.time_ms)
            number = segment.number
        return window

    def windows(self, damaged: Iterable[str] = ()) -> Iterator[Window]:
        """Yield the window of each snapshot, newest first."""
        return (self.window(each, damaged) for each in reversed(self.snapshots) if each.name not in damaged)

    def choose(self, point: Point, damaged: Iterable[str] = ()) -> Window:
        """Return the window with the newest snapshot from which the point can be restored.

        Raises:
            BackupError: There is none.  The message names the nearest point that can be restored.
        """
        if not self.snapshots:
            raise BackupError("there is no backup at this place")
        latest = max([self.snapshots[-1].revision, *(segment.last for segment in self.segments)])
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
