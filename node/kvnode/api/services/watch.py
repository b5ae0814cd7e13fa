"""The Watch service: many watches on one stream, whose responses must stay in order.

Everything that a stream sends goes through one queue: "created" comes before the events of its watch, and a
progress report after the events that it covers (etcd issue 15220).  The queue is limited.  When it is full,
the watch hub, which distributes the store's events, keeps the refused events and offers them again.  So a
client that does not read costs a fixed amount of memory and delays nobody else.

A watch ends when its user loses the permission, before the hub delivers any later change.

Before the member ends a stream, each watch that has asked for progress gets a last report.  Its client then
resumes elsewhere from the current revision, and not from that of its last event, which may be compacted.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from kvnode.api.auth.stream_permissions import StreamPermissions
from kvnode.api.from_disk import FRAGMENT, FromDisk, QueuedEvents
from kvnode.api.gate import Gate
from kvnode.api.load.cost import EVENT_US, READ_BYTES_PER_US, REQUEST_US
from kvnode.api.load.flow import USER
from kvnode.api.load.usage import EXTRA_WORK, OTHER
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import REQUEST_OVERHEAD_BYTES, StreamCall
from kvnode.api.streams import Streams, parse
from kvnode.api.watches.budget import STREAM_BYTES, WatchBudget, watch_bytes
from kvnode.api.watches.catch_up import CatchUp
from kvnode.auth.errors import AuthError, InvalidTokenError, LoginNeededError, UserEmptyError
from kvnode.base.beat import align_to_tick
from kvnode.base.prefixes import prefix_of
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import Steps
from kvnode.mvcc.errors import CompactedError, WatchIdInUseError
from kvnode.mvcc.held import HeldEvents
from kvnode.mvcc.watch import Watcher, WatchSpec
from kvnode.pb.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from kvnode.server.memory.limit import MemoryBusyError
from kvnode.server.unexpected import refusal_for, unexpected
from kvnode.status import KvError, StatusCode

if TYPE_CHECKING:
    from kvnode.mvcc.events import EventBatch

__all__ = ["WatchService"]

_METHOD = "/etcdserverpb.Watch/Watch"

#: Limits of one stream's queue: responses (etcd's number) and their bytes.  Each watch adds room for one more
#: response, because one change may concern them all.
QUEUE_RESPONSES = 128
QUEUE_BYTES = 8 * 2**20
#: While memory is tight, a batch with more bytes and events than this is sent from disk.  A client that
#: doesn't read would otherwise make the transport hold all of it.
TIGHT_BYTES = 128 * 1024
TIGHT_EVENTS = 4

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
        memory, hub = gate.member.memory, gate.member.hub
        hub.held = HeldEvents(memory.events)
        self._budget = WatchBudget(memory.watches)
        self._from_disk = FromDisk(gate)

    def rpcs(self) -> Sequence[Rpc]:
        fields = "create_request cancel_request key range_end start_revision watch_id"
        return (self._streams.rpc(_METHOD, self.watch, Policy(Access.BY_KEYS, Token.LOCAL, audit=fields)),)

    async def watch(self, call: StreamCall) -> None:
        """Serve one stream until the client cancels it."""
        flow = self._gate.flow(call)
        # While auth is on, an anonymous stream must not evict other clients' watches to get memory.
        is_authenticated = flow.client.startswith(USER) or not self._gate.member.applier.auth.is_enabled
        self._budget.take(flow, STREAM_BYTES, may_displace=is_authenticated)
        stream = _WatchStream(
            self._gate,
            call,
            self.catch_up,
            self._budget,
            self._from_disk,
            self._chance,
            self._streams.end_callback(),
        )
        self.catch_up.stream_opened()
        writer = asyncio.get_running_loop().create_task(stream.write_queued())
        refusal: KvError | None = None
        try:
            try:
                await stream.read_requests()
                # A client without further requests still wants its events.  If this task is cancelled, the
                # writer must go on.
                await asyncio.wait({writer})
                return
            except KvError as error:
                refusal = error  # don't await here: compiled coroutines share the current exception
            except asyncio.CancelledError:
                pass  # raised again below
            has_reported = not call.is_cancelled and await stream.report_last_progress()
            if refusal is not None or (has_reported and stream.has_unsent):
                # Send earlier responses before the error, if the client reads them.
                stream.close()
                await asyncio.wait({writer}, timeout=LAST_WRITE_S)
            raise refusal or asyncio.CancelledError()
        finally:
            stream.close()
            self.catch_up.stream_closed()
            writer.cancel()
            stream.drop_queued()
            self._budget.release(flow, STREAM_BYTES)


def _check_nothing(deleted: Container[str]) -> Iterator[None]:
    return iter(())


class _Watch:
    """One watch, as its stream knows it."""

    __slots__ = ("allows_fragments", "had_events", "id", "id_field", "prefix", "wants_progress")

    def __init__(self, watch_id: int, request: WatchCreateRequest) -> None:
        self.id = watch_id
        self.prefix = prefix_of(request.key)
        #: Encoded once: every response of the watch begins with it.
        self.id_field = WatchResponse(watch_id=watch_id).SerializeToString()
        self.allows_fragments = request.fragment
        self.wants_progress = request.progress_notify
        #: Whether there were events since the last progress report.
        self.had_events = False


class _Response:
    """A response in a stream's queue: ``payload``, and then ``shared`` or the events ``on_disk``."""

    __slots__ = ("on_disk", "payload", "shared", "size_bytes")

    def __init__(self, payload: bytes, shared: bytes, on_disk: QueuedEvents | None = None) -> None:
        self.payload = payload
        self.shared = shared
        self.on_disk = on_disk
        self.size_bytes = len(payload) + (len(shared) if on_disk is None else on_disk.versions.memory_bytes)

    @property
    def events(self) -> object:
        """The part that other streams may have in their queues too."""
        if self.on_disk is not None:
            return self.on_disk.versions
        return self.shared or self.payload


class _WatchStream:
    """One stream with its watches and its queue; the watch hub delivers the events of all of them here."""

    def __init__(
        self,
        gate: Gate,
        call: StreamCall,
        catch_up: CatchUp,
        budget: WatchBudget,
        from_disk: FromDisk,
        chance: Callable[[], float],
        end: Callable[[KvError], None],
    ) -> None:
        self._end_call = end
        self._gate = gate
        self._budget = budget
        self._from_disk = from_disk
        self._permissions = StreamPermissions(gate, call)
        self.flow = gate.flow(call)
        self._member = gate.member
        self._call = call
        self._catch_up = catch_up
        self._chance = chance
        self._loop = asyncio.get_running_loop()
        self._watchers: dict[int, Watcher] = {}
        self._watches: dict[Watcher, _Watch] = {}
        self._next_id = 0
        self._queue: deque[_Response] = deque()
        self._queued_bytes = 0
        #: True while a response is being written, which no other may overtake.
        self._is_writing = False
        self._has_refused_events = False
        self._is_closed = False
        self._has_queued = asyncio.Event()
        self._has_room = asyncio.Event()
        self._has_room.set()
        self._fragment_bytes = self._member.config.max_request_bytes + REQUEST_OVERHEAD_BYTES
        self._progress_timer: asyncio.TimerHandle | None = None
        #: Set while a client waits for the progress that it has asked for.
        self._progress_retry: asyncio.TimerHandle | None = None
        self._listener: Callable[[Container[str]], Iterator[None]] = self._check_permissions
        self._member.state.auth_changes.listeners.add(self._listener)
        budget.add_stream(self.flow, self, self._shed)

    # Called by the watch hub.

    def deliver(self, watcher: Watcher, revision: int, batch: EventBatch) -> bool:
        """Queue events, or return False if the queue is full or the stream has ended."""
        queue = self._queue
        if (
            self._is_closed
            or (queue and (len(queue) >= self._queue_limit() or self._queued_bytes >= QUEUE_BYTES))
            or ((queue or self._is_writing) and self._member.memory.events.room_bytes <= 0)
        ):
            self._has_refused_events = True
            return False
        count = len(batch)
        if not count:
            return True
        try:
            watch = self._watches[watcher]
            watch.had_events = True
            size_bytes = batch.size_bytes
            cost_us = EVENT_US + size_bytes // READ_BYTES_PER_US
            self._gate.meter.count_events(
                self.flow.client, watch.prefix, watcher.key, count, cost_us, size_bytes
            )
            head = self._gate.encoded_header(revision) + watch.id_field
            if count > TIGHT_EVENTS and size_bytes > TIGHT_BYTES and self._member.memory.is_tight:
                batch = batch.left_on_disk()
            if batch.versions is not None:
                fragment_bytes = self._fragment_bytes if watch.allows_fragments else 0
                on_disk = QueuedEvents(self._member.applier.store, batch.versions, fragment_bytes)
                self._enqueue(_Response(head, b"", on_disk))
                return True
            if not watch.allows_fragments or size_bytes <= self._fragment_bytes or count == 1:
                self._send(head, batch.encoded)
                return True
            parts = [part.encoded for part in batch.fragments(self._fragment_bytes)]
            for part in parts[:-1]:
                self._send(head + FRAGMENT, part)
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
        self._release(watcher, watch)
        response = WatchResponse(watch_id=watch.id, canceled=True, compact_revision=compact_revision)
        # Without a revision, as in etcd: the client has not seen everything up to any revision.
        self._gate.fill(response.header, has_revision=False)
        self._send(response.SerializeToString())

    def charge(self, watcher: Watcher, cost_us: int) -> None:
        """Charge the client for the CPU time spent reading history for a watcher."""
        self._gate.meter.count(self.flow.client, watcher.key, EXTRA_WORK, cost_us)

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
            await self._gate.charged(self._write_queued(), self.flow.client)
        except Exception as error:
            self._end(refusal_for(error, _METHOD))

    async def _write_queued(self) -> None:
        while self._queue or not self._is_closed:
            await self._has_queued.wait()
            self._has_queued.clear()
            while self._queue:
                self._is_writing = True
                await self._write_next()
                self._is_writing = False
                if len(self._queue) <= self._queue_limit() // 2 and self._queued_bytes <= QUEUE_BYTES // 2:
                    self._has_room.set()
                    if self._has_refused_events:
                        self._has_refused_events = False
                        self._catch_up.kick()

    async def _write_next(self) -> None:
        response = self._queue.popleft()
        self._queued_bytes -= response.size_bytes
        held = self._member.hub.held
        if response.on_disk is None:
            held.release(response.events)  # the transport charges it from now on
            await self._call.write(response.payload, response.shared)
            return
        try:
            await self._from_disk.write_events(self._call, response.payload, response.on_disk)
        finally:
            held.release(response.events)

    @property
    def has_unsent(self) -> bool:
        return bool(self._queue) or self._is_writing

    def _end(self, error: KvError) -> None:
        # The call ends a few turns later.  Events may be missing, so neither events nor progress may follow.
        self._is_closed = True
        self._end_call(error)

    def close(self) -> None:
        """End all watches; the writer ends once the queue is empty."""
        self._is_closed = True
        self._budget.remove_stream(self.flow, self)
        self._has_queued.set()
        watches, self._watches, self._watchers = self._watches, {}, {}
        this_scheduler().start(self._end_all(watches), Priority.CLIENT)
        self._member.state.auth_changes.listeners.discard(self._listener)
        self._listener = _check_nothing  # a cycle would keep the stream in memory
        for timer in (self._progress_timer, self._progress_retry):
            if timer is not None:
                timer.cancel()

    def drop_queued(self) -> None:
        while self._queue:
            response = self._queue.pop()
            self._member.hub.held.release(response.events)
            if response.on_disk is not None:
                response.on_disk.close()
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
            reads_disk=True,
            client=self.flow.client,
        )
        try:
            # A negative revision is refused below, as compacted, whatever the permissions.
            if request.start_revision >= 0:
                self._permissions.admit(request.key or _SMALLEST_KEY, request.range_end)
            if request.watch_id and request.watch_id in self._watchers:
                raise WatchIdInUseError
            watcher = self._new_watcher(spec)
        except MemoryBusyError:
            self._gate.meter.count_refusal(self.flow.client, request.key)
            # Fail the whole stream: clients reopen a failed stream, but don't retry a cancelled watch.
            raise
        except AuthError as error:
            reason = _go_status_text(error)
            self._respond(WatchResponse(watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=reason))
            return
        except KvError as error:
            if error.code is StatusCode.RESOURCE_EXHAUSTED:
                self._gate.meter.count_refusal(self.flow.client, request.key)
            # etcd omits the usual prefix here, except for this one error.
            reason = error.message if isinstance(error, CompactedError) else str(error.args[0])
            self._respond(WatchResponse(watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=reason))
            return
        watch = _Watch(request.watch_id or self._free_id(), request)
        self._watchers[watch.id] = watcher
        self._watches[watcher] = watch
        self._gate.meter.count(self.flow.client, request.key, OTHER, REQUEST_US)
        self._gate.meter.count_watches(self.flow.client, watch.prefix, 1)
        self._respond(WatchResponse(watch_id=watch.id, created=True))
        if not watcher.is_synced:
            self._catch_up.kick()
        if watch.wants_progress and self._progress_timer is None:
            self._start_progress_timer()

    def _new_watcher(self, spec: WatchSpec) -> Watcher:
        self._budget.take(self.flow, watch_bytes(spec))
        try:
            return self._member.hub.create(spec, self)
        except KvError:
            self._budget.release(self.flow, watch_bytes(spec))
            raise

    def _check_permissions(self, deleted: Container[str]) -> Iterator[None]:
        """End the watches whose keys the user may no longer read."""
        for watch_id, watcher in list(self._watchers.items()):
            refusal = self._permissions.refusal(watcher.key, watcher.range_end, deleted)
            if isinstance(refusal, (UserEmptyError, InvalidTokenError)):  # it began while auth was off
                refusal = LoginNeededError()
            if isinstance(refusal, LoginNeededError):
                self._end(refusal)
                return
            if refusal is not None and self._watchers.get(watch_id) is watcher:
                self._cancel(watch_id, _go_status_text(refusal))
            yield None

    def _cancel(self, watch_id: int, reason: str = "") -> None:
        watcher = self._watchers.pop(watch_id, None)
        if watcher is None:
            return
        self._end_watcher(watcher, self._watches.pop(watcher))
        self._respond(WatchResponse(watch_id=watch_id, canceled=True, cancel_reason=reason))

    def _shed(self, error: KvError) -> int:
        """Free memory for another client: end the newest watch, or else the stream.  Return the bytes."""
        if not self._watchers:
            self._budget.remove_stream(self.flow, self)
            self._end(error)
            return STREAM_BYTES
        watch_id = next(reversed(self._watchers))
        watcher = self._watchers[watch_id]
        self._gate.meter.count_refusal(self.flow.client, self._watches[watcher].prefix)
        self._cancel(watch_id, str(error.args[0]))
        return watch_bytes(watcher.spec)

    def _end_all(self, watches: dict[Watcher, _Watch]) -> Steps[None]:
        for watcher, watch in watches.items():
            self._end_watcher(watcher, watch)
            yield None

    def _end_watcher(self, watcher: Watcher, watch: _Watch) -> None:
        self._member.hub.cancel(watcher)
        self._release(watcher, watch)

    def _release(self, watcher: Watcher, watch: _Watch) -> None:
        self._budget.release(self.flow, watch_bytes(watcher.spec))
        self._gate.meter.count_watches(self.flow.client, watch.prefix, -1)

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
        self._progress_timer = self._loop.call_later(align_to_tick(delay_s), self._notify_progress)

    def _notify_progress(self) -> None:
        self._start_progress_timer()  # even if this report can't be sent
        if len(self._queue) < QUEUE_RESPONSES:  # else the client has not even read what it was sent before
            this_scheduler().start(
                _for_each_in_steps(list(self._watches), self._report_if_quiet), Priority.CLIENT
            )

    def _report_if_quiet(self, watcher: Watcher) -> None:
        watch = self._watches.get(watcher)
        if watch is None or not watch.wants_progress:
            return
        if watch.had_events:
            watch.had_events = False
            return
        self._report_to(watcher, watch)

    def _report_to(self, watcher: Watcher, watch: _Watch) -> None:
        revision = self._member.hub.progress((watcher,))
        if revision is not None:
            response = WatchResponse(watch_id=watch.id)
            response.header.revision = revision
            self._respond(response)

    async def report_last_progress(self) -> bool:
        """Report to the watches that want it, unless they are behind.  Return whether any wants it."""
        wanting = [watcher for watcher, watch in self._watches.items() if watch.wants_progress]
        turn = this_scheduler().turn
        deadline_s = self._loop.time() + LAST_WRITE_S
        for watcher in wanting:
            if turn.is_over():
                await turn.next()
            # The hub tells no progress in the middle of delivering a revision.
            while self._member.hub.progress(()) is None and self._loop.time() < deadline_s:
                await asyncio.sleep(PROGRESS_RETRY_S)
            if self._is_closed:
                return False
            if (watch := self._watches.get(watcher)) is not None:
                self._report_to(watcher, watch)
        return bool(wanting)

    # The queue.

    def _respond(self, response: WatchResponse) -> None:
        self._gate.fill(response.header)
        self._send(response.SerializeToString())

    def _send(self, payload: bytes, shared: bytes = b"") -> None:
        """Send a response; ``shared`` is its suffix, which watches on other streams may send too."""
        if not self._queue and not self._is_writing and self._call.try_write(payload, shared):
            return
        self._enqueue(_Response(payload, shared))

    def _enqueue(self, response: _Response) -> None:
        self._queue.append(response)
        self._queued_bytes += response.size_bytes
        self._member.hub.held.hold(response.events, response.size_bytes)
        self._has_queued.set()
        if len(self._queue) >= self._queue_limit():
            self._has_room.clear()

    def _queue_limit(self) -> int:
        return QUEUE_RESPONSES + len(self._watches)


def _go_status_text(error: AuthError) -> str:
    """Format an error as Go prints a gRPC status, because clients parse that form."""
    return f"rpc error: code = {_GO_NAMES[error.code]} desc = {error.message}"


#: An empty key in a watch request means this key.
_SMALLEST_KEY = b"\0"

#: Codes of refused watches as Go spells them.
_GO_NAMES = {
    StatusCode.INVALID_ARGUMENT: "InvalidArgument",
    StatusCode.PERMISSION_DENIED: "PermissionDenied",
    StatusCode.UNAUTHENTICATED: "Unauthenticated",
}


def _for_each_in_steps(watchers: Iterable[Watcher], handle: Callable[[Watcher], None]) -> Steps[None]:
    """Call ``handle`` for each watcher.  A stream may have 100,000."""
    for watcher in watchers:
        handle(watcher)
        yield None
