"""Parses the frames that a client sends, in one pass (RFC 9113 section 4).

Frames that carry no request or data are charged to the connection's ``Allowance``, a token bucket against
floods.  A *head* is a request's parsed headers.  Clients may open only streams with odd IDs, hence the tests
of ``stream_id & 1``.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from kvnode.base.pieces import add_piece
from kvnode.rpc.http2.allowance import Allowance
from kvnode.rpc.http2.errors import Http2ConnectionError, Http2StreamError
from kvnode.rpc.http2.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_HEAD_BYTES,
    GOAWAY,
    GOAWAY_PING,
    HEADERS,
    MAX_STREAM_ID,
    MAX_WINDOW_BYTES,
    MIN_MAX_FRAME_BYTES,
    PADDED,
    PING,
    PREFACE,
    PRIORITY,
    PRIORITY_FIELDS,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    ErrorCode,
    Setting,
    frame,
    uint32_at,
    window_update,
)
from kvnode.rpc.http2.header_blocks import DEFAULT_TABLE_BYTES, BlockCache, BlockReader
from kvnode.rpc.http2.pings import PingLimit
from kvnode.rpc.http2.requests import HeadCache, MalformedRequestError, RequestHead, check_trailers
from kvnode.rpc.http2.sender import MAX_FRAME_BYTES, Sender

if TYPE_CHECKING:
    from kvnode.base.turn import Turn
    from kvnode.rpc.http2.settings import Limits
    from kvnode.rpc.http2.stream import Stream

__all__ = ["Receiver"]


#: Largest header block, as received; decompression makes it larger, never smaller.
MAX_BLOCK_BYTES: Final = 64 * 1024
#: Changing the initial window size costs the client one frame of its ``Allowance`` per this many open
#: streams.
STREAMS_PER_CHARGE: Final = 64


_EMPTY_ACK: Final = frame(SETTINGS, ACK, 0, b"")


class Receiver:
    """Parses and checks what the client sends, and hands it to the streams."""

    def __init__(
        self,
        sender: Sender,
        limits: Limits,
        now_s: Callable[[], float],
        open_stream: Callable[[int, RequestHead], Stream],
        goaway_acknowledged: Callable[[], None],
    ) -> None:
        """``open_stream`` returns the stream for a request whose headers have arrived.

        ``goaway_acknowledged`` is called when the client has acknowledged the first GOAWAY.
        """
        self._sender = sender
        self._limits = limits
        self._now_s = now_s
        self._open_stream = open_stream
        self._goaway_acknowledged = goaway_acknowledged
        self._allowance = sender.allowance
        #: The beginning of a frame that is still arriving.
        self._partial_frame = b""
        self._expects_preface = True
        self._expects_settings = True
        self._receive_window = limits.connection_window_bytes
        self.last_stream_id = 0
        #: The last stream that is served, once a GOAWAY has named it.
        self.last_served_id = MAX_STREAM_ID
        #: A header block that is still arriving: stream, flags of its first frame, pieces.
        self._block_stream = 0
        self._block_flags = 0
        self._block: list[bytes] = []
        self._block_bytes = 0
        self._reader = BlockReader(limits.max_header_list_bytes)
        self._block_cache: BlockCache[RequestHead] = BlockCache()
        self._head_cache = HeadCache()
        self.ping_limit: PingLimit | None = PingLimit(limits)
        #: How many open streams the client has been offered.
        self.max_streams = min(limits.max_concurrent_streams, limits.max_short_calls)

    def receive(self, data: bytes, turn: Turn, shares: float) -> bytes:
        """Process received frames until clients have used up their time in this turn of the event loop.

        ``shares`` multiplies that time limit, for urgent connections.

        Returns:
            The data that must wait for a later turn.
        Raises:
            Http2ConnectionError: The client breaks the protocol, and the connection must be closed.
        """
        if self._partial_frame:
            data = self._partial_frame + data
            self._partial_frame = b""
        position = 0
        end = len(data)
        if self._expects_preface:
            if not data.startswith(PREFACE):
                if end >= len(PREFACE) or not PREFACE.startswith(data):
                    raise Http2ConnectionError(
                        ErrorCode.PROTOCOL_ERROR, "the connection does not start with the HTTP/2 preface"
                    )
                self._partial_frame = data
                return b""
            self._expects_preface = False
            position = len(PREFACE)
        sender = self._sender
        streams = sender.streams
        is_turn_over = False
        while end - position >= FRAME_HEAD_BYTES and not is_turn_over:
            length = uint32_at(data, position) >> 8
            if length > MIN_MAX_FRAME_BYTES:
                raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, f"frame too large: {length} bytes")
            start = position + FRAME_HEAD_BYTES
            stop = start + length
            if stop > end:
                break
            kind, flags = data[position + 3], data[position + 4]
            stream_id = uint32_at(data, position + 5) & MAX_STREAM_ID
            position = stop
            if kind == DATA and length and not self._block_stream and not flags & PADDED:
                # The fast path for nearly all data; `_handle_data` handles the rest.
                stream = streams.get(stream_id)
                if (
                    stream is not None
                    and not stream.is_remote_closed
                    and length <= self._receive_window
                    and length <= stream.receive_window
                    and stream.head.content_length is None
                ):
                    self._receive_window -= length
                    stream.receive_window -= length
                    if flags & END_STREAM:
                        stream.is_remote_closed = True
                        stream.receive(data, start, stop, True)
                    else:
                        stream.unread_bytes += length
                        stream.held_bytes += length
                        sender.held_bytes += length
                        stream.receive(data, start, stop, False)
                    is_turn_over = turn.is_over(shares)
                    continue
            self._handle_frame(kind, flags, stream_id, data, start, stop)
            if sender.transport is None:
                return b""
            # One look at the clock is enough for a request's headers and its data.
            if kind != HEADERS or end - position < FRAME_HEAD_BYTES or data[position + 3] != DATA:
                is_turn_over = turn.is_over(shares)
        if self._receive_window < self._limits.connection_window_bytes // 2:
            sender.send(window_update(0, self._limits.connection_window_bytes - self._receive_window))
            self._receive_window = self._limits.connection_window_bytes
        if is_turn_over:
            return data[position:]
        if position < end:
            self._partial_frame = data[position:]
        return b""

    def clear(self) -> None:
        """Release incomplete frames, cached headers, and all references to the connection."""
        self._partial_frame = b""
        self._block = []
        self._head_cache.clear()
        self._block_cache.values.clear()
        # Break these reference cycles, or only the cycle collector could free the connection.
        self._open_stream = self._goaway_acknowledged = _closed

    @property
    def partial_bytes(self) -> int:
        """The memory of an incomplete frame and an incomplete header block."""
        return len(self._partial_frame) + (self._block_bytes if self._block_stream else 0)

    # Flow control of incoming data.

    def mark_consumed(self, stream: Stream, size_bytes: int) -> None:
        """Count ``size_bytes`` of a stream as read, so that the client may send as much again."""
        if size_bytes > stream.unread_bytes:
            size_bytes = stream.unread_bytes
        stream.unread_bytes -= size_bytes
        stream.held_bytes -= size_bytes
        self._sender.held_bytes -= size_bytes
        if stream.is_remote_closed:
            return
        room = self._limits.stream_window_bytes - stream.unread_bytes - stream.receive_window
        if room >= self._limits.stream_window_bytes // 2:
            stream.receive_window += room
            self._sender.send(window_update(stream.id, room))

    def allow(self, stream: Stream, size_bytes: int) -> None:
        """Let the client send ``size_bytes`` more on a stream, no matter how much is still unread."""
        room = min(size_bytes, MAX_WINDOW_BYTES) - stream.receive_window
        if room > 0 and not stream.is_remote_closed:
            stream.receive_window += room
            self._sender.send(window_update(stream.id, room))

    def hold(self, stream: Stream, size_bytes: int) -> None:
        """Charge memory that flow control doesn't limit, such as a request's last DATA frame."""
        stream.unread_bytes += size_bytes
        stream.held_bytes += size_bytes
        self._sender.held_bytes += size_bytes

    # Frames.

    def _handle_frame(
        self, kind: int, flags: int, stream_id: int, data: bytes, start: int, stop: int
    ) -> None:
        """Process a frame of any type."""
        if self._block_stream and (kind != CONTINUATION or stream_id != self._block_stream):
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "another frame inside a header block")
        if self._expects_settings:
            if kind != SETTINGS or flags & ACK:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "no SETTINGS after the preface")
            self._expects_settings = False
        try:
            if kind == HEADERS:
                self._handle_headers(flags, stream_id, data, start, stop)
            elif kind == DATA:
                self._handle_data(flags, stream_id, data, start, stop)
            elif kind == WINDOW_UPDATE:
                self._handle_window_update(stream_id, data, start, stop)
            elif kind == RST_STREAM:
                self._handle_reset(stream_id, stop - start)
            elif kind == PING:
                self._handle_ping(flags, stream_id, data[start:stop])
            elif kind == SETTINGS:
                self._handle_settings(flags, stream_id, data[start:stop])
            elif kind == CONTINUATION:
                self._handle_continuation(flags, stream_id, data[start:stop])
            elif kind == PRIORITY:
                self._handle_priority(stream_id, data, start, stop)
            elif kind == GOAWAY:
                if stream_id:
                    raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "GOAWAY on a stream")
                if stop - start < 8:
                    raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "GOAWAY with an invalid size")
                self._allowance.charge(1)
            elif kind == PUSH_PROMISE:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "PUSH_PROMISE from a client")
            else:
                self._allowance.charge(1)
        except Http2StreamError as fault:
            self._allowance.charge(1)
            stream = self._sender.streams.get(fault.stream_id)
            if stream is not None:
                self._sender.forget(stream)
                stream.is_local_closed = stream.is_remote_closed = True
                self._sender.send_reset(stream.id, fault.error_code)
                stream.cancelled()
            elif fault.stream_id > self.last_stream_id or not fault.stream_id & 1:
                # A stream that was never opened can't be reset (RFC 9113 section 6.4).
                raise Http2ConnectionError(fault.error_code, str(fault)) from fault
            else:
                self._sender.send_reset(fault.stream_id, fault.error_code)

    # Header blocks.

    def _handle_headers(self, flags: int, stream_id: int, data: bytes, start: int, stop: int) -> None:
        if flags & (PADDED | PRIORITY_FIELDS):
            if flags & PADDED:
                start, stop = _without_padding(data, start, stop)
            if flags & PRIORITY_FIELDS:
                if stop - start < 5:
                    raise Http2ConnectionError(
                        ErrorCode.FRAME_SIZE_ERROR, "HEADERS without its priority fields"
                    )
                depends_on = int.from_bytes(data[start : start + 4], "big") & MAX_STREAM_ID
                start += 5
                if depends_on == stream_id:
                    raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "stream that depends on itself")
        if flags & END_HEADERS:
            self._handle_header_block(flags, stream_id, data[start:stop])
            return
        self._check_headers(stream_id)
        self._block_stream, self._block_flags = stream_id, flags
        self._block, self._block_bytes = [data[start:stop]], stop - start

    def _handle_continuation(self, flags: int, stream_id: int, piece: bytes) -> None:
        if not self._block_stream:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without a header block")
        self._allowance.charge(1)
        add_piece(self._block, piece)
        self._block_bytes += len(piece)
        if self._block_bytes > MAX_BLOCK_BYTES:
            raise Http2ConnectionError(
                ErrorCode.ENHANCE_YOUR_CALM, f"header block larger than {MAX_BLOCK_BYTES} bytes"
            )
        if flags & END_HEADERS:
            self._block_stream = 0
            block = b"".join(self._block)
            self._block = []
            self._handle_header_block(self._block_flags, stream_id, block)

    def _check_headers(self, stream_id: int) -> Stream | None:
        """Return a header block's open stream, or None if it begins a stream or its stream was just reset."""
        stream = self._sender.streams.get(stream_id)
        if stream is not None:
            return stream
        if not stream_id & 1:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"HEADERS on stream {stream_id}")
        if stream_id <= self.last_stream_id and stream_id not in self._sender.reset_ids:
            raise Http2ConnectionError(ErrorCode.STREAM_CLOSED, f"HEADERS on closed stream {stream_id}")
        return None

    def _handle_header_block(self, flags: int, stream_id: int, block: bytes) -> None:
        streams = self._sender.streams
        if stream_id in streams or stream_id <= self.last_stream_id or not stream_id & 1:
            self._handle_trailers(flags, stream_id, block)
            return
        self.last_stream_id = stream_id
        head = self._block_cache.values.get(block)
        if head is None:
            head = self._read_head(stream_id, block)
        if stream_id > self.last_served_id or len(streams) >= self.max_streams:
            # The block had to be decoded first, because later ones depend on it.
            self._allowance.charge(1)
            self._sender.send_reset(stream_id, ErrorCode.REFUSED_STREAM)
            return
        stream = self._open_stream(stream_id, head)
        streams[stream_id] = stream
        self._sender.open_bytes += stream.overhead_bytes
        stream.opened()
        if flags & END_STREAM:
            stream.is_remote_closed = True
            stream.check_length(0, True)
            stream.receive_end()

    def _read_head(self, stream_id: int, block: bytes) -> RequestHead:
        reader = self._reader
        changes = reader.changes
        fields = reader.read(block)
        # Do this before checking the head: the table has changed even if the head is invalid.
        if reader.changes != changes:
            self._block_cache.values.clear()
        heads = self._head_cache
        before_bytes = heads.held_bytes
        try:
            head = heads.head(fields)
        except MalformedRequestError as error:
            raise Http2StreamError(stream_id, ErrorCode.PROTOCOL_ERROR) from error
        finally:
            self._sender.open_bytes += heads.held_bytes - before_bytes
            if heads.held_bytes < before_bytes:
                self._block_cache.values.clear()  # it would keep heads that are no longer counted
        if head.size_bytes <= HeadCache.LIMIT_BYTES:
            self._block_cache.put(block, head, changes, reader.changes)
        return head

    def _handle_trailers(self, flags: int, stream_id: int, block: bytes) -> None:
        stream = self._check_headers(stream_id)
        changes = self._reader.changes
        fields = self._reader.read(block)
        if self._reader.changes != changes:
            self._block_cache.values.clear()
        if stream is not None and stream.is_remote_closed:
            raise Http2StreamError(stream_id, ErrorCode.STREAM_CLOSED)
        if not flags & END_STREAM:
            raise Http2StreamError(stream_id, ErrorCode.PROTOCOL_ERROR)
        try:
            check_trailers(fields)
        except MalformedRequestError as error:
            raise Http2StreamError(stream_id, ErrorCode.PROTOCOL_ERROR) from error
        if stream is None:
            # The client sent this before it knew that the rest of its request is not needed.
            self._allowance.charge(1)
            return
        stream.is_remote_closed = True
        stream.check_length(0, True)
        stream.receive_end()

    # Other frames.

    def _handle_data(self, flags: int, stream_id: int, data: bytes, start: int, stop: int) -> None:
        """Process data that the fast path in ``receive`` leaves out, such as padded, empty or late data."""
        length = stop - start
        self._receive_window -= length
        if self._receive_window < 0:
            raise Http2ConnectionError(
                ErrorCode.FLOW_CONTROL_ERROR, "more DATA than the connection's window allows"
            )
        if flags & PADDED:
            start, stop = _without_padding(data, start, stop)
        stream = self._sender.streams.get(stream_id)
        if stream is None or stream.is_remote_closed:
            if stream is None and (stream_id > self.last_stream_id or not stream_id & 1):
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"DATA on idle stream {stream_id}")
            if stream is None and stream_id in self._sender.reset_ids:
                self._allowance.charge(1)
                return
            raise Http2StreamError(stream_id, ErrorCode.STREAM_CLOSED)
        is_last = bool(flags & END_STREAM)
        if start == stop and not is_last:
            self._allowance.charge(1)
        stream.receive_window -= length
        if stream.receive_window < 0:
            raise Http2StreamError(stream_id, ErrorCode.FLOW_CONTROL_ERROR)
        stream.check_length(stop - start, is_last)
        stream.is_remote_closed = is_last
        if not is_last:
            stream.unread_bytes += stop - start
            stream.held_bytes += stop - start
            self._sender.held_bytes += stop - start
            if length != stop - start:
                # Padding is given back at once, because nobody will read it.
                self.mark_consumed(stream, 0)
        if start != stop:
            stream.receive(data, start, stop, is_last)
        elif is_last:
            stream.receive_end()

    def _handle_window_update(self, stream_id: int, data: bytes, start: int, stop: int) -> None:
        if stop - start != 4:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE with an invalid size")
        self._allowance.charge(1)
        size_bytes = uint32_at(data, start) & MAX_WINDOW_BYTES
        if stream_id == 0:
            if not size_bytes:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE with increment 0")
            self._sender.grow_window(size_bytes)
            return
        stream = self._sender.streams.get(stream_id)
        if stream is None:
            self._check_not_idle(stream_id)
            return
        if not size_bytes:
            raise Http2StreamError(stream_id, ErrorCode.PROTOCOL_ERROR)
        if stream.send_window + size_bytes > MAX_WINDOW_BYTES:
            raise Http2StreamError(stream_id, ErrorCode.FLOW_CONTROL_ERROR)
        self._sender.grow_stream_window(stream, size_bytes)

    def _check_not_idle(self, stream_id: int) -> None:
        if stream_id > self.last_stream_id or not stream_id & 1:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"frame on idle stream {stream_id}")

    def _handle_reset(self, stream_id: int, length: int) -> None:
        if length != 4:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM with an invalid size")
        stream = self._sender.streams.get(stream_id)
        if stream is None:
            self._check_not_idle(stream_id)
            self._allowance.charge(1)
            if stream_id in self._sender.reset_ids:
                # The client knows of the reset now.
                self._sender.reset_ids.remove(stream_id)
            return
        if not stream.headers_sent:
            self._allowance.charge(Allowance.RESET_COST)
        self._sender.forget(stream)
        stream.is_local_closed = stream.is_remote_closed = True
        stream.cancelled()

    def _handle_ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        if len(payload) != 8:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "PING with an invalid size")
        if stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "PING on a stream")
        self._allowance.charge(1)
        if flags & ACK:
            if payload == GOAWAY_PING:
                self._goaway_acknowledged()
            return
        acknowledgement = frame(PING, ACK, 0, payload)
        if self._sender.streams or self._sender.has_sent_since_ping:
            # gRPC clients measure their bandwidth with a ping for every answer that they read.  A packet for
            # each acknowledgement would cost two wake-ups, so send it together with the next answer.
            self._sender.send_lazily(acknowledgement)
        else:
            self._sender.send(acknowledgement)
        if self.ping_limit is not None:
            self.ping_limit.check(self._now_s(), has_sent=self._sender.has_sent_since_ping)
        self._sender.has_sent_since_ping = False

    def _handle_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "SETTINGS on a stream")
        if flags & ACK:
            if payload:
                raise Http2ConnectionError(
                    ErrorCode.FRAME_SIZE_ERROR, "SETTINGS acknowledgement with a payload"
                )
            self._allowance.charge(1)
            return
        if len(payload) % 6:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS with an invalid size")
        # One more frame for every ten settings, which have 6 bytes each.
        self._allowance.charge(1 + len(payload) // 60)
        window_bytes = self._sender.initial_send_window
        for name, value in struct.iter_unpack(">HL", payload):
            if name == Setting.INITIAL_WINDOW_SIZE:
                if value > MAX_WINDOW_BYTES:
                    raise Http2ConnectionError(
                        ErrorCode.FLOW_CONTROL_ERROR, "window larger than 2^31-1 bytes"
                    )
                window_bytes = value
            else:
                self._apply_setting(name, value)
        if window_bytes != self._sender.initial_send_window:
            # Apply it only once, even if the frame repeats the setting: there may be many streams.
            self._allowance.charge(len(self._sender.streams) // STREAMS_PER_CHARGE)
            self._sender.change_windows(window_bytes)
        self._sender.send(_EMPTY_ACK)

    def _apply_setting(self, name: int, value: int) -> None:
        if name == Setting.HEADER_TABLE_SIZE:
            self._sender.answer_headers.resize(min(value, DEFAULT_TABLE_BYTES))
        elif name == Setting.ENABLE_PUSH:
            if value > 1:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "ENABLE_PUSH must be 0 or 1")
        elif name == Setting.MAX_FRAME_SIZE:
            if not MIN_MAX_FRAME_BYTES <= value < 2**24:
                raise Http2ConnectionError(
                    ErrorCode.PROTOCOL_ERROR, "MAX_FRAME_SIZE must be from 16384 to 16777215"
                )
            self._sender.max_frame_bytes = min(value, MAX_FRAME_BYTES)

    def _handle_priority(self, stream_id: int, data: bytes, start: int, stop: int) -> None:
        """Check a priority, and ignore it (RFC 9113 section 5.3.2)."""
        if not stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
        if stop - start != 5:
            raise Http2StreamError(stream_id, ErrorCode.FRAME_SIZE_ERROR)
        if int.from_bytes(data[start : start + 4], "big") & MAX_STREAM_ID == stream_id:
            raise Http2StreamError(stream_id, ErrorCode.PROTOCOL_ERROR)
        self._allowance.charge(1)


def _closed(*arguments: Any) -> Any:
    raise AssertionError("a frame was read after its connection had been closed")


def _without_padding(data: bytes, start: int, stop: int) -> tuple[int, int]:
    """Return where the payload of a padded frame begins and ends."""
    if start == stop:
        raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "padded frame without a padding length")
    padding = data[start]
    if padding >= stop - start:
        raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "padding larger than its frame")
    return start + 1, stop - padding
