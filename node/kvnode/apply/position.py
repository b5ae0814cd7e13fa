"""Reads how far a state database has applied the log."""

from typing import NamedTuple

from kvnode.apply.membership import (
    Membership,
)
from kvnode.mvcc.compaction import COMPACT_KEY, read_compact_revision
from kvnode.raft.types import (
    Index,
    SnapshotMetadata,
    Term,
)
from kvnode.storage.engine import ReadView
from kvnode.storage.seal import read_seal
from kvnode.storage.snapshots import SnapshotHeader

__all__ = ["AppliedPosition", "read_applied", "read_snapshot_header"]


class AppliedPosition(NamedTuple):
    """The last applied entry."""

    index: Index  # type: ignore[assignment]  # raft's word; tuple.index is never used
    term: Term


def read_applied(engine: ReadView) -> AppliedPosition:
    """Return the last applied entry of a state database; zeroes if the database is empty.

    Raises:
        StorageCorruptError: the position can't be read.
    """
    seal = read_seal(engine)
    return AppliedPosition(seal.index, seal.term)


def read_snapshot_header(view: ReadView, member_id: int) -> SnapshotHeader:
    """Return the header of a snapshot, from the view itself: memory may be ahead of it or behind it.

    Args:
        view: a consistent view of a state database.
        member_id: the member that sends it.
    """
    seal = read_seal(view)
    membership = Membership.open(view)
    return SnapshotHeader(
        cluster_id=membership.cluster_id,
        member_id=member_id,
        metadata=SnapshotMetadata(seal.index, seal.term, membership.conf_state),
        revision=seal.revision,
        compact_revision=read_compact_revision(view, COMPACT_KEY),
    )
