"""Names the revisions of an archive that can be restored, but not verified.

There are two causes.  The key to decrypt the revisions may be missing.  Or version 0.2.0 archived them, which
could continue an archive with the changes of a replaced cluster (see `kvtools.backup.legacy`).

A segment is a numbered file of changes.  The segments up to number `Catalog.unclaimed` are from version
0.2.0.  A window is a snapshot with the segments after it.
"""

from enum import StrEnum
from typing import Final, NamedTuple

from kvtools.backup.catalog import Catalog, Snapshot, Window
from kvtools.backup.notes import Origin

__all__ = ["Reason", "Unproven", "is_unchecked", "unchecked_revisions"]


class Reason(StrEnum):
    #: Version 0.2.0 has archived them, and nothing has been compared with them since.
    UNCHECKED = "Unchecked"
    #: Like UNCHECKED, and that archiver also had an outage during these revisions.
    INTERRUPTED = "Interrupted"
    OTHER_KEY = "OtherKey"


_TEXTS: Final = {
    Reason.UNCHECKED: "version 0.2.0 archived them, and no hash or snapshot covers them. They are from"
    " another timeline only if the cluster was replaced between two of its polls",
    Reason.INTERRUPTED: "version 0.2.0 archived them across an interruption. They are from another timeline"
    " if the cluster was recreated or got older disks then",
    Reason.OTHER_KEY: "the given keys don't decrypt them, so only their checksums were compared",
}


class Unproven(NamedTuple):
    first_revision: int
    last_revision: int
    reason: Reason

    def __str__(self) -> str:
        return (
            f"Revisions {self.first_revision} to {self.last_revision} are unverified: {_TEXTS[self.reason]}"
        )


def is_unchecked(catalog: Catalog, window: Window, later: Snapshot | None) -> bool:
    """Return whether no writer has compared the window's changes before ``later`` with the cluster."""
    if not window.segments:
        return False
    if catalog.unproven_boundary_after(window.snapshot, later):
        later = None
    # Since version 0.3.0, a writer compares the archive's end with the cluster before it stores a `Claim` or
    # an `Origin`.  So either note shows that the comparison was made.
    if later is not None and later.revision <= window.last_revision:
        return window.segments[0].number <= catalog.unclaimed
    last = window.segments[-1].number
    if later is not None and later.segment == last <= catalog.unclaimed:
        # The window was checked if the writer of ``later`` stored an `Origin`.  But an `Origin` names only a
        # revision.  If two snapshots have that revision, it may belong to the other snapshot, and proves
        # nothing.
        has_duplicate = sum(snapshot.revision == later.revision for snapshot in catalog.snapshots) > 1
        return has_duplicate or all(origin.revision != later.revision for origin in catalog.notes(Origin))
    return last <= catalog.unclaimed


def unchecked_revisions(catalog: Catalog) -> list[Unproven]:
    """Return the unchecked revisions that lead to no snapshot, judging by the files' names alone."""
    unproven = []
    later = None
    for window in catalog.windows() if catalog.unclaimed else ():
        first = window.snapshot.revision + 1
        last = window.last_revision
        if (
            first <= last
            and (later is None or last < later.revision)
            and is_unchecked(catalog, window, later)
        ):
            unproven.append(Unproven(first, last, Reason.UNCHECKED))
        later = window.snapshot
    return unproven[::-1]
