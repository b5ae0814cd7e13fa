"""Applies the commands that begin, stamp and end a history: one timeline of revisions (``history``).

A *stamp* is a log entry with the leader's time.  FOLLOW commands replicate another cluster, the source.
"""

from typing import Final

from google.protobuf.message import Message

from kvnode.apply.following import Following
from kvnode.apply.history import History, parse_stamp
from kvnode.apply.levels import SKIPPING_LEVEL, ClusterLevel
from kvnode.auth.store import AuthStore
from kvnode.base.steps import Steps
from kvnode.mvcc.revision import MAX_RAISED_REVISION, REVISION_MARGIN
from kvnode.mvcc.store import Store
from kvnode.pb.follow_pb2 import FollowState
from kvnode.pb.rpc_pb2 import ResponseHeader
from kvnode.status import KvError
from kvnode.storage.engine import WriteBatch

__all__ = ["SKIP_REVISIONS", "HistoryCommands"]

#: Begins the payload of END_HISTORY after which the cluster skips revisions.  A u64 follows: how many more
#: than the margin.
SKIP_REVISIONS: Final = b"skip"


class HistoryCommands:
    def __init__(
        self,
        history: History,
        store: Store,
        auth: AuthStore,
        following: Following,
        features: ClusterLevel,
        cluster_id: int,
    ) -> None:
        self._history = history
        self._store = store
        self._auth = auth
        self._following = following
        self._features = features
        self._cluster_id = cluster_id

    def record_auth_change(self, auth_revision: int, was_enabled: bool, batch: WriteBatch) -> None:
        """Record in the history if the auth state differs from these earlier values.

        ``was_enabled`` is needed because turning auth on doesn't raise the auth revision.
        """
        if self._auth.revision != auth_revision or self._auth.is_enabled != was_enabled:
            self._history.users_changed(self._store.writer_revision, self._auth.revision, batch)

    def follow(self, payload: bytes, batch: WriteBatch) -> Steps[Message | KvError | None]:
        """Carry out a FOLLOW command.  Each phase of replication has a separate history."""
        following = self._following
        store = self._store
        history = self._history
        phase = following.writer_phase
        revision = store.writer_revision
        result = yield from following.steps(payload, batch)
        if following.writer_phase != phase:
            history.end(revision, batch)
            if phase == FollowState.NONE and following.has_level_2:
                # This cluster adopts the source's revisions, so drop the times recorded while it was empty.
                history.times.forget_runs(batch)
            if following.writer_phase == FollowState.SWITCHED and following.writer_was_forced:
                self._skip_revisions()
        history.compacted(store.writer_compact_revision, batch)
        return result

    def stamp(self, payload: bytes, batch: WriteBatch) -> Message:
        """Record the leader's time.  Also begin a history if none is open, or give a new term its ID."""
        stamp = parse_stamp(payload)
        history = self._history
        phase = self._following.writer_phase
        revision = self._store.writer_revision
        if phase != FollowState.FILLING:
            # A standby records no times.  It may apply a change long after the source made it, so this
            # leader's clock doesn't tell when the change happened.
            if phase != FollowState.FOLLOWING:
                history.times.add(stamp, revision, batch, begins_history=not history.is_open)
                self._store.record_stamp()
            if not history.is_open:
                history.begin(stamp, self._cluster_id, revision, self._auth.revision, batch)
            elif not history.is_stamped:
                history.set_term_id(stamp.term_id, batch)
        return ResponseHeader(revision=revision)

    def end(self, payload: bytes, batch: WriteBatch) -> Message:
        store = self._store
        self._history.end(store.writer_revision, batch)
        # A standby's revision is its position in the source's history.
        is_standby = self._following.writer_phase in (FollowState.FILLING, FollowState.FOLLOWING)
        if payload.startswith(SKIP_REVISIONS) and not is_standby:
            self._skip_revisions(int.from_bytes(payload[len(SKIP_REVISIONS) :][:8], "big"))
        return ResponseHeader(revision=store.writer_revision)

    def _skip_revisions(self, more: int = 0) -> None:
        """Go past the revisions of lost writes, and compact up to there.

        Fencing tokens then keep rising, and a watch that has seen a lost write gets an error.
        """
        store = self._store
        revision = store.writer_revision + REVISION_MARGIN + more
        if self._features.level >= SKIPPING_LEVEL and revision <= MAX_RAISED_REVISION:
            store.move_to(revision, 1)
            store.commit()
            store.compact(revision)
            self._following.has_filled = True
