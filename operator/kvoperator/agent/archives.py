"""Finds the archive to restore from. Each cluster that ever had a name has a folder below that name."""

from collections import defaultdict
from contextlib import suppress

from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Catalog, Point, time_text
from kvtools.changes.errors import BackupError
from kvtools.stores import Key, StoreOptions, open_store

from kvoperator.agent.errors import AgentError

__all__ = ["find_archive"]


def find_archive(location: str, point: Point, options: StoreOptions, key: Key | None) -> Archive:
    """Return the archive in the folder, or the only one in its subfolders that can be meant.

    Don't take the newest of several: after a loss, that may belong to a cluster which came back empty.

    Raises:
        AgentError: there is none, or several.
    """
    store = open_store(location, options)
    names = [entry.name for entry in store.list()]
    if Catalog(names).snapshots:
        return Archive(store, key)
    inner: dict[str, list[str]] = defaultdict(list)
    for name in names:
        folder, _, rest = name.partition("/")
        inner[folder].append(rest)
    found = {folder: one for folder, files in inner.items() if (one := Catalog(files)).snapshots}
    if not found:
        raise AgentError(
            f"there is no backup in {store}. Set archive.folder to NAMESPACE/NAME of the cluster that made it"
        )
    fitting = list(found)
    if len(found) > 1 and point.time_ms is not None:
        fitting = [folder for folder, one in found.items() if _has(one, point)]
    if len(fitting) == 1:
        return Archive(open_store(f"{location}/{fitting[0]}", options), key)
    newest_first = sorted(found.items(), key=lambda one: -one[1].snapshots[-1].time_ms)
    problem = "Add one to archive.folder" if fitting else f"None of them has {point}"
    choices = "; ".join(f"{folder} {_extent(one)}" for folder, one in newest_first)
    raise AgentError(f"{store} has the backups of {len(found)} clusters. {problem}: {choices}")


def _has(catalog: Catalog, point: Point) -> bool:
    with suppress(BackupError):
        catalog.choose(point)
        return True
    return False


def _extent(catalog: Catalog) -> str:
    last = next(catalog.windows())
    first_time, last_time = time_text(catalog.snapshots[0].time_ms), time_text(last.last_time_ms)
    return f"({first_time} to {last_time}, revision {last.last_revision})"
