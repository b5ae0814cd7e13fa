"""Serves range reads, including the ranges in transactions.

Reading a long range in one go would block the event loop.  So it is read in short steps, from a fair queue.
An answer shows the state at the moment when its read began, and compactions wait for it.

Clients take turns while the unfinished answers are small enough to be held in memory.  Above that limit, one
answer is finished before the next goes on.  Reads of few keys have their own queue, so that they don't wait
behind a huge read.  A third queue is for "late" ranges, which belong to a write and are read after it is
applied.

While the memory budget is tight, a range only notes where its pairs are, and they are sent from disk.  An
answer that can't be sent that way is refused once it no longer fits.

Large values that are not in the page cache are prefetched in a thread.  The queue waits meanwhile, so that an
fsync of the Raft log waits behind only a few reads.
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
from kvnode.api.load.usage import EXTRA_WORK
from kvnode.api.port import UnaryCall, sender_in_parts
from kvnode.apply.deferred_ranges import DeferredRanges
from kvnode.apply.errors import ResponseTooLargeError
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import Step, Steps
from kvnode.mvcc.revision import versions_bytes
from kvnode.mvcc.view import StoreView
from kvnode.pb.rpc_pb2 import RangeRequest, TxnRequest
from kvnode.read import range_read
from kvnode.read.range_read import RangeRead
from kvnode.read.txn import TxnRead
from kvnode.server.errors import TooManyRequestsError
from kvnode.server.unexpected import refusal_for
from kvnode.storage.values.files import LARGE_BYTES

__all__ = ["LongRanges"]

#: At most this many reads wait in a queue.  Beyond that, the client with the most reads loses its newest.
LIMIT_COUNT: Final = 10_000
#: Reads stop taking turns once a queue's unfinished answers and unsorted pairs take this much memory.
LIMIT_BYTES: Final = 64 * 2**20
#: A larger answer with large values is always sent from disk.  Getting that much memory from the kernel takes
#: longer than reading the values, and the client would have to wait for the last value to get the first.
FROM_DISK_BYTES: Final = 16 * 2**20
#: Memory of a read that has not begun, besides its request.
PENDING_READ_BYTES: Final = 2000
#: Memory of each late range: protobuf's objects for its request, and for its place in the response.
LATE_RANGE_BYTES: Final = 1300


@dataclass(slots=True)
class _PendingRead:
    call: UnaryCall
    #: Called after the last step.  It checks the caller's permission, or answers the write.
    done: Callable[[], None]
    read: RangeRead | TxnRead | DeferredRanges
    steps: Iterator[Step]
    #: The memory that is charged for its request.
    request_bytes: int
    flow: Flow
    key: bytes
    arrived_s: float
    #: The memory that is charged for its unfinished answer.
    held_bytes: int = 0
    #: The CPU time of its last step.
    step_us: int = 1000
    has_begun: bool = False


class _Queue:
    def __init__(self) -> None:
        self.waiting: FairQueue[_PendingRead] = FairQueue()
        #: The read that takes the next step.  None only while the queue is empty.
        self.current: _PendingRead | None = None
        self.held_bytes = 0

    def advance(self) -> None:
        self.current = self.waiting.pop(self.waiting.peek().step_us) if self.waiting.count else None


class LongRanges:
    """Queues one service's reads of ranges, and runs their steps."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member = gate.member
        self._short_queue, self._long_queue, self._late_queue = _Queue(), _Queue(), _Queue()
        self._from_disk = FromDisk(gate)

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
        view = StoreView(self._member.applier.store)
        read, steps = self._begin(view, request)
        try:
            step = next(steps)
        except StopIteration:
            return b"".join((self._gate.encoded_header(view.revision), *read.parts()))
        queue = self._short_queue if read.is_short else self._long_queue
        if queue.held_bytes > LIMIT_BYTES or self._member.memory.is_tight:
            # There is no memory to keep the first step's result while the read is queued.  Discard it, and
            # start over when the read's turn comes.
            read, steps = self._begin(view, request)
            step = None
        size_bytes = PENDING_READ_BYTES + REQUEST_COPIES * request.ByteSize()
        key = first_key(request)
        pending = _PendingRead(
            call, check, read, steps, size_bytes, self._gate.flow(call), key, self._gate.now_s()
        )
        self._member.memory.requests.take_for((pending.flow.client,), pending.request_bytes)
        pending.steps = steps if step is None else chain([step], steps)
        self._enter(queue, pending)
        return None

    def complete(self, call: UnaryCall, late: DeferredRanges, answer: Callable[[], None]) -> None:
        """Read the missing ranges of a write, and then call ``answer``, or fail the call."""
        requests = [missing[0] for missing in late.missing]
        size_bytes = PENDING_READ_BYTES + sum(
            LATE_RANGE_BYTES + REQUEST_COPIES * request.ByteSize() for request in requests
        )
        flow = self._gate.flow(call)
        now_s = self._gate.now_s()
        memory = self._member.memory
        memory.requests.add_for((flow.client,), size_bytes)  # it is too late to refuse the write
        steps = late.steps(memory.ceilings.writes)
        self._enter(
            self._late_queue,
            _PendingRead(call, answer, late, steps, size_bytes, flow, requests[0].key, now_s),
        )

    def _begin(
        self, view: StoreView, request: RangeRequest | TxnRequest
    ) -> tuple[RangeRead | TxnRead, Iterator[Step]]:
        if isinstance(request, TxnRequest):
            txn = TxnRead(view, request)
            return txn, txn.steps()
        read = RangeRead(view, request)
        return read, read.steps(range_read.SHORT_BYTES)

    def _enter(self, queue: _Queue, pending: _PendingRead) -> None:
        if not pending.has_begun:
            pending.read.view.hold()
        self._charge(queue, pending, pending.read.held_bytes)
        queue.waiting.push(pending.flow, pending)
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
        while (pending := queue.current) is not None:
            step = None
            if self._joins_answer_queue(queue, pending):
                continue
            # Release the read's memory charge before the step.  If the step finishes the answer, the
            # transport charges for it, and it would be counted twice.  Otherwise ``_step`` charges it again.
            self._charge(queue, pending, 0)
            begun_s = time.thread_time()
            try:
                step = self._step(queue, pending)
            except StopIteration:
                self._remove(queue, pending)
            except Exception as error:  # the other reads must go on
                self._remove(queue, pending, error)
            cost_us = pending.step_us = int((time.thread_time() - begun_s) * 1e6)
            self._gate.meter.count(pending.flow.client, pending.key, EXTRA_WORK, cost_us)
            del pending
            if queue.current is None:
                return
            yield step

    def _joins_answer_queue(self, queue: _Queue, pending: _PendingRead) -> bool:
        """Move a write's ranges to the answer queue if clients have many unread answers.

        This happens only before their first step.  Return whether they were moved.
        """
        is_first, pending.has_begun = not pending.has_begun, True
        if not (is_first and queue is self._late_queue and self._gate.answer_queue.must_wait()):
            return False
        queue.advance()
        self._gate.answer_queue.join(pending.call, partial(self._enter, queue, pending))
        return True

    def _step(self, queue: _Queue, pending: _PendingRead) -> Step:
        """Take a step of the current read.  Raise ``StopIteration`` once it is over."""
        if pending.call.is_cancelled:
            raise StopIteration
        store = self._member.applier.store
        if pending.read.view.store is not store and not isinstance(pending.read, DeferredRanges):
            # A snapshot has replaced the state, and may lack the revision.
            pending.read.view.release()
            pending.read, pending.steps = self._begin(StoreView(store), pending.read.request)
            pending.read.view.hold()
        try:
            step = next(pending.steps)
        except StopIteration:
            self._answer(pending)
            raise
        read = pending.read
        memory = self._member.memory
        self._charge(queue, pending, read.held_bytes)
        if isinstance(read, RangeRead) and (memory.is_tight or _is_faster_from_disk(read, pending.call)):
            read.leave_on_disk()
            self._charge(queue, pending, read.held_bytes)
        self._check_room(queue, pending)
        if queue.held_bytes <= LIMIT_BYTES:
            # A connection's writes are completed in order.  If they took turns, their answers could fill the
            # memory.
            queue.waiting.push(pending.flow, pending, is_first=queue is self._late_queue)
            queue.advance()
        return step

    def _check_room(self, queue: _Queue, pending: _PendingRead) -> None:
        """Raise if memory for answers has run out, and this read's client holds the most of it."""
        memory, answers = self._member.memory, self._member.memory.answers
        owner = (pending.flow.client,)
        # A write's ranges allocate most of their charged memory only in their last step.
        needed_bytes = pending.held_bytes if queue is self._late_queue else range_read.STEP_BYTES
        if (
            queue.held_bytes > answers.reserve_bytes
            and (answers.room_bytes < 0 or not memory.process_has_room(needed_bytes))
            and answers.ledger.heaviest(owner) == owner
        ):
            answers.refusals += 1
            raise answers.shortage(pending.held_bytes, "ask for fewer keys at a time", pending.held_bytes)

    def _answer(self, pending: _PendingRead) -> None:
        pending.done()
        read = pending.read
        if isinstance(read, DeferredRanges):
            return
        header = self._gate.encoded_header(read.view.revision)
        count = partial(self._count_answer, pending.flow.client, pending.key, pending.arrived_s)
        if isinstance(read, RangeRead) and read.is_on_disk:
            records = self._from_disk.records()
            parts: list[Part] = [header, read.stored, *read.parts()]
            self._from_disk.reply(
                pending.call,
                counted(measured(parts, records), count),
                records,
                versions_bytes(read.stored.versions),
            )
        else:
            rest = read.parts()
            count(len(header) + sum(map(len, rest)))
            pending.call.reply(header, rest)

    def _count_answer(self, client: bytes, key: bytes, arrived_s: float, size_bytes: int) -> None:
        took_s = self._gate.now_s() - arrived_s
        self._gate.meter.count(
            client, key, EXTRA_WORK, size_bytes // READ_BYTES_PER_US, 0, size_bytes, took_s
        )

    def _remove(self, queue: _Queue, pending: _PendingRead, error: Exception | None = None) -> None:
        if error is not None:
            # The caller must not keep the error in a variable: its traceback holds the unfinished answer.
            refusal = refusal_for(error, "a long range")
            if isinstance(pending.read, DeferredRanges) and not isinstance(refusal, ResponseTooLargeError):
                refusal = after_write(refusal, pending.read.written_revision)
            self._gate.fail(pending.call, pending.flow.client, pending.key, refusal)
        if pending is queue.current:
            queue.advance()
        self._charge(queue, pending, 0)
        self._gate.release(pending.flow.client, pending.request_bytes)
        pending.read.view.release()

    def _charge(self, queue: _Queue, pending: _PendingRead, held_bytes: int) -> None:
        change_bytes, pending.held_bytes = held_bytes - pending.held_bytes, held_bytes
        queue.held_bytes += change_bytes
        self._member.memory.answers.add_for((pending.flow.client,), change_bytes)


def _is_faster_from_disk(read: RangeRead, call: UnaryCall) -> bool:
    is_large = read.pair_bytes >= LARGE_BYTES and read.expected_bytes > FROM_DISK_BYTES
    return is_large and sender_in_parts(call) is not None
