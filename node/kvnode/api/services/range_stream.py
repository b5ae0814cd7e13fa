"""KV.RangeStream: a range of any size in pieces, all of the same revision.

A piece contains as many pairs as fit into about ``--max-request-bytes``.  It is read in slices of a few
milliseconds, and the event loop does other work between them, so a list of a million keys delays nobody.
Between slices only the next key is held.  The records of the revision stay readable until they are compacted;
then the stream ends with the same error as a range.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from kvnode.api.gate import Gate
from kvnode.api.port import RpcError, StreamCall
from kvnode.api.streams import parse
from kvnode.apply.checks import check_range
from kvnode.auth.caller import Caller
from kvnode.auth.errors import AuthRevisionOldError
from kvnode.base.turn import SHORT_TURN_S, Turn
from kvnode.mvcc.records import varint
from kvnode.pb.rpc_pb2 import RangeRequest
from kvnode.read.long_range import LongRange
from kvnode.read.range_read import encode_ending, encode_slice
from kvnode.read.ranges import stop_of
from kvnode.status import StatusCode

if TYPE_CHECKING:
    from kvnode.api.member_port import MemberPort

__all__ = ["RangeStreams"]

#: Pairs in the first piece (etcd's number): few, so that the client gets it soon.
FIRST_PIECE = 10

#: Most keys that are checked, and bytes that are read, at a time.
SLICE_KEYS = 500
SLICE_BYTES = 512 * 1024
#: Only this many streams read at a time, because each holds megabytes until it has a piece to send.
READERS = 16


class RangeStreams:
    """Serves the streams of one member."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member: MemberPort = gate.member
        self._turn = Turn(SHORT_TURN_S)
        self._answers = self._member.memory.answers
        #: The most that a piece can have.  The number of readers limits this memory, so no list is refused.
        self._piece_bytes = 3 * self._member.config.max_request_bytes
        readers = self._answers.limit_bytes // 4 // self._piece_bytes
        self._readers = asyncio.Semaphore(max(1, min(READERS, readers)))
        #: Streams take turns to prefetch, so that syncs of the log wait behind only a few reads.
        self._prefetching = asyncio.Lock()

    async def serve(self, call: StreamCall) -> None:
        """Answer the one request of a stream."""
        async for payload in call:
            request = parse(RangeRequest, payload)
            self._gate.check_service(call, allowed_on_learner=request.serializable)
            _check(request)
            if not request.serializable:
                await self._gate.confirm_linearizable()
            applier = self._member.applier
            caller = self._gate.reader(call)
            if caller is not None:
                applier.permissions.check_range(caller, request)
            await self._answer(request, call, caller)
            return

    async def _answer(self, request: RangeRequest, call: StreamCall, caller: Caller | None) -> None:
        # The revision at which the stream began.  Requests without a revision also read this one.
        header_revision = self._member.applier.store.current_revision
        revision = request.revision if request.revision > 0 else header_revision

        slices: list[bytes] = []

        async def write(before: bytes = b"", after: bytes = b"") -> None:
            if caller is not None and caller.auth_revision != self._member.applier.auth.revision:
                # The caller may have lost the permission to see what was just read.
                raise AuthRevisionOldError
            response = b"".join((before, *slices, after))
            # A client may not read for long, and the transport counts only what it was given.
            slices.clear()
            await call.write(b"\x0a" + varint(len(response)), response)

        range_end = request.range_end or request.key + b"\0"
        async with self._readers:
            count = await self._count(request.key, range_end, revision)
        has_more = not request.count_only and 0 < request.limit < count
        left = 0 if request.count_only else request.limit if has_more else count
        start, wanted = request.key, FIRST_PIECE
        while left:
            if slices:
                wanted = _adjusted(wanted, sum(map(len, slices)), self._member.config.max_request_bytes)
                await write()
            async with self._readers:
                await self._gate.answer_line.wait(call)
                self._answers.add(self._piece_bytes)
                try:
                    slices, size, start = await self._read(
                        start, stop_of(range_end), revision, min(wanted, left), request.keys_only
                    )
                finally:
                    self._answers.add(-self._piece_bytes)
            left -= size
        # Only the last piece has a header, ``more`` and ``count``.
        await write(self._gate.encoded_header(header_revision), encode_ending(has_more, count))

    async def _count(self, key: bytes, range_end: bytes, revision: int) -> int:
        """Count the keys of a range, in steps if that needs a walk over all of them."""
        request = RangeRequest(key=key, range_end=range_end, revision=revision, count_only=True)
        counting = LongRange(self._member.applier.store, request)
        while not counting.step(self._member.applier.store):
            await self._turn.next()
        return counting.count

    async def _read(
        self, start: bytes, stop: bytes | None, revision: int, wanted: int, keys_only: bool
    ) -> tuple[list[bytes], int, bytes]:
        """Return one piece: its pairs in slices, their number, and where the next piece begins."""
        parts: list[bytes] = []
        size, keys, blocking_reads = 0, min(wanted, SLICE_KEYS), 0
        # ``wanted`` is estimated from earlier pairs.  The next ones may be far larger, so limit the bytes.
        room_bytes = 2 * self._member.config.max_request_bytes
        while size < wanted and room_bytes > 0:
            # All streams together read for only a few milliseconds in each turn.
            await self._turn.next()
            # Get the store each time: a snapshot may have replaced the state.
            part = encode_slice(
                self._member.applier.store,
                start,
                stop,
                revision,
                limit=wanted - size,
                limit_keys=keys,
                limit_bytes=min(room_bytes, SLICE_BYTES),
                keys_only=keys_only,
                blocking_reads=blocking_reads,
            )
            parts.append(part.encoded)
            size += part.size
            # With large values, a few keys fill a slice, so checking more would waste time.
            keys = part.size if len(part.encoded) > SLICE_BYTES else min(2 * keys, SLICE_KEYS)
            room_bytes -= len(part.encoded)
            assert part.next_key or size == wanted, "the range has fewer keys than were counted"
            start = part.next_key or start
            blocking_reads = 1 if part.prefetch else 0
            if part.prefetch:
                async with self._prefetching:
                    await asyncio.to_thread(part.prefetch)
        return parts, size, start


def _check(request: RangeRequest) -> None:
    check_range(request)
    # Only ascending order by key is supported.  Without an order, etcd ignores the sort target here.
    is_by_key = request.sort_target == RangeRequest.KEY and request.sort_order == RangeRequest.ASCEND
    if request.sort_order != RangeRequest.NONE and not is_by_key:
        raise RpcError(StatusCode.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if (
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    ):
        raise RpcError(StatusCode.UNIMPLEMENTED, "RangeStream does not support revision filters")


def _adjusted(pairs: int, size_bytes: int, target_bytes: int) -> int:
    """Return how many pairs the next piece should have."""
    if size_bytes < target_bytes // 2:
        return pairs * 2
    if size_bytes > target_bytes * 2:
        return max(pairs // 2, 1)
    return pairs
