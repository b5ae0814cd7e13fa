"""Lists one generation of an archive, and works out from the file names what can be restored.

A generation holds one history of a cluster: snapshots, numbered segments of changes, and `notes` with
metadata.  A `Claim` notes that a writer has taken over the uploads.  An `UnprovenBoundary` notes that later
files are not proven to continue the earlier ones.  A `Hole` is a period in which the times of writes are
unknown.  A `Window` is a snapshot with the segments after it.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from copy import copy
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeVar

from kvtools.backup.clock import PRECISION_MS
from kvtools.backup.holes import ClockHole, clock_jumps, outages
from kvtools.backup.legacy import GENERATIONS_MARKER
from kvtools.backup.names import (
    FORMAT_VERSION,
    Segment,
    Segments,
    Snapshot,
    digest_in,
    folder_of,
    parse_snapshot,
)
from kvtools.backup.notes import (
    Branch,
    Claim,
    Hole,
    LagHole,
    Note,
    Origin,
    Resumed,
    UnprovenBoundary,
    parse_note,
)
from kvtools.backup.refusal import refusal
from kvtools.backup.window import Point, Window, time_text
from kvtools.changes.errors import BackupError, ForeignArchiveError
from kvtools.stores import Entry

__all__ = ["Catalog", "Point", "Segment", "Snapshot", "Window", "time_text"]

N = TypeVar("N", bound=Note)

_FOLDER: Final = re.compile(r"v(\d+)-([0-9a-f]{16})/(?:snapshots|changes|notes|writers)/")


class _Run(NamedTuple):
    """The segments from index ``start`` to before ``stop``, which follow each other without a break."""

    start: int
    stop: int
    last_revision: int
    last_time_ms: int
    problem: str = ""
    lacks_files: bool = False


@dataclass(slots=True)
class _Files:
    """What is listed in the folder of one cluster ID."""

    manifests: list[Snapshot] = field(default_factory=list)
    data: list[Snapshot] = field(default_factory=list)
    notes: list[Note] = field(default_factory=list)
    packed_segments: list[bytes] = field(default_factory=list)

    @property
    def has_backup(self) -> bool:
        return not {file[:4] for file in self.manifests}.isdisjoint(file[:4] for file in self.data)


class Catalog:
    """The files of a generation, oldest first.  Files with other names are ignored.

    So are those of another cluster that has no finished snapshot here, beside a cluster that has one.

    Raises:
        ForeignArchiveError: There are backups of several clusters, or files of a later format.
    """

    def __init__(self, files: Iterable[str | Entry], generation: int = 1) -> None:
        self.generation = generation
        self._listed: defaultdict[int, _Files] = defaultdict(_Files)
        for file in files:
            self.add(*((file, 0) if isinstance(file, str) else (file.name, file.size)))
        self.finish()

    def add(self, name: str, size_bytes: int) -> None:
        """Add a file to a catalog that was made without any.  Call `finish` after the last."""
        if (match := _FOLDER.match(name)) and name != GENERATIONS_MARKER:
            if (version := int(match[1])) != FORMAT_VERSION:
                raise ForeignArchiveError(f"{name} has archive format {version}, which needs a newer kvctl")
            cluster_id = int(match[2], 16)
            if segment := Segments.pack(name, size_bytes):
                self._listed[cluster_id].packed_segments.append(segment)
            elif snapshot := parse_snapshot(name):
                files = self._listed[cluster_id]
                (files.manifests if name.endswith(".json") else files.data).append(snapshot)
            elif note := parse_note(name):
                self._listed[cluster_id].notes.append(note)

    def finish(self) -> None:
        self.cluster_id = self._owner()
        files = self._listed[self.cluster_id or 0]
        self._listed.clear()
        #: The manifests.  A snapshot counts only once it has one.
        self.snapshots = sorted(files.manifests)
        self.snapshot_data = files.data
        self._notes = files.notes
        packed = files.packed_segments
        listed = Segments.join(self.cluster_id or 0, packed)
        strays = _strays(listed, claims := self.notes(Claim))
        #: The segments that a writer has uploaded after another one took over.
        self.strays = [listed[index] for index in strays]
        for index in reversed(strays):
            del packed[index]
        self.segments = Segments.join(listed.cluster_id, packed) if strays else listed
        #: The number of the last segment before the first `Claim`.  Segments up to it are from version 0.2.0,
        #: which wrote neither claims nor `Hole` notes, so their holes are inferred from their times.
        self.unclaimed = min(claim.segment for claim in claims) - 1 if claims else self.last_number
        inferred_holes = outages(self.until(self.unclaimed).segments)
        self._boundaries = self.notes(UnprovenBoundary)
        self._holes = [*self.notes(Hole), *inferred_holes, *clock_jumps(self.segments)]

    def _owner(self) -> int | None:
        ids = [one for one, files in self._listed.items() if files.has_backup] or list(self._listed)
        if len(ids) > 1:
            raise ForeignArchiveError(
                f"there are archives of two clusters, {ids[0]:x} and {ids[1]:x}; move one away"
            )
        return next(iter(ids), None)

    def notes(self, kind: type[N]) -> list[N]:
        return sorted(note for note in self._notes if isinstance(note, kind))

    @property
    def history_ids(self) -> set[int]:
        return {origin.history_id for origin in self.notes(Origin)} - {0}

    @property
    def last_history_ids(self) -> set[int]:
        """The history IDs that have no known successor in this generation.  There should be at most one."""
        ids = self.history_ids
        return ids - {branch.parent_id for branch in self.notes(Branch) if branch.history_id in ids}

    @property
    def end(self) -> Origin:
        """The history and the revisions that a cluster must have reached to continue this generation."""
        origins = self.notes(Origin)
        ids = self.last_history_ids
        last = max((origin for origin in origins if origin.history_id in ids), default=Origin(0, 0, 0, 0))
        # An `Origin` note is stored before its snapshot or segment.  That file may still be uploading, so the
        # note's revision counts even if no file has it yet.
        return last._replace(
            revision=max(last.revision, self.last_revision),
            auth_revision=max((origin.auth_revision for origin in origins), default=0),
        )

    @property
    def resumed_after_generation(self) -> int:
        """The number of the newest generation that already existed when this one was resumed, or 0."""
        return max((note.generation for note in self.notes(Resumed)), default=0)

    @property
    def files_written(self) -> int:
        return self.last_snapshot_number + self.last_number

    def unproven_boundary_after(
        self, snapshot: Snapshot, before: Snapshot | None = None
    ) -> UnprovenBoundary | None:
        """Return the first unproven boundary after a snapshot, or between two snapshots."""
        boundary = next((note for note in self._boundaries if note.snapshot >= snapshot.number), None)
        return boundary if boundary and (before is None or boundary.snapshot < before.number) else None

    def synced_ms(self, time_ms: int) -> int:
        """Return ``time_ms``.  If the cluster was a lagging standby then, return when the lag began."""
        return min([time_ms, *(lag.from_ms for lag in self.notes(LagHole) if time_ms < lag.to_ms)])

    @property
    def last_snapshot_number(self) -> int:
        return max((file.number for file in (*self.snapshots, *self.snapshot_data)), default=0)

    @property
    def last_number(self) -> int:
        """The highest number that a segment has had."""
        listed = max((number for number, _, _, _ in self.segments.spans()), default=0)
        return max([listed, *(snapshot.segment for snapshot in self.snapshots)])

    @property
    def last_segment(self) -> Segment | None:
        """The segment that reaches furthest."""
        ends = ((last, index) for index, (_, _, last, _) in enumerate(self.segments.spans()))
        return self.segments[max(ends)[1]] if self.segments else None

    @property
    def last_revision(self) -> int:
        segment = self.last_segment
        return max([segment.last if segment else 0, *(snapshot.revision for snapshot in self.snapshots[-1:])])

    @property
    def without_data(self) -> list[str]:
        """The manifests whose snapshot's file is gone."""
        # [:4] is every field but the name, which differs between a manifest and its data file.
        present = {file[:4] for file in self.snapshot_data}
        return [file.name for file in self.snapshots if file[:4] not in present]

    @property
    def with_manifest(self) -> list[Snapshot]:
        """The data files of the finished snapshots, oldest first."""
        finished = {file[:4] for file in self.snapshots}
        return sorted(file for file in self.snapshot_data if file[:4] in finished)

    @property
    def extent(self) -> str:
        """The range of times and revisions, as text.  The catalog must have a snapshot."""
        first = self.snapshots[0]
        last = next(self.windows())
        times = f"{time_text(first.time_ms)} to {time_text(last.last_time_ms)}"
        return f"{times}, revisions {first.revision} to {last.last_revision}"

    def since(self, kept: Snapshot) -> "Catalog":
        """Return the files that this snapshot and the later ones need.

        The result also has the segment just before the first needed segment.  Without its number, a missing
        file could not be told from revisions that were compacted before they were archived.  And if it is the
        newest segment, the next upload continues from it.
        """
        subset = copy(self)
        subset.snapshots = [file for file in self.snapshots if file[:2] >= kept[:2]]
        subset.snapshot_data = [file for file in self.snapshot_data if file[:2] >= kept[:2]]
        subset.segments = self.segments[max(subset._starts()[0] - 1, 0) :]
        return subset

    def until(self, number: int) -> "Catalog":
        """Return the files before the first segment that has a higher number."""
        subset = copy(self)
        higher = (index for index, (listed, _, _, _) in enumerate(self.segments.spans()) if listed > number)
        subset.segments = self.segments[: next(higher, None)]
        return subset

    def windows(self, damaged: Collection[str] = ()) -> Iterator[Window]:
        """Yield how far each snapshot can be brought forward without the damaged files, newest first.

        For example, with snapshots of revisions 10, 25 and 60::

            segment      1        2        3        4
            revisions    11-20    21-30    31-40    61-70

        Snapshot 60 reaches revision 70 with segment 4.  Snapshot 25 begins inside segment 2 and ends at 40:
        the segment numbers are consecutive but the revisions are not, so 41-60 were compacted before they
        were archived.  Snapshot 10 uses segment 1, and then the same segments as snapshot 25.  Without
        segment 2, it would end at 20 with ``lacks_files`` set.
        """
        later: _Run | None = None
        for snapshot, start in zip(reversed(self.snapshots), reversed(self._starts()), strict=True):
            if snapshot.name not in damaged:
                run = self._run(snapshot, start, later, damaged)
                later = run if run.stop > run.start else later
                yield self._window(snapshot, run)

    def gaps(self, damaged: Collection[str] = ()) -> list[tuple[int, int]]:
        """Return the periods between the first and the last time that no window can restore."""
        gaps = []
        reached_ms = 0
        for first_ms, last_ms in sorted(
            period for window in self.windows(damaged) for period in window.periods()
        ):
            if 0 < reached_ms < first_ms:
                gaps.append((reached_ms, first_ms))
            reached_ms = max(reached_ms, last_ms)
        return gaps

    def has(self, point: Point) -> bool:
        return any(window.has(point) for window in self.windows())

    def choose(self, point: Point, damaged: Collection[str] = ()) -> Window:
        """Return the window with the newest snapshot from which the point can be restored.

        Raises:
            BackupError: There is none.  The message names the nearest points that can be restored.
        """
        if not self.snapshots:
            raise BackupError("there is no backup at this place")
        latest = self.last_revision
        tried = []
        for window in self.windows(damaged):
            ends_early = bool(window.problem) or window.last_revision < latest
            if window.has(point) and not (point.is_latest and ends_early):
                return window
            tried.append(window)
        raise refusal(point, tried, latest)

    def _starts(self) -> list[int]:
        """Return for each snapshot the index of the first segment that may have changes which it lacks."""
        starts = []
        waiting = self.snapshots[::-1]
        for index, (number, _, last, _) in enumerate(self.segments.spans()):
            while waiting and (last, number) > (waiting[-1].revision, waiting[-1].segment):
                starts.append(index)
                waiting.pop()
            if not waiting:
                break
        return starts + [len(self.segments)] * len(waiting)

    def _run(self, snapshot: Snapshot, start: int, later: _Run | None, damaged: Collection[str]) -> _Run:
        """Follow the segments after a snapshot, up to a break or to the run of a later snapshot."""
        revision = snapshot.revision
        end_ms = 0
        boundary = self.unproven_boundary_after(snapshot)
        highest_number = max(snapshot.segment, self.segments[start - 1].number if start else 0)
        for index, (number, after, last, time_ms) in enumerate(self.segments[start:].spans(), start):
            problem = ""
            lacks_files = True
            # A missing segment matters even if no revision is missing, because it may have held changes to
            # users.  Segment numbers from version 0.2.0 are less exact.
            is_needed = after > revision or index > start or (after == revision and number > self.unclaimed)
            if boundary and number > boundary.segment:
                problem = f"the cluster's timeline could not be verified after revision {revision}"
                lacks_files = False
            elif number > highest_number + 1 and is_needed:
                problem = f"{folder_of(self.segments.cluster_id)}/changes/{number - 1:012}-* is missing"
            elif after > revision:
                problem = f"revisions {revision + 1} to {after} were compacted before they could be archived"
                lacks_files = False
            elif damaged and (name := self.segments[index].name) in damaged:
                problem = f"{name} can't be used"
            if problem:
                return _Run(start, index, revision, end_ms, problem, lacks_files)
            if later is not None and index == later.start:
                # The remaining segments were already checked for the later snapshot, so reuse that result.
                # This also discards ``end_ms``, which may come from a clock that was ahead.
                return later._replace(start=start)
            revision = max(revision, last)
            end_ms = max(end_ms, time_ms)
            highest_number = max(highest_number, number)
        return _Run(start, len(self.segments), revision, end_ms)

    def _window(self, snapshot: Snapshot, run: _Run) -> Window:
        segments = self.segments[run.start : run.stop]
        first_ms = snapshot.time_ms
        before_ms = self.segments[run.start - 1].time_ms if run.start else 0
        if segments and first_ms + PRECISION_MS < before_ms <= segments[0].time_ms:
            first_ms = segments[0].time_ms  # the snapshot's clock was behind
        window = Window(
            snapshot,
            segments,
            run.problem,
            run.lacks_files,
            run.last_revision,
            last_time_ms=max(first_ms, run.last_time_ms),
            first_time_ms=first_ms,
            generation=self.generation,
        )
        window.holes = list(self._holes_in(window)) if segments else []
        if unfinished := window.hole_at(window.last_time_ms):
            window.last_time_ms = unfinished.from_ms
        return window

    def _holes_in(self, window: Window) -> Iterator[Hole]:
        first, last = window.segments[0].number, window.segments[-1].number
        for hole in self._holes:
            if not first <= hole.segment <= last:
                continue
            from_ms = max(hole.from_ms, window.first_time_ms)
            if isinstance(hole, ClockHole):
                earlier = (ms for number, _, _, ms in window.segments.spans() if number < hole.segment)
                from_ms = max(from_ms, max(earlier, default=0))
            if from_ms < hole.to_ms and hole.to_revision >= window.snapshot.revision:
                revision = max(hole.from_revision, window.snapshot.revision)
                yield hole._replace(from_ms=from_ms, from_revision=revision)


def _strays(segments: Segments, claims: list[Claim]) -> list[int]:
    """Return the indexes of segments that lost a takeover: a claim names another file with their number."""
    candidates: dict[int, dict[int, int]] = {claim.segment: {} for claim in claims}
    for index, (number, _, _, _) in enumerate(segments.spans()):
        if number in candidates:
            candidates[number][index] = digest_in(segments[index].name)
    winners = {}
    for claim in claims:
        if claim.digest in candidates[claim.segment].values():
            winners[claim.segment] = claim.digest
            if claim.segment - 1 in winners:
                winners[claim.segment - 1] = claim.former_digest
    return sorted(
        index
        for number, winner in winners.items()
        for index, digest in candidates[number].items()
        if digest != winner
    )
