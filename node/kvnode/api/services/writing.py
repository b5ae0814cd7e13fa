"""Takes a client's write through the admission to the log, and counts it.

A write that waits is an object rather than closures, for the same reason as a ``Read``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from kvnode.api.admission import COPY_US
from kvnode.api.gate import Gate
from kvnode.api.load.cost import READ_BYTES_PER_US, REQUEST_US, WRITTEN_BYTES_PER_US, keys_cost_us
from kvnode.api.load.usage import PART, WRITE
from kvnode.api.load.window import Ticket
from kvnode.api.port import Call, UnaryCall
from kvnode.api.quotas.guard import Passage
from kvnode.apply.commands import CommandKind
from kvnode.apply.late_ranges import LateRanges
from kvnode.apply.written import Written, as_message
from kvnode.auth.caller import Caller
from kvnode.mvcc.view import View
from kvnode.server.core.outcomes import resolver
from kvnode.server.errors import RequestTimeoutError
from kvnode.status import KvError

__all__ = ["AwaitedWrite", "RangingWrite", "UnaryWrite"]


class Write(Ticket):
    """One checked command.  ``keys`` are those that it names; add the cost of others to ``cost_us``."""

    def __init__(
        self,
        gate: Gate,
        call: Call,
        kind: CommandKind,
        payload: bytes,
        caller: Caller | None,
        keys: list[bytes],
    ) -> None:
        base_us = REQUEST_US + len(payload) // WRITTEN_BYTES_PER_US
        cost_us = base_us + keys_cost_us(gate.hub, keys, len(payload))
        super().__init__(gate.flow(call), cost_us, len(payload), gate.now_s())
        self._base_us = base_us
        self._named_us = cost_us
        self._gate = gate
        self._call = call
        self._kind = kind
        self._payload = payload
        self._caller = caller
        self._keys = keys
        self._key = keys[0] if keys else None
        self._window = gate.admission.writes
        self._passage: Passage | None = None

    def submit(self, copies: int = 0) -> None:
        """Propose it when its turn comes.  ``copies`` is the number of its puts with ``ignore_value``."""
        admission = self._gate.admission
        if copies:
            self._window, self.cost_us = admission.copies, max(self.cost_us, copies * COPY_US)
        else:
            # Writes with ranges have a correction of their own, so that many simple ones don't hide them.
            self.correct_by(
                admission.correction(self.flow.client, (self._kind, self.cost_us > self._named_us))
            )
        self.submit_plain()

    def submit_plain(self) -> None:
        """The same for plain puts, whose cost is known."""
        admission = self._gate.admission
        if self._gate.applier.quotas.has_rates or admission.awaits_count:
            self._passage = admission.quotas.passage(
                self, self._kind, self._payload, self._keys, self._caller
            )
        if self._passage is None:
            admission.enter(self._window, self)
            return
        try:
            self._passage.begin(self._passed)
        except KvError as error:
            self.refuse(error.without_frames())

    def _passed(self, error: KvError | None) -> None:
        if error is None and not self.is_abandoned():
            self._gate.admission.enter(self._window, self)
        else:
            self.refuse(error or RequestTimeoutError())

    def is_abandoned(self) -> bool:
        return self._call.is_cancelled

    def start(self) -> None:
        """Raises ``KvError``, with which the window refuses it."""
        gate, caller = self._gate, self._caller
        applier, admission = gate.applier, gate.admission
        if caller is not None and caller.auth_revision != applier.auth.revision:
            caller = gate.caller(self._call)  # users or roles have changed while it waited
        if applier.quotas.is_on and applier.store.retained_bytes > admission.crowded_bytes:
            pending_bytes = admission.writes.used_us * WRITTEN_BYTES_PER_US
            admission.quotas.check_history(self._kind, self._payload, self._keys, caller, pending_bytes)
        refusal = gate.state_budget.refusal(self._kind, self._payload, self.flow.client)
        if refusal is not None:
            self.leave()
            self.refuse(refusal)
            return
        payload, self._payload = self._payload, b""  # the proposal has a copy
        gate.consensus.propose(self._kind, payload, self._finish, caller)

    def refuse(self, error: KvError) -> None:
        self._close_passage(None)
        self._payload = b""  # the error's traceback may keep this object
        self._answer(error, self._base_us)

    def _finish(self, result: object) -> None:
        self._close_passage(result)
        self.leave()
        cost_us = self._base_us + self._gate.applied_us()
        # Compiled, the first test is much faster than the second.
        if isinstance(result, Written) or not isinstance(result, KvError):
            self._gate.admission.own_writes += 1
            self._gate.admission.own_cost_us += self.cost_us
            cost_us = max(cost_us, self._named_us)  # only now, or it would reveal watchers to any user
        self.note_cost(cost_us)
        self._answer(result, cost_us)

    def _close_passage(self, result: object) -> None:
        if self._passage is not None:
            self._passage.close(result)
            self._passage = None

    def _answer(self, result: Any, cost_us: int) -> None:
        raise NotImplementedError  # abstract: implemented by each kind of write


class UnaryWrite(Write):
    """A write that is a whole call.  ``reply`` replaces ``send``."""

    def __init__(
        self,
        gate: Gate,
        call: UnaryCall,
        kind: CommandKind,
        payload: bytes,
        keys: list[bytes],
        reply: Callable[[UnaryWrite, Message], None] | None,
    ) -> None:
        super().__init__(gate, call, kind, payload, gate.caller(call), keys)
        self.call = call
        self.reply = reply

    def _answer(self, result: Any, cost_us: int) -> None:
        gate, client, answer = self._gate, self.flow.client, b""
        if isinstance(result, Written):
            answer = result.encoded(gate.encoded_header(result.revision))
            self.call.reply(answer)
        elif isinstance(result, KvError):
            gate.fail(self.call, client, self._key, result)
        elif self.reply is None:
            self.send(result)
        else:
            self.reply(self, result)
        took_s = gate.now_s() - self.arrived_s
        gate.meter.count(client, self._key, WRITE, cost_us, self.size_bytes, len(answer), took_s)

    def send(self, response: Any) -> None:
        self._gate.fill(response.header)
        answer = response.SerializeToString()
        self.call.reply(answer)
        self.count_answer(len(answer))

    def count_answer(self, size_bytes: int) -> None:
        self._gate.meter.count(
            self.flow.client, self._key, PART, size_bytes // READ_BYTES_PER_US, 0, size_bytes
        )


class RangingWrite(UnaryWrite):
    """A transaction whose response may lack ranges.  ``reply`` finds them in ``late``."""

    late: LateRanges | None = None
    _view: View | None = None

    def start(self) -> None:
        # A compaction may follow it in the log, and must wait for its ranges.
        view = self._view = View(self._gate.applier.store)
        view.oldest_revision = view.compact_revision
        view.hold()
        super().start()

    def _finish(self, result: object) -> None:
        if isinstance(result, LateRanges):
            self.late, result = result, result.response
        super()._finish(result)

    def _answer(self, result: Any, cost_us: int) -> None:
        if self._view is not None:
            self._view.release()
        super()._answer(result, cost_us)


class AwaitedWrite(Write):
    """A write that a coroutine makes for its client.  ``Gate.unary`` counts the call itself."""

    _resolve: Callable[[Any], None]

    async def response(self) -> Message:
        """Make the write; raises ``KvError``."""
        result: asyncio.Future[Message | Written | LateRanges] = asyncio.get_running_loop().create_future()
        self._resolve = resolver(result)
        self.submit()
        return as_message(await result)

    def _answer(self, result: Any, cost_us: int) -> None:
        self._gate.meter.count(self.flow.client, self._key, PART, cost_us)
        self._resolve(result)
