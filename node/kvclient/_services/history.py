"""Asks for the identity of a cluster's history, and the times of its revisions."""

from datetime import UTC, datetime, timedelta
from typing import Final, TypeAlias

from kvnode.pb import history_pb2
from kvnode.pb.history_pb2 import Hole, Stamp
from kvnode.status import StatusCode

from kvclient import methods
from kvclient._base.arguments import check_type
from kvclient._transport.connection import Connections
from kvclient.errors import KvClientError
from kvclient.methods import Method, Req, Resp

__all__ = ["HistoryCalls", "NoHistoryError", "UnknownTimeError", "When"]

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

    ``code`` is UNIMPLEMENTED for etcd, and FAILED_PRECONDITION for a cluster below feature level 2.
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
                text = "this server records no times and no history ID; that needs kvcluster"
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
