"""Proposes a client's write to Raft, and meters it.  Every write passes these checks, in this order:

1. The rate limits of its prefixes, and then their overdrafts.  It may wait.
2. Its client's fair share of the member.  It may wait.
3. The size of its prefixes' history, in a nearly full store.
4. The memory that members need to apply it.
5. The store's quota, and then the memory for what it adds.  It waits if a compaction may make room.
6. The NOSPACE alarm.  Refused values would otherwise fill the rest of the disk with their log entries.

Apply refuses a write if any user or role has changed since its caller was identified.  It has had no effect
then, so it is submitted again.

A write that waits is an object, because compiled closures form cycles that are slow to collect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from kvnode.api.admission import COPY_US
from kvnode.api.gate import Gate
from kvnode.api.load.cost import READ_BYTES_PER_US, REQUEST_US, WRITTEN_BYTES_PER_US, keys_cost_us
from kvnode.api.load.usage import EXTRA_WORK, WRITE
from kvnode.api.load.window import Ticket
from kvnode.api.port import Call, UnaryCall
from kvnode.api.quotas.guard import WAITING_BYTES, RatePermit
from kvnode.api.quotas.overdrafts import Claim
from kvnode.api.requests.large_writes import check_write_fits
from kvnode.apply.deferred_ranges import DeferredRanges
from kvnode.apply.errors import NoSpaceError
from kvnode.apply.footprint import growth_of
from kvnode.apply.intent import Intent
from kvnode.apply.quotas.kubernetes import may_hold_object
from kvnode.apply.written import Written, as_message
from kvnode.auth.caller import Caller
from kvnode.auth.errors import AuthRevisionOldError, PermissionDeniedError
from kvnode.mvcc.view import StoreView
from kvnode.server.core.outcomes import resolver
from kvnode.server.errors import RequestTimeoutError
from kvnode.server.memory.limit import MemoryBudgetError, MemoryBusyError
from kvnode.server.upkeep.quota_compaction import Shortage
from kvnode.status import KvError

__all__ = ["AwaitedWrite", "UnaryWrite", "is_permitted"]

#: While hundreds of users are added, every attempt could meet another change.  So after this many, a write
#: names an auth revision that is never old.  Apply still checks the permissions, and each refusal has shown
#: that the credentials were valid during the call, which is all that administrative calls ask for.
_EXACT_ATTEMPTS: Final = 3
_NEVER_OLD: Final = 1 << 60


def is_permitted(gate: Gate, call: Call, intent: Intent) -> bool:
    """Whether the caller has permission for all keys of a write.

    Some checks before a proposal depend on how many keys a range has.  By probing ranges and observing the
    errors or delays, a caller could work out the names of keys that it may not read.  So callers without
    permission skip such checks, and are refused when the write is applied.
    """
    try:
        if (caller := gate.caller(call)) is not None:
            gate.applier.permissions.check_txn(caller, intent.as_txn())
    except KvError:
        return False
    return True


class Write(Ticket):
    """One validated command.  The caller adds to ``cost_us`` for the keys in ranges or on a revoked lease."""

    def __init__(self, gate: Gate, call: Call, intent: Intent, caller: Caller | None) -> None:
        keys = intent.keys
        size_bytes = len(intent.payload)
        base_us = REQUEST_US + size_bytes // WRITTEN_BYTES_PER_US
        cost_us = base_us + keys_cost_us(gate.hub, keys, size_bytes, gate.admission.shares_messages)
        super().__init__(gate.flow(call), cost_us, size_bytes, gate.now_s())
        self._base_us = base_us
        #: The cost with only the keys that the request names.
        self._named_keys_us = cost_us
        self._gate = gate
        self._call = call
        self._intent = intent
        self._caller = caller
        self._key = keys[0] if keys else None
        self._window = gate.admission.writes
        self._permit: RatePermit | None = None
        self._claim: Claim | None = None
        self._attempts = 0
        self._view: StoreView | None = None
        #: The ranges of its response that must still be read after the write is applied.
        self.late: DeferredRanges | None = None

    def submit(self) -> None:
        """Propose it when its turn comes."""
        admission, intent = self._gate.admission, self._intent
        if len(intent.copies):
            self._window = admission.copies
            self.cost_us = max(self.cost_us, len(intent.copies) * COPY_US)
        elif not intent.is_plain or intent.has_lease:  # checking the permission for a lease may take long
            # Correct the estimates of writes with ranges separately, so that many cheap writes don't mask
            # their cost.
            self.correct_by(
                admission.correction(self.flow.client, (intent.kind, self.cost_us > self._named_keys_us))
            )
        self._pass_quotas()

    def _pass_quotas(self) -> None:
        admission, intent, quotas = self._gate.admission, self._intent, self._gate.applier.quotas
        self._find_claim()
        if quotas.has_rates or admission.is_recounting:
            self._permit = admission.quotas.permit(self, intent, self._caller)
        if self._permit is not None:
            try:
                self._permit.begin(self._claim_overdraft)
            except KvError as error:
                self.refuse(error.without_frames())
        elif self._claim is not None:
            self._claim_overdraft(None)
        else:
            admission.enter(self._window, self)

    def _find_claim(self) -> bool:
        """Return whether the write must claim an overdraft.  Without permission, it claims none."""
        if self._gate.applier.quotas.is_on and may_hold_object(self._intent.payload):
            self._claim = self._gate.admission.quotas.claim(self, self._intent, self._caller)
        return self._claim is not None

    def _claim_overdraft(self, error: KvError | None) -> None:
        if error is not None or self._claim is None:
            self._enter_window(error)
            return
        try:
            self._gate.member.memory.requests.take_for((self.flow.client,), self.size_bytes + WAITING_BYTES)
        except KvError as refusal:
            self.refuse(refusal.without_frames())
            return
        self._gate.admission.quotas.overdrafts.enter(self._claim, self._after_wait)

    def _enter_window(self, error: KvError | None) -> None:
        if error is None and not self.is_abandoned():
            self._gate.admission.enter(self._window, self)
        else:
            self.refuse(error or RequestTimeoutError())

    def is_abandoned(self) -> bool:
        return self._call.is_cancelled

    def start(self) -> None:
        """Run checks 3 to 6, then propose or wait.  On ``KvError``, the window refuses the write."""
        gate, intent = self._gate, self._intent
        applier, admission = gate.applier, gate.admission
        former = self._caller
        caller = self._caller = gate.renewed(self._call, former)
        if caller is not former and self._claim is None and self._find_claim():
            self.leave()  # it has gained its permission while it waited
            self._claim_overdraft(None)
            return
        if applier.quotas.is_on and applier.store.retained_bytes > admission.history_check_bytes:
            admission.quotas.check_history(intent, caller, admission.writes.used_us * WRITTEN_BYTES_PER_US)
        if not intent.is_plain:
            self._check_fits()
        if intent.has_ranges and intent.has_pairs and gate.member.memory.requests.excess_bytes:
            # The ranges of applied writes wait to be read, and can't be refused.  So add none, except for a
            # client that holds little.
            gate.member.memory.requests.take_for((self.flow.client,), self.size_bytes)
            gate.release(self.flow.client, self.size_bytes)
        if applier.following.is_on:
            # This cluster is a standby and forwards the write, so its source decides whether there is room.
            self._propose(caller)
        elif not gate.state.has_room_for(intent):
            self._wait_for(Shortage.QUOTA)
        elif gate.state_budget.must_check(self.size_bytes) and not gate.state_budget.admits(
            self.flow.client, growth_of(applier, intent)
        ):
            self._wait_for(Shortage.MEMORY)
        elif applier.is_out_of_space and intent.puts and is_permitted(gate, self._call, intent):
            # The NOSPACE alarm may have been disarmed through another member, so catch up before refusing.
            gate.consensus.linearizable(self._check_alarm)
        else:
            self._propose(caller)

    def _check_alarm(self, error: KvError | None) -> None:
        self.leave()
        self._enter_window(error or (NoSpaceError() if self._gate.applier.is_out_of_space else None))

    def _check_fits(self) -> None:
        try:
            check_write_fits(self._gate.member.memory, self._gate.applier.store, self._intent)
        except KvError:
            if is_permitted(self._gate, self._call, self._intent):
                raise

    def _wait_for(self, shortage: Shortage) -> None:
        """Wait outside the window, so that the writes which fit go on."""
        gate = self._gate
        if self._intent.puts and not is_permitted(gate, self._call, self._intent):
            # Waiting can trigger a compaction or an alarm, which a caller without permission must not cause.
            raise PermissionDeniedError
        self.leave()
        gate.member.memory.requests.take_for((self.flow.client,), self.size_bytes + WAITING_BYTES)
        gate.member.quota_compaction.wait_for_room(shortage, self._intent, self.arrived_s, self._after_wait)

    def _after_wait(self, error: KvError | None) -> None:
        self._gate.release(self.flow.client, self.size_bytes + WAITING_BYTES)
        self._enter_window(error)

    def _propose(self, caller: Caller | None) -> None:
        intent = self._intent
        if intent.has_pairs:
            # The response's pairs may be read after the write is applied.  Hold a view, so that a later
            # compaction waits for that.
            view = self._view = StoreView(self._gate.applier.store)
            if not intent.is_plain:
                view.oldest_revision = view.compact_revision
            view.hold()
        self._attempts += 1
        if caller is not None and self._attempts > _EXACT_ATTEMPTS and self._has_passed_quotas():
            caller = Caller(caller.user, _NEVER_OLD)
        payload = intent.payload
        if self._gate.consensus.divert is None:
            intent.payload = b""  # the proposal has a copy
        self._gate.consensus.propose(intent.kind, payload, self._finish, caller, self._call)

    def _has_passed_quotas(self) -> bool:
        """Puts without permission skip the quotas' checks, so they must not be applied after gaining it."""
        return not self._intent.puts or is_permitted(self._gate, self._call, self._intent)

    def refuse(self, error: KvError) -> None:
        self._close(None)
        self._intent.payload = b""  # the error's traceback may keep this object
        if isinstance(error, MemoryBusyError):
            # MemoryBusyError has the status Unavailable, which tells a client that its write may have been
            # applied.  This write was never proposed, so report a definite refusal.
            error = MemoryBudgetError(error.text)
        self._answer(error, self._base_us)

    def _finish(self, result: object) -> None:
        if not isinstance(result, Written):
            if isinstance(result, DeferredRanges):
                self.late, result = result, result.response
            elif isinstance(result, AuthRevisionOldError) and self._submit_again():
                return
        self._close(result)
        self.leave()
        cost_us = self._base_us + self._gate.applied_us()
        # The first test is redundant, but much faster than the second in compiled code.
        if isinstance(result, Written) or not isinstance(result, KvError):
            self._gate.admission.own_writes += 1
            self._gate.admission.own_cost_us += self.cost_us
            # ``_named_keys_us`` includes the cost of notifying watchers.  Count it only after success, or a
            # user without permission could tell from the cost whether a key is being watched.
            cost_us = max(cost_us, self._named_keys_us)
        self.note_cost(cost_us)
        self._answer(result, cost_us)

    def _submit_again(self) -> bool:
        """Return False if the caller has left, or its credentials have ended or name the old revision."""
        if self.is_abandoned():
            return False
        gate = self._gate
        try:
            caller = gate.read_caller(self._call)
        except KvError:
            return False
        self._caller = caller
        if not self._intent.payload:
            command = gate.consensus.proposals.answered_command
            self._intent.payload = command[len(command) - self.size_bytes :]
        self._close(None)
        self.leave()
        self._base_us += gate.applied_us()
        self._pass_quotas()
        return True

    def _close(self, result: object) -> None:
        if self._view is not None:
            self._view.release()
            self._view = None
        if self._claim is not None:
            self._gate.admission.quotas.overdrafts.leave(self._claim, result)
            self._claim = None
        if self._permit is not None:
            self._permit.close(result)
            self._permit = None

    def _answer(self, result: Any, cost_us: int) -> None:
        raise NotImplementedError  # abstract: implemented by each kind of write


class UnaryWrite(Write):
    """A write that answers a unary call.  If ``reply`` is given, it is called in place of ``send``."""

    def __init__(
        self,
        gate: Gate,
        call: UnaryCall,
        intent: Intent,
        reply: Callable[[UnaryWrite, Message], None] | None,
    ) -> None:
        super().__init__(gate, call, intent, gate.caller(call))
        self.call = call
        self.reply = reply

    def _answer(self, result: Any, cost_us: int) -> None:
        gate = self._gate
        client = self.flow.client
        answer = b""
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
            self.flow.client, self._key, EXTRA_WORK, size_bytes // READ_BYTES_PER_US, 0, size_bytes
        )


class AwaitedWrite(Write):
    """A write that a coroutine makes for its client.  ``Gate.unary`` counts the call itself."""

    _resolve: Callable[[Any], None]
    _on_late: Callable[[Any], None] | None

    async def response(self, on_late: Callable[[Any], None] | None = None) -> Message:
        """Make the write; raises ``KvError``.

        ``on_late`` gets the response if the write times out, and is applied after all.
        """
        self._on_late = on_late
        result: asyncio.Future[Message | Written] = asyncio.get_running_loop().create_future()
        self._resolve = resolver(result)
        self.submit()
        return as_message(await result)

    def _answer(self, result: Any, cost_us: int) -> None:
        self._gate.meter.count(self.flow.client, self._key, EXTRA_WORK, cost_us)
        if self._on_late is not None and isinstance(result, KvError):
            self._gate.consensus.proposals.report_if_applied(partial(_tell_late, self._on_late))
        try:
            # Read the late ranges right now: the view is released, so compactions no longer wait for them.
            self._resolve(result if self.late is None else as_message(self.late))
        except KvError as error:
            self._resolve(error)


def _tell_late(on_late: Callable[[Any], None], result: Any) -> None:
    if not isinstance(result, KvError):
        on_late(as_message(result))
