"""Answers ranges, also those of transactions.  One that needs more than one step waits in a queue.

An answer shows the state at the moment when its reading began, and compactions wait for it.

Clients take turns while the unfinished answers are small enough to be held in memory.  Above that limit,
one is read to its end before the next one goes on.  Readings of few keys have their own queue, so that they
don't wait behind a huge one.  While the memory budget is tight, a range only notes where its pairs are, and
they are sent from disk.  What can't be left there is refused once it no longer fits.

Large values that are not in the kernel's cache are prefetched in a thread.  The queue waits meanwhile, so
that syncs of the log wait behind only a few reads.
"""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Final

from kvnode.api.errors import after_write
from kvnode.api.from_disk import FromDisk, Part, counted, measured
from kvnode.api.gate import REQUEST_COPIES, Gate
from kvnode.api.load.cost import READ_BYTES_PER_US, first_key
from kvnode.api.load.fair_queue import FairQueue
from kvnode.api.load.flow import Flow
from kvnode.api.load.usage import PART
from kvnode.api.port import UnaryCall, sender_in_parts
from kvnode.apply.errors import ResponseTooLargeError
from kvnode.apply.late_ranges import LateRanges
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import Step, Steps
from kvnode.mvcc.revision import versions_bytes
from kvnode.mvcc.view import View
from kvnode.pb.rpc_pb2 import RangeRequest, TxnRequest
from kvnode.read import range_read
from kvnode.read.look_ahead import LookAhead, is_later_page
from kvnode.read.range_read import RangeRead
from kvnode.read.txn import TxnRead
from kvnode.server.errors import TooManyRequestsError
from kvnode.server.unexpected import refusal_for
from kvnode.storage.values.files import LARGE_BYTES

__all__ = ["LongRanges"]

#: Readings that may wait in a queue; above this, the client with the most loses one.
LIMIT_COUNT: Final = 10_000
#: Memory of a queue's unfinished answers, and of pairs to be sorted for them, above which they no longer take
#: turns.
LIMIT_BYTES: Final = 64 * 2**20
#: A larger answer with large values is always sent from disk.  Getting that much memory from the kernel takes
#: longer than reading the values, and the client would have to wait for the last value to get the first.
FROM_DISK_BYTES: Final = 16 * 2**20
#: Memory of a reading that has not begun, besides its request.
READING_BYTES: Final = 2000


@dataclass(slots=True)
class _Reading:
    call: UnaryCall
    #: Called after the last step.  It checks the caller's permission, or answers the write.
    done: Callable[[], None]
    read: RangeRead | TxnRead | LateRanges
    steps: Iterator[Step]
    #: What its request and its unfinished answer are charged with.
    request_bytes: int
    flow: Flow
    key: bytes
    arrived_s: float
    held_bytes: int = 0
    #: What its last step took.
    step_us: int = 1000
    has_begun: bool = False


class _Queue:
    def __init__(self) -> None:
        self.waiting: FairQueue[_Reading] = FairQueue()
        #: The reading that takes the next step.  It is None only while none waits.
        self.current: _Reading | None = None
        self.held_bytes = 0

    def advance(self) -> None:
        self.current = self.waiting.pop(self.waiting.peek().step_us) if self.waiting.count else None


class LongRanges:
    """The readings of one service."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member = gate.member
        self._short, self._long, self._late = _Queue(), _Queue(), _Queue()
        self._from_disk = FromDisk(gate)
        self._look_ahead = LookAhead()

    def read(
        self, call: UnaryCall, request: RangeRequest | TxnRequest, check: Callable[[], None]
    ) -> bytes | None:
        """Return the answer if one step is enough.  Otherwise return None, and answer ``call`` later.

        Args:
            call: the request's call.
            request: was checked, and its caller has permission for it; a transaction contains only ranges.
            check: raises if the caller has lost this permission; called before a later answer is sent.

        Raises:
            KvError: The requested revision can't be read, or there is no memory.
        """
        view = View(self._member.applier.store)
        read, steps = self._begin(view, request)
        try:
            step = next(steps)
        except StopIteration:
            return b"".join((self._gate.encoded_header(view.revision), *read.parts()))
        queue = self._short if read.is_short else self._long
        if queue.held_bytes > LIMIT_BYTES or self._member.memory.is_tight:
            # There is no room for what the first step has read.
            (read, steps), step = self._begin(view, request), None
        size_bytes, key = READING_BYTES + REQUEST_COPIES * request.ByteSize(), first_key(request)
        reading = _Reading(
            call, check, read, steps, size_bytes, self._gate.flow(call), key, self._gate.now_s()
        )
        self._member.memory.requests.take_for((reading.flow.client,), reading.request_bytes)
        reading.steps = steps if step is None else chain([step], steps)
        self._enter(queue, reading)
        return None

    def complete(self, call: UnaryCall, late: LateRanges, answer: Callable[[], None]) -> None:
        """Read the missing ranges of a write, and then call ``answer``, or fail the call."""
        requests = [each[0] for each in late.missing]
        size_bytes = READING_BYTES + REQUEST_COPIES * sum(request.ByteSize() for request in requests)
        flow, now_s = self._gate.flow(call), self._gate.now_s()
        memory = self._member.memory
        memory.requests.add_for((flow.client,), size_bytes)  # it is too late to refuse the write
        steps = late.steps(memory.ceilings.writes)
        self._enter(self._late, _Reading(call, answer, late, steps, size_bytes, flow, requests[0].key, now_s))

    def _begin(
        self, view: View, request: RangeRequest | TxnRequest
    ) -> tuple[RangeRead | TxnRead, Iterator[Step]]:
        if isinstance(request, TxnRequest):
            txn = TxnRead(view, request)
            return txn, txn.steps()
        read = RangeRead(view, request)
        steps = read.steps(range_read.SHORT_BYTES)
        if is_later_page(request) and not self._member.memory.is_tight:
            steps = self._look_ahead.after(read, steps)
        return read, steps

    def _enter(self, queue: _Queue, reading: _Reading) -> None:
        if not reading.has_begun:
            reading.read.view.hold()
        self._charge(queue, reading, reading.read.held_bytes)
        queue.waiting.push(reading.flow, reading)
        if queue.current is None:
            queue.advance()
            this_scheduler().start(self._steps(queue), Priority.CLIENT, partial(self._ended, queue))
        elif queue.waiting.count >= LIMIT_COUNT:
            for dropped in queue.waiting.drop_heaviest():
                self._remove(queue, dropped, TooManyRequestsError())

    def _ended(self, queue: _Queue, result: object) -> None:
        """Empty the queue if a prefetch has failed, because nothing would take its steps any longer."""
        while isinstance(result, Exception) and queue.current is not None:
            self._remove(queue, queue.current, result)

    def _steps(self, queue: _Queue) -> Steps[None]:
        while (reading := queue.current) is not None:
            step = None
            if self._joins_line(queue, reading):
                continue
            # Not charged during its own step, because the transport charges a finished answer.
            self._charge(queue, reading, 0)
            begun_s = time.thread_time()
            try:
                step = self._step(queue, reading)
            except StopIteration:
                self._remove(queue, reading)
            except Exception as error:  # the other readings must go on
                self._remove(queue, reading, error)
            cost_us = reading.step_us = int((time.thread_time() - begun_s) * 1e6)
            self._gate.meter.count(reading.flow.client, reading.key, PART, cost_us)
            del reading
            if queue.current is None:
                return
            yield step

    def _joins_line(self, queue: _Queue, reading: _Reading) -> bool:
        """Let a write's ranges wait before their first step while clients have many answers to read."""
        is_first, reading.has_begun = not reading.has_begun, True
        if not (is_first and queue is self._late and self._gate.answer_line.must_wait()):
            return False
        queue.advance()
        self._gate.answer_line.join(reading.call, partial(self._enter, queue, reading))
        return True

    def _step(self, queue: _Queue, reading: _Reading) -> Step:
        """Take a step of the current reading.  Raise ``StopIteration`` once it is over."""
        if reading.call.is_cancelled:
            raise StopIteration
        store = self._member.applier.store
        if reading.read.view.store is not store and not isinstance(reading.read, LateRanges):
            # A snapshot has replaced the state, and may lack the revision.
            reading.read.view.release()
            reading.read, reading.steps = self._begin(View(store), reading.read.request)
            reading.read.view.hold()
        try:
            step = next(reading.steps)
        except StopIteration:
            self._answer(reading)
            raise
        read, memory = reading.read, self._member.memory
        self._charge(queue, reading, read.held_bytes)
        if isinstance(read, RangeRead) and (memory.is_tight or _is_faster_from_disk(read, reading.call)):
            read.stored.looks_ahead = not memory.is_tight
            read.leave_on_disk()
            self._charge(queue, reading, read.held_bytes)
        self._check_room(queue, reading)
        if queue.held_bytes <= LIMIT_BYTES:
            # A connection's writes are completed in order.  In turns, they could fill the memory together.
            queue.waiting.push(reading.flow, reading, is_first=queue is self._late)
            queue.advance()
        return step

    def _check_room(self, queue: _Queue, reading: _Reading) -> None:
        memory, answers = self._member.memory, self._member.memory.answers
        owner = (reading.flow.client,)
        # Most of what a write's ranges are charged with is only allocated at their end.
        needed_bytes = reading.held_bytes if queue is self._late else range_read.STEP_BYTES
        if (
            queue.held_bytes > answers.reserve_bytes
            and (answers.room_bytes < 0 or not memory.process_has_room(needed_bytes))
            and answers.ledger.heaviest(owner) == owner
        ):
            answers.refusals += 1
            raise answers.shortage(reading.held_bytes, "ask for fewer keys at a time", reading.held_bytes)

    def _answer(self, reading: _Reading) -> None:
        reading.done()
        read = reading.read
        if isinstance(read, LateRanges):
            return
        header = self._gate.encoded_header(read.view.revision)
        count = partial(self._count_answer, reading.flow.client, reading.key, reading.arrived_s)
        if isinstance(read, RangeRead) and read.is_on_disk:
            records = self._from_disk.records()
            parts: list[Part] = [header, read.stored, *read.parts()]
            self._from_disk.reply(
                reading.call,
                counted(measured(parts, records), count),
                records,
                versions_bytes(read.stored.versions),
            )
        else:
            rest = read.parts()
            count(len(header) + sum(map(len, rest)))
            reading.call.reply(header, rest)

    def _count_answer(self, client: bytes, key: bytes, arrived_s: float, size_bytes: int) -> None:
        took_s = self._gate.now_s() - arrived_s
        self._gate.meter.count(client, key, PART, size_bytes // READ_BYTES_PER_US, 0, size_bytes, took_s)

    def _remove(self, queue: _Queue, reading: _Reading, error: Exception | None = None) -> None:
        if error is not None:
            # The caller must not keep the error in a variable: its traceback holds the unfinished answer.
            refusal = refusal_for(error, "a long range")
            if isinstance(reading.read, LateRanges) and not isinstance(refusal, ResponseTooLargeError):
                refusal = after_write(refusal, reading.read.written_revision)
            self._gate.fail(reading.call, reading.flow.client, reading.key, refusal)
        if reading is queue.current:
            queue.advance()
        self._charge(queue, reading, 0)
        self._gate.release(reading.flow.client, reading.request_bytes)
        reading.read.view.release()

    def _charge(self, queue: _Queue, reading: _Reading, held_bytes: int) -> None:
        change_bytes, reading.held_bytes = held_bytes - reading.held_bytes, held_bytes
        queue.held_bytes += change_bytes
        self._member.memory.answers.add_for((reading.flow.client,), change_bytes)


def _is_faster_from_disk(read: RangeRead, call: UnaryCall) -> bool:
    is_large = read.pair_bytes >= LARGE_BYTES and read.expected_bytes > FROM_DISK_BYTES
    return is_large and sender_in_parts(call) is not None
