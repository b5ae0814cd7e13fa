"""Groups the files at a backup URL into histories, by their names alone.

The URL has one archive, or a folder for each cluster that has had the same name.  An archive has a generation
for each history of its cluster: a new one begins if the cluster goes back to older data.
"""

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
from itertools import islice
from typing import Final

from kvtools.backup.catalog import Catalog
from kvtools.backup.names import folder_of_generation
from kvtools.backup.notes import Resumed
from kvtools.stores import Entry

__all__ = ["PROBE", "Barrier", "History", "Listing"]

#: An empty file that is written to see whether the store lists it.
PROBE: Final = "listing-probe"
#: If two clusters ran at the same time, the one that has written no file for this long counts as shut down.
#: Eight days is long enough for a cluster with weekly backups to have missed one.
_ABANDONED_AFTER_MS: Final = 8 * 86_400_000
_ARCHIVE_FILE: Final = re.compile(
    r"(?:([^/]+)/)??(?:generation-([1-9]\d{0,8})/)?(v\d+-[0-9a-f]{16}/.+|reason\.txt)"
)
_REPLACES_FILE: Final = re.compile(r"(?:([^/]+)/)?replaces/([0-9a-f]+)-(\d+)")
_PROTECTION_FILE: Final = re.compile(r"([^/]+)/protection/(\d{1,9})((?:-[a-z]+){0,9})")
_BARRIER_FILE: Final = re.compile(r"(?:([^/]+)/)?(fences|standby)/(\d+)-(up|lifted)")


class Barrier(StrEnum):
    """Why a cluster refuses writes: it was fenced when a standby took over, or it is a standby itself.

    Each value names the archive folder that records this state.
    """

    FENCE = "fences"
    STANDBY = "standby"


@dataclass(frozen=True, eq=False)
class History:
    """One generation of one cluster's archive."""

    catalog: Catalog
    folder: str = ""
    #: The folder, with the generation if there are several.
    name: str = ""

    def __str__(self) -> str:
        return f"{self.name} ({self.catalog.extent if self.catalog.snapshots else 'no snapshot'})"

    @cached_property
    def end_ms(self) -> int:
        last = (*self.catalog.snapshots[-1:], self.catalog.last_segment)
        return max((file.time_ms for file in last if file), default=0)

    @cached_property
    def begin_ms(self) -> int:
        return min((snapshot.time_ms for snapshot in self.catalog.snapshots), default=self.end_ms)

    @cached_property
    def has_data(self) -> bool:
        """False if its cluster was lost before the archiver had stored a snapshot or a write."""
        spans = self.catalog.segments.spans()
        return bool(self.catalog.snapshots) or any(after < last for _, after, last, _ in spans)

    def has_outlasted(self, other: "History") -> bool:
        """Whether this history went on long after ``other`` ended.  False if ``other`` has no file yet."""
        return 0 < other.end_ms < self.end_ms - _ABANDONED_AFTER_MS

    def passed_ms(self, revision: int) -> int:
        """When this history went beyond the revision; 0 if it hasn't."""
        snapshots = (file.time_ms for file in self.catalog.snapshots if file.revision > revision)
        segments = (time_ms for _, _, last, time_ms in self.catalog.segments.spans() if last > revision)
        return min([*snapshots, *islice(segments, 1)], default=0)

    def ran_beside(self, other: "History", since_ms: int) -> bool:
        """Whether this history was still written after that time, and ``other`` hasn't outlasted it."""
        return 0 < since_ms < self.end_ms and not other.has_outlasted(self)

    def is_named(self, names: Collection[str]) -> bool:
        path = f"{self.folder}/{folder_of_generation(self.catalog.generation)}"
        return self.folder in names or path in names


class Listing:
    """The backups at ``url`` at one moment.  With ``is_one_archive``, subfolders are ignored."""

    def __init__(self, files: Iterable[Entry], url: str = "", *, is_one_archive: bool = False) -> None:
        self.url = url
        #: The names of all top-level files and folders, including those that belong to no archive.
        self.names: set[str] = set()
        #: When the store last got a backup file, by folder.
        self.modified_s: dict[str, float] = {}
        self._protections: dict[str, tuple[int, list[str]]] = {}
        #: Each tuple has the successor's folder, and the ID and last revision of the replaced cluster.
        self._replacements: set[tuple[str, int, int]] = set()
        self._barriers: dict[tuple[str, str], tuple[int, bool]] = {}
        self._catalogs: dict[str, dict[int, Catalog]] = {"": {1: Catalog(())}} if is_one_archive else {}
        for file in files:
            self._add(file, is_one_archive)
        #: The folder that was written last comes first, and in each folder the last generation.
        self.histories: list[History] = []
        for folder, generations in self._catalogs.items():
            for number, catalog in generations.items():
                catalog.finish()
                name = f"{folder}/{folder_of_generation(number)}" if max(generations) > 1 else folder
                self.histories.append(History(catalog, folder, name.lstrip("/")))
        ends_ms = dict(sorted((history.folder, history.end_ms) for history in self.histories))
        self.histories.sort(key=lambda history: (ends_ms[history.folder], self._rank(history)), reverse=True)

    def _rank(self, history: History) -> tuple[int, bool]:
        """Return the sort key of a history among the generations of its folder.

        The key is usually ``(generation number, False)``.  But suppose that a clone began generation 3, the
        original cluster then resumed generation 2, and the clone stopped writing.  Generation 2 is now the
        current one, so it gets the key ``(3, True)``, which sorts just after generation 3.
        """
        others = self._catalogs[history.folder]

        def has_ended(other: Catalog, files: int) -> bool:
            return other.files_written == files if files else history.has_outlasted(History(other))

        notes = history.catalog.notes(Resumed)
        ended = (number for number, files in notes if number in others and has_ended(others[number], files))
        return max([(history.catalog.generation, False), *((number, True) for number in ended)])

    @classmethod
    def of(cls, catalog: Catalog, url: str = "") -> "Listing":
        """Return a listing with only this generation."""
        listing = cls((), url)
        listing.histories = [History(catalog)]
        return listing

    def _add(self, file: Entry, is_one_archive: bool) -> None:
        if (match := _ARCHIVE_FILE.fullmatch(file.name)) and not (is_one_archive and match[1]):
            generations = self._catalogs.setdefault(match[1] or "", {})
            number = int(match[2] or 1)
            if number not in generations:
                generations[number] = Catalog((), number)
            generations[number].add(match[3], file.size)
            self.modified_s[match[1] or ""] = max(self.modified_s.get(match[1] or "", 0), file.modified)
        elif match := _BARRIER_FILE.fullmatch(file.name):
            key = match[1] or "", Barrier(match[2])
            self._barriers[key] = max(self.barrier(*key), (int(match[3]), match[4] == "up"))
        elif match := _REPLACES_FILE.fullmatch(file.name):
            self._replacements.add((match[1] or "", int(match[2], 16), int(match[3])))
            return
        elif match := _PROTECTION_FILE.fullmatch(file.name):
            record = int(match[2]), match[3].split("-")[1:]
            self._protections[match[1]] = max(self._protections.get(match[1], record), record)
        self.names.add(file.name.partition("/")[0].removesuffix(".sha256"))

    def barrier(self, folder: str, kind: Barrier) -> tuple[int, bool]:
        """Return how often the write barrier was set or lifted, and whether it is set now."""
        return self._barriers.get((folder, kind), (0, False))

    def protection(self, folder: str) -> list[str] | None:
        """Return the words that say how the folder's cluster was last protected; None without a record."""
        return self._protections[folder][1] if folder in self._protections else None

    def new_protection(self, folder: str, words: Collection[str]) -> str | None:
        """Return the name of the empty file that would record this protection; None if it is recorded."""
        number, recorded = self._protections.get(folder, (0, None))
        name = "-".join([f"{folder}/protection/{number + 1}", *sorted(words)])
        return None if recorded == sorted(words) else name

    def of_cluster(self, cluster_id: int | None) -> list[History]:
        return [history for history in self.histories if history.catalog.cluster_id == cluster_id]

    def unreplaced(self, ignored: Collection[str] = (), running: str = "") -> list[History]:
        """Return the histories that no later cluster has replaced.

        For example, the file ``B/replaces/A-100`` excludes the histories of cluster A.  The file is ignored
        if A went on to revision 101, or ran on unfenced after B had.  It is also ignored until B has a
        snapshot or is the folder of the ``running`` cluster, because B's restore may have been abandoned.

        An idle cluster adds files without new revisions.  So if a copy B took A for lost, and A's archiver
        has since come back, only the times of A's files show that A still runs.
        """
        candidates = [
            history for history in self.histories if history.has_data and not history.is_named(ignored)
        ]
        # The earliest generation of each folder.
        successors = {history.folder: history for history in candidates if history.catalog.snapshots}

        def replaces(folder: str, history: History, end: int) -> bool:
            if (successor := successors.get(folder)) is None:
                return folder == running
            is_fenced = self.barrier(history.folder, Barrier.FENCE)[1]
            return is_fenced or not history.ran_beside(successor, successor.passed_ms(end))

        def is_replaced(history: History) -> bool:
            return any(
                replaces(folder, history, end)
                for folder, replaced_id, end in self._replacements
                if replaced_id == history.catalog.cluster_id and end >= history.catalog.last_revision
            )

        return [history for history in candidates if not is_replaced(history)]

    def predecessors(self, cluster_id: int | None) -> set[int]:
        """Return the IDs of the clusters that this cluster has replaced, whatever they have written since."""
        folders = {f"{cluster_id or 0:x}", *(history.folder for history in self.of_cluster(cluster_id))}
        return {replaced_id for folder, replaced_id, _ in self._replacements if folder in folders}

    def add_successor(self, cluster_id: int, successor: str, revision: int = 0) -> list[str]:
        """Record that the cluster in the folder ``successor`` replaces ``cluster_id``.

        Return the names of the empty marker files that the caller must write.  The successor inherits the
        predecessors, so that archives can be deleted in any order.  It doesn't replace those that ran on.
        """
        histories = self.of_cluster(cluster_id)
        folders = {history.folder for history in histories}
        ran_on = {history.catalog.cluster_id for history in self.unreplaced(running=f"{cluster_id:x}")}
        new = {
            (successor, replaced_id, 0 if replaced_id in ran_on else end)
            for folder, replaced_id, end in self._replacements
            if folder in folders
        }
        last = max([revision, *(history.catalog.last_revision for history in histories)])
        new = {*new, (successor, cluster_id, last)} - self._replacements
        self._replacements |= new
        return [f"{successor}/replaces/{replaced_id:x}-{end}" for _, replaced_id, end in new]
