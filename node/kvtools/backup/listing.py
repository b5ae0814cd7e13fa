"""Groups the files at a backup URL into histories, by their names alone.

The URL has one archive, or a folder for each cluster that has had the same name.  An archive has a generation
for each history of its cluster: a new one begins if the cluster goes back to older data.
"""

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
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
_REPLACES_FILE: Final = re.compile(r"([^/]+)/replaces/([0-9a-f]+)-(\d+)")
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
    def has_data(self) -> bool:
        """False if its cluster was lost before the archiver had stored a snapshot or a write."""
        spans = self.catalog.segments.spans()
        return bool(self.catalog.snapshots) or any(after < last for _, after, last, _ in spans)

    def has_outlasted(self, other: "History") -> bool:
        """Whether this history went on long after ``other`` ended.  False if ``other`` has no file yet."""
        return 0 < other.end_ms < self.end_ms - _ABANDONED_AFTER_MS

    def is_named(self, names: Collection[str]) -> bool:
        path = f"{self.folder}/{folder_of_generation(self.catalog.generation)}"
        return self.folder in names or path in names


class Listing:
    """The backups at ``url`` at one moment.  With ``is_one_archive``, subfolders are ignored."""

    def __init__(self, files: Iterable[Entry], url: str = "", *, is_one_archive: bool = False) -> None:
        self.url = url
        #: The names of all top-level files and folders, including those that belong to no archive.
        self.names: set[str] = set()
        self.modified_s = 0.0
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
            self.modified_s = max(self.modified_s, file.modified)
        elif match := _BARRIER_FILE.fullmatch(file.name):
            key = match[1] or "", Barrier(match[2])
            self._barriers[key] = max(self.barrier(*key), (int(match[3]), match[4] == "up"))
        elif match := _REPLACES_FILE.fullmatch(file.name):
            self._replacements.add((match[1], int(match[2], 16), int(match[3])))
            return
        self.names.add(file.name.partition("/")[0].removesuffix(".sha256"))

    def barrier(self, folder: str, kind: Barrier) -> tuple[int, bool]:
        """Return how often the write barrier was set or lifted, and whether it is set now."""
        return self._barriers.get((folder, kind), (0, False))

    def of_cluster(self, cluster_id: int | None) -> list[History]:
        return [history for history in self.histories if history.catalog.cluster_id == cluster_id]

    def unreplaced(self, ignored: Collection[str] = (), running: str = "") -> list[History]:
        """Return the histories that no later cluster has replaced.

        For example, the file ``B/replaces/A-100`` excludes the histories of cluster A.  The file is ignored
        if A went on to revision 101.  It is also ignored until B has a snapshot or is the folder of the
        ``running`` cluster, because B's restore may have been abandoned.
        """
        candidates = [
            history for history in self.histories if history.has_data and not history.is_named(ignored)
        ]
        successors = {running, *(history.folder for history in candidates if history.catalog.snapshots)}
        ends = dict(
            sorted(
                (replaced_id, end) for folder, replaced_id, end in self._replacements if folder in successors
            )
        )
        return [
            history
            for history in candidates
            if ends.get(history.catalog.cluster_id or 0, 0) < history.catalog.last_revision
        ]

    def predecessors(self, cluster_id: int | None) -> set[int]:
        """Return the IDs of the clusters that this cluster has replaced, whatever they have written since."""
        folders = {f"{cluster_id or 0:x}", *(history.folder for history in self.of_cluster(cluster_id))}
        return {replaced_id for folder, replaced_id, _ in self._replacements if folder in folders}

    def add_successor(self, cluster_id: int, successor: str, revision: int = 0) -> list[str]:
        """Record that the cluster in the folder ``successor`` replaces ``cluster_id``.

        Return the names of the empty marker files that the caller must write.  The successor inherits the
        predecessors, so that archives can be deleted in any order.
        """
        histories = self.of_cluster(cluster_id)
        folders = {history.folder for history in histories}
        new = {
            (successor, replaced_id, end)
            for folder, replaced_id, end in self._replacements
            if folder in folders
        }
        last = max([revision, *(history.catalog.last_revision for history in histories)])
        new = {*new, (successor, cluster_id, last)} - self._replacements
        self._replacements |= new
        return [f"{successor}/replaces/{replaced_id:x}-{end}" for _, replaced_id, end in new]
