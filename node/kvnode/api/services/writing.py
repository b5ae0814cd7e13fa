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
from kvnode.api.load.usage import PART, WRITE, prefix_of
from kvnode.api.load.window import Ticket
from kvnode.api.port import Call, UnaryCall
from kvnode.apply.commands import CommandKind
from kvnode.apply.written import Written, as_message
from kvnode.auth.caller import Caller
from kvnode.server.core.outcomes import resolver
from kvnode.server.upkeep.quota_rates import Receipt
from kvnode.status import KvError

__all__ = ["AwaitedWrite", "UnaryWrite"]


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
        self._gate = gate
        self._call = call
        self._kind = kind
        self._payload = payload
        self._caller = caller
        self._receipt: Receipt | None = None
        self._prefix = prefix_of(keys[0]) if keys else None

    def submit(self, copies: int = 0) -> None:
        """Propose it when its turn comes.  ``copies`` is the number of its puts with ``ignore_value``."""
        admission = self._gate.admission
        window = admission.copies if copies else admission.writes
        self.cost_us = max(self.cost_us, copies * COPY_US)
        try:
            pace = admission.pace if self._gate.applier.quotas.has_rates else None
            if pace is not None:
                self._receipt = Receipt()
                delay_s = pace(self._kind, self._payload, self._caller, self._receipt)
                if delay_s > 0:
                    admission.enter_later(window, self, delay_s)
                    return
        except KvError as error:
            self.refuse(error)
            return
        admission.enter(window, self)

    def is_abandoned(self) -> bool:
        return self._call.is_cancelled

    def start(self) -> None:
        payload, self._payload = self._payload, b""  # the proposal has a copy
        self._gate.consensus.propose(self._kind, payload, self._finish, self._caller)

    def refuse(self, error: KvError) -> None:
        if self._receipt is not None:
            self._receipt.close(None)
        self._payload = b""  # the error's traceback may keep this object
        # The whole estimate would reveal keys and watchers to a user without permission.
        self._answer(error, self._base_us)

    def _finish(self, result: object) -> None:
        if self._receipt is not None:
            self._receipt.close(result)
        self.leave()
        # Compiled, the first test is much faster than the second.
        if isinstance(result, Written) or not isinstance(result, KvError):
            self._gate.admission.own_writes += 1
            self._gate.admission.own_cost_us += self.cost_us
            self._answer(result, self.cost_us)
        else:
            self.refuse(result)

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
            gate.fail(self.call, client, self._prefix, result)
        elif self.reply is None:
            self.send(result)
        else:
            self.reply(self, result)
        took_s = gate.now_s() - self.arrived_s
        gate.meter.count(client, self._prefix, WRITE, cost_us, self.size_bytes, len(answer), took_s)

    def send(self, response: Any) -> None:
        self._gate.fill(response.header)
        answer = response.SerializeToString()
        self.call.reply(answer)
        self.count_answer(len(answer))

    def count_answer(self, size_bytes: int) -> None:
        self._gate.meter.count(
            self.flow.client, self._prefix, PART, size_bytes // READ_BYTES_PER_US, 0, size_bytes
        )


class AwaitedWrite(Write):
    """A write that a coroutine makes for its client.  ``Gate.unary`` counts the call itself."""

    _resolve: Callable[[Any], None]

    async def response(self) -> Message:
        """Make the write; raises ``KvError``."""
        result: asyncio.Future[Message | Written] = asyncio.get_running_loop().create_future()
        self._resolve = resolver(result)
        self.submit()
        return as_message(await result)

    def _answer(self, result: Any, cost_us: int) -> None:
        self._gate.meter.count(self.flow.client, self._prefix, PART, cost_us)
        self._resolve(result)
