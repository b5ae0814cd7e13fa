"""KV.RangeStream: a range of any size in pieces, all of the same revision.

A piece contains as many pairs as fit into about ``--max-request-bytes``.  It is read in short steps, so a
list of a million keys doesn't block the event loop.  Between pieces, a stream remembers only the next key.

Compactions don't wait for a stream, because its client may be slow.  If a compaction deletes records that the
stream still needs, the stream fails with the same error as a Range of a compacted revision.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, TypeVar, cast

from kvnode.api.auth.stream_permissions import StreamPermissions
from kvnode.api.gate import Gate
from kvnode.api.load.cost import CALL_US, READ_BYTES_PER_US
from kvnode.api.load.usage import EXTRA_WORK, READ
from kvnode.api.load.window import Window
from kvnode.api.port import RpcError, StreamCall
from kvnode.api.slots import slot_in
from kvnode.api.streams import parse
from kvnode.apply.checks import check_range
from kvnode.auth.errors import AuthRevisionOldError
from kvnode.base.scheduler import this_scheduler
from kvnode.base.steps import Steps
from kvnode.mvcc.view import StoreView
from kvnode.mvcc.wire import encode_more_and_count, stream_prefix
from kvnode.pb.rpc_pb2 import RangeRequest
from kvnode.read.range_read import RangeRead, has_filter
from kvnode.status import StatusCode
from kvnode.storage.values.files import LARGE_BYTES

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["RangeStreams"]

#: Pairs in the first piece (etcd's number): few, so that the client gets it soon.
FIRST_PIECE = 10
#: Only this many streams read at a time, because each holds megabytes until it has a piece to send.
READERS = 16

ResultT = TypeVar("ResultT")


class RangeStreams:
    """Serves a member's RangeStream calls, and limits how many read at a time."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member: Member = gate.member
        self._answers = self._member.memory.answers
        #: The memory charged for one piece.  Limiting the readers bounds the total, so no list is refused.
        self._piece_bytes = 3 * self._member.config.max_request_bytes
        # The queue needs no limit, because the memory budget already limits the number of streams.
        self._readers = Window(asyncio.get_running_loop().call_soon, 1, sys.maxsize)
        gate.admission.windows["range_streams"] = self._readers
        #: Only one stream prefetches at a time, so that an fsync of the Raft log waits behind only a few
        #: reads.
        self._prefetch_lock = asyncio.Lock()
        self._member.memory.register_resizer(self._resize)

    def _resize(self) -> None:
        self._readers.limit_us = max(1, min(READERS, self._member.memory.answer_bytes // self._piece_bytes))

    async def serve(self, call: StreamCall) -> None:
        """Answer the one request of a stream."""
        async for payload in call:
            request = parse(RangeRequest, payload)
            arrived_s = self._gate.now_s()
            self._gate.check_service(call, allowed_on_learner=request.serializable)
            _check(request)
            if not request.serializable:
                await self._gate.confirm_linearizable()
            self._gate.read_caller(call)
            permissions = StreamPermissions(self._gate, call)
            permissions.admit(request.key, request.range_end)
            meter = partial(self._gate.meter.count, self._gate.flow(call).client, request.key)
            try:
                await self._answer(request, call, permissions, partial(meter, EXTRA_WORK))
            finally:
                meter(READ, CALL_US, len(payload), 0, self._gate.now_s() - arrived_s)
            return

    async def _answer(
        self,
        request: RangeRequest,
        call: StreamCall,
        permissions: StreamPermissions,
        meter: Callable[..., None],
    ) -> None:
        cursor = _Cursor(self._member, request)
        target_bytes = self._member.config.max_request_bytes
        flow = self._gate.flow(call)
        fields: list[bytes] = []

        async def write(before: bytes = b"", after: bytes = b"") -> None:
            if permissions.refusal(request.key, request.range_end) is not None:
                # The caller has lost the permission to see what was just read.  This is etcd's error.
                raise AuthRevisionOldError
            response = b"".join(filter(None, (before, *fields, after)))
            # Free this copy first: the write may wait long for the client, and only the transport's copy is
            # counted.
            fields.clear()
            meter(len(response) // READ_BYTES_PER_US, 0, len(response))
            await call.write(stream_prefix(len(response)), response)

        async with slot_in(self._readers, flow):
            count = await self._run_steps(cursor.count(), meter)
        has_more = not request.count_only and 0 < request.limit < count
        cursor.remaining_pairs = 0 if request.count_only else request.limit if has_more else count
        piece_pairs = FIRST_PIECE
        while cursor.remaining_pairs:
            if fields:
                piece_pairs = _next_piece_pairs(piece_pairs, sum(map(len, fields)), target_bytes)
                await write()
            async with slot_in(self._readers, flow):
                await self._gate.answer_queue.wait(call)
                self._answers.add(self._piece_bytes)
                try:
                    # ``piece_pairs`` is estimated from earlier pairs.  The next may be far larger.
                    fields = await self._run_steps(cursor.piece(piece_pairs, 2 * target_bytes), meter)
                finally:
                    self._answers.add(-self._piece_bytes)
        # Only the last piece has a header, ``more`` and ``count``.
        await write(self._gate.encoded_header(cursor.revision), encode_more_and_count(has_more, count))

    async def _run_steps(self, steps: Steps[ResultT], meter: Callable[..., None]) -> ResultT:
        scheduler = this_scheduler()
        while True:
            await scheduler.pause()
            begun_s = time.thread_time()
            try:
                prefetch = next(steps)
            except StopIteration as done:
                return cast(ResultT, done.value)
            finally:
                meter(int((time.thread_time() - begun_s) * 1e6))
            if prefetch:
                async with self._prefetch_lock:
                    await asyncio.to_thread(prefetch)


class _Cursor:
    """A stream's position.  It keeps no view, or a stalled client would keep a replaced store in memory."""

    def __init__(self, member: Member, request: RangeRequest) -> None:
        self._member = member
        view = StoreView(member.applier.store)
        self.revision, self._compact_revision = view.revision, view.compact_revision
        self._next_request = RangeRequest(
            key=request.key,
            range_end=request.range_end or request.key + b"\0",
            revision=request.revision,
            keys_only=request.keys_only,
        )
        self.remaining_pairs = 0
        #: Whether the last piece had large values.
        self._is_large = False

    def count(self) -> Steps[int]:
        """Return how many keys the range has."""
        read = self._begin(0)
        yield from read.steps()
        return read.count

    def piece(self, pairs: int, room_bytes: int) -> Steps[list[bytes]]:
        """Return the next pairs as fields.  Stop after the pair that takes them above ``room_bytes``."""
        read = self._begin(min(pairs, self.remaining_pairs), room_bytes)
        if self._is_large:
            # A doubled batch still takes only a millisecond, and a piece that fits one batch isn't copied
            # again.
            read.batch_bytes *= 2
        yield from read.steps()
        assert read.stored.versions, "the range has fewer keys than were counted"
        self._next_request.key = read.last_key + b"\0"
        self.remaining_pairs -= len(read.stored.versions)
        self._is_large = read.pair_bytes >= LARGE_BYTES and not self._next_request.keys_only
        return read.fields

    def _begin(self, pairs: int, room_bytes: int = sys.maxsize) -> RangeRead:
        """Return a read of the next pairs.  With 0, it only counts."""
        view = StoreView(self._member.applier.store)
        view.revision = view.oldest_revision = self.revision
        view.compact_revision = self._compact_revision
        self._next_request.limit, self._next_request.count_only = pairs, not pairs
        return RangeRead(view, self._next_request, room_bytes, self.remaining_pairs if pairs else None)


def _check(request: RangeRequest) -> None:
    check_range(request)
    # Only ascending order by key is supported.  Without an order, etcd ignores the sort target here.
    is_by_key = request.sort_target == RangeRequest.KEY and request.sort_order == RangeRequest.ASCEND
    if request.sort_order != RangeRequest.NONE and not is_by_key:
        raise RpcError(StatusCode.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if has_filter(request):
        raise RpcError(StatusCode.UNIMPLEMENTED, "RangeStream does not support revision filters")


def _next_piece_pairs(pairs: int, size_bytes: int, target_bytes: int) -> int:
    """Return how many pairs the next piece should have."""
    if size_bytes < target_bytes // 2:
        return pairs * 2
    if size_bytes > target_bytes * 2:
        return max(pairs // 2, 1)
    return pairs
