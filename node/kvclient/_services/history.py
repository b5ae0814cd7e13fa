"""The identity of a cluster's history, and the times of its revisions.

A history is one sequence of revisions.  A restore or a recovery begins a new one, with a new ID.  A `Lineage`
describes it: its ID, its parent, and a random ID for each leader's term.  A `Stamp` gives the time of a run
of revisions.
"""

from bisect import bisect_right
from datetime import UTC, datetime, timedelta
from enum import Enum
from typing import Final, NamedTuple, Self, TypeAlias

from kvnode.pb import history_pb2
from kvnode.pb.history_pb2 import Hole, Lineage, Stamp
from kvnode.status import StatusCode

from kvclient import methods
from kvclient._base.arguments import check_type
from kvclient._transport.connection import Connections
from kvclient.errors import KvClientError
from kvclient.methods import Method, Req, Resp

__all__ = [
    "Ancestry",
    "HistoryCalls",
    "NoHistoryError",
    "Position",
    "UnknownTimeError",
    "When",
    "ancestry",
    "position_of",
]

#: A datetime (local time if it has no zone), seconds since 1970, or an age by the cluster's clock.
When: TypeAlias = datetime | timedelta | float

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
#: The end of the year 9999.
_MAX_TIME_S: Final = 253_402_300_800
_REASONS: Final = {
    Hole.NOT_RECORDED: "the cluster recorded no times then",
    Hole.COMPACTED: "that part of the history has been compacted",
    Hole.WRONG_CLOCK: "a leader's clock was wrong around that time",
    Hole.FUTURE: "that is in the future by the cluster's clock",
}


class NoHistoryError(KvClientError):
    """The store has no history ID and no times.

    ``code`` is UNIMPLEMENTED for etcd and for members before 0.3.0, and FAILED_PRECONDITION for a cluster
    that doesn't have feature level 2 yet.
    """


class UnknownTimeError(KvClientError):
    """No revision is known for a time.  ``hole`` has the reason, and the nearest known times around it."""

    def __init__(self, time_ms: int, hole: Hole) -> None:
        text = f"no revision is known for {_time_text(time_ms)}: {_REASONS.get(hole.reason, 'it is unknown')}"
        for side, point in (("before", hole.before), ("after", hole.after)):
            if point.revision:
                nearest = f"{_time_text(point.time_ms)} (revision {point.revision})"
                text += f"; the nearest point {side} it is {nearest}"
        super().__init__(text, code=StatusCode.OUT_OF_RANGE)
        self.time_ms = time_ms
        self.hole = hole


class Position(NamedTuple):
    """A revision of one history.  Stores with the same position had the same keys at that revision."""

    history_id: int
    #: The random ID of the leader's term that made the revision, or 0 if the cluster has forgotten it.
    term_id: int
    revision: int

    def __str__(self) -> str:
        return f"{self.history_id:016x}-{self.term_id:016x}-{self.revision}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the output of ``str(position)``.  Raises ValueError."""
        try:
            history_id, term_id, revision = text.split("-")
            return cls(int(history_id, 16), int(term_id, 16), int(revision))
        except ValueError:
            raise ValueError(f"{text!r} is not a position in a history") from None


class Ancestry(Enum):
    """How a position relates to a lineage.  Only ANCESTOR proves that the lineage continues it."""

    ANCESTOR = "ancestor"
    #: The cluster was created again, restored or recovered, or is a different cluster.
    OTHER_HISTORY = "other history"
    #: The history ID is the same, but the revision is missing or from another term, as after a volume was
    #: rolled back or copied.
    DIVERGED = "diverged"
    #: The position is older than all terms that the cluster remembers.
    UNKNOWN = "unknown"


def position_of(lineage: Lineage, revision: int = 0) -> Position:
    """Return the position of a revision, even a compacted one; the default is the latest revision."""
    revision = revision or lineage.revision
    if not 0 < revision <= lineage.revision:
        raise ValueError(f"revision {revision} is not in a history that ends at {lineage.revision}")
    after = bisect_right(lineage.terms, revision, key=lambda term: term.first_revision)
    return Position(lineage.id, lineage.terms[after - 1].id if after else 0, revision)


def ancestry(position: Position, lineage: Lineage) -> Ancestry:
    """Tell whether ``lineage`` has passed through ``position``."""
    if position.history_id != lineage.id:
        return Ancestry.OTHER_HISTORY
    if position.revision > lineage.revision:
        return Ancestry.DIVERGED
    term_id = position_of(lineage, position.revision).term_id
    if not term_id or not position.term_id:
        return Ancestry.UNKNOWN
    return Ancestry.ANCESTOR if term_id == position.term_id else Ancestry.DIVERGED


class HistoryCalls:
    """Calls of the History service; reached as ``client.history``.  Each may raise `NoHistoryError`."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections

    async def status(
        self, *, endpoint: str | None = None, timeout_s: float | None = None
    ) -> history_pb2.HistoryStatusResponse:
        """Return the cluster's lineage and its present time."""
        request = history_pb2.HistoryStatusRequest()
        return await self._call(methods.HISTORY_STATUS, request, endpoint, timeout_s)

    async def revision_at(self, when: When, *, timeout_s: float | None = None) -> int:
        """Return the store's revision at ``when``, rounded down to the second.  It includes no later write.

        Raises:
            UnknownTimeError: The time is compacted, in the future, or not recorded.
        """
        response = await self._call(methods.REVISION_AT, _request_for(when), None, timeout_s)
        if not response.revision:
            raise UnknownTimeError(response.time_ms, response.hole)
        return response.revision

    async def first_revision_since(self, when: When, *, timeout_s: float | None = None) -> int:
        """Return where a watch must start to get all changes since ``when``.  Raises like `revision_at`."""
        try:
            return await self.revision_at(when, timeout_s=timeout_s) + 1
        except UnknownTimeError as error:
            if not error.hole.precedes_all_writes:
                raise
            return 2  # the revision of a cluster's first write

    async def stamps(
        self,
        first_revision: int,
        last_revision: int = 0,
        *,
        endpoint: str | None = None,
        timeout_s: float | None = None,
    ) -> list[Stamp]:
        """Return the times of these revisions, without gaps and at most up to the current one.

        A stamp's ``time_ms`` is 0 if the time of its revisions is unknown.
        """
        request = history_pb2.StampsRequest(first_revision=first_revision, last_revision=last_revision)
        stamps: list[Stamp] = []
        while True:
            response = await self._call(methods.STAMPS, request, endpoint, timeout_s)
            stamps += response.stamps
            if not response.more:
                return stamps
            request.first_revision = stamps[-1].last_revision + 1

    async def time_of(self, revision: int, *, timeout_s: float | None = None) -> datetime | None:
        """Return the second in which a revision was made, in UTC; None if that is unknown."""
        if revision < 1:
            raise ValueError(f"revision must be 1 or more, not {revision}")
        stamps = await self.stamps(revision, revision, timeout_s=timeout_s)
        return _second_of(stamps[0].time_ms) if stamps and stamps[0].time_ms else None

    async def _call(
        self, method: Method[Req, Resp], request: Req, endpoint: str | None, timeout_s: float | None
    ) -> Resp:
        try:
            return await self._connections.unary(method, request, timeout_s=timeout_s, endpoint=endpoint)
        except KvClientError as error:
            if error.code is StatusCode.UNIMPLEMENTED:
                text = "this server records no times and no history ID; that needs kvcluster 0.3.0 or later"
            elif error.code is StatusCode.FAILED_PRECONDITION and type(error) is KvClientError:
                text = error.text
            else:
                raise
            raise NoHistoryError(text, code=error.code, endpoint=error.endpoint) from error


def _request_for(when: When) -> history_pb2.RevisionAtRequest:
    check_type(
        "a time", when, (datetime, timedelta, int, float), "a datetime, a timedelta or seconds since 1970"
    )
    if isinstance(when, timedelta):
        if not timedelta(0) <= when <= datetime.now(UTC) - _EPOCH:
            raise ValueError(f"an age must be 0 or more, and not reach back before 1970, but it is {when}")
        return history_pb2.RevisionAtRequest(time_ms=when // timedelta(milliseconds=1), is_age=True)
    time_s = when.timestamp() if isinstance(when, datetime) else when
    if not 0 <= time_s < _MAX_TIME_S:
        raise ValueError(f"a time must be between the years 1970 and 9999, not {when}")
    return history_pb2.RevisionAtRequest(time_ms=int(time_s) * 1000)


def _second_of(time_ms: int) -> datetime:
    return _EPOCH + timedelta(seconds=time_ms // 1000)


def _time_text(time_ms: int) -> str:
    return f"{_second_of(time_ms):%Y-%m-%dT%H:%M:%SZ}"
