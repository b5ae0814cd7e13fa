"""Ends long-lived streams when the member loses its leader or stops.

A watch on a partitioned or stopping member would wait forever.  So each stream's task is registered here, and
is cancelled with an error that sends its client to another member.  The ``Gate`` has the checks that every
call must pass.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar, cast

from google.protobuf.message import DecodeError, Message

from kvnode.api.errors import malformed_message
from kvnode.api.gate import Gate, token_of
from kvnode.api.policy import Policy, Rpc, descriptor_of
from kvnode.api.port import Call, PerMessageCall, StreamCall, StreamHandler, StreamMethod, UnaryHandler
from kvnode.api.wrapped_call import AwaitedCall
from kvnode.base.scheduler import this_scheduler
from kvnode.base.turn import CANCEL_S
from kvnode.descriptors import takes_stream
from kvnode.server.errors import NoLeaderError, StoppedError
from kvnode.status import KvError

__all__ = ["Streams", "parse"]

RequestT = TypeVar("RequestT", bound=Message)

#: Streams that require a leader end after this many election timeouts without one (etcd's number).  A quick
#: election must not cost every client its watches.
ELECTIONS_WITHOUT_LEADER = 3


def parse(request_type: type[RequestT], payload: bytes) -> RequestT:
    """Parse a stream's message; a malformed one ends the stream."""
    try:
        return request_type.FromString(payload)
    except DecodeError as error:
        raise malformed_message(error) from error


class Streams:
    """All open streams of this member's services."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member = gate.member
        #: The task of each open stream, with its call and whether it renews leases.
        self._open: dict[asyncio.Task[object], tuple[StreamCall, bool]] = {}
        #: The streams that end by themselves.
        self._finite_streams: set[asyncio.Task[object]] = set()
        #: The error that each cancelled stream sends to its client.
        self._end_errors: dict[asyncio.Task[object], KvError] = {}
        self._turn = this_scheduler().turn
        self._timer: asyncio.TimerHandle | None = None
        self._is_leader_overdue = False
        self._unsubscribe: Callable[[], None] = self._member.consensus.on_leader_change(self._leader_changed)
        self._leader_changed()

    def rpc(
        self,
        path: str,
        handler: StreamHandler,
        policy: Policy,
        *,
        allowed_on_learner: bool = False,
        is_finite: bool = False,
        needs_data: bool = True,
    ) -> Rpc:
        """Wrap a handler in the checks that all streams share, and let ``Streams`` end its calls.

        A stream that ``is_finite`` ends by itself, like a streamed range, so a stopping member
        lets it finish.  A stream that ``needs_data`` is refused until the member has loaded a snapshot that
        it is receiving, or the cluster has finished copying another cluster.
        """

        async def serve(call: StreamCall) -> None:
            self._check(call, allowed_on_learner=allowed_on_learner, is_finite=is_finite)
            if needs_data:
                self._gate.check_data_complete()
            self._gate.admit(call, policy.access)
            task = asyncio.current_task()
            assert task is not None
            self._open[task] = (call, path.endswith("/LeaseKeepAlive"))
            if is_finite:
                self._finite_streams.add(task)
            if token := token_of(call):
                self._member.state.stream_tokens[task] = token
            try:
                # Charge the stream's CPU time to its client.  Streamed ranges do that themselves, by key.
                await (
                    handler(call)
                    if is_finite
                    else self._gate.charged(handler(call), self._gate.flow(call).client)
                )
            except asyncio.CancelledError:
                reason = self._end_errors.pop(task, None)
                if reason is None:
                    raise
                task.uncancel()
                raise reason from None
            finally:
                del self._open[task]
                self._member.state.stream_tokens.pop(task, None)
                self._finite_streams.discard(task)
                self._end_errors.pop(task, None)

        kind = "bidi_stream" if takes_stream(descriptor_of(path)) else "server_stream"
        return Rpc(StreamMethod(path, serve, kind), policy)

    def per_message(self, path: str, handler: UnaryHandler, policy: Policy) -> Rpc:
        """Return a streaming method that answers each message with the unary ``handler``, in order."""

        def open_per_message(call: PerMessageCall) -> UnaryHandler:
            self._check(call)
            self._gate.admit(call, policy.access)
            if token := token_of(call):
                tokens = self._member.state.stream_tokens
                tokens[call] = token
                call.on_end(partial(tokens.pop, call))
            return handler

        async def serve(call: StreamCall) -> None:
            async for payload in call:
                await call.write(await AwaitedCall(call).invoke(handler, payload))

        method = cast(StreamMethod, self.rpc(path, serve, policy).method)
        return Rpc(method._replace(per_message=open_per_message), policy)

    def end_callback(self) -> Callable[[KvError], None]:
        """Return a function that ends the current task's stream from outside that task."""
        task = asyncio.current_task()
        assert task is not None
        return partial(self._end, [task])

    def close(self) -> None:
        """End all streams but the finite ones, so that clients move to another member.  Idempotent."""
        if self._gate.is_stopping:
            return
        self._gate.is_stopping = True
        self._unsubscribe()
        if self._timer is not None:
            self._timer.cancel()
        self.end_long_lived()

    def end_long_lived(self) -> None:
        """End the open streams that would last forever."""
        self._end([task for task in self._open if task not in self._finite_streams], StoppedError())

    def end_refused(self) -> None:
        """Like ``end_long_lived``, but spare the streams that the member still serves."""
        refusal = self._member.departure.refusal
        tasks = [
            task
            for task, (call, is_renewal) in self._open.items()
            if task not in self._finite_streams and refusal(is_local=call.is_local, is_renewal=is_renewal)
        ]
        self._end(tasks, StoppedError())

    def _check(self, call: Call, *, allowed_on_learner: bool = False, is_finite: bool = False) -> None:
        """Raise ``KvError`` if this member can't serve a new stream."""
        try:
            self._gate.check_service(call, allowed_on_learner=allowed_on_learner)
        except NoLeaderError:
            # When a member dies, its clients move to others, which have no leader yet either.  Accept their
            # streams for as long as existing ones may stay open; in etcd these clients lose their watches.
            if self._is_leader_overdue:
                raise
        if self._gate.is_stopping and not is_finite:
            raise StoppedError

    def _leader_changed(self) -> None:
        self._is_leader_overdue = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._member.consensus.node.leader_id == 0:
            delay_s = ELECTIONS_WITHOUT_LEADER * self._member.config.election_timeout_ms / 1000
            delay_s += self._member.consensus.grace_s
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._leader_missing)

    def _leader_missing(self) -> None:
        self._timer = None
        self._is_leader_overdue = True
        tasks = [task for task, (call, _) in self._open.items() if call.metadata.get("hasleader") == "true"]
        self._end(tasks, NoLeaderError())

    def _end(self, tasks: Sequence[asyncio.Task[object]], error: KvError) -> None:
        """End streams.  Thousands of them are spread over several iterations of the event loop."""
        turn = self._turn
        for position, task in enumerate(tasks):
            if turn.is_over():
                turn.postpone(partial(self._end, tasks[position:], error))
                return
            if task in self._open and task not in self._end_errors:
                turn.charge(CANCEL_S)
                self._end_errors[task] = error
                task.cancel()
