"""Which history a cluster continues, at which revision it begins, and which archives it leaves behind."""

import logging
from collections.abc import Collection
from time import sleep, time
from typing import Final

from kvnode.pb.history_pb2 import Lineage
from kvtools.stores import Store

from kvoperator.agent.archives import History, Listing, choices
from kvoperator.agent.errors import AgentError
from kvoperator.agent.fences import Barrier

__all__ = ["first_revision", "left_behind", "newest_history", "quiet_listing", "require_unchanged"]

logger = logging.getLogger(__name__)

_SKEW_S: Final = 900
"""S3 refuses a client whose clock is further off. So an archive that looks older needs no watching."""
_REVISIONS_PER_MS: Final = 250
"""More than a cluster can make. At this rate, revisions stay exact in a double for a thousand years."""
_MARGIN: Final = 1_000_000_000
"""Covers a clock that is an hour behind."""
_HOW_TO_IGNORE: Final = "add its name to spec.backup.ignoredArchives"


def quiet_listing(store: Store, ignored: Collection[str], quiet_s: float) -> Listing:
    """List the archives. Raises AgentError if one of them grows within ``quiet_s``."""
    before = Listing(store)
    if time() - before.modified_s > _SKEW_S or all(one.is_named(ignored) for one in before.histories):
        return before
    logger.info("watching %s for %.0f s, to see whether its cluster still runs", store, quiet_s)
    sleep(quiet_s)
    return require_unchanged(before, ignored)


def require_unchanged(before: Listing, ignored: Collection[str]) -> Listing:
    """List the archives again. Raises AgentError if one of them has grown."""

    def end(history: History) -> tuple[str, int, int]:
        return history.name, history.catalog.last_number, history.end_ms

    store = before.store
    after, ends = Listing(store), set(map(end, before.histories))
    for one in after.histories:
        if end(one) not in ends and not one.is_named(ignored):
            raise AgentError(
                f"{store.url(one.name)} is still being written, so its cluster runs somewhere. Stop that "
                "cluster, or give this one another target"
            )
    return after


def newest_history(listing: Listing, ignored: Collection[str]) -> History | None:
    """The history to continue; None if the store is empty. Raises AgentError if a person must choose."""
    found = listing.unreplaced(ignored)
    if not found:
        if others := sorted(listing.names.difference(ignored)):
            raise AgentError(
                f"{listing.store} has no archive that can be restored, but isn't empty. To begin without "
                f"one of these, {_HOW_TO_IGNORE}: {', '.join(others)}"
            )
        return None
    newest = found[0]
    if mark := Barrier.FENCE.mark(newest.archive(None).store):
        raise AgentError(
            f"cluster {newest.folder} was switched to a standby, so both would take writes. To go back to "
            f"the data before the switch, stop that standby for good, and delete {mark}"
        )
    if mark := Barrier.STANDBY.mark(newest.archive(None).store):
        raise AgentError(
            f"cluster {newest.folder} still followed its source, so both would take writes. To follow again, "
            "create a KVCluster with spec.follow. If the source has stopped for good, create one with "
            f"spec.bootstrap.restore, or delete {mark}"
        )
    predecessors = listing.predecessors(newest.catalog.cluster_id)
    if not newest.catalog.snapshots:
        problem = "has writes, but no snapshot"
    elif any(one.catalog.last_revision > newest.catalog.last_revision for one in found):
        problem = "has a lower revision than an older one, so its cluster may have lost data"
    elif any(one.catalog.cluster_id in predecessors for one in found[1:]):
        problem = "took the place of a cluster that went on, so each may have writes that the other lacks"
    else:
        return newest
    raise AgentError(
        f"the newest history in {listing.store} {problem}. To leave one out, {_HOW_TO_IGNORE}: "
        f"{choices(found)}"
    )


def first_revision(listing: Listing, present: int = 0) -> int:
    """A revision that no cluster of this name has reached, even if it ran until now without an archiver."""
    now_ms, unreplaced = int(1000 * time()), listing.unreplaced()
    unseen_ms = max([0, *(now_ms - one.end_ms for one in unreplaced)])
    highest = max([present, *(one.catalog.last_revision for one in listing.histories)])
    return highest + _REVISIONS_PER_MS * unseen_ms + _MARGIN


def left_behind(
    listing: Listing, folder: str, cluster_id: int, lineage: Lineage, ignored: Collection[str]
) -> list[History]:
    """The archives of other clusters with writes that the running one isn't known to have.

    This marks the archive from whose end it was restored, because a recovery changes its lineage.
    """

    def others() -> list[History]:
        return [one for one in listing.unreplaced(ignored, folder) if one.catalog.cluster_id != cluster_id]

    for one in others():
        catalog = one.catalog
        is_parent = lineage.parent_id in catalog.history_ids
        is_last = one is listing.of_cluster(catalog.cluster_id)[0]
        if is_parent and is_last and lineage.branch_revision >= catalog.last_revision:
            listing.mark_replaced(catalog.cluster_id or 0, folder)
    return others()
