"""The Raft core's read access to the durable log.  The core's caller does all writing."""

from collections.abc import Sequence
from typing import Protocol

from kvnode.raft.types import ConfState, Entry, HardState, Index, MemberId, SnapshotMetadata, Term

__all__ = ["GENESIS_INDEX", "GENESIS_TERM", "LogStorage", "genesis"]

#: A founding member starts as if it had restored a snapshot of the empty state at this index and term.  So
#: all founders agree on the membership without a log entry for it.
GENESIS_INDEX = 1
GENESIS_TERM = 1


class LogStorage(Protocol):
    """Read access to the durable log.  Each call reads from memory, or briefly from the disk."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the state that the member starts with.  Called only once."""
        ...

    def first_index(self) -> Index:
        """Return the index of the first entry that can be read; last_index() + 1 when there is none."""
        ...

    def last_index(self) -> Index:
        """Return the index of the last durable entry or, without entries, of the snapshot before them."""
        ...

    def term(self, index: Index) -> Term:
        """Return the term of an entry, or of first_index() - 1.

        Raises:
            CompactedError: ``index`` is below first_index() - 1.
            UnavailableError: ``index`` is above last_index().
        """
        ...

    def entries(self, lo: Index, hi: Index, max_bytes: int) -> list[Entry]:
        """Return entries from ``lo`` up to ``hi``, exclusive.

        It returns at least one entry, and further ones only up to ``max_bytes`` of data in total.

        Raises:
            CompactedError: ``lo`` is below first_index().
            UnavailableError: ``hi`` is above last_index() + 1.
        """
        ...

    def snapshot(self) -> SnapshotMetadata:
        """Return the metadata of the snapshot that could be sent to a member now.

        Its index is at least first_index() - 1.
        """
        ...


def genesis(voters: Sequence[MemberId], learners: Sequence[MemberId] = ()) -> SnapshotMetadata:
    """Return the snapshot that every founding member starts from."""
    conf_state = ConfState(tuple(sorted(voters)), tuple(sorted(learners)))
    return SnapshotMetadata(GENESIS_INDEX, GENESIS_TERM, conf_state)
