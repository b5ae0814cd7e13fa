"""The archives below one name. Each cluster that ever had the name has a folder there.

The empty file ``FOLDER/replaces/ID-REVISION`` says that the folder's cluster has taken the place of cluster
ID, whose archive ended at that revision then.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Catalog, Point
from kvtools.backup.choice import folder_of_generation, generation_in
from kvtools.backup.subfolder import Subfolder
from kvtools.stores import Key, Store, StoreOptions, open_store

from kvoperator.agent.errors import AgentError

__all__ = ["History", "Listing", "choices", "find_history"]

_ARCHIVED: Final = re.compile(r"(?:([^/]+)/)??(?:generation-([1-9]\d{0,8})/)?(v\d+-[0-9a-f]{16}/.+)")
_MARK: Final = re.compile(r"([^/]+)/replaces/([0-9a-f]+)-(\d+)")


@dataclass(frozen=True, eq=False)
class History:
    """One generation of one cluster's archive."""

    store: Store
    folder: str
    catalog: Catalog
    name: str
    """The folder, with the generation if there are several."""

    def __str__(self) -> str:
        return f"{self.name} ({self.catalog.extent if self.catalog.snapshots else 'no snapshot'})"

    @cached_property
    def end_ms(self) -> int:
        last = (*self.catalog.snapshots[-1:], self.catalog.last_segment)
        return max((one.time_ms for one in last if one), default=0)

    @cached_property
    def has_data(self) -> bool:
        """False if its cluster was lost before the archiver had stored a snapshot or a write."""
        spans = self.catalog.segments.spans()
        return bool(self.catalog.snapshots) or any(after < last for _, after, last, _ in spans)

    def is_named(self, names: Collection[str]) -> bool:
        path = f"{self.folder}/{folder_of_generation(self.catalog.generation)}"
        return self.folder in names or path in names

    def archive(self, key: Key | None) -> Archive:
        return Archive(Subfolder(self.store, self.folder) if self.folder else self.store, key)


class Listing:
    """What a store has at one moment. Raises StoreError if it can't be listed."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.names: set[str] = set()
        """The files and folders at the top, whatever they are."""
        self.modified_s = 0.0
        self._marks: set[tuple[str, int, int]] = set()
        catalogs: dict[str, dict[int, Catalog]] = {}
        for file in store.scan():
            if mark := _MARK.fullmatch(file.name):
                self._marks.add((mark[1], int(mark[2], 16), int(mark[3])))
                continue
            self.names.add(file.name.partition("/")[0].removesuffix(".sha256"))
            if found := _ARCHIVED.fullmatch(file.name):
                generations, number = catalogs.setdefault(found[1] or "", {}), int(found[2] or 1)
                if number not in generations:
                    generations[number] = Catalog((), number)
                generations[number].add(found[3], file.size)
                self.modified_s = max(self.modified_s, file.modified)
        self.histories: list[History] = []
        """The newest first."""
        for folder, generations in catalogs.items():
            for number, catalog in generations.items():
                catalog.finish()
                name = f"{folder}/{folder_of_generation(number)}" if max(generations) > 1 else folder
                self.histories.append(History(store, folder, catalog, name.lstrip("/")))
        self.histories.sort(key=lambda one: (one.end_ms, one.catalog.generation), reverse=True)

    def of_cluster(self, cluster_id: int | None) -> list[History]:
        return [one for one in self.histories if one.catalog.cluster_id == cluster_id]

    def unreplaced(self, ignored: Collection[str] = (), running: str = "") -> list[History]:
        """The histories whose place no cluster has taken. ``running`` is the folder of one that serves.

        A restore may be given up after it has left its mark, so only a cluster with a backup counts.
        """
        wanted = [one for one in self.histories if one.has_data and not one.is_named(ignored)]
        successors = {running, *(one.folder for one in wanted if one.catalog.snapshots)}
        return [
            one
            for one in wanted
            if not any(
                folder in successors and former == one.catalog.cluster_id and end >= one.catalog.last_revision
                for folder, former, end in self._marks
            )
        ]

    def predecessors(self, cluster_id: int | None) -> set[int]:
        """The clusters whose place this one took, whatever they have written since."""
        folders = {f"{cluster_id or 0:x}", *(one.folder for one in self.of_cluster(cluster_id))}
        return {former for folder, former, _ in self._marks if folder in folders}

    def mark_replaced(self, cluster_id: int, successor: str, revision: int = 0) -> None:
        """Pass on the cluster's own marks too, so that its archive can be deleted before older ones."""
        histories = self.of_cluster(cluster_id)
        folders = {one.folder for one in histories}
        ends = {(former, end) for folder, former, end in self._marks if folder in folders}
        ends.add((cluster_id, max([revision, *(one.catalog.last_revision for one in histories)])))
        for former, end in ends:
            if (successor, former, end) not in self._marks:  # a locked bucket may refuse a file twice
                self.store.put(f"{successor}/replaces/{former:x}-{end}", b"")
                self._marks.add((successor, former, end))


def choices(histories: list[History]) -> str:
    return "; ".join(map(str, histories))


def find_history(location: str, point: Point, options: StoreOptions) -> History:
    """Return the only history that can be meant, in the folder or in its subfolders.

    Don't take the newest of several: after a loss, that may belong to a cluster which came back empty.

    Raises:
        AgentError: there is none, or several.
    """
    parent, _, last = location.rstrip("/").rpartition("/")
    generation = generation_in(last)
    store = open_store(parent if generation else location, options)
    found = [one for one in Listing(store).histories if one.catalog.snapshots]
    found = [one for one in found if not one.folder] or found
    fitting = found = [one for one in found if generation in (None, one.catalog.generation)]
    if not found:
        where = store.url(last if generation else "")
        raise AgentError(
            f"there is no backup in {where}. Set archive.folder to NAMESPACE/NAME of the cluster that made it"
        )
    is_one_cluster = len({one.folder for one in found}) == 1
    if len(found) > 1 and (point.time_ms is not None or is_one_cluster):
        fitting = [one for one in found if one.catalog.has(point)]
    if len(fitting) == 1:
        return fitting[0]
    problem = "Add one to archive.folder" if fitting else f"None of them has {point}"
    raise AgentError(f"{store} has the backups of {len(found)} histories. {problem}: {choices(found)}")
