"""What a reader must know about the files that earlier releases wrote.  Archives are never rewritten.

The archiver is the process that continuously copies a cluster's changes into an archive.  In version 0.2.0,
it resumed after an outage without checking that the cluster was still the same.  It also stamped the missed
writes with the time of the reconnection.  So the revisions after an outage can't be trusted, and
`kvtools.backup.unproven` reports them.

That version didn't record its outages.  This module infers them from unusually long pauses between the
archiver's polls of the cluster, or between its segments (the files with the changes).
"""

from collections.abc import Iterable
from itertools import pairwise
from statistics import median_low
from typing import Final, NamedTuple

__all__ = [
    "DEFAULT_POLL_MS",
    "GENERATIONS_MARKER",
    "Interruptions",
    "is_outage",
    "max_segment_pause_ms",
]

#: Up to 0.10.0, an archive with several generations has this empty file.  It only looks like a newer format.
GENERATIONS_MARKER: Final = "v2-0000000000000000/snapshots/see-the-later-generations"
#: The default time between two polls of 0.2.0.
DEFAULT_POLL_MS: Final = 4000
#: 0.2.0 wrote a segment each minute even if the cluster was idle.
_IDLE_MS: Final = 60_000


def max_segment_pause_ms(pauses_ms: Iterable[int]) -> float:
    """Given all pauses between an archive's segments, return the limit above which a pause was an outage."""
    return 1.2 * max(median_low(pauses_ms), _IDLE_MS)


def is_outage(pause_ms: int, poll_ms: int, *, has_restarted: bool) -> bool:
    """Whether a pause between two records was an outage, for an archiver that polls every ``poll_ms``."""
    return has_restarted or pause_ms > 2 * poll_ms


class _Poll(NamedTuple):
    revision: int
    time_ms: int
    follows_restart: bool = False


class Interruptions:
    """Infers from an archiver's records when it was restarted, frozen or disconnected from its cluster."""

    def __init__(self, revision: int, time_ms: int) -> None:
        self._end = _Poll(revision, time_ms)
        self._polls = [self._end]
        self._has_restarted = False

    def add(self, revision: int, time_ms: int, *, is_start: bool, ends_poll: bool) -> None:
        """Add the next record.

        ``is_start`` marks the list of all leases, which the archiver writes whenever it starts.
        """
        self._has_restarted |= is_start and len(self._polls) > 1
        self._end = _Poll(revision, time_ms, self._has_restarted)
        if ends_poll:
            self._polls.append(self._end)
            self._has_restarted = False

    def any_since(self, revision: int) -> bool:
        """Whether an outage has ended at this revision or later, and new revisions have followed it."""
        intervals_ms = [after.time_ms - before.time_ms for before, after in pairwise(self._polls[1:])]
        poll_interval_ms = max(median_low(intervals_ms) if len(intervals_ms) > 1 else 0, DEFAULT_POLL_MS)
        return any(
            is_outage(after.time_ms - before.time_ms, poll_interval_ms, has_restarted=after.follows_restart)
            for before, after in pairwise([*self._polls, self._end])
            if revision <= after.revision and before.revision < self._end.revision
        )
