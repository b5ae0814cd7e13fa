"""Renews leases, reports their remaining time, and revokes expired ones, all by the leader's clock.

A follower forwards its clients' requests to the leader.  A *checkpoint* records a lease's remaining time in
the Raft log, so that the next leader doesn't restart the full TTL.
"""

import asyncio
import contextlib
import logging
import math
import struct
from collections.abc import Callable, Collection, Sequence

from kvnode.apply.commands import CommandKind, encode_lease_ids
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import ITEMS_PER_STEP, slices_of
from kvnode.config.node import NodeConfig
from kvnode.pb.rpc_pb2 import LeaseCheckpointRequest, LeaseTimeToLiveResponse
from kvnode.raft.types import MemberId
from kvnode.server.core.calls import Calls, is_unavailable
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.outcomes import resolver, tell
from kvnode.server.core.replica import Renewal
from kvnode.server.core.state import State
from kvnode.server.errors import NotLeaderError, RequestTimeoutError
from kvnode.server.memory.client_budget import MemoryBudget
from kvnode.server.stats import MemberStats
from kvnode.server.unapplied import may_affect_leases, unapplied_entries
from kvnode.server.unexpected import unexpected
from kvnode.status import KvError

__all__ = ["Leases", "check_keys_fit"]

#: Gets a lease's new TTL, or an error.
RenewCallback = Callable[[int | KvError], object]
#: A lease, who gets the answer, and for how long it has been ``_UNDECIDED``.
_Asked = tuple[int, RenewCallback, float]

_TTL = struct.Struct(">q?")

#: Maximum number of leases that one call renews; its answer then has a few kilobytes.
RENEW_BATCH = 1000
#: In place of a TTL: the lease has expired, but isn't revoked yet.  The client must not learn that, because
#: its keys still exist, and the next leader would restart its clock.  So the member asks again after a pause.
_UNDECIDED = -1
_ASK_AGAIN_S = 0.05

#: How often the leader checks for expired leases.
CHECK_S = 0.5
#: Pause between two revocation entries while more expired leases are waiting.
PAUSE_S = 0.01
#: Maximum number of leases that one log entry revokes.
REVOKE_BATCH = 250
#: About how many keys one entry deletes at most, because no other entry is applied meanwhile.
REVOKE_KEYS = 500


#: Maximum number of leases whose remaining time one log entry contains.
CHECKPOINT_BATCH = 1000
#: Before a leader hands over, it checkpoints its leases: for at most this many seconds, with this many leases
#: per entry.
LAST_CHECKPOINT_S = 0.3
LAST_CHECKPOINT_BATCH = 5000

#: The overhead of each key in a TimeToLive response, for each copy of the response.
LISTED_KEY_BYTES = 8

log = logging.getLogger(__name__)


def check_keys_fit(memory: MemoryBudget, keys: Collection[bytes]) -> None:
    """Raise ``MemoryBudgetError`` if the process has no room for an answer with a lease's keys."""
    memory.check_answer_fits(
        sum(map(len, keys)) + LISTED_KEY_BYTES * len(keys), "ask without the lease's keys"
    )


class Leases:
    """Serves lease calls on any member.  On the leader, it also revokes expired leases."""

    def __init__(
        self,
        config: NodeConfig,
        consensus: Consensus,
        state: State,
        calls: Calls,
        stats: MemberStats,
        memory: MemoryBudget,
    ) -> None:
        self._uses_checkpoints = config.feature_gates["LeaseCheckpoint"]
        self._uses_fast_keep_alive = config.feature_gates["FastLeaseKeepAlive"]
        self._consensus = consensus
        self._state = state
        self._calls = calls
        self._stats = stats
        self._memory = memory
        self._loop = asyncio.get_running_loop()
        self._timeout_s = config.request_timeout_s
        #: Renewals that arrived in this turn of the event loop; they go to the leader together.
        self._renewals: list[_Asked] = []
        #: Keeps the tasks alive, because the loop holds only weak references to them.
        self._tasks: set[asyncio.Task[None]] = set()
        #: Only one entry with expired leases is under way, or clients' writes would wait behind them all.
        self._is_revoking = False
        calls.serve_with_term("lease_renew", self._answer_renewals)
        calls.serve("lease_time_to_live", self._answer_time_to_live)

    # For clients of this member.

    def renew(self, lease_id: int, done: RenewCallback, waited_s: float = 0.0) -> None:
        """Renew a lease.

        Args:
            lease_id: The lease.
            done: Gets the new TTL in seconds (0 if there is no such lease), or an error if no leader answered
                in time.
            waited_s: How long the call has waited for the lease's revocation.
        """
        if not self._renewals:
            task = self._loop.create_task(self._renew(self._renewals))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        self._renewals.append((lease_id, done, waited_s))
        if len(self._renewals) >= RENEW_BATCH:
            self._renewals = []

    async def _renew(self, batch: Sequence[_Asked]) -> None:
        self._renewals = []  # later renewals must not join a batch that is under way
        try:
            body = await self._calls.ask_leader(
                "lease_renew",
                _encode_numbers([lease_id for lease_id, _, _ in batch]),
                should_retry=is_unavailable,
                retries_on_leader_change=True,
                with_term=True,
            )
        except BaseException as error:
            for _, done, _ in batch:
                tell(done, error if isinstance(error, KvError) else RequestTimeoutError(), unexpected)
            if not isinstance(error, KvError):
                raise
            return
        for (lease_id, done, waited_s), ttl_s in zip(batch, _decode_numbers(body), strict=True):
            if ttl_s != _UNDECIDED:
                tell(done, ttl_s, unexpected)
            elif waited_s < self._timeout_s:
                self._loop.call_later(_ASK_AGAIN_S, self.renew, lease_id, done, waited_s + _ASK_AGAIN_S)
            else:
                tell(done, RequestTimeoutError(), unexpected)

    async def time_to_live(self, lease_id: int, keys: bool) -> LeaseTimeToLiveResponse:
        """Return the lease's times and, if asked, its keys.  TTL -1 means that there is no such lease.

        The response has no header yet.

        Raises:
            KvError: No leader answered in time.
        """
        body = await self._calls.ask_leader(
            "lease_time_to_live",
            _TTL.pack(lease_id, keys),
            should_retry=is_unavailable,
            retries_on_leader_change=True,
        )
        return LeaseTimeToLiveResponse.FromString(body)

    # As leader.

    async def _answer_renewals(self, payload: bytes, caller: tuple[MemberId, int] | None) -> bytes:
        """Renew the leases and return each TTL: 0 for a lease that is gone, or ``_UNDECIDED``."""
        lease_ids = _decode_numbers(payload)
        renewal = Renewal(self._consensus.replica, lease_ids, self._loop.time())
        if renewal.checkpointed:
            await self._checkpoint([(lease_id, 0) for lease_id in renewal.checkpointed])
        if not self._uses_fast_keep_alive:
            await self._consensus.confirm_linearizable()
        elif caller is None or not self._consensus.node.is_quorum_with(*caller):
            await self._consensus.confirm_linearizable(needs_state=False)
        ttls_s = renewal.finish(self._loop.time())
        if self._uses_fast_keep_alive and not self._is_final(lease_ids, ttls_s):
            await self._consensus.confirm_linearizable()
            ttls_s = renewal.finish(self._loop.time())
        if (following := self._state.applier.following).state.fenced_by:
            # A migration has blocked this cluster's writes.  The lease may expire in the cluster that takes
            # over, so don't acknowledge the renewal.  The caller retries until its timeout, which keeps the
            # lease alive here in case the switch is undone.
            refusal = following.refusal()
            await asyncio.sleep(CHECK_S)
            raise refusal
        self._stats.lease_renewed += sum(ttl_s > 0 for ttl_s in ttls_s)
        lessor = self._state.applier.lessor
        return _encode_numbers(
            [
                ttl_s or (_UNDECIDED if lease_id in lessor else 0)
                for lease_id, ttl_s in zip(lease_ids, ttls_s, strict=True)
            ]
        )

    def _is_final(self, lease_ids: Sequence[int], ttls_s: Sequence[int]) -> bool:
        """Whether a renewal would get the same answer after all committed entries.

        A follower may have applied them already, and told a client that a lease was granted or revoked.
        """
        entries = unapplied_entries(self._consensus.replica)
        return entries is not None and (
            not entries or (all(ttls_s) and not may_affect_leases(entries, set(lease_ids)))
        )

    async def _answer_time_to_live(self, payload: bytes) -> bytes:
        lease_id, keys = _TTL.unpack(payload)
        # The client must see everything here that its own member has applied.
        await self._consensus.confirm_linearizable()
        # A long deletion takes the keys off the lease in steps.  The client must see all of them or none.
        # And it must not learn of a revocation while reads still return the keys.
        if keys or lease_id not in self._state.applier.lessor:
            try:
                async with asyncio.timeout(self._timeout_s):
                    await self._state.written()
            except TimeoutError:
                raise RequestTimeoutError from None
        if not self._state.applier.lessor.is_primary:
            raise NotLeaderError  # the read was confirmed by this member's successor, so ask that one
        ttl_info = self._state.applier.lessor.time_to_live(lease_id, self._loop.time(), with_keys=keys)
        if ttl_info is None:
            return LeaseTimeToLiveResponse(ID=lease_id, TTL=-1).SerializeToString()
        check_keys_fit(self._memory, ttl_info.keys)
        answer = LeaseTimeToLiveResponse(
            ID=lease_id, TTL=ttl_info.remaining_s, grantedTTL=ttl_info.granted_ttl_s
        )
        parts = [answer.SerializeToString()]
        for chunk in slices_of(ttl_info.keys, ITEMS_PER_STEP):
            await this_scheduler().pause()
            # Sort only within a chunk.  Sorting 100,000 keys would take 0.1 s, and etcd's clients expect no
            # order.
            parts.append(LeaseTimeToLiveResponse(keys=sorted(chunk)).SerializeToString())
        return b"".join(parts)

    async def expire(self) -> None:
        """Revoke expired leases while this member leads, and checkpoint long-lived ones."""
        pause_s = CHECK_S
        while True:
            await self._state.sleep(pause_s, lambda: len(self._state.applier.lessor) > 0)
            pause_s = CHECK_S
            if not self._consensus.node.is_leader:
                continue
            if self._is_revoking:
                pause_s = PAUSE_S
                continue
            if self._state.applier.lessor.continue_promotion():
                await self._finish_promotion()
                continue
            lessor = self._state.applier.lessor
            now_s = self._loop.time()
            expired = lessor.expired(now_s, REVOKE_BATCH, limit_keys=REVOKE_KEYS)
            if expired:
                self._is_revoking = True
                # In this term only: if another member leads by now, it has restarted the leases' clocks, and
                # this entry must not be committed.
                self._consensus.propose_as_leader(
                    CommandKind.LEASE_REVOKE_MANY, encode_lease_ids(expired), self._revoked
                )
                self._stats.lease_expired += len(expired)
                if (lessor.next_expiry_s() or math.inf) <= now_s:
                    pause_s = PAUSE_S
            due = lessor.checkpoints_due(now_s, CHECKPOINT_BATCH) if self._uses_checkpoints else []
            if due:
                try:
                    await self._checkpoint(due)
                except KvError as error:
                    log.info("could not save the remaining time of %d leases: %s", len(due), error)

    async def _finish_promotion(self) -> None:
        while self._state.applier.lessor.continue_promotion():
            await this_scheduler().pause(Priority.UPKEEP)

    def _revoked(self, result: object) -> None:
        self._is_revoking = False

    async def save_remaining_times(self) -> None:
        """Tell the next leader how much time each lease has left, if that can be done quickly."""
        if not self._uses_checkpoints:
            return
        lessor = self._state.applier.lessor
        lease_ids = lessor.ids()
        with contextlib.suppress(TimeoutError, KvError):
            async with asyncio.timeout(LAST_CHECKPOINT_S):
                for start in range(0, len(lease_ids), LAST_CHECKPOINT_BATCH):
                    batch = lease_ids[start : start + LAST_CHECKPOINT_BATCH]
                    if checkpoints := lessor.checkpoints(self._loop.time(), batch):
                        await self._checkpoint(checkpoints)

    async def _checkpoint(self, checkpoints: Sequence[tuple[int, int]]) -> None:
        """Commit the leases' remaining seconds to the Raft log; 0 deletes an earlier checkpoint.

        Raises:
            KvError: Another member leads now, or no quorum answered in time.
        """
        request = LeaseCheckpointRequest()
        for lease_id, remaining_s in checkpoints:
            request.checkpoints.add(ID=lease_id, remaining_TTL=remaining_s)
        lessor = self._state.applier.lessor
        lease_ids = [lease_id for lease_id, remaining_s in checkpoints if remaining_s]
        lessor.checkpoints_proposed(lease_ids)
        committed: asyncio.Future[object] = self._loop.create_future()
        resolve = resolver(committed)

        def done(result: object) -> None:
            if not isinstance(result, KvError):
                lessor.checkpoints_applied(lease_ids)
            resolve(result)

        self._consensus.propose_as_leader(CommandKind.LEASE_CHECKPOINT, request.SerializeToString(), done)
        await committed


def _encode_numbers(numbers: Sequence[int]) -> bytes:
    return struct.pack(f">{len(numbers)}q", *numbers)


def _decode_numbers(data: bytes) -> tuple[int, ...]:
    return struct.unpack(f">{len(data) // 8}q", data)
