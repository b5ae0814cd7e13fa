"""Serves clients' writes, lease calls and linearizable reads while the cluster follows a source.

The *source* is the cluster that this one replicates, and the *switch* is the cutover to this cluster.  The
*replicator* (``kvctl migrate``, called follower in the protocol) copies the changes and relays the calls.

A write goes to the source, and is answered once this member has its revision.  A linearizable read waits for
the revision that the source has after the read began.  So clients of both clusters see one store.

During a switch the replicator returns writes unexecuted.  They wait here, and then run in this cluster.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from kvnode.apply.commands import CommandKind
from kvnode.apply.errors import CorruptClusterError
from kvnode.apply.following import FillingError, FollowingError
from kvnode.auth.caller import MEMBER, Caller
from kvnode.config.node import NodeConfig
from kvnode.pb import rpc_pb2 as pb
from kvnode.pb.follow_pb2 import FollowState, RelayCall
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.outcomes import resolver, tell
from kvnode.server.core.proposals import Waiter
from kvnode.server.core.state import State
from kvnode.server.errors import RequestTimeoutError, StoppedError, TooManyRequestsError
from kvnode.server.follow.relay import Relay
from kvnode.server.leases import Leases
from kvnode.server.memory.client_budget import MemoryBudget
from kvnode.server.unexpected import unexpected
from kvnode.status import KvError, StatusCode

__all__ = ["Forwarder"]

#: How long a call waits for the replicator to connect or for a switch to begin. etcdctl and kvctl give up
#: after 5 s, and would not show the reason.  During a switch, the request timeout applies instead.
WAIT_S: Final = 4.0
RETRY_S: Final = 0.05
MAX_CALLS: Final = 10_000

_WRITES: Final[dict[CommandKind, tuple[RelayCall.Method.ValueType, type[Message]]]] = {
    CommandKind.PUT: (RelayCall.PUT, pb.PutResponse),
    CommandKind.DELETE_RANGE: (RelayCall.DELETE_RANGE, pb.DeleteRangeResponse),
    CommandKind.TXN: (RelayCall.TXN, pb.TxnResponse),
    CommandKind.COMPACT: (RelayCall.COMPACT, pb.CompactionResponse),
    CommandKind.LEASE_GRANT: (RelayCall.LEASE_GRANT, pb.LeaseGrantResponse),
    CommandKind.LEASE_REVOKE: (RelayCall.LEASE_REVOKE, pb.LeaseRevokeResponse),
}
_WRITE_METHODS: Final = frozenset(method for method, _ in _WRITES.values())


class _SourceError(KvError):
    """An error that the source has returned."""

    prefix = ""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = StatusCode(code if code <= max(StatusCode) else StatusCode.UNKNOWN)  # type: ignore[misc]


class _NotForwardedError(KvError):
    """The call has had no effect."""

    code = StatusCode.UNAVAILABLE
    prefix = "etcdserver: this cluster follows another one, and "


class Forwarder:
    """Forwards one member's calls to the source.  Calls still waiting at the switch run in this cluster."""

    def __init__(
        self, config: NodeConfig, consensus: Consensus, state: State, leases: Leases, memory: MemoryBudget
    ) -> None:
        self._config = config
        self._consensus = consensus
        self._state = state
        self._leases = leases
        self._loop = asyncio.get_running_loop()
        self.relay = Relay(state)
        self._memory = memory
        self._pending_bytes = 0
        self._tasks: set[asyncio.Task[None]] = set()
        #: Set and replaced whenever FOLLOW commands, which carry the source's changes, were applied.
        self._follow_applied = asyncio.Event()
        #: The reads that wait for the next *round*, which is one request for the source's revision.
        self._reads: list[Callable[[KvError | None], None]] = []
        #: The number of waiting reads, including those whose round has begun.
        self._read_count = 0
        #: Whether a round waits for the source's answer.
        self._is_round_in_flight = False
        state.on_followed = self._on_follow_state
        self._on_follow_state()

    @property
    def awaits_initial_copy(self) -> bool:
        """Whether the copy of the source's snapshot is incomplete, or is expected and has not begun."""
        following = self._state.applier.following
        return following.is_filling or (self._config.wait_for_fill and following.has_no_source_yet)

    @property
    def is_idle(self) -> bool:
        return not self._tasks

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _on_follow_state(self) -> None:
        is_diverted = self._state.applier.following.is_on or self.awaits_initial_copy
        self._consensus.divert = self._divert if is_diverted else None
        if not is_diverted:
            self.relay.cancel_idempotent_calls()
        self._follow_applied.set()
        self._follow_applied = asyncio.Event()

    @property
    def _is_forwarding(self) -> bool:
        """Whether calls are forwarded to the source.

        They never are while auth is enabled, because the source would execute them as the replicator's user
        instead of the client's.
        """
        applier = self._state.applier
        return applier.following.state.passes_on and not applier.auth.is_enabled

    # Writes.

    def _divert(
        self,
        kind: CommandKind,
        payload: bytes,
        done: Callable[[Any], None],
        caller: Caller | None,
        waiter: Waiter | None,
    ) -> bool:
        """Handle a command in place of ``Consensus.propose``.  Return False if it should be proposed here."""
        applier = self._state.applier
        if kind not in _WRITES or not (applier.following.is_on or self.awaits_initial_copy):
            return False
        if self.awaits_initial_copy:
            done(FillingError())
        elif applier.is_corrupt:
            done(CorruptClusterError())
        elif kind is CommandKind.COMPACT and caller == MEMBER:
            done(FollowingError())
        else:
            self._start(partial(self._write, kind, payload, caller, waiter), done, len(payload))
        return True

    async def _write(
        self, kind: CommandKind, payload: bytes, caller: Caller | None, waiter: Waiter | None
    ) -> Message:
        method, response_type = _WRITES[kind]
        begun_s = self._loop.time()
        answer = await self._call(method, payload, waiter)
        if answer is None:
            return await self._consensus.propose_and_wait(kind, payload, caller, waiter)
        # All responses have their header in the same field, so one type can stand for all.
        revision = pb.CompactionResponse.FromString(answer).header.revision
        compact_revision = (
            pb.CompactionRequest.FromString(payload).revision if kind is CommandKind.COMPACT else -1
        )
        await self._wait_for_revision(revision, begun_s, compact_revision)
        if self._state.applier.following.state.was_forced:
            raise RequestTimeoutError  # the source has the write, but this cluster may lack it
        return response_type.FromString(answer)

    # Leases.

    def renew(self, lease_id: int, done: Callable[[int | KvError], None]) -> None:
        """Like ``Leases.renew``."""

        async def renewing() -> int:
            request = pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
            answer = await self._ask_about_leases(RelayCall.LEASE_KEEP_ALIVE, request)
            if answer is not None:
                response = pb.LeaseKeepAliveResponse.FromString(answer)
                if response.TTL <= 0:  # a client that hears of the lease's end must not see its keys
                    await self._catch_up_with_source()
                return response.TTL
            renewed: asyncio.Future[int] = self._loop.create_future()
            self._leases.renew(lease_id, resolver(renewed))
            return await renewed

        self._start(renewing, done)

    async def time_to_live(self, lease_id: int, keys: bool) -> pb.LeaseTimeToLiveResponse:
        """Like ``Leases.time_to_live``.  A standby that doesn't forward calls reports the full TTL."""
        if self._is_forwarding:
            request = pb.LeaseTimeToLiveRequest(ID=lease_id, keys=keys).SerializeToString()
            if (answer := await self._ask_about_leases(RelayCall.LEASE_TIME_TO_LIVE, request)) is not None:
                response = pb.LeaseTimeToLiveResponse.FromString(answer)
                response.ClearField("header")
                return response
        else:
            await self._consensus.confirm_linearizable()
        if not self._state.applier.following.is_on:
            return await self._leases.time_to_live(lease_id, keys)
        if (lease := self._state.applier.lessor.get(lease_id)) is None:
            return pb.LeaseTimeToLiveResponse(ID=lease_id, TTL=-1)
        listed = sorted(lease.keys) if keys else ()
        return pb.LeaseTimeToLiveResponse(ID=lease_id, TTL=lease.ttl_s, grantedTTL=lease.ttl_s, keys=listed)

    async def leases(self) -> pb.LeaseLeasesResponse | None:
        """Return the source's leases, or None if the caller should list this member's own."""
        answer = await self._ask_about_leases(RelayCall.LEASE_LEASES, b"") if self._is_forwarding else None
        if answer is None:
            return None
        response = pb.LeaseLeasesResponse.FromString(answer)
        response.ClearField("header")
        return response

    async def _ask_about_leases(self, method: RelayCall.Method.ValueType, request: bytes) -> bytes | None:
        """Like ``_call``, but discard the answer if the cluster has switched meanwhile.

        An etcd source still renews leases while its writes are blocked.  After the switch, such a renewal is
        void.
        """
        answer = await self._call(method, request)
        if answer is not None:
            await self._consensus.confirm_linearizable()
        return answer if self._state.applier.following.is_on else None

    # Reads.

    def linearizable(self, done: Callable[[KvError | None], None]) -> None:
        """Like ``Consensus.linearizable``.  All reads that wait share one call to the source."""

        def confirmed(error: KvError | None) -> None:
            # Check for a switch only after the local linearizable read.  Before that, this member might not
            # have applied a switch that was already committed.
            following = self._state.applier.following
            if error is not None or not (following.is_on and following.state.passes_on):
                done(error)
            elif self._read_count >= MAX_CALLS:
                done(TooManyRequestsError())
            else:
                self._reads.append(done)
                self._read_count += 1
                self._begin_round()

        self._consensus.linearizable(confirmed)

    def _begin_round(self) -> None:
        """Ask the source for its revision, once for all waiting reads.

        The next round may begin as soon as the source answers, while this one still waits for that revision
        to be replicated.
        """
        if self._is_round_in_flight or not self._reads:
            return
        reads, self._reads, self._is_round_in_flight = self._reads, [], True
        is_answered = False

        def on_answered() -> None:
            nonlocal is_answered
            if not is_answered:
                is_answered = True
                self._is_round_in_flight = False
                self._begin_round()

        def ended(error: KvError | None) -> None:
            self._read_count -= len(reads)
            for done in reads:
                tell(done, error, unexpected)
            on_answered()

        self._start(partial(self._catch_up_with_source, on_answered), ended)

    async def _catch_up_with_source(self, on_answered: Callable[[], None] = lambda: None) -> None:
        begun_s = self._loop.time()
        answer = await self._call(RelayCall.REVISION, b"")
        on_answered()
        if answer is not None:
            await self._wait_for_revision(pb.RangeResponse.FromString(answer).header.revision, begun_s)

    # Calls.

    def _start(
        self, work: Callable[[], Coroutine[Any, Any, Any]], done: Callable[[Any], None], size_bytes: int = 0
    ) -> None:
        if len(self._tasks) >= MAX_CALLS or (size_bytes and self._pending_bytes >= self._memory.writes_bytes):
            done(TooManyRequestsError())
            return

        def ended(task: asyncio.Task[Any]) -> None:
            self._tasks.discard(task)
            self._pending_bytes -= size_bytes
            outcome = StoppedError() if task.cancelled() else task.exception() or task.result()
            if isinstance(outcome, Exception) and not isinstance(outcome, KvError):
                outcome = unexpected(outcome, "a call to the source")
            tell(done, outcome, unexpected)

        self._pending_bytes += size_bytes
        task = self._loop.create_task(work())
        self._tasks.add(task)
        task.add_done_callback(ended)

    async def _call(
        self, method: RelayCall.Method.ValueType, request: bytes, waiter: Waiter | None = None
    ) -> bytes | None:
        """Return the source's response, or None if the cluster has switched and the source did nothing."""
        begun_s = self._loop.time()
        timeout_s = self._config.request_timeout_s
        is_write = method in _WRITE_METHODS
        while (following := self._state.applier.following).state.phase != FollowState.SWITCHED:
            if self.awaits_initial_copy:
                raise FillingError
            if not self._is_forwarding and not (method == RelayCall.REVISION and following.state.passes_on):
                reason = "takes writes only after `kvctl migrate switch`"
            elif (link := self.relay.link) is None:
                reason = self.relay.problem
            else:
                try:
                    async with asyncio.timeout_at(begun_s + timeout_s):
                        answer = await self.relay.call(link, method, request, may_repeat=not is_write)
                except TimeoutError:
                    raise RequestTimeoutError from None
                if answer is None and is_write:
                    raise RequestTimeoutError
                if answer is not None and not answer.may_repeat:
                    if answer.code:
                        raise _SourceError(answer.code, answer.text)
                    return answer.response
                reason = "the replicator has disconnected" if answer is None else answer.text
            wait_s = timeout_s if following.state.switch_id else min(WAIT_S, timeout_s)
            if self._loop.time() >= begun_s + wait_s:
                raise _NotForwardedError(reason)
            if self._state.applier.following.is_on:
                with suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_S):
                        await self._until_switched()
            if waiter is not None and waiter.is_cancelled:
                raise RequestTimeoutError
        return None

    async def _until_switched(self) -> None:
        while self._state.applier.following.is_on:
            await self._follow_applied.wait()

    async def _wait_for_revision(self, revision: int, begun_s: float, compact_revision: int = -1) -> None:
        """Wait until this member has these revisions, or nothing more comes from the source."""
        try:
            async with asyncio.timeout_at(begun_s + self._config.request_timeout_s):
                while (applier := self._state.applier).following.is_on and (
                    applier.store.current_revision < revision
                    or applier.store.compact_revision < compact_revision
                ):
                    await self._follow_applied.wait()
        except TimeoutError:
            raise RequestTimeoutError from None
