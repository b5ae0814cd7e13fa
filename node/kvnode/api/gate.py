"""What all services share: checks of the member and the caller, load accounting, and response headers.

A standby is a cluster that keeps a live copy of another one, its source (``following.is_on``).
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from kvnode.api.admission import Admission
from kvnode.api.answer_queue import AnswerQueue
from kvnode.api.cpu_time import CpuTime
from kvnode.api.errors import LearnerNotSupportedError
from kvnode.api.load.cost import CALL_US, READ_BYTES_PER_US, REQUEST_US, Correction
from kvnode.api.load.flow import USER, Flow, host_of
from kvnode.api.load.usage import EXTRA_WORK, OTHER, Meter
from kvnode.api.load.window import Slot
from kvnode.api.policy import Access, Policy, Rpc, Token, descriptor_of
from kvnode.api.port import Call, UnaryCall, UnaryMethod, ask_to_reconnect
from kvnode.apply.applier import Applier
from kvnode.apply.following import FillingError
from kvnode.auth.caller import Caller
from kvnode.auth.errors import AuthRevisionOldError, InvalidTokenError, UserEmptyError
from kvnode.base.scheduler import this_scheduler
from kvnode.mvcc.errors import UnloadedError
from kvnode.mvcc.wire import encode_header
from kvnode.pb.rpc_pb2 import PutResponse, ResponseHeader
from kvnode.server.core.outcomes import resolver
from kvnode.server.errors import NoLeaderError, StoppedError
from kvnode.server.memory.limit import MemoryBudgetError
from kvnode.server.unexpected import refusal_for
from kvnode.status import KvError, StatusCode
from kvnode.storage.seal import FIRST_REVISION

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["ANONYMOUS_BYTES", "REQUEST_COPIES", "Gate", "token_of"]

ResultT = TypeVar("ResultT")

_BEARER = "bearer "
#: In the name of a user whom the operator adds for the certificates of one KVUser.
_CERTIFICATE_MARK = "+cert-"

#: Larger requests are parsed only after authentication, because parsing may take tens of milliseconds.
#: Smaller ones are parsed first, so that malformed ones get the same error as from etcd.
ANONYMOUS_BYTES: Final = 4096
#: The request of a cancellable call, such as Lock, is charged to the memory budget above this size.  The
#: threshold is low, because thousands of such calls may wait for minutes.  Smaller requests are covered by
#: the fixed charge for their stream.
_UNCHARGED_BYTES: Final = 256
#: A waiting request takes this many times its size: serialized, parsed, and the fields that were read.
REQUEST_COPIES: Final = 3
#: The most connections whose ``Flow`` (the client's identity) is cached.
MAX_FLOWS: Final = 10_000


def token_of(call: Call) -> str | None:
    metadata = call.metadata
    token = metadata.get("token")
    if token is None:
        token = metadata.get("authorization")
    if token is not None and " " in token and token[: len(_BEARER)].lower() == _BEARER:
        return token[len(_BEARER) :]
    return token


class Gate:
    """Checks and headers for all services of one member."""

    def __init__(self, member: Member, *, awaits_login: bool = False) -> None:
        self.member = member
        #: See ``auth.login_hold``.
        self.awaits_login = awaits_login
        self.hub = member.hub
        self.consensus = member.consensus
        self.state_budget = member.memory.state
        self.state = member.state
        self._replica = member.consensus.replica
        self._request_memory = member.memory.requests
        self.now_s = asyncio.get_running_loop().time
        self.meter = Meter(self.now_s(), random.random)
        self._stopwatch = member.stats.operations.stopwatch
        self.cpu = CpuTime(self.meter, self._stopwatch)
        self.admission = Admission(member, self.meter)
        #: True after the first signal to stop: probes report it, and new streams are refused.
        self.is_stopping = False
        self.answer_queue = AnswerQueue(member.memory, self.flow)
        #: The tasks of unary calls, because the event loop has only weak references to them.  Each maps to
        #: its call if that is cancellable.
        self._running: dict[asyncio.Task[None], UnaryCall | None] = {}
        self._encoded_ids = ResponseHeader(
            cluster_id=member.cluster_id, member_id=member.member_id
        ).SerializeToString()
        #: The last header, and the revision and term that it contains: many answers share one.
        self._header = b""
        self._header_key = (0, 0)
        self._scheduler = this_scheduler()
        self._turn = self._scheduler.turn
        self._common_name_is_user = member.config.client_cert_auth
        self._waits_for_fill = member.config.wait_for_fill

    @property
    def applier(self) -> Applier:
        """The state machine.  An installed snapshot replaces this object, so don't keep it."""
        return self._replica.applier

    def check_service(self, call: Call, *, allowed_on_learner: bool = False) -> None:
        """Raise ``KvError`` if this member can't answer the call."""
        if self.state.is_learner and not allowed_on_learner:
            raise LearnerNotSupportedError
        # Check the leader first: there almost always is one, and reading metadata costs more.
        if self._replica.node.is_leaderless and call.metadata.get("hasleader") == "true":
            raise NoLeaderError

    def check_data_complete(self) -> None:
        """Raise ``KvError`` if the data from a snapshot or from the cluster's source is incomplete."""
        applier = self.applier
        if applier.store.is_unloaded:
            raise UnloadedError
        following = applier.following
        if following.is_filling or (self._waits_for_fill and following.has_no_source_yet):
            raise FillingError

    def linearizable(self, done: Callable[[KvError | None], None]) -> None:
        """Call ``done(None)`` once this member has all finished writes; in a standby, also the source's."""
        member = self.member
        applier = self.applier
        if applier.following.is_on:
            member.forwarder.linearizable(done)
        elif applier.store.current_revision == FIRST_REVISION:
            # This member may be lagging, and not know yet that its cluster has become a standby.  Only an
            # empty cluster can become one, so only an empty store needs a second check after catching up.
            self.consensus.linearizable(partial(self._ask_new_source, done))
        else:
            self.consensus.linearizable(done)

    def _ask_new_source(self, done: Callable[[KvError | None], None], error: KvError | None) -> None:
        """After a ReadIndex round, also ask the source if this cluster has turned out to be a standby."""
        if error is None and self.applier.following.is_on:
            self.member.forwarder.linearizable(done)
        else:
            done(error)

    async def confirm_linearizable(self) -> None:
        """Like ``linearizable``, for coroutines; raises ``KvError``."""
        if not self.applier.following.is_on:
            await self.member.consensus.confirm_linearizable(may_be_early=True)
        if self.applier.following.is_on:
            confirmed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self.linearizable(resolver(confirmed))
            await confirmed
        self.check_data_complete()

    def caller(self, call: Call) -> Caller | None:
        """Return the user who makes a call; None while auth is off.

        Raises:
            InvalidTokenError: The call's token is not valid.
            UserEmptyError: The call has no credentials.
        """
        auth = self.applier.auth
        if not auth.is_enabled:
            return None
        token = token_of(call)
        if token is not None:
            tokens = self.member.tokens
            caller = tokens.caller(token, auth.revision)
            if caller is None or tokens.is_revoked(token, auth):
                raise InvalidTokenError
            return caller
        # Calls through a gateway come with the gateway's own certificate, which doesn't identify the user.
        if self._common_name_is_user and call.common_name and "grpcgateway-accept" not in call.metadata:
            if auth.user(call.common_name) is None and _CERTIFICATE_MARK in call.common_name:
                # If the KVUser was created again, a new connection brings the client's new certificate.
                ask_to_reconnect(call)
            return Caller(call.common_name, auth.revision)
        raise UserEmptyError

    def renewed(self, call: Call, caller: Caller | None) -> Caller | None:
        """Identify a caller again if users or roles have changed meanwhile; raises like ``caller``."""
        if caller is None or caller.auth_revision == self.applier.auth.revision:
            return caller
        return self.caller(call)

    def flow(self, call: Call) -> Flow:
        """Return a call's client and connection.  It is only for accounting, so it may be slightly stale."""
        peer = call.peer
        credential = (token_of(call) or call.common_name) if self.applier.auth.is_enabled else None
        flows = self.admission.flows
        flow = flows.get(peer)
        if flow is None or flow.credential != credential:
            if len(flows) >= MAX_FLOWS:
                flows.clear()
            flow = flows[peer] = self._identify(call, credential)
        return flow

    def _identify(self, call: Call, credential: str | None) -> Flow:
        try:
            caller = self.caller(call)
        except KvError:
            caller = None
        if caller is None:
            return Flow(host_of(call.peer), call.peer)
        flow = Flow(USER + caller.user.encode(), call.peer, self.applier.auth.is_root(caller))
        flow.credential = credential
        return flow

    def client_of(self, call: Call) -> str:
        return self.flow(call).client.decode()

    def fail(self, call: UnaryCall, client: bytes, key: bytes | None, error: KvError) -> None:
        """End a call, and count it if it was refused for lack of resources."""
        if error.code is StatusCode.RESOURCE_EXHAUSTED or isinstance(error, MemoryBudgetError):
            self.meter.count_refusal(client, key)
        call.fail(error.code, error.message)

    def reject(self, call: UnaryCall, size_bytes: int, error: KvError) -> None:
        """End and count a call that its handler has refused at once."""
        client = self.flow(call).client
        self.meter.count(client, None, OTHER, REQUEST_US + size_bytes // READ_BYTES_PER_US, size_bytes)
        self.fail(call, client, None, error)

    def applied_us(self) -> int:
        """Return the CPU time of the command that is being answered, or 0 if it was short."""
        spent_us = self._stopwatch.spent_us
        return spent_us.pop(self.consensus.proposals.answered_id, 0) if spent_us else 0

    def charged(
        self, work: Awaitable[ResultT], client: bytes, correction: Correction | None = None
    ) -> Awaitable[ResultT]:
        """Count the CPU time of a coroutine for a client."""
        return self._scheduler.charged(work, partial(self._count_cpu, client, correction))

    def _count_cpu(self, client: bytes, correction: Correction | None, cost_us: int) -> None:
        self.meter.count(client, None, EXTRA_WORK, cost_us)
        if correction is not None:
            correction.add(0, cost_us)

    async def take_turn(self, flow: Flow, kind: object) -> Correction:
        """Wait in the fair queue for calls, each of which may compute for milliseconds.

        Return the ``Correction`` of the client's cost estimates, to which the caller adds the measured CPU
        time.
        """
        admission = self.admission
        started = asyncio.get_running_loop().create_future()
        slot = Slot(flow, resolver(started), CALL_US, 0, self.now_s())
        correction = admission.correction(flow.client, kind)
        slot.correct_by(correction)
        admission.enter(admission.calls, slot)
        try:
            await started
        finally:
            slot.is_cancelled = True
            admission.leave_after_turn(slot)
        slot.note_cost(CALL_US // 2)  # for its task; the caller adds the rest
        return correction

    def read_caller(self, call: Call) -> Caller | None:
        """Like ``caller``, but for reads, which this member checks against its own users and roles.

        Raises:
            AuthRevisionOldError: Users or roles differ from those for which the token was issued.
        """
        caller = self.caller(call)
        if caller is not None and caller.auth_revision != self.applier.auth.revision:
            raise AuthRevisionOldError
        return caller

    def admit(self, call: Call, access: Access) -> None:
        """Raise ``AuthError`` unless the caller may use a method that is open to ``access``."""
        if access is Access.ANY_USER or access is Access.ROOT:
            caller = self.caller(call)
            if caller is not None and access is Access.ROOT:
                self.applier.auth.check_root(caller)

    def charge(self, client: bytes, payload: bytes, small_bytes: int = ANONYMOUS_BYTES) -> int:
        """Charge the memory of a request that may wait, unless it is small.  Return the bytes to release."""
        if len(payload) <= small_bytes:
            return 0
        size_bytes = REQUEST_COPIES * len(payload)
        self._request_memory.take_for((client,), size_bytes)
        return size_bytes

    def release(self, client: bytes, size_bytes: int) -> None:
        self._request_memory.add_for((client,), -size_bytes)

    def fill(self, header: ResponseHeader, *, has_revision: bool = True) -> None:
        """Complete a header; a revision that is already set stays."""
        member = self.member
        header.cluster_id = member.cluster_id
        header.member_id = member.member_id
        header.raft_term = member.consensus.node.term
        if has_revision and not header.revision:
            header.revision = member.applier.store.current_revision

    def encoded_header(self, revision: int) -> bytes:
        """Return a complete header as field 1 of a serialized response."""
        term = self._replica.node.term
        if self._header_key[0] != revision or self._header_key[1] != term:
            self._header = encode_header(revision, self._encoded_ids, term)
            self._header_key = (revision, term)
        return self._header

    def unary(
        self,
        path: str,
        serve: Callable[[Any, UnaryCall], Awaitable[Message]],
        policy: Policy,
        *,
        allowed_on_learner: bool = False,
        is_cancellable: bool = False,
        has_header: bool = True,
        has_revision: bool = True,
    ) -> Rpc:
        """Make an RPC from a coroutine, which may raise ``KvError``.

        Args:
            path: Names the method, and so its request's message.
            serve: Returns the response; its header is completed here.
            policy: Who may call it, and what the audit log shows.
            allowed_on_learner: Whether learners answer it.
            is_cancellable: Whether it ends when its client leaves or this member stops.  Calls that may wait
                for minutes must.
            has_header: Whether the response has a header.
            has_revision: Whether the header contains the store's revision.
        """
        request_type = GetMessageClass(descriptor_of(path).input_type)

        async def answer(request: Message, call: UnaryCall, client: bytes, size_bytes: int) -> None:
            data = b""
            was_open = not self.applier.auth.is_enabled
            try:
                correction: Correction | None = None
                if self.admission.calls.waiting.count or self._turn.is_over():
                    correction = await self.take_turn(self.flow(call), request_type)
                response = await self.charged(serve(request, call), client, correction)
                if was_open and policy.token is Token.LOCAL:
                    self.admit(call, policy.access)  # a read may have found that auth is on
                if has_header:
                    # All responses have it in the same field, so one type can stand for all.
                    self.fill(cast(PutResponse, response).header, has_revision=has_revision)
            except Exception as error:
                self.fail(call, client, None, refusal_for(error, request_type.__name__))
            else:
                data = response.SerializeToString()
                call.reply(data)
            self.meter.count(
                client, None, OTHER, REQUEST_US + len(data) // READ_BYTES_PER_US, size_bytes, len(data)
            )

        def handler(payload: bytes, call: UnaryCall) -> None:
            self.check_service(call, allowed_on_learner=allowed_on_learner)
            if is_cancellable and self.is_stopping:
                raise StoppedError
            request = request_type.FromString(payload)
            self.admit(call, policy.access)
            client = self.flow(call).client
            charged_bytes = self.charge(
                client, payload, _UNCHARGED_BYTES if is_cancellable else ANONYMOUS_BYTES
            )
            task = asyncio.get_running_loop().create_task(answer(request, call, client, len(payload)))
            self._running[task] = call if is_cancellable else None
            task.add_done_callback(self._running.pop)
            if charged_bytes:
                task.add_done_callback(lambda _: self.release(client, charged_bytes))
            if is_cancellable:
                call.on_cancel(task.cancel)

        return Rpc(UnaryMethod(path, handler), policy)

    def end_cancellable_calls(self) -> None:
        """Fail all cancellable calls, because this member stops."""
        error = StoppedError()
        for task, call in list(self._running.items()):
            if call is not None and not task.done():
                call.fail(error.code, error.message)
                task.cancel()
