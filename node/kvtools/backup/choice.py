"""Sorts an archive's files into generations, and chooses the one that a point means."""

import logging
import re
from collections.abc import Iterable
from typing import Final

from kvtools.backup.catalog import Catalog, Point
from kvtools.changes.errors import BackupError
from kvtools.stores import Entry

__all__ = ["catalogs_of", "choose_generation", "folder_of_generation", "generation_in"]

logger = logging.getLogger(__name__)

_FOLDER: Final = re.compile(r"generation-([1-9][0-9]{0,8})")
_SHOWN: Final = 5


def folder_of_generation(number: int) -> str:
    return f"generation-{number}"


def generation_in(folder: str) -> int | None:
    found = _FOLDER.fullmatch(folder)
    return int(found[1]) if found else None


def catalogs_of(files: Iterable[Entry]) -> list[Catalog]:
    """Return the generations, oldest first.  The first has no folder of its own, and may be empty."""
    catalogs = {1: Catalog(())}
    for file in files:
        folder, _, rest = file.name.partition("/")
        if (number := generation_in(folder) or 1) not in catalogs:
            catalogs[number] = Catalog((), number)
        catalogs[number].add(file.name if number == 1 else rest, file.size)
    for catalog in catalogs.values():
        catalog.finish()
    return [catalogs[number] for number in sorted(catalogs)]


def choose_generation(catalogs: list[Catalog], point: Point) -> Catalog:
    """Return the generation that the point names, or the only one that it can mean.

    The latest state is the newest generation's, unless that looks like a cluster that has lost its data.
    """
    usable = [each for each in catalogs if each.snapshots]
    if point.generation is not None:
        if named := [each for each in usable if each.generation == point.generation]:
            return named[0]
        raise BackupError(f"generation {point.generation} has no backup. There are: {_listed(usable)}")
    if usable == catalogs[-1:]:
        return usable[0]
    if point.is_latest:
        fitting = [*(each for each in usable if each.last_revision > usable[-1].last_revision), usable[-1]]
    else:
        fitting = [each for each in usable if each.has(point)]
        # If the point is in a hole or a gap, its generation has the better message.
        fitting = fitting or [each for each in usable if _surrounds(each, point)]
    if not fitting:
        raise BackupError(f"cannot restore {point}: no generation has it. There are: {_listed(usable)}")
    if len(fitting) > 1:
        raise BackupError(
            f"{point} is ambiguous, because the cluster has had several histories."
            f" Choose one with --generation: {_listed(fitting)}"
        )
    text = "the cluster has had several histories; taking %s from generation %d. There are: %s"
    logger.warning(text, point, fitting[0].generation, _listed(usable))
    return fitting[0]


def _surrounds(catalog: Catalog, point: Point) -> bool:
    if point.time_ms is None:
        return catalog.snapshots[0].revision <= (point.revision or 0) <= catalog.last_revision
    return catalog.snapshots[0].time_ms <= point.time_ms <= next(catalog.windows()).last_time_ms


def _listed(catalogs: list[Catalog]) -> str:
    more = [f"{len(catalogs) - _SHOWN} earlier ones"] if len(catalogs) > _SHOWN else []
    return "; ".join(
        [*more, *(f"generation {each.generation} ({each.extent})" for each in catalogs[-_SHOWN:])]
    )
