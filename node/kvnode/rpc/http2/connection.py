"""One client's HTTP/2 connection (RFC 9113), from the preface to the end.

A connection has a receiver, which parses received data in one pass, and a sender, which collects frames and
writes them once per turn of the event loop.  Each stream interprets its own data (``kvnode.rpc.http2.calls``,
``per_message``, ``exchanges``).
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kvnode.base.turn import URGENT_SHARES
from kvnode.net.tls.contexts import common_name
from kvnode.net.tls.failures import warn
from kvnode.rpc.held import MEASURE_BYTES, REQUESTS, STREAMS
from kvnode.rpc.http2.errors import Http2ConnectionError
from kvnode.rpc.http2.frames import (
    GOAWAY_PING,
    KEEPALIVE_PING,
    MAX_STREAM_ID,
    PING,
    ErrorCode,
    Setting,
    frame,
    goaway,
    settings,
    window_update,
)
from kvnode.rpc.http2.pings import TOO_MANY_PINGS, Keepalive
from kvnode.rpc.http2.receiver import Receiver
from kvnode.rpc.http2.sender import DEFAULT_WINDOW_BYTES, UNREPORTED_BYTES, Host, Sender
from kvnode.rpc.local import is_local
from kvnode.rpc.sockets import discard_unsent
from kvnode.rpc.stopping import is_list
from kvnode.server.unexpected import unexpected

if TYPE_CHECKING:
    from kvnode.rpc.http2.requests import RequestHead
    from kvnode.rpc.http2.stream import Stream

__all__ = ["Connection", "ConnectionHost"]

logger = logging.getLogger(__name__)

#: How long a graceful shutdown waits for the client to acknowledge the first GOAWAY.
GOAWAY_ROUND_TRIP_S: Final = 0.1
#: When memory is short, an evicted connection is normally aborted.  If its streams take more than this, it is
#: closed with GOAWAY instead.  Its socket then lingers for a while, but ending the streams frees enough.
MANY_STREAMS_BYTES: Final = 256 * 1024
#: The calls that may stay open for any time, as gRPC and the gateway name them.
_LASTING_CALLS: Final = (b"/watch", b"keepalive", b"/observe", b"/lock", b"/campaign")


class ConnectionHost(Host):
    """The server, as its connections see it."""

    def open_stream(self, connection: Connection, stream_id: int, head: RequestHead) -> Stream:
        """Return the stream for a request whose headers have arrived."""
        raise NotImplementedError  # abstract: implemented by the server

    def opened(self, connection: Connection) -> None:
        """A client has connected."""

    def closed(self, connection: Connection) -> None:
        """A client has disconnected."""

    def finish_closing(self, transport: Any, active_s: float, has_listed: bool) -> None:
        """Close a transport once its client has read everything; see ``LingeringClose``."""
        raise NotImplementedError  # abstract: implemented by the server


class Connection:
    """The ``asyncio.Protocol`` of one HTTP/2 connection."""

    def __init__(self, host: ConnectionHost) -> None:
        self.host = host
        self.limits = host.limits
        self.loop = asyncio.get_running_loop()
        self.sender = Sender(host)
        self.receiver = Receiver(
            self.sender, host.limits, host.now_s, partial(host.open_stream, self), self._goaway_acknowledged
        )
        #: Whether the client renews leases on this connection, and so gets a larger share of each turn.
        self.is_urgent = False
        #: Received data that wait for a later turn.
        self._deferred: list[bytes] = []
        self._deferred_bytes = 0
        self._is_lost = False
        self._keepalive = Keepalive(host.limits, host.now_s())
        self._goaway_timer: asyncio.TimerHandle | None = None
        #: When the connection reaches its maximum age.  Jittered, so that clients don't all reconnect at
        #: once.
        self._drain_at_s = host.now_s() + host.limits.max_age_s * random.uniform(0.9, 1.1)
        #: Common name of the client's verified certificate.
        self.common_name: str | None = None
        #: The client's address, as gRPC writes it.
        self.peer = "unix:"
        self.is_local = True
        #: Returns why calls are refused, or an empty string to accept them.  None accepts all.
        self.refusal: Callable[[], str] | None = None

    # Called by asyncio.

    def connection_made(self, transport: Any) -> None:
        sender, limits = self.sender, self.limits
        sender.transport = transport
        transport.set_write_buffer_limits(limits.write_buffer_bytes)
        self.common_name = common_name(transport.get_extra_info("peercert"))
        address = transport.get_extra_info("peername")
        if isinstance(address, tuple):
            self.peer = ("ipv6:[{}]:{}" if ":" in address[0] else "ipv4:{}:{}").format(address[0], address[1])
        if transport.get_extra_info("ssl_object") is not None:
            self.receiver.ping_limit = None  # as in etcd; the ``Allowance`` still stops a flood
        self.is_local = is_local(transport.get_extra_info("sockname"))
        self.host.opened(self)
        sender.send(
            settings(
                {
                    Setting.MAX_CONCURRENT_STREAMS: self.receiver.max_streams,
                    Setting.INITIAL_WINDOW_SIZE: limits.stream_window_bytes,
                    Setting.MAX_HEADER_LIST_SIZE: limits.max_header_list_bytes,
                }
            )
            + window_update(0, limits.connection_window_bytes - DEFAULT_WINDOW_BYTES)
        )
        sender.share = share = self.host.memory.share_of(transport)
        share.shed = self._free_memory
        share.report(0, 0, 0)

    def data_received(self, data: bytes) -> None:
        sender, host = self.sender, self.host
        if len(data) > MEASURE_BYTES and sender.share is not None:
            sender.share.received(len(data))
        if sender.transport is None:
            return
        shares = URGENT_SHARES if self.is_urgent else 1.0
        if self._deferred or host.turn.is_over(shares):
            self._defer(data)
            return
        self._keepalive.heard_s = host.now_s()
        try:
            unprocessed = self.receiver.receive(data, host.turn, shares)
        except Http2ConnectionError as fault:
            self._fail(fault)
            return
        sender.partial_bytes = self.receiver.partial_bytes
        if unprocessed and sender.transport is not None:
            self._defer(unprocessed)
        else:
            sender.report_memory()

    def _defer(self, data: bytes) -> None:
        """Keep received data for a later turn, and read no more until then."""
        sender = self.sender
        if not self._deferred:
            sender.transport.pause_reading()
            self.host.turn.postpone(self._process_deferred)
        self._deferred.append(data)
        self._deferred_bytes += len(data)
        sender.held_bytes += len(data)
        sender.report_memory()

    def _process_deferred(self) -> None:
        """Process the data that ``_defer`` has kept."""
        data = b"".join(self._deferred)
        self._drop_deferred()
        transport = self.sender.transport
        if transport is None or transport.is_closing():
            return
        if not self.sender.is_stalled:
            transport.resume_reading()
        try:
            self.data_received(data)
        except Exception as error:
            unexpected(error, "a connection")
            self.abort()

    def _drop_deferred(self) -> None:
        self._deferred.clear()
        self.sender.held_bytes -= self._deferred_bytes
        self._deferred_bytes = 0

    def connection_lost(self, error: Exception | None) -> None:
        if self._is_lost:
            return
        self._is_lost = True
        sender = self.sender
        if self._goaway_timer is not None:
            self._goaway_timer.cancel()
        streams = list(sender.streams.values())
        sender.streams.clear()
        self._release(streams)
        for stream in streams:
            stream.is_local_closed = stream.is_remote_closed = True
        self._cancel(deque(streams))
        self.host.closed(self)

    def _cancel(self, streams: deque[Stream]) -> None:
        """Cancel the calls of a lost connection, in several turns if there are thousands."""
        turn = self.host.turn
        while streams:
            if turn.is_over():
                turn.postpone(partial(self._cancel, streams))
                return
            try:
                streams.popleft().cancelled()
            except Exception as fault:
                # The other streams must still be cancelled.
                unexpected(fault, "a cancelled call")

    def _release(self, streams: Iterable[Stream]) -> None:
        """Send nothing more, and release the memory."""
        self.receiver.clear()
        self._drop_deferred()
        self.sender.close(streams)

    def eof_received(self) -> bool | None:
        return None

    def pause_writing(self) -> None:
        self.sender.is_paused = True

    def resume_writing(self) -> None:
        if self.sender.resume() and not self._deferred:
            self.sender.transport.resume_reading()

    # Closing.

    def _fail(self, fault: Http2ConnectionError) -> None:
        if self.sender.transport is None:
            return
        if fault.error_code == ErrorCode.ENHANCE_YOUR_CALM:
            flag = " (--grpc-keepalive-min-time)" if fault.reason == TOO_MANY_PINGS else ""
            self.warn("closed a client's connection", fault.reason + flag)
        else:
            logger.debug("connection failed", extra={"peer": self.peer, "error": fault.reason})
        self.sender.send(goaway(self.receiver.last_stream_id, fault.error_code, fault.reason.encode()))
        self.close()

    def close(self) -> None:
        """Close after sending what is ready; data that is blocked by flow control is lost."""
        transport = self.sender.transport
        if transport is None:
            return
        self.sender.write()
        active_s = max(self._keepalive.heard_s, self.sender.large_sent_s)
        self.connection_lost(None)
        self.host.finish_closing(transport, active_s, self.sender.has_listed)

    def abort(self) -> None:
        """Close at once and release all memory; the running calls are cancelled a little later."""
        transport = self.sender.transport
        if transport is None:
            return
        discard_unsent(transport)
        self._release(self.sender.streams.values())
        transport.abort()
        self.loop.call_soon(self.connection_lost, None)

    def _free_memory(self, kind: int, size_bytes: int, reason: str) -> None:
        """Free memory of one ``kind``, because the member's memory budget is exceeded.

        To free request memory, refuse individual requests, largest first, so that a burst of requests doesn't
        end the same client's watches.  If that frees nothing, or for other kinds, close the connection.
        """
        sender = self.sender
        if kind == REQUESTS:
            before_bytes = sender.held_bytes
            for stream in sorted(sender.streams.values(), key=_request_bytes, reverse=True):
                if before_bytes - sender.held_bytes >= size_bytes or not _request_bytes(stream):
                    break
                if stream.pending is None:
                    stream.refuse(reason)
            if sender.held_bytes < before_bytes:
                sender.report_memory()
                return
        if kind == STREAMS and sender.open_bytes > MANY_STREAMS_BYTES:
            self._fail(Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, reason))
        else:
            self.abort()

    def stop(self) -> None:
        """Drain the connection, and end the streams that would last forever."""
        self.drain()
        for stream in list(self.sender.streams.values()):
            stream.stop()

    def retire(self) -> None:
        """Called when the client must connect again."""
        self.drain()

    def drain(self) -> None:
        """Take no new calls, and close the connection after the last running one."""
        sender = self.sender
        if sender.on_streams_done is not None or sender.transport is None:
            return
        sender.on_streams_done = self._drained
        # The client may have sent more requests already, so GOAWAY takes two steps (RFC 9113 section 6.8).
        sender.send(goaway(MAX_STREAM_ID, ErrorCode.NO_ERROR) + frame(PING, 0, 0, GOAWAY_PING))
        self._goaway_timer = self.loop.call_later(GOAWAY_ROUND_TRIP_S, self._goaway_acknowledged)

    def _goaway_acknowledged(self) -> None:
        if self._goaway_timer is None:
            return
        self._goaway_timer.cancel()
        self._goaway_timer = None
        receiver = self.receiver
        receiver.last_served_id = receiver.last_stream_id
        self.sender.send(goaway(receiver.last_served_id, ErrorCode.NO_ERROR))

    def _drained(self) -> None:
        if self._goaway_timer is None:
            self.close()

    def do_upkeep(self, now_s: float) -> None:
        """Ping a silent client, close a connection that doesn't answer, and drain one that is too old."""
        if self._keepalive.is_dead(now_s):
            self.abort()
        elif self._keepalive.should_ping(now_s):
            self.sender.send(frame(PING, 0, 0, KEEPALIVE_PING))
        if self.limits.max_age_s > 0 and self._drain_at_s <= now_s:
            self.drain()
        if self.receiver.max_streams - len(self.sender.streams) <= self.limits.max_short_calls // 2:
            self._offer_streams()
        self.sender.report_memory(UNREPORTED_BYTES)

    def _offer_streams(self) -> None:
        """Raise the client's limit of streams, so that its watches don't hold up its other calls."""
        limits, streams = self.limits, self.sender.streams
        if self.receiver.max_streams < limits.max_concurrent_streams:
            lasting = sum(stream.head.path.lower().endswith(_LASTING_CALLS) for stream in streams.values())
            offered = min(lasting + limits.max_short_calls, limits.max_concurrent_streams)
            if offered > self.receiver.max_streams:
                self.receiver.max_streams = offered
                self.sender.send(settings({Setting.MAX_CONCURRENT_STREAMS: offered}))
        if len(streams) >= self.receiver.max_streams:
            reason = f"its connection has {len(streams)} open calls (--max-concurrent-streams)"
            self.warn("a client's further calls must wait", reason)

    # About the client.

    def warn(self, message: str, reason: str) -> None:
        """Log that the client has met a limit.  Repetitions are only counted."""
        address = self.peer.partition(":")[2]
        warn(message, reason, address.rpartition(":")[0], {"remote-addr": address or "unix socket"})

    @property
    def is_busy(self) -> bool:
        """Always true: even without a stream, a request may be in flight until the connection is drained."""
        return True

    @property
    def is_listing(self) -> bool:
        """Whether the client has made a call that may return many keys, and its answer is unfinished."""
        return any(
            (stream.is_remote_closed or stream.headers_sent) and is_list(stream.head.path)
            for stream in self.sender.streams.values()
        )

    @property
    def transport(self) -> Any:
        """The connection's transport; None once it is closed."""
        return self.sender.transport


def _request_bytes(stream: Stream) -> int:
    return stream.held_bytes - stream.answer_bytes
