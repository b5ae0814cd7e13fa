"""The History service: the identity of the cluster's history, and the times of its revisions.

A *history* is one timeline of revisions, with a random ID.  A restore begins a new history, because it may
reuse revision numbers.  The leader writes its wall-clock time into the Raft log.  Such an entry, a *stamp*,
gives the time of the revisions that follow it.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final

from kvnode.api.gate import Gate
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import Call, RpcError
from kvnode.apply.history import MAX_TIME_MS
from kvnode.apply.levels import HISTORY_LEVEL, LevelTooLowError
from kvnode.apply.time_lookup import TimeLookup, whole_second
from kvnode.auth.errors import PermissionDeniedError
from kvnode.pb import history_pb2 as pb
from kvnode.server.errors import RequestTimeoutError
from kvnode.server.polling import wait_until
from kvnode.status import StatusCode

__all__ = ["HistoryService"]

#: An answer with this many stamps takes a few milliseconds.
PAGE_STAMPS = 2000
_PATH: Final = "/kvcluster.History/"


class HistoryService:
    """kvcluster.History.

    It needs no special permission: any user could learn the same times by polling the current revision.
    """

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member = gate.member

    def rpcs(self) -> Sequence[Rpc]:
        unary = self._gate.unary
        policy = Policy(Access.ANY_USER, Token.LOCAL, audit="")
        return (
            unary(f"{_PATH}Status", self.status, policy),
            unary(f"{_PATH}RevisionAt", self.revision_at, policy),
            unary(f"{_PATH}Stamps", self.stamps, policy),
        )

    async def status(self, request: pb.HistoryStatusRequest, call: Call) -> pb.HistoryStatusResponse:
        now_ms, lookup = await self._read()
        applier = self._member.applier
        lineage = applier.history.lineage(applier.store.current_revision)
        try:
            self._gate.admit(call, Access.ROOT)
        except PermissionDeniedError:
            lineage.ClearField("users_changes")
        for change in lineage.users_changes:
            if not lookup.is_trusted(change.revision, change.time_ms):
                change.time_ms = 0
        return pb.HistoryStatusResponse(
            lineage=lineage, time_ms=now_ms, compact_revision=applier.store.compact_revision
        )

    async def revision_at(self, request: pb.RevisionAtRequest, call: Call) -> pb.RevisionAtResponse:
        if not 0 <= request.time_ms <= MAX_TIME_MS:
            raise RpcError(StatusCode.INVALID_ARGUMENT, f"time_ms must be between 0 and {MAX_TIME_MS}")
        now_ms, lookup = await self._read()
        time_ms = whole_second(max(now_ms - request.time_ms, 0) if request.is_age else request.time_ms)
        found = lookup.revision_at(min(time_ms, whole_second(now_ms)))
        if time_ms > now_ms:
            present = (
                pb.TimePoint(revision=found, time_ms=whole_second(now_ms)) if isinstance(found, int) else None
            )
            found = pb.Hole(reason=pb.Hole.FUTURE, before=present)
        if isinstance(found, int):
            return pb.RevisionAtResponse(time_ms=time_ms, revision=found)
        return pb.RevisionAtResponse(time_ms=time_ms, hole=found)

    async def stamps(self, request: pb.StampsRequest, call: Call) -> pb.StampsResponse:
        if request.first_revision < 0 or request.last_revision < 0:
            raise RpcError(StatusCode.INVALID_ARGUMENT, "a revision can't be negative")
        _, lookup = await self._read()
        current = self._member.applier.store.current_revision
        stamps = lookup.stamps(max(request.first_revision, 1), min(request.last_revision or current, current))
        page = list(islice(stamps, PAGE_STAMPS))
        return pb.StampsResponse(stamps=page, more=next(stamps, None) is not None)

    async def _read(self) -> tuple[int, TimeLookup]:
        """Return the present time, and a state with every write that was acknowledged before it."""
        member = self._member
        now_ms = member.clock.now_ms()
        await member.consensus.confirm_linearizable()
        if member.applier.features.level < HISTORY_LEVEL:
            reason = await member.leveling.obstacle(HISTORY_LEVEL) or "the cluster is only about to reach it"
            raise LevelTooLowError(
                f"times and the history ID need feature level {HISTORY_LEVEL}, but {reason}"
            )
        await member.state.written()
        if not await wait_until(self._is_readable, member.config.request_timeout_s):
            raise RequestTimeoutError
        applier = member.applier
        store = applier.store
        return now_ms, TimeLookup(applier.history.times, store.current_revision, store.compact_revision)

    def _is_readable(self) -> bool:
        """Whether the history can be read now.

        The current leader's first stamp must have been applied, which happens within a Raft tick.  Also, no
        write batch may be partly applied.
        """
        self._gate.check_data_complete()
        applier = self._member.applier
        return applier.history.is_stamped and not applier.store.is_open
