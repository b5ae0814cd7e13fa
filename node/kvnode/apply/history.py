"""The identity of a cluster's history: a random ID, its parent, and a random ID for each leader's term.

A history is one timeline of revisions.  Backups and standbys compare these IDs, the *lineage*, to notice that
a cluster was restored or rolled back, and now uses the same revisions for other changes.

All members must agree on the random IDs.  So the leader chooses them, and proposes them with its time in a
STAMP command, a *stamp*.  A history begins with its first stamp.
A restore, a recovery or a standby's switch only ends the history.  The next stamp begins a child history.
"""

from collections.abc import Mapping, MutableMapping
from typing import Final

from kvnode.apply.commands import parse
from kvnode.apply.errors import MalformedCommandError
from kvnode.apply.stamp_store import Writes
from kvnode.apply.time_map import TimeMap
from kvnode.pb.history_pb2 import Lineage
from kvnode.pb.history_records_pb2 import HistoryRecord, LeaderStamp
from kvnode.storage.engine import ReadView
from kvnode.storage.keyspace import meta_key
from kvnode.storage.snapshots import SnapshotHeader

__all__ = ["MAX_TIME_MS", "History", "move_branch", "parse_stamp", "read_lineage"]

#: Caps on the lineage, which clients get in full: about 15 bytes per term, and 20 per change of users.
MAX_TERMS = 1000
MAX_USERS_CHANGES = 100
#: The end of the year 9999.
MAX_TIME_MS: Final = 253_402_300_799_999
_KEY: Final = meta_key("history")


def parse_stamp(payload: bytes) -> LeaderStamp:
    """Return the payload of a STAMP command.  Raises ``MalformedCommandError``."""
    stamp = parse(LeaderStamp, payload)
    has_valid_times = 0 < stamp.time_ms <= MAX_TIME_MS and 0 <= stamp.former_time_ms <= MAX_TIME_MS
    if not (has_valid_times and stamp.term_id and stamp.history_id):
        raise MalformedCommandError("a stamp without its IDs, or with an impossible time")
    return stamp


class History:
    """The replicated lineage and revision times.  Pass the store's current revision as ``revision``.

    A cluster below feature level ``levels.HISTORY_LEVEL`` keeps no history, but may have inherited an ended
    one from a backup.  The entries of such a cluster's log never update that record, so most methods do
    nothing unless ``is_open``.
    """

    def __init__(self, view: ReadView) -> None:
        self._record = HistoryRecord.FromString(view.get(_KEY) or b"")
        self.times = TimeMap(view)
        #: Whether a history has begun and not ended.
        self.is_open = self._record.lineage.id != 0 and self._record.end_revision == 0

    @property
    def is_stamped(self) -> bool:
        """Whether the history and the current term have their IDs."""
        return self.is_open and self._record.lineage.terms[-1].id != 0

    def lineage(self, revision: int) -> Lineage:
        lineage = Lineage()
        lineage.CopyFrom(self._record.lineage)
        lineage.revision = revision
        return lineage

    def begin(
        self, stamp: LeaderStamp, cluster_id: int, revision: int, auth_revision: int, batch: Writes
    ) -> None:
        parent = self._record
        lineage = Lineage(
            id=stamp.history_id, parent_id=parent.lineage.id, branch_revision=parent.end_revision
        )
        lineage.terms.add(id=stamp.term_id)
        self._record = HistoryRecord(lineage=lineage, cluster_id=cluster_id)
        self.is_open = True
        self.users_changed(revision, auth_revision, batch)

    def end(self, revision: int, batch: Writes) -> None:
        if self.is_open:
            self.is_open = False
            self._record.lineage.revision = self._record.end_revision = revision
            self.times.end_run(revision, batch)
            self._save(batch)

    def begin_term(self, revision: int, batch: Writes) -> None:
        """Record the start of a new Raft term.

        The term has no ID and no time until its leader's first stamp.  Without this call, the writes before
        that stamp would get the previous leader's term ID and time.
        """
        if self.is_open:
            terms = self._record.lineage.terms
            # Drop the previous term if it wrote no revision.
            if terms[-1].first_revision > revision:
                del terms[-1]
            terms.add(first_revision=revision + 1)
            if len(terms) > MAX_TERMS:
                del terms[0]
            self.times.end_run(revision, batch)
            self._save(batch)

    def set_term_id(self, term_id: int, batch: Writes) -> None:
        self._record.lineage.terms[-1].id = term_id
        self._save(batch)

    def users_changed(self, revision: int, auth_revision: int, batch: Writes) -> None:
        if self.is_open:
            changes = self._record.lineage.users_changes
            number = changes[-1].number + 1 if changes else 0
            changes.add(
                number=number, revision=revision, time_ms=self.times.time_ms, auth_revision=auth_revision
            )
            if len(changes) > MAX_USERS_CHANGES:
                del changes[0]
            self._save(batch)

    def compacted(self, compact_revision: int, batch: Writes) -> None:
        if self.is_open:
            self.times.stamps.trim(compact_revision, batch)

    def _save(self, batch: Writes) -> None:
        batch.put(_KEY, self._record.SerializeToString())


def read_lineage(head: Mapping[bytes, bytes], header: SnapshotHeader) -> Lineage | None:
    """Return the lineage of a backup, or None if its cluster had no history of its own.

    Args:
        head: The snapshot's records before the first revision.
        header: The snapshot's header.
    """
    record = HistoryRecord.FromString(head.get(_KEY, b""))
    is_own = (record.cluster_id, record.lineage.revision) == (header.cluster_id, header.revision)
    return record.lineage if record.lineage.id and is_own else None


def move_branch(head: MutableMapping[bytes, bytes], header: SnapshotHeader, revision: int) -> None:
    """Edit a backup's ``head`` records: after a replay, the next history branches off at ``revision``."""
    if (lineage := read_lineage(head, header)) is not None:
        record = HistoryRecord(lineage=lineage, cluster_id=header.cluster_id, end_revision=revision)
        head[_KEY] = record.SerializeToString()
