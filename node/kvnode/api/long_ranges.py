"""Answers long ranges in slices, one per turn of the event loop.

A queue reads one slice per turn, however many ranges it has, and its read-ahead may read another.  So other
requests wait just a few milliseconds.  An answer shows the state at the moment when its range began.

Ranges take turns while their unfinished answers are small enough to be held in memory.  Above that limit, one
range is read to its end before the next one goes on.

Large values that are not in the kernel's cache are prefetched in a thread.  The queue waits meanwhile, so
that syncs of the log wait behind only a few reads.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from kvnode.api.port import UnaryCall
from kvnode.api.read_ahead import ReadAhead
from kvnode.apply.long_range import LongRange
from kvnode.apply.long_txn import LongTxn
from kvnode.mvcc.errors import CompactedError
from kvnode.mvcc.store import Store
from kvnode.pb.rpc_pb2 import RangeRequest, TxnRequest
from kvnode.server.errors import TooManyRequestsError
from kvnode.server.unexpected import unexpected
from kvnode.status import KvError

if TYPE_CHECKING:
    from kvnode.api.gate import Gate

__all__ = ["LongRanges"]

#: Long ranges that may wait; above this, new ones are refused.
LIMIT_COUNT: Final = 10_000
#: Memory of unfinished answers, and of pairs to be sorted for them, above which ranges no longer take turns.
LIMIT_BYTES: Final = 64 * 2**20


class _Reading(NamedTuple):
    call: UnaryCall
    range: LongRange | LongTxn
    begun_s: float
    #: Checks the caller's permission.
    check: Callable[[], None]


class LongRanges:
    """A queue of long ranges."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member = gate.member
        self._readings: deque[_Reading] = deque()
        #: Memory of all unfinished answers.
        self._held_bytes = 0
        self._read_ahead = ReadAhead(gate.member)

    def begin(
        self,
        call: UnaryCall,
        request: RangeRequest | TxnRequest,
        check: Callable[[], None],
    ) -> None:
        """Answer ``call`` later.

        Args:
            call: will be answered, with an error if the range can't be read.
            request: was checked, and its caller has permission for it; a transaction contains only ranges.
            check: raises if the caller has lost this permission; called before the answer is sent.

        Raises:
            KvError: The requested revision can't be read, or too many ranges wait.
        """
        if len(self._readings) >= LIMIT_COUNT:
            raise TooManyRequestsError
        store = self._member.applier.store
        ahead = self._read_ahead.take(request) if isinstance(request, RangeRequest) else None
        reads = ahead or _begun(store, request)
        self._held_bytes += reads.held_bytes
        self._readings.append(_Reading(call, reads, store.operations.clock(), check))
        if len(self._readings) == 1:
            asyncio.get_running_loop().call_soon(self._turn)

    def _turn(self) -> None:
        reading = self._readings.popleft()
        before_bytes = reading.range.held_bytes
        if reading.call.is_cancelled or self._is_over(reading):
            self._held_bytes -= before_bytes
            self._member.applier.store.holds.pop(reading.range, None)
        else:
            self._held_bytes += reading.range.held_bytes - before_bytes
            if self._held_bytes > LIMIT_BYTES:
                self._readings.appendleft(reading)
            else:
                self._readings.append(reading)
            if reading.range.prefetch:
                prefetched = asyncio.get_running_loop().run_in_executor(None, reading.range.prefetch)
                prefetched.add_done_callback(lambda _: self._turn())
                return
        if self._readings:
            asyncio.get_running_loop().call_soon(self._turn)

    def _is_over(self, reading: _Reading) -> bool:
        """Read a slice; return whether the call was answered, or its range has begun again."""
        try:
            return self._advance(reading)
        except Exception as error:
            # The other ranges must go on.
            refusal = unexpected(error, "a long range")
            reading.call.fail(refusal.code, refusal.message)
            return True

    def _advance(self, reading: _Reading) -> bool:
        # Get the store each time: a snapshot may have replaced the state.
        store = self._member.applier.store
        try:
            if not _step(store, reading.range):
                return False
            reading.check()
            header = self._gate.encoded_header(reading.range.header_revision)
            parts = reading.range.parts(header)
        except CompactedError as error:
            if reading.range.is_outdated(store):
                # The client has not asked for this revision, so read the current one.
                again = _begun(store, reading.range.request)
                # Otherwise frequent compactions would never let it finish.
                store.hold(again)
                self._readings.append(reading._replace(range=again))
            else:
                self._fail(reading, error)
            return True
        except KvError as error:
            self._fail(reading, error)
            return True
        operations = store.operations
        operations.ranges += 1
        operations.range_s.observe(operations.clock() - reading.begun_s)
        reading.call.reply(parts[0], parts[1:])
        # Don't read ahead while others wait.  Otherwise each of them could soon hold a page.
        if not self._readings and isinstance(reading.range, LongRange):
            self._read_ahead.begin_after(reading.range)
        return True

    def _fail(self, reading: _Reading, error: KvError) -> None:
        operations = self._member.applier.store.operations
        operations.ranges += 1
        operations.range_failed_s.observe(operations.clock() - reading.begun_s)
        reading.call.fail(error.code, error.message)


def _begun(store: Store, request: RangeRequest | TxnRequest) -> LongRange | LongTxn:
    return LongTxn(store, request) if isinstance(request, TxnRequest) else LongRange(store, request)


def _step(store: Store, reader: LongRange | LongTxn) -> bool:
    """Read a slice.  A reader with a hold sees the compact revision at its start, not the current one."""
    if reader not in store.holds:
        return reader.step(store)
    compact_revision, store.compact_revision = store.compact_revision, store.holds[reader]
    try:
        return reader.step(store)
    finally:
        store.compact_revision = compact_revision
