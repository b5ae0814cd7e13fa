"""Finds the archive to restore from. Each cluster that ever had a name has a folder below that name."""

from collections import defaultdict
from dataclasses import replace

from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Catalog, Point
from kvtools.backup.choice import catalogs_of, folder_of_generation, generation_in
from kvtools.stores import Entry, Key, StoreOptions, open_store

from kvoperator.agent.errors import AgentError

__all__ = ["find_archive"]


def find_archive(
    location: str, point: Point, options: StoreOptions, key: Key | None
) -> tuple[Archive, Catalog]:
    """Return the only archive and generation that can be meant, in the folder or in its subfolders.

    Don't take the newest of several: after a loss, that may belong to a cluster which came back empty.

    Raises:
        AgentError: there is none, or several.
    """
    parent, _, last = location.rstrip("/").rpartition("/")
    if generation := generation_in(last):
        location = parent
    store = open_store(location, options)
    found = {
        _path(folder, one, catalogs): (folder, one)
        for folder, catalogs in _archives(store.list()).items()
        for one in catalogs
        if one.snapshots and generation in (None, one.generation)
    }
    if not found:
        where = store.url(last if generation else "")
        raise AgentError(
            f"there is no backup in {where}. Set archive.folder to NAMESPACE/NAME of the cluster that made it"
        )
    fitting = list(found.values())
    is_one_cluster = len({folder for folder, _ in fitting}) == 1
    if len(found) > 1 and (point.time_ms is not None or is_one_cluster):
        fitting = [(folder, one) for folder, one in fitting if one.has(point)]
    if len(fitting) == 1:
        folder, catalog = fitting[0]
        return Archive(open_store(f"{location}/{folder}", options) if folder else store, key), catalog
    newest_first = sorted(found, key=lambda path: -found[path][1].snapshots[-1].time_ms)
    problem = "Add one to archive.folder" if fitting else f"None of them has {point}"
    choices = "; ".join(f"{path} ({found[path][1].extent})" for path in newest_first)
    raise AgentError(f"{store} has the backups of {len(found)} histories. {problem}: {choices}")


def _archives(files: list[Entry]) -> dict[str, list[Catalog]]:
    """Return the generations in the folder itself, or else those in each subfolder."""
    catalogs = catalogs_of(files)
    if any(one.snapshots for one in catalogs):
        return {"": catalogs}
    inner: dict[str, list[Entry]] = defaultdict(list)
    for file in files:
        folder, _, rest = file.name.partition("/")
        inner[folder].append(replace(file, name=rest))
    return {folder: catalogs_of(inside) for folder, inside in inner.items()}


def _path(folder: str, catalog: Catalog, catalogs: list[Catalog]) -> str:
    return f"{folder}/{folder_of_generation(catalog.generation)}".lstrip("/") if len(catalogs) > 1 else folder
