"""Answers ranges and read-only transactions, which need no log entry.

A waiting request is an object rather than closures.  Compiled closures that call each other form a reference
cycle, and collecting these cycles would take a tenth of a read's time.
"""

from __future__ import annotations

import time

from kvnode.api.answer_queue import SMALL_BYTES
from kvnode.api.gate import Gate
from kvnode.api.load.cost import CALL_US, READ_BYTES_PER_US, REQUEST_US, first_key
from kvnode.api.load.usage import READ
from kvnode.api.load.window import Ticket
from kvnode.api.port import UnaryCall
from kvnode.api.requests.cold_gets import ColdGets
from kvnode.api.requests.long_ranges import LongRanges
from kvnode.mvcc.view import StoreView
from kvnode.pb.rpc_pb2 import RangeRequest, TxnRequest
from kvnode.read.range_read import encode_key, is_one_key
from kvnode.server.unexpected import refusal_for
from kvnode.status import KvError

__all__ = ["Read"]


class Read(Ticket):
    """One checked request, until it is answered or ``long_ranges`` takes it over.

    Args:
        request: the parsed request, or only the key of a simple single-key get.
    """

    def __init__(
        self,
        gate: Gate,
        long_ranges: LongRanges,
        cold_gets: ColdGets,
        payload: bytes,
        request: bytes | RangeRequest | TxnRequest,
        call: UnaryCall,
    ) -> None:
        flow = gate.flow(call)
        super().__init__(flow, CALL_US, len(payload), gate.now_s())
        self._is_one_key = isinstance(request, bytes) or (
            isinstance(request, RangeRequest) and is_one_key(request)
        )
        if self._is_one_key:
            self.update_cost()
        else:
            self.correct_by(gate.admission.correction(flow.client, Read))
        self._gate = gate
        self._long_ranges = long_ranges
        self._cold_gets = cold_gets
        self._payload = payload
        self._request = request
        self._call = call
        self._charged_bytes = 0
        self._scanned_us = 0
        self._is_serializable = False
        #: Whether it has waited until there was room for a large answer.
        self._has_room = False

    def submit(self, is_serializable: bool) -> None:
        """Answer when its turn comes and, unless ``is_serializable``, local state is known to be current."""
        admission = self._gate.admission
        self._is_serializable = is_serializable
        self._charged_bytes = self._gate.charge(self.flow.client, self._payload)
        admission.enter(admission.serializable_reads if is_serializable else admission.reads, self)

    def update_cost(self) -> None:
        # The value's size is unknown until it is read, so assume the cost of the connection's last get.
        if self._is_one_key:
            self.cost_us = max(self.flow.read_us, REQUEST_US)
        else:
            super().update_cost()

    def start(self) -> None:
        if self._is_serializable:
            self._answer(None)
        else:
            self._gate.linearizable(self._answer)

    def refuse(self, error: KvError) -> None:
        self._answer(error)

    def is_abandoned(self) -> bool:
        return self._call.is_cancelled

    def _answer(self, error: KvError | None) -> None:
        if error is None:
            self._read(False)
        else:
            self._leave_window()
            self._end(error)

    def _read(self, may_wait: bool) -> None:
        """Answer, or wait for a prefetch or for memory.  Each attempt reads the current state.

        With ``may_wait``, a get blocks on the disk instead of asking for a prefetch.
        """
        gate = self._gate
        try:
            self._release_memory()
            gate.check_data_complete()
            response = self._execute(may_wait)
            if isinstance(response, int):
                self._charged_bytes = gate.charge(self.flow.client, self._payload)
                self._cold_gets.add(response, self._read_again)
                return
            self._leave_window()
            is_large = response is not None and len(response) > SMALL_BYTES
            if is_large and not self._has_room and gate.answer_queue.must_wait():
                self._charged_bytes = gate.charge(self.flow.client, self._payload)
                gate.answer_queue.join(self._call, self._answer_large)
            else:
                self._end(response)
        except Exception as error:
            self._answer(refusal_for(error, "a read"))

    def _answer_large(self) -> None:
        self._has_room = True
        self._read_again(False)

    def _read_again(self, may_wait: bool) -> None:
        if self._call.is_cancelled:
            self._leave_window()
            self._end(None)
        else:
            self._read(may_wait)

    def _leave_window(self) -> None:
        self._release_memory()
        if self._is_serializable:
            self._gate.admission.leave_after_turn(self)
        else:
            self.leave()

    def _end(self, outcome: bytes | KvError | None) -> None:
        """Send the outcome if there is one, and count the request."""
        gate = self._gate
        client = self.flow.client
        request = self._request
        sent_bytes = 0
        key = request if isinstance(request, bytes) else first_key(request)
        if isinstance(outcome, bytes):
            sent_bytes = len(outcome)
            self._call.reply(outcome)
        elif outcome is not None:
            gate.fail(self._call, client, key, outcome)
        cost_us = REQUEST_US + self._scanned_us + sent_bytes // READ_BYTES_PER_US
        if self._is_one_key:
            self.flow.read_us = cost_us
        elif self._scanned_us:
            self.note_cost(cost_us)
        gate.meter.count(
            client, key, READ, cost_us, len(self._payload), sent_bytes, gate.now_s() - self.arrived_s
        )

    def _release_memory(self) -> None:
        if self._charged_bytes:
            self._gate.release(self.flow.client, self._charged_bytes)
            self._charged_bytes = 0

    def _execute(self, may_wait: bool) -> bytes | int | None:
        """Return the answer, None if ``long_ranges`` will send it, or a packed revision to prefetch."""
        # Get the state only now: a snapshot may have replaced it while the read waited.
        applier = self._gate.applier
        # A range is timed, because it may look at many more keys than it returns.
        begun_s = 0.0 if self._is_one_key else time.thread_time()
        # Nothing can change users or roles between this check and the end of a short read.
        if applier.auth.is_enabled:
            self._check_permission()
        request = self._request
        if isinstance(request, bytes):
            return self._get(request, None, may_wait)
        if self._is_one_key and isinstance(request, RangeRequest):
            return self._get(request.key, request, may_wait)
        try:
            return self._long_ranges.read(self._call, request, self._check_permission)
        finally:
            self._scanned_us += int((time.thread_time() - begun_s) * 1e6)

    def _get(self, key: bytes, request: RangeRequest | None, may_wait: bool) -> bytes | int:
        view = StoreView(self._gate.applier.store)
        found = encode_key(view, key, request, may_wait)
        return found if isinstance(found, int) else self._gate.encoded_header(view.revision) + found

    def _check_permission(self) -> None:
        """Raise unless the caller has permission."""
        caller = self._gate.read_caller(self._call)
        request = self._request
        if caller is None:
            return
        applier = self._gate.applier
        if isinstance(request, bytes):
            applier.auth.check_read(caller, request)
        elif isinstance(request, RangeRequest):
            applier.permissions.check_range(caller, request)
        else:
            applier.permissions.check_txn(caller, request)
