"""Streams messages from disk, at the client's pace, if they are too large for the memory budget.

A message is a list of parts: encoded bytes, or references to stored key-value pairs or events.  The parts are
measured first, because gRPC sends a message's length before its content.  Then they are read and sent in
small pieces.  ``Records`` pins the stored data meanwhile, so that a compaction can't remove it.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import aclosing, asynccontextmanager, closing
from typing import Final

from kvnode.api.answer_queue import SMALL_BYTES
from kvnode.api.errors import after_write
from kvnode.api.gate import Gate
from kvnode.api.port import RpcError, StreamCall, UnaryCall, sender_in_parts
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import Steps
from kvnode.mvcc.errors import CompactedError
from kvnode.mvcc.event_list import EventList
from kvnode.mvcc.store import Store
from kvnode.mvcc.stored import Records, StoredEvents, StoredPairs
from kvnode.pb.rpc_pb2 import WatchResponse
from kvnode.server.memory.client_budget import Account
from kvnode.server.memory.limit import MemoryBusyError
from kvnode.server.unexpected import refusal_for
from kvnode.status import StatusCode
from kvnode.storage.errors import StorageClosedError

__all__ = ["FRAGMENT", "FromDisk", "Part", "QueuedEvents", "counted", "measured"]

Part = bytes | StoredPairs | StoredEvents

#: Field 7 of a WatchResponse: more parts of this revision follow.
FRAGMENT: Final = WatchResponse(fragment=True).SerializeToString()
#: A client that doesn't read makes the member hold one or two pieces of this size, plus a record.
PIECE_BYTES: Final = 64 * 1024
#: Pairs are read in pieces of this size while the budget has room, which takes fewer turns of the event loop.
LARGE_PIECE_BYTES: Final = 512 * 1024
#: The timeout for a client to read the next piece.  The message's records are pinned while it is being sent,
#: so a stalled client would keep compactions from freeing disk space.
STALLED_S = 600
#: The limit of gRPC's four-byte length prefix.
MAX_MESSAGE_BYTES: Final = 2**32 - 1
#: Some transports can't send a watch response in parts.  It then takes this many times its size in memory,
#: mostly for the conversion to JSON.
WHOLE_COPIES: Final = 8
#: Such a response waits while other answers use the memory, and polls for room at this interval.
ROOM_POLL_S: Final = 0.05
#: How long the records of queued events stay pinned.  After that, a compaction may free their disk space.
QUEUED_S = 60


class QueuedEvents:
    """Watch events that wait in a stream's queue, and are read from disk when their turn comes.

    For ``QUEUED_S``, their records stay readable even if they are compacted.
    """

    def __init__(self, store: Store, versions: EventList, fragment_bytes: int) -> None:
        self.versions = versions
        #: The largest size of a fragment; 0 if the watch doesn't allow fragments.
        self.fragment_bytes = fragment_bytes
        self._records: Records | None = Records(store)
        self._timer = asyncio.get_running_loop().call_later(QUEUED_S, self.close)

    def take_records(self, store: Store) -> Records:
        """Return the pinned records.  If they have expired or the engine was replaced, pin them again."""
        records = None
        if self._records is not None and self._records.engine is store.engine:
            records, self._records = self._records, None
        self.close()
        return records or Records(store)

    def close(self) -> None:
        self._timer.cancel()
        if self._records is not None:
            self._records.close()
            self._records = None


class FromDisk:
    """Sends one service's messages from disk."""

    def __init__(self, gate: Gate) -> None:
        self._member = gate.member
        self._answer_queue = gate.answer_queue
        #: Only one message prefetches at a time, so that an fsync of the Raft log waits behind only a few
        #: reads.
        self._prefetch_lock = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()

    def records(self) -> Records:
        """Pin the current records, so that they stay readable even if they are compacted."""
        return Records(self._member.applier.store)

    def reply(
        self, call: UnaryCall, parts: Steps[list[Part]], records: Records, held_bytes: int, revision: int = 0
    ) -> None:
        """Answer a call in the background, and close ``records`` afterwards.

        Args:
            call: Is always answered.
            parts: Returns the measured parts of the answer.  The first one is bytes, with the header.
            records: Where the stored parts are.
            held_bytes: The memory to charge to the budget until the answer is sent.
            revision: The revision of the write that this answers, or 0 for a read.
        """

        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            records.close()
            self._member.memory.answers.add(-held_bytes)

        self._member.memory.answers.add(held_bytes)
        task = asyncio.create_task(self._reply(call, parts, records, revision))
        self._tasks.add(task)
        task.add_done_callback(ended)
        call.on_cancel(task.cancel)

    async def _reply(
        self, call: UnaryCall, steps: Steps[list[Part]], records: Records, revision: int
    ) -> None:
        try:
            async with _stall_timeout() as timer:
                head, *parts = await this_scheduler().run(steps, Priority.CLIENT)
                assert isinstance(head, bytes)
                if len(head) + sum(map(len, parts)) > SMALL_BYTES:
                    await self._answer_queue.wait(call)
                async with aclosing(self._pieces(parts, records, timer, PIECE_BYTES)) as pieces:
                    if not await self._send_in_parts(call, head, parts, pieces):
                        call.reply(
                            head, await self._read_whole(parts, pieces, 1, "ask for fewer keys at a time")
                        )
        except asyncio.CancelledError:
            # Don't re-raise.  The task would store the exception, whose traceback would keep the pieces in
            # memory until the cycle collector runs.
            return
        except Exception as error:
            refusal = after_write(refusal_for(error, "a large answer"), revision)
            call.fail(refusal.code, refusal.message)

    async def write_events(self, call: StreamCall, head: bytes, queued: QueuedEvents) -> None:
        """Send events as one response, or as fragments if their watch allows that.

        Raises:
            KvError: The stream must end, perhaps in the middle of a message.
        """
        events = StoredEvents(queued.versions)
        fragment_bytes = queued.fragment_bytes
        with closing(queued.take_records(self._member.applier.store)) as records:
            async with (
                _stall_timeout() as timer,
                aclosing(self._pieces([events], records, timer, fragment_bytes or PIECE_BYTES)) as pieces,
            ):
                if fragment_bytes:
                    await _write_fragments(call, head, pieces)
                    return
                await this_scheduler().run(measured([events], records), Priority.CLIENT)
                if not await self._send_in_parts(call, head, [events], pieces):
                    whole = await self._read_whole(
                        [events], pieces, WHOLE_COPIES, "watch with fragment=true", may_wait=True
                    )
                    await call.write(head, await asyncio.to_thread(b"".join, whole))

    async def _send_in_parts(
        self, call: UnaryCall | StreamCall, head: bytes, parts: list[Part], pieces: AsyncIterator[bytes]
    ) -> bool:
        """Return False if the transport takes only whole messages."""
        size_bytes = len(head) + sum(map(len, parts))
        if size_bytes > MAX_MESSAGE_BYTES:
            raise RpcError(StatusCode.RESOURCE_EXHAUSTED, "etcdserver: response is too large")
        send = sender_in_parts(call)
        if send is not None:
            await send(head, size_bytes, pieces)
        return send is not None

    async def _read_whole(
        self,
        parts: list[Part],
        pieces: AsyncIterator[bytes],
        copies: int,
        advice: str,
        *,
        may_wait: bool = False,
    ) -> list[bytes]:
        """Read all pieces if the budget has room.  The transport charges them from then on."""
        answers = self._member.memory.answers
        size_bytes = copies * sum(map(len, parts))
        if not answers.try_take(size_bytes):
            if not may_wait:
                raise answers.shortage(size_bytes, advice)
            await _take_when_free(answers, size_bytes, advice)
        try:
            return [piece async for piece in pieces]
        finally:
            answers.add(-size_bytes)

    async def _pieces(
        self, parts: list[Part], records: Records, timer: asyncio.Timeout, limit_bytes: int
    ) -> AsyncGenerator[bytes, None]:
        """Yield the parts' bytes in pieces.  Only a single read makes a piece exceed ``limit_bytes``.

        Close the generator, or its memory stays charged until the cycle collector runs.
        """
        fields: list[bytes] = []
        size_bytes = 0
        scheduler = this_scheduler()
        for field in self._fields(parts, records):
            if not isinstance(field, bytes):
                async with self._prefetch_lock:
                    await asyncio.to_thread(field)
                continue
            if fields and size_bytes + len(field) > limit_bytes:
                timer.reschedule(asyncio.get_running_loop().time() + STALLED_S)
                self._member.state.note_large_response()
                # Until the client reads on, the next read and the last piece stay in memory.
                self._member.memory.answers.add(2 * len(field))
                try:
                    yield _join_and_clear(fields)
                finally:
                    self._member.memory.answers.add(-2 * len(field))
                size_bytes = 0
            fields.append(field)
            size_bytes += len(field)
            await scheduler.pause()
        yield _join_and_clear(fields)

    def _fields(self, parts: list[Part], records: Records) -> Iterator[bytes | Callable[[], object]]:
        """Yield the parts' bytes, and between them prefetch functions to run in a thread."""
        memory = self._member.memory
        for part in parts:
            if isinstance(part, StoredPairs):
                yield from part.read(records, lambda: PIECE_BYTES if memory.is_tight else LARGE_PIECE_BYTES)
            else:
                yield from (part,) if isinstance(part, bytes) else part.read(records)


def measured(parts: list[Part], records: Records) -> Steps[list[Part]]:
    """Find the sizes of the stored parts, and return all parts."""
    for part in parts:
        if not isinstance(part, bytes):
            yield from part.measure(records)
    return parts


def counted(steps: Steps[list[Part]], count: Callable[[int], None]) -> Steps[list[Part]]:
    """Pass the size of an answer to ``count`` once it is known."""
    parts = yield from steps
    count(sum(map(len, parts)))
    return parts


@asynccontextmanager
async def _stall_timeout() -> AsyncIterator[asyncio.Timeout]:
    """Turn the reasons why a message can't be finished into errors for its client."""
    try:
        async with asyncio.timeout(STALLED_S) as timer:
            yield timer
    except TimeoutError:
        text = f"the member ended a large message, because the client stopped reading it for {STALLED_S} s"
        raise RpcError(StatusCode.UNAVAILABLE, text) from None
    except (CompactedError, StorageClosedError):
        text = "the data of a large message were compacted or replaced before the client read them"
        raise RpcError(StatusCode.UNAVAILABLE, text) from None


async def _take_when_free(account: Account, size_bytes: int, advice: str) -> None:
    """Wait for memory that others hold, or raise ``MemoryBudgetError`` if waiting can't help."""
    account.waiters += 1  # so that the transport closes stalled connections
    try:
        while isinstance(shortage := account.shortage(size_bytes, advice), MemoryBusyError):
            await asyncio.sleep(ROOM_POLL_S)
            if account.fits(size_bytes):
                account.add(size_bytes)
                return
        raise shortage
    finally:
        account.waiters -= 1


async def _write_fragments(call: StreamCall, head: bytes, pieces: AsyncIterator[bytes]) -> None:
    last = await anext(pieces)
    async for piece in pieces:
        await call.write(head + FRAGMENT, last)
        last = piece
    await call.write(head, last)


def _join_and_clear(fields: list[bytes]) -> bytes:
    piece = b"".join(fields)
    fields.clear()
    return piece
