"""Checks that a watch can continue after a reconnect: the cluster may be a standby, restored or new.

Such a cluster may use the same revision numbers for other writes, so the watch would silently miss changes.
For example, a watch has reached revision 100, and the cluster is restored to 80 and then grows to 120.
Resuming at 101 would skip the new writes 81 to 100.

To detect that, the watch remembers its "position": a revision, the ID of the cluster's history, and a random
ID of the term that wrote the revision.  After a reconnect it fetches the cluster's "lineage", the list of
those IDs, and continues only if that includes its position (see `history`).
"""

from typing import Final

from kvnode.pb import rpc_pb2
from kvnode.pb.follow_pb2 import FollowState, FollowStatusRequest, FollowStatusResponse
from kvnode.pb.history_pb2 import Lineage
from kvnode.status import StatusCode

from kvclient._base.tasks import in_background
from kvclient._services.history import HistoryCalls
from kvclient._transport.connection import Connections
from kvclient._transport.retry import is_temporary
from kvclient.errors import ClientClosedError, KvClientError, WatchCanceledError
from kvclient.history import Ancestry, Position, ancestry, position_of
from kvclient.methods import RANGE, Method

__all__ = ["FOLLOW_STATUS", "Origin"]

FOLLOW_STATUS: Final = Method(
    "/kvcluster.Follow/Status", FollowStatusRequest.SerializeToString, FollowStatusResponse.FromString, True
)


class Origin:
    """The cluster whose history a watch has followed so far."""

    def __init__(self, connections: Connections, key: bytes, *, checks_history: bool = False) -> None:
        self._connections = connections
        self._key = key or b"\0"
        self._endpoint = ""
        self._cluster_id = 0
        self._revision = 0
        self._checks_history = checks_history
        self._position: Position | None = None
        #: The latest Raft term that was seen, and its random ID. 0 means unknown.
        self._raft_term = self._term_id = 0

    def note(self, revision: int, raft_term: int = 0) -> None:
        """Record that the watch has reached ``revision``.

        The position includes the term, because a cluster restarted from older disks would reach the same
        revision in another term.
        """
        self._revision = max(self._revision, revision)
        if (position := self._position) is None or revision <= position.revision:
            return
        if raft_term > self._raft_term:
            self._raft_term = raft_term
            self._term_id = 0
            in_background(self._fetch_term_id(position, raft_term))
        elif self._term_id and raft_term == self._raft_term:
            self._position = Position(position.history_id, self._term_id, revision)

    async def continue_at(self, endpoint: str, header: rpc_pb2.ResponseHeader, next_revision: int) -> None:
        """Accept the server that has created the watch.  Raise WatchCanceledError for another history."""
        seen_revision = min(self._revision, next_revision - 1)  # A watch may start in the future.
        if self._endpoint and header.cluster_id != self._cluster_id:
            state = await self._follow_state(endpoint)
            is_standby = state.source_id == self._cluster_id
            # The cluster ID has changed.  At a new address, accept only a standby of the old cluster.  At the
            # same address, the cluster may have been restored from a snapshot and so name no source.  The
            # checks below decide that case.
            if not is_standby and self._endpoint not in self._connections.endpoints:
                raise _canceled_error(
                    "the Secret names another cluster, which is not a standby of the last one", endpoint
                )
            if state.was_forced and state.switched_revision < seen_revision:
                raise _behind_error(
                    "a standby has taken over", state.switched_revision, seen_revision, endpoint
                )
            if is_standby:
                self._position = None  # It has the same revisions under another history ID.
        # The member may only be lagging, so confirm its low revision with a linearizable read.
        if (
            header.revision < seen_revision
            and (revision := await self._newest_revision(endpoint)) < seen_revision
        ):
            raise _behind_error("the cluster is back", revision, seen_revision, endpoint)
        if self._checks_history:
            await self._check_history(endpoint, seen_revision, next_revision)
        self._raft_term = header.raft_term
        self._endpoint = endpoint
        self._cluster_id = header.cluster_id
        self.note(header.revision, header.raft_term)

    async def _check_history(self, endpoint: str, seen_revision: int, next_revision: int) -> None:
        """Raise if the cluster was restored, and may have reused revisions up to ``seen_revision``."""
        try:
            status = await HistoryCalls(self._connections).status(endpoint=endpoint)
        except KvClientError as error:
            if is_temporary(error):
                raise
            self._term_id = 0
            return  # etcd, or a cluster that has no history ID yet
        is_compacted = status.compact_revision > next_revision  # The server reports that itself.
        if (
            self._position
            and not is_compacted
            and not _continues(status.lineage, self._position, seen_revision)
        ):
            raise _canceled_error(
                f"the cluster was restored or replaced after this watch had reached revision {seen_revision}",
                endpoint,
            )
        self._move_to(status.lineage)

    async def _fetch_term_id(self, position: Position, raft_term: int) -> None:
        """Ask for the new leader's term ID, without holding up the events."""
        try:
            lineage = (await HistoryCalls(self._connections).status(endpoint=self._endpoint)).lineage
        except KvClientError:
            return  # The last position still holds.
        is_current = self._position is position and self._raft_term == raft_term
        if is_current and ancestry(position, lineage) is Ancestry.ANCESTOR:
            self._move_to(lineage)

    def _move_to(self, lineage: Lineage) -> None:
        self._position = position_of(lineage)
        self._term_id = lineage.terms[-1].id

    async def _follow_state(self, endpoint: str) -> FollowState:
        try:
            status = await self._connections.unary(FOLLOW_STATUS, FollowStatusRequest(), endpoint=endpoint)
        except KvClientError as error:
            if error.code is StatusCode.UNIMPLEMENTED:
                return FollowState()  # it can't have been a standby
            raise
        return status.state

    async def _newest_revision(self, endpoint: str) -> int:
        request = rpc_pb2.RangeRequest(key=self._key, count_only=True)
        try:
            return (await self._connections.unary(RANGE, request)).header.revision
        except ClientClosedError:
            raise
        except KvClientError as error:  # A refusal must not end the watch: the member may yet catch up.
            raise KvClientError(error.text, code=StatusCode.UNAVAILABLE, endpoint=endpoint) from None


def _continues(lineage: Lineage, position: Position, seen_revision: int) -> bool:
    if lineage.id == position.history_id:
        return ancestry(position, lineage) is not Ancestry.DIVERGED
    is_empty = seen_revision <= 1
    return is_empty or (lineage.parent_id == position.history_id and lineage.branch_revision >= seen_revision)


def _behind_error(what: str, revision: int, seen_revision: int, endpoint: str) -> WatchCanceledError:
    return _canceled_error(
        f"{what} at revision {revision}, but this watch had reached {seen_revision}", endpoint
    )


def _canceled_error(reason: str, endpoint: str) -> WatchCanceledError:
    text = f"{reason}. Read the keys again, and start a new watch"
    return WatchCanceledError(text, code=StatusCode.OUT_OF_RANGE, endpoint=endpoint)
