"""The Watch service: many watches on one stream, whose responses must stay in order.

Everything that a stream sends goes through one queue: "created" comes before the events of its watch, and a
progress report after the events that it covers (etcd issue 15220).  The queue is limited.  When it is full,
the hub keeps the refused events and offers them again.  So a client that does not read costs a fixed amount
of memory and delays nobody else.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING

from kvnode.api.catch_up import CatchUp
from kvnode.api.gate import Gate
from kvnode.api.port import REQUEST_OVERHEAD_BYTES, Method, StreamCall, StreamMethod
from kvnode.api.streams import Streams, parse
from kvnode.auth.errors import AuthError
from kvnode.mvcc.errors import CompactedError, WatchIdInUseError
from kvnode.mvcc.watch import Watcher, WatchSpec
from kvnode.pb.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from kvnode.server.unexpected import unexpected
from kvnode.status import KvError, StatusCode
from kvnode.turn import SHORT_TURN_S, Turn

if TYPE_CHECKING:
    from kvnode.mvcc.events import EventBatch

__all__ = ["WatchService"]

_METHOD = "/etcdserverpb.Watch/Watch"

#: Limits of one stream's queue: responses (etcd's number) and their bytes.
QUEUE_RESPONSES = 128
QUEUE_BYTES = 8 * 2**20
#: Limit of all queues together.  Above it, a stream must empty its queue before it takes more events.
ALL_QUEUES_BYTES = 64 * 2**20

#: How long a stream that ends with an error waits for a client that does not read.
LAST_WRITE_S = 1.0

#: Watch ID of rejected creations, and of progress that all watches of a stream have made.
NO_WATCH = -1

#: If a client asks for progress while a watch is behind, try again after this time.
PROGRESS_RETRY_S = 0.02

#: Random part of the interval between progress reports, so that streams don't report all at once.
PROGRESS_JITTER = 0.1


class WatchService:
    """etcdserverpb.Watch."""

    def __init__(self, gate: Gate, streams: Streams, *, chance: Callable[[], float] = random.random) -> None:
        self._gate = gate
        self._streams = streams
        self.catch_up = CatchUp(gate.member)
        self._chance = chance
        self._queued = _Queued()
        #: All streams together report or end their watches for only a few milliseconds in each turn.
        self._turn = Turn(SHORT_TURN_S)

    def methods(self) -> Sequence[Method]:
        return (StreamMethod(_METHOD, self._streams.guarded(self.watch), "bidi_stream"),)

    async def watch(self, call: StreamCall) -> None:
        """Serve one stream until the client cancels it."""
        stream = _WatchStream(
            self._gate, call, self.catch_up, self._queued, self._turn, self._chance, self._streams.ending()
        )
        self.catch_up.stream_opened()
        writer = asyncio.get_running_loop().create_task(stream.write_queued())
        try:
            try:
                await stream.read_requests()
                # A client without further requests still wants its events.
                await writer
                return
            except KvError as error:
                refusal = error  # don't await here: compiled coroutines share the current exception
            # Send earlier responses before the error, if the client reads them.
            stream.close()
            await asyncio.wait({writer}, timeout=LAST_WRITE_S)
            raise refusal
        finally:
            stream.close()
            self.catch_up.stream_closed()
            writer.cancel()
            stream.drop_queued()


class _Watch:
    """One watch, as its stream knows it."""

    __slots__ = ("allows_fragments", "had_events", "id", "id_field", "wants_progress")

    def __init__(self, watch_id: int, request: WatchCreateRequest) -> None:
        self.id = watch_id
        #: Encoded once: every response of the watch begins with it.
        self.id_field = WatchResponse(watch_id=watch_id).SerializeToString()
        self.allows_fragments = request.fragment
        self.wants_progress = request.progress_notify
        #: Whether there were events since the last progress report.
        self.had_events = False


class _Queued:
    """Size of the queues of all streams together."""

    __slots__ = ("size_bytes",)

    def __init__(self) -> None:
        self.size_bytes = 0


class _WatchStream:
    """One stream with its watches and its queue; the watch hub delivers the events of all of them here."""

    def __init__(
        self,
        gate: Gate,
        call: StreamCall,
        catch_up: CatchUp,
        all_queued: _Queued,
        turn: Turn,
        chance: Callable[[], float],
        end: Callable[[KvError], None],
    ) -> None:
        self._end = end
        self._gate = gate
        self._all_queued = all_queued
        self._turn = turn
        self._member = gate.member
        self._call = call
        self._catch_up = catch_up
        self._chance = chance
        self._loop = asyncio.get_running_loop()
        self._watchers: dict[int, Watcher] = {}
        self._watches: dict[Watcher, _Watch] = {}
        self._next_id = 0
        #: Each response is a pair of arguments for ``StreamCall.write``.
        self._queue: deque[tuple[bytes, bytes]] = deque()
        self._queued_bytes = 0
        #: True while a response is being written, which no other may overtake.
        self._is_writing = False
        self._refused_some = False
        self._is_closed = False
        self._has_queued = asyncio.Event()
        self._has_room = asyncio.Event()
        self._has_room.set()
        self._fragment_bytes = self._member.config.max_request_bytes + REQUEST_OVERHEAD_BYTES
        self._progress_timer: asyncio.TimerHandle | None = None
        #: Set while a client waits for the progress that it has asked for.
        self._progress_retry: asyncio.TimerHandle | None = None

    # Called by the watch hub.

    def deliver(self, watcher: Watcher, revision: int, batch: EventBatch) -> bool:
        """Queue events, or return False if the queue is full or the stream has ended."""
        queue = self._queue
        if (
            self._is_closed
            or len(queue) >= QUEUE_RESPONSES
            or self._queued_bytes >= QUEUE_BYTES
            or ((queue or self._is_writing) and self._all_queued.size_bytes >= ALL_QUEUES_BYTES)
        ):
            self._refused_some = True
            return False
        try:
            watch = self._watches[watcher]
            watch.had_events = True
            head = self._gate.encoded_header(revision) + watch.id_field
            if not watch.allows_fragments or batch.size_bytes <= self._fragment_bytes or len(batch) == 1:
                self._send(head, batch.encoded)
                return True
            parts = [part.encoded for part in batch.fragments(self._fragment_bytes)]
            for part in parts[:-1]:
                self._send(head + _FRAGMENT, part)
            self._send(head, parts[-1])
        except Exception as error:
            # The hub must go on serving other watchers.
            self._end(unexpected(error, _METHOD))
        return True

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """Tell the client that this watch is over, because its next events were compacted."""
        watch = self._watches.pop(watcher, None)
        if watch is None:
            return
        del self._watchers[watch.id]
        response = WatchResponse(watch_id=watch.id, canceled=True, compact_revision=compact_revision)
        # Without a revision, as in etcd: the client has not seen everything up to any revision.
        self._gate.fill(response.header, has_revision=False)
        self._send(response.SerializeToString())

    # Reading requests and writing responses.

    async def read_requests(self) -> None:
        """Process requests in the order in which they arrive."""
        async for payload in self._call:
            # The queue never refuses responses to requests, so requests must wait until there is room.
            await self._has_room.wait()
            request = parse(WatchRequest, payload)
            kind = request.WhichOneof("request_union")
            if kind == "create_request":
                self._create(request.create_request)
            elif kind == "cancel_request":
                self._cancel(request.cancel_request.watch_id)
            elif kind == "progress_request":
                self._report_progress()

    async def write_queued(self) -> None:
        """Send what is queued, until the stream ends."""
        try:
            await self._write_queued()
        except Exception as error:
            self._end(unexpected(error, _METHOD))

    async def _write_queued(self) -> None:
        while self._queue or not self._is_closed:
            await self._has_queued.wait()
            self._has_queued.clear()
            while self._queue:
                payload, shared = self._queue.popleft()
                size_bytes = len(payload) + len(shared)
                self._queued_bytes -= size_bytes
                self._all_queued.size_bytes -= size_bytes
                self._is_writing = True
                await self._call.write(payload, shared)
                self._is_writing = False
                if len(self._queue) <= QUEUE_RESPONSES // 2 and self._queued_bytes <= QUEUE_BYTES // 2:
                    self._has_room.set()
                    if self._refused_some:
                        self._refused_some = False
                        self._catch_up.kick()

    def close(self) -> None:
        """End all watches; the writer ends once the queue is empty."""
        self._is_closed = True
        self._has_queued.set()
        watches, self._watches, self._watchers = self._watches, {}, {}
        self._in_turns(iter(watches), self._member.hub.cancel)
        for timer in (self._progress_timer, self._progress_retry):
            if timer is not None:
                timer.cancel()

    def drop_queued(self) -> None:
        self._queue.clear()
        self._all_queued.size_bytes -= self._queued_bytes
        self._queued_bytes = 0

    # Requests.

    def _create(self, request: WatchCreateRequest) -> None:
        spec = WatchSpec(
            request.key,
            request.range_end,
            request.start_revision,
            prev_kv=request.prev_kv,
            no_put=WatchCreateRequest.NOPUT in request.filters,
            no_delete=WatchCreateRequest.NODELETE in request.filters,
        )
        try:
            if request.start_revision >= 0:
                self._check_permission(request)
            if request.watch_id and request.watch_id in self._watchers:
                raise WatchIdInUseError
            watcher = self._member.hub.create(spec, self)
        except AuthError as error:
            # Clients parse these errors in the form in which Go prints a status.
            reason = f"rpc error: code = {_GO_NAMES[error.code]} desc = {error.message}"
            self._respond(WatchResponse(watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=reason))
            return
        except KvError as error:
            # etcd omits the usual prefix here, except for this one error.
            reason = error.message if isinstance(error, CompactedError) else str(error.args[0])
            self._respond(WatchResponse(watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=reason))
            return
        watch = _Watch(request.watch_id or self._free_id(), request)
        self._watchers[watch.id] = watcher
        self._watches[watcher] = watch
        self._respond(WatchResponse(watch_id=watch.id, created=True))
        if not watcher.is_synced:
            self._catch_up.kick()
        if watch.wants_progress and self._progress_timer is None:
            self._start_progress_timer()

    def _check_permission(self, request: WatchCreateRequest) -> None:
        """Raise unless the caller may read the range that the request names.

        As in etcd, this is checked only now: the watch goes on even if its user loses the permission.
        """
        caller = self._gate.caller(self._call)
        if caller is not None:
            key = request.key or _SMALLEST_KEY
            self._member.applier.auth.check_read(caller, key, request.range_end)

    def _cancel(self, watch_id: int) -> None:
        watcher = self._watchers.pop(watch_id, None)
        if watcher is None:
            return
        del self._watches[watcher]
        self._member.hub.cancel(watcher)
        self._respond(WatchResponse(watch_id=watch_id, canceled=True))

    def _report_progress(self) -> None:
        """Report the revision that all watches have reached, now or as soon as none of them is behind."""
        if self._progress_retry is not None:
            return
        revision = self._member.hub.progress(self._watches)
        if revision is None:
            self._progress_retry = self._loop.call_later(PROGRESS_RETRY_S, self._report_later)
        else:
            response = WatchResponse(watch_id=NO_WATCH)
            response.header.revision = revision
            self._respond(response)

    def _report_later(self) -> None:
        self._progress_retry = None
        self._report_progress()

    def _free_id(self) -> int:
        while self._next_id in self._watchers:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    # Regular progress reports.

    def _start_progress_timer(self) -> None:
        interval_s = self._member.config.watch_progress_notify_interval_s
        delay_s = interval_s * (1 + PROGRESS_JITTER * self._chance())
        self._progress_timer = self._loop.call_later(delay_s, self._notify_progress)

    def _notify_progress(self) -> None:
        self._start_progress_timer()  # even if this report can't be sent
        if len(self._queue) < QUEUE_RESPONSES:  # else the client has not even read what it was sent before
            self._in_turns(iter(list(self._watches)), self._report_if_quiet)

    def _report_if_quiet(self, watcher: Watcher) -> None:
        watch = self._watches.get(watcher)
        if watch is None or not watch.wants_progress:
            return
        if watch.had_events:
            watch.had_events = False
            return
        revision = self._member.hub.progress((watcher,))
        if revision is not None:
            response = WatchResponse(watch_id=watch.id)
            response.header.revision = revision
            self._respond(response)

    def _in_turns(self, watchers: Iterator[Watcher], handle: Callable[[Watcher], None]) -> None:
        """Call ``handle`` for each watcher, in several turns of the event loop if there are thousands."""
        for watcher in watchers:
            handle(watcher)
            if self._turn.is_over():
                self._turn.postpone(partial(self._in_turns, watchers, handle))
                return

    # The queue.

    def _respond(self, response: WatchResponse) -> None:
        self._gate.fill(response.header)
        self._send(response.SerializeToString())

    def _send(self, payload: bytes, shared: bytes = b"") -> None:
        """Send a response; ``shared`` is its end, which watches on other streams may send too."""
        if not self._queue and not self._is_writing and self._call.try_write(payload, shared):
            return
        size_bytes = len(payload) + len(shared)
        self._queue.append((payload, shared))
        self._queued_bytes += size_bytes
        self._all_queued.size_bytes += size_bytes
        self._has_queued.set()
        if len(self._queue) >= QUEUE_RESPONSES:
            self._has_room.clear()


#: An empty key in a watch request means this one.
_SMALLEST_KEY = b"\0"

#: Codes of refused watches as Go spells them.
_GO_NAMES = {
    StatusCode.INVALID_ARGUMENT: "InvalidArgument",
    StatusCode.PERMISSION_DENIED: "PermissionDenied",
    StatusCode.UNAUTHENTICATED: "Unauthenticated",
}

#: Field 7: more parts of this revision follow.
_FRAGMENT = WatchResponse(fragment=True).SerializeToString()
