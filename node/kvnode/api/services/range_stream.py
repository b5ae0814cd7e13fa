"""KV.RangeStream: a range of any size in pieces, all of the same revision.

A piece contains as many pairs as fit into about ``--max-request-bytes``.  It is read in steps, so a list
of a million keys delays nobody.  Between pieces only the next key is held.  Compactions don't wait for a
stream, because its client may be slow.  Once its records are deleted, it ends with the same error as a range.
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
from kvnode.base.scheduler import this_scheduler
from kvnode.mvcc.view import View
from kvnode.mvcc.wire import encode_ending, stream_prefix
from kvnode.pb.rpc_pb2 import RangeRequest
from kvnode.read.range_read import RangeRead, has_filter
from kvnode.status import StatusCode

if TYPE_CHECKING:
    from kvnode.api.member_port import MemberPort

__all__ = ["RangeStreams"]

#: Pairs in the first piece (etcd's number): few, so that the client gets it soon.
FIRST_PIECE = 10
#: Only this many streams read at a time, because each holds megabytes until it has a piece to send.
READERS = 16


class RangeStreams:
    """Serves the streams of one member."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member: MemberPort = gate.member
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
        view, target_bytes = View(self._member.applier.store), self._member.config.max_request_bytes
        fields: list[bytes] = []

        async def write(before: bytes = b"", after: bytes = b"") -> None:
            if caller is not None and caller.auth_revision != self._member.applier.auth.revision:
                # The caller may have lost the permission to see what was just read.
                raise AuthRevisionOldError
            response = b"".join((before, *fields, after))
            # A client may not read for long, and the transport counts only what it was given.
            fields.clear()
            await call.write(stream_prefix(len(response)), response)

        rest = RangeRequest(
            key=request.key,
            range_end=request.range_end or request.key + b"\0",
            revision=request.revision,
            keys_only=request.keys_only,
            count_only=True,
        )
        read = RangeRead(view, rest)
        async with self._readers:
            await self._finish(read)
        count, rest.count_only = read.count, False
        has_more = not request.count_only and 0 < request.limit < count
        left = 0 if request.count_only else request.limit if has_more else count
        wanted = FIRST_PIECE
        while left:
            if fields:
                wanted = _adjusted(wanted, sum(map(len, fields)), target_bytes)
                await write()
            rest.limit = min(wanted, left)
            # ``wanted`` is estimated from earlier pairs.  The next may be far larger, so limit the bytes.
            read = RangeRead(view, rest, 2 * target_bytes, left)
            async with self._readers:
                await self._gate.answer_line.wait(call)
                self._answers.add(self._piece_bytes)
                try:
                    await self._finish(read)
                finally:
                    self._answers.add(-self._piece_bytes)
            assert read.stored.versions, "the range has fewer keys than were counted"
            left -= len(read.stored.versions)
            fields, rest.key = read.fields, read.last_key + b"\0"
        # Only the last piece has a header, ``more`` and ``count``.
        await write(self._gate.encoded_header(view.revision), encode_ending(has_more, count))

    async def _finish(self, read: RangeRead) -> None:
        scheduler = this_scheduler()
        await scheduler.pause()
        for prefetch in read.steps():
            if prefetch:
                async with self._prefetching:
                    await asyncio.to_thread(prefetch)
            await scheduler.pause()


def _check(request: RangeRequest) -> None:
    check_range(request)
    # Only ascending order by key is supported.  Without an order, etcd ignores the sort target here.
    is_by_key = request.sort_target == RangeRequest.KEY and request.sort_order == RangeRequest.ASCEND
    if request.sort_order != RangeRequest.NONE and not is_by_key:
        raise RpcError(StatusCode.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if has_filter(request):
        raise RpcError(StatusCode.UNIMPLEMENTED, "RangeStream does not support revision filters")


def _adjusted(pairs: int, size_bytes: int, target_bytes: int) -> int:
    """Return how many pairs the next piece should have."""
    if size_bytes < target_bytes // 2:
        return pairs * 2
    if size_bytes > target_bytes * 2:
        return max(pairs // 2, 1)
    return pairs
