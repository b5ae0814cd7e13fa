"""The sending half of an HTTP/2 connection: collects frames, and writes them once per event loop turn.

Small answers go straight into the output buffer.  Large answers, and data that flow control blocks, are
queued on their stream and sent round robin.  Answers also refill the ``Allowance``, the token bucket that
limits the client's control frames.
"""

from __future__ import annotations

import logging
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, cast

from kvnode.rpc.held import MEASURE_BYTES
from kvnode.rpc.http2.allowance import Allowance
from kvnode.rpc.http2.errors import Http2ConnectionError
from kvnode.rpc.http2.frames import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    MAX_WINDOW_BYTES,
    MIN_MAX_FRAME_BYTES,
    ErrorCode,
    frame,
    reset,
)
from kvnode.rpc.http2.header_blocks import AnswerHeaders
from kvnode.rpc.http2.vectored import write_parts
from kvnode.rpc.stopping import is_list

if TYPE_CHECKING:
    from kvnode.base.turn import Turn
    from kvnode.rpc.held import ConnectionMemory, HeldMemory
    from kvnode.rpc.http2.settings import Limits
    from kvnode.rpc.http2.stream import Stream

__all__ = [
    "DEFAULT_WINDOW_BYTES",
    "ENDED_STREAMS_BYTES",
    "MAX_FRAME_BYTES",
    "UNREPORTED_BYTES",
    "Host",
    "Sender",
]

logger = logging.getLogger(__name__)

#: Size of windows before SETTINGS (RFC 9113 section 6.9.2).
DEFAULT_WINDOW_BYTES: Final = 65535
#: Queued data are written in portions of this size, so that other connections get their turn.  With 128 KiB,
#: lists took a tenth longer.
PORTION_BYTES: Final = 512 * 1024
#: A portion below this size is concatenated before it is written, which is faster than a vectored write.
MIN_VECTORED_BYTES: Final = 128 * 1024
#: Data up to this size is sent at once, even if it needs several frames.  Larger data is queued and sent
#: round robin.  If all events were queued, a watch could send only a few in each turn of the event loop.
MAX_UNQUEUED_BYTES: Final = 64 * 1024
#: Frames are never larger, even if the client accepts that, so that its streams take turns.
MAX_FRAME_BYTES: Final = 128 * 1024
#: A connection writes at most this many portions in a turn.  Otherwise a client that reads fast enough would
#: keep the event loop busy for its whole answer: 0.2 s for 400 MB.
TURN_PORTIONS: Final = 2
#: Stop reading a client's requests if it isn't reading, and this many bytes are held for it.
STALLED_BYTES: Final = 2**20
#: How many reset streams to remember; the client may not have heard of these resets yet.
RESETS_REMEMBERED: Final = 256
#: Smaller increases in the memory of streams and requests are not reported to the memory budget, so that a
#: put causes no report.
UNREPORTED_BYTES: Final = 12 * 1024
#: Up to this many bytes stay charged for ended streams until the next ``Connection.do_upkeep``, because a
#: busy client soon opens new ones.  Otherwise each burst of ten requests would cause two reports, which take
#: 2 % of a put's time.
ENDED_STREAMS_BYTES: Final = 64 * 1024


class Host:
    """The parts of the server that a connection needs for sending and scheduling."""

    limits: Limits
    #: The event loop's clock.
    now_s: Callable[[], float]
    turn: Turn
    memory: HeldMemory

    def flush_later(self, sender: Sender) -> None:
        """Call ``sender.flush`` at the end of this turn."""
        raise NotImplementedError  # abstract: implemented by the server

    def flush_lazily(self, sender: Sender) -> None:
        """Call ``sender.flush`` soon, for frames that can wait for the next answer."""
        raise NotImplementedError  # abstract: implemented by the server


class Sender:
    """Sends answers within the windows that the client grants."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._limits = host.limits
        #: The open streams, by ID.
        self.streams: dict[int, Stream] = {}
        self.answer_headers = AnswerHeaders()
        self.send_window = DEFAULT_WINDOW_BYTES
        self.initial_send_window = DEFAULT_WINDOW_BYTES
        self.max_frame_bytes = MIN_MAX_FRAME_BYTES
        #: Bytes of requests that are incomplete or not yet read, and of answers that wait for the client.
        self.held_bytes = 0
        #: How much of that belongs to answers.
        self.answer_bytes = 0
        #: Bytes received that belong to no stream yet.
        self.partial_bytes = 0
        #: The memory of the streams themselves, and of cached headers.
        self.open_bytes = 0
        #: This connection's share of the memory budget.
        self.share: ConnectionMemory | None = None
        #: The sizes that were last reported to ``share``.
        self._reported_open_bytes = 0
        self._reported_request_bytes = 0
        self._reported_answer_bytes = 0
        self.transport: Any = None
        self._out: list[bytes | memoryview] = []
        #: Bytes of answers in ``_out``; limited, because requests may ask for more than the client reads.
        self._out_bytes = 0
        #: The last DATA frame in ``_out``, while data can still be appended to it: its stream, its start and
        #: end positions in ``_out``, and its payload size.
        self._frame_stream: Stream | None = None
        self._frame_start = 0
        self._frame_end = 0
        self._frame_bytes = 0
        #: Bytes written since the last report to ``share``.
        self._written_bytes = 0
        self._is_flush_scheduled = False
        #: Whether the client is too slow to take more at the moment.
        self.is_paused = False
        #: Whether reading of requests is paused; see ``STALLED_BYTES``.
        self.is_stalled = False
        #: Called when the last stream has ended.  None while more may come.
        self.on_streams_done: Callable[[], None] | None = None
        #: Streams whose data wait for their turn or for the connection's window, the next one first.  Streams
        #: that wait for their own window are not included.
        self._ready: OrderedDict[Stream, None] = OrderedDict()
        #: Streams that were reset recently.  The client may still send frames for them until it knows.
        self.reset_ids: deque[int] = deque(maxlen=RESETS_REMEMBERED)
        self.allowance = Allowance(host.now_s)
        self.has_sent_since_ping = False
        #: When large or delayed data were last written, and whether any such data answered a call that may
        #: return many keys.
        self.large_sent_s = 0.0
        self.has_listed = False

    # Frames without flow control.

    def send(self, octets: bytes) -> None:
        """Send whole frames."""
        if self.transport is not None:
            self._out.append(octets)
            self._schedule_flush()

    def _schedule_flush(self) -> None:
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._host.flush_later(self)

    def send_head(self, stream: Stream, block: bytes) -> None:
        """Send the headers of an answer."""
        stream.headers_sent = True
        self._send_block(stream.id, 0, block)

    def _send_block(self, stream_id: int, flags: int, block: bytes) -> None:
        self.has_sent_since_ping = True
        room = self.max_frame_bytes
        if len(block) <= room:
            self.send(frame(HEADERS, END_HEADERS | flags, stream_id, block))
            return
        frames = [frame(HEADERS, flags, stream_id, block[:room])]
        for start in range(room, len(block), room):
            is_last = start + room >= len(block)
            piece = block[start : start + room]
            frames.append(frame(CONTINUATION, END_HEADERS if is_last else 0, stream_id, piece))
        # All at once: no other frame may come between them (RFC 9113 section 6.10).
        self.send(b"".join(frames))

    def send_lazily(self, octets: bytes) -> None:
        """Send whole frames that can wait for the next answer."""
        self._out.append(octets)
        self._host.flush_lazily(self)

    # Flow control of outgoing data.

    def grow_window(self, size_bytes: int) -> None:
        """Increase the connection's send window."""
        self.send_window += size_bytes
        if self.send_window > MAX_WINDOW_BYTES:
            raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "window larger than 2^31-1 bytes")
        if self._ready:
            self._schedule_flush()

    def grow_stream_window(self, stream: Stream, size_bytes: int) -> None:
        """Adjust a stream's send window."""
        stream.send_window += size_bytes
        if stream.pending is not None and stream.send_window > 0:
            self._ready[stream] = None
            self._schedule_flush()

    def change_windows(self, initial_bytes: int) -> None:
        """Change the initial window of streams, including those that are open."""
        change_bytes = initial_bytes - self.initial_send_window
        self.initial_send_window = initial_bytes
        for stream in self.streams.values():
            if stream.send_window + change_bytes > MAX_WINDOW_BYTES:
                raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "window larger than 2^31-1 bytes")
            self.grow_stream_window(stream, change_bytes)

    # Answers.

    def answer(self, stream: Stream, payload: bytes) -> None:
        """Send the complete answer to a successful unary call: headers, message, trailers."""
        headers = self.answer_headers
        # A gRPC message has a 5-byte prefix: compression flag and length.
        size_bytes = len(payload) + 5
        stream.headers_sent = True
        self.allowance.left += Allowance.PER_ANSWER
        if not (
            size_bytes <= stream.send_window
            and size_bytes <= self.send_window
            and size_bytes <= self.max_frame_bytes
            and self._out_bytes <= PORTION_BYTES
            and headers.has_cached_blocks
            and not self.is_paused
        ):
            self.send_head(stream, headers.next_head())
            self.send_data(stream, b"\0" + (size_bytes - 5).to_bytes(4, "big"))
            self.send_data(stream, payload)
            self.finish(stream, headers.next_ok)
            return
        self.send_window -= size_bytes
        self._out_bytes += size_bytes
        id_bytes = stream.id_bytes
        # Three frames: HEADERS, DATA with the message, and HEADERS with the trailers.
        self._out.append(
            b"%b%b%b%b\x00\x00%b\x00%b%b%b%b%b"
            % (
                headers.head_start,
                id_bytes,
                headers.head,
                size_bytes.to_bytes(3, "big"),
                id_bytes,
                (size_bytes - 5).to_bytes(4, "big"),
                payload,
                headers.ok_start,
                id_bytes,
                headers.ok,
            )
        )
        self.has_sent_since_ping = True
        self._close_stream(stream)
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._host.flush_later(self)

    def send_data(self, stream: Stream, data: bytes) -> None:
        """Send data as soon as the client's windows allow; the headers must have been sent before."""
        if self.transport is None or stream.is_local_closed or not data:
            return
        size_bytes = len(data)
        if (
            stream.pending is None
            and size_bytes <= stream.send_window
            and size_bytes <= self.send_window
            and size_bytes <= max(self.max_frame_bytes, MAX_UNQUEUED_BYTES)
            and self._out_bytes <= PORTION_BYTES
            and not self.is_paused
        ):
            self._out_bytes += size_bytes
            stream.send_window -= size_bytes
            self.send_window -= size_bytes
            self.has_sent_since_ping = True
            self.allowance.left += Allowance.PER_DATA_FRAME * (1 + size_bytes // self.max_frame_bytes)
            if size_bytes <= self.max_frame_bytes:
                self._append_data(stream, data)
            else:
                self._add_frames(stream, deque([data]), size_bytes)
            self._schedule_flush()
            return
        if stream.pending is None:
            stream.pending = deque()
            if stream.send_window > 0:
                self._ready[stream] = None
        stream.pending.append(data)
        stream.pending_bytes += size_bytes
        self.hold_answer(stream, size_bytes)

    def hold_answer(self, stream: Stream, change_bytes: int) -> None:
        """Count a change in the memory of an answer."""
        stream.answer_bytes += change_bytes
        self.answer_bytes += change_bytes
        self.hold(stream, change_bytes)

    def hold(self, stream: Stream, change_bytes: int) -> None:
        """Count a change in a stream's memory that has no effect on its windows."""
        stream.held_bytes += change_bytes
        self.held_bytes += change_bytes
        self._schedule_flush()

    def _append_data(self, stream: Stream, data: bytes) -> None:
        """Append data to the last buffered frame if that belongs to the same stream, or begin a new frame.

        This saves frames when a stream has many watches, and a single change makes it send many messages.
        """
        out = self._out
        size_bytes = len(data)
        if (
            self._frame_stream is stream
            and self._frame_end == len(out)
            and self._frame_bytes + size_bytes <= self.max_frame_bytes
        ):
            size_bytes += self._frame_bytes
        else:
            self._frame_stream = stream
            self._frame_start = len(out)
            out.append(b"")
        out[self._frame_start] = size_bytes.to_bytes(3, "big") + b"\x00\x00" + stream.id_bytes
        out.append(data)
        self._frame_bytes = size_bytes
        self._frame_end = len(out)

    def finish(self, stream: Stream, trailers: Callable[[], bytes]) -> None:
        """End an answer after its data.

        Args:
            stream: the answer's stream.
            trailers: called once the data is sent.  Returns the last header block, which may be empty.
        """
        if self.transport is None or stream.is_local_closed:
            return
        stream.make_trailers = trailers
        if stream.pending is None:
            self._send_trailers(stream)

    def _send_trailers(self, stream: Stream) -> None:
        assert stream.make_trailers is not None
        block = stream.make_trailers()
        if block:
            self._send_block(stream.id, END_STREAM, block)
        else:
            self.send(frame(DATA, END_STREAM, stream.id, b""))
        self._close_stream(stream)

    def _close_stream(self, stream: Stream) -> None:
        """Close the stream after its answer, even if the client is still sending the request."""
        stream.is_local_closed = True
        if not stream.is_remote_closed:
            # RFC 9113 section 8.1: the rest of the request is not needed.
            self.send_reset(stream.id, ErrorCode.NO_ERROR)
        self.forget(stream)

    def forget(self, stream: Stream) -> None:
        """Remove a stream that is over."""
        if stream.id in self.streams:
            del self.streams[stream.id]  # compiled, this is faster than ``pop``
            self.open_bytes -= stream.overhead_bytes
        if stream.held_bytes:
            self.drop(stream)
        if self.on_streams_done is not None and not self.streams:
            self._schedule_flush()

    def drop(self, stream: Stream) -> None:
        """Release the memory held for a stream."""
        self.held_bytes -= stream.held_bytes
        self.answer_bytes -= stream.answer_bytes
        stream.held_bytes = stream.unread_bytes = stream.answer_bytes = 0
        stream.discard()
        if stream.pending is not None:
            stream.pending, stream.pending_bytes = None, 0
            self._ready.pop(stream, None)

    def abandon(self, stream: Stream, error_code: int = ErrorCode.INTERNAL_ERROR) -> None:
        """Reset a stream before its answer is complete, for a reason on this side."""
        if stream.id in self.streams:
            self.forget(stream)
            stream.is_local_closed = stream.is_remote_closed = True
            self.send_reset(stream.id, error_code)

    def send_reset(self, stream_id: int, error_code: int) -> None:
        """End a stream at once."""
        self.reset_ids.append(stream_id)
        self.send(reset(stream_id, error_code))

    def close(self, streams: Iterable[Stream]) -> None:
        """Send nothing more, and release the memory of these streams."""
        self.transport = None
        self._out.clear()
        for stream in streams:
            self.drop(stream)
        self._frame_stream = self.on_streams_done = None
        if self.share is not None:
            self.share.release()

    def abort(self) -> None:
        """Abort the connection; asyncio then calls ``connection_lost``."""
        if self.transport is not None:
            self.transport.abort()

    def resume(self) -> bool:
        """Resume writing, because the client reads again.  Return whether to resume reading its requests."""
        was_stalled = self.is_stalled
        self.is_paused = self.is_stalled = False
        self._schedule_flush()
        if self.share is not None:
            self.share.measure()
        return was_stalled and self.transport is not None and not self.transport.is_closing()

    # Once per turn.

    def flush(self) -> None:
        """Write what this turn has produced."""
        self._is_flush_scheduled = False
        transport = self.transport
        if transport is None:
            self._out.clear()
            return
        self.write()
        portions = 0
        while self._ready and not self.is_paused and self.send_window > 0:
            if portions == TURN_PORTIONS:
                self._schedule_flush()  # go on in the next turn
                break
            portions += 1
            self.write(self._dequeue_data() >= MIN_VECTORED_BYTES)
        if (
            self.is_paused
            and not self.is_stalled
            and self.held_bytes + transport.get_write_buffer_size() > STALLED_BYTES
        ):
            # Don't take more requests from a client that has to read first.
            self.is_stalled = True
            transport.pause_reading()
        self.report_memory()
        if self.on_streams_done is not None and not self.streams:
            self.on_streams_done()

    def write(self, is_large: bool = False) -> None:
        """Write the frames that are ready, if there are any."""
        out = self._out
        self._out_bytes = 0
        self._frame_stream = None
        if out and is_large:
            self._written_bytes += sum(map(len, out))
            write_parts(self.transport, out)
            out.clear()
        elif out:
            data = out[0] if len(out) == 1 else b"".join(out)
            self.transport.write(data)
            out.clear()
            self._written_bytes += len(data)

    def _dequeue_data(self) -> int:
        """Move a portion of the queued data to ``_out``, a frame of each stream in turn; return its size."""
        portion_bytes = 0
        ready = self._ready
        allowance = self.allowance
        while ready and portion_bytes < PORTION_BYTES and self.send_window > 0:
            stream, _ = ready.popitem(last=False)
            pending = stream.pending
            if pending is None or stream.send_window <= 0:
                continue
            frames = 1 if ready else max((PORTION_BYTES - portion_bytes) // self.max_frame_bytes, 1)
            room_bytes = frames * self.max_frame_bytes
            size_bytes = min(stream.pending_bytes, stream.send_window, self.send_window, room_bytes)
            stream.pending_bytes -= size_bytes
            stream.send_window -= size_bytes
            self.send_window -= size_bytes
            portion_bytes += size_bytes
            # Rounded down: a client that opens its window by only a few bytes earns nothing.
            allowance.left += size_bytes // Allowance.BYTES_PER_FRAME
            self.has_sent_since_ping = True
            freed_bytes = self._add_frames(stream, pending, size_bytes)
            stream.held_bytes -= freed_bytes
            self.held_bytes -= freed_bytes
            stream.answer_bytes -= freed_bytes
            self.answer_bytes -= freed_bytes
            if pending:
                if stream.send_window > 0:
                    # The other streams come first the next time.
                    ready[stream] = None
                continue
            stream.pending = None
            if stream.make_trailers is not None:
                self._send_trailers(stream)
            else:
                stream.writable()
        return portion_bytes

    def _add_frames(self, stream: Stream, pending: deque[bytes | memoryview], size_bytes: int) -> int:
        """Move ``size_bytes`` to ``_out`` as DATA frames; return the size of the fully consumed parts."""
        self.large_sent_s = self._host.now_s()
        self.has_listed = self.has_listed or is_list(stream.head.path)
        out = self._out
        freed_bytes = 0
        while size_bytes > 0:
            frame_bytes = min(size_bytes, self.max_frame_bytes)
            head = frame_bytes.to_bytes(3, "big") + b"\x00\x00" + stream.id_bytes
            # Frames that end within the first part need only a view each.
            inner_bytes = (min(size_bytes, len(pending[0])) - 1) // frame_bytes * frame_bytes
            if inner_bytes:
                view = memoryview(pending[0])
                for at in range(0, inner_bytes, frame_bytes):
                    out.append(head)
                    out.append(view[at : at + frame_bytes])
                pending[0] = view[inner_bytes:]
            else:
                out.append(head)
                freed_bytes += _move_octets(pending, frame_bytes, out)
            size_bytes -= inner_bytes or frame_bytes
        return freed_bytes

    def report_memory(self, ended_streams_bytes: int = ENDED_STREAMS_BYTES) -> None:
        """Report this connection's memory to the budget.  This may close the connection."""
        share = self.share
        if share is None:
            return
        request_bytes = self.held_bytes - self.answer_bytes + self.partial_bytes
        if (
            not 0 <= request_bytes - self._reported_request_bytes < UNREPORTED_BYTES
            or self.answer_bytes != self._reported_answer_bytes
            or not -ended_streams_bytes < self.open_bytes - self._reported_open_bytes < UNREPORTED_BYTES
        ):
            self._reported_open_bytes = self.open_bytes
            self._reported_request_bytes = request_bytes
            self._reported_answer_bytes = self.answer_bytes
            share.report(self.open_bytes, request_bytes, self.answer_bytes)
        if self._written_bytes > MEASURE_BYTES:
            written_bytes, self._written_bytes = self._written_bytes, 0
            share.wrote(written_bytes)


def _move_octets(pending: deque[bytes | memoryview], room: int, out: list[bytes | memoryview]) -> int:
    """Move ``room`` bytes from ``pending`` to ``out``; return the size of the fully consumed parts."""
    freed_bytes = 0
    while room > 0:
        part = pending.popleft()
        if len(part) > room:
            # Use views, so that a large answer isn't copied again for every frame.
            view = memoryview(part)
            pending.appendleft(view[room:])
            part = view[:room]
        else:
            freed_bytes += len(cast(bytes, part.obj)) if isinstance(part, memoryview) else len(part)
        out.append(part)
        room -= len(part)
    return freed_bytes
