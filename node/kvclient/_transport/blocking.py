"""Sends the calls of a busy synchronous client from the caller's own thread, which halves their CPU time.

This is a fast path for a healthy endpoint, on a second connection.  `Connections` still chooses the endpoint,
logs in and retries calls.  At least once a second a call goes through it, and only a quick answer there
enables the fast path for the next second.  The second connection is used only if it reaches a member of the
same cluster that answers a linearizable read.

No lock is used, because a signal handler may interrupt a call and make its own.  But grpc has a lock for
each channel, which an interrupted call may hold, and after Ctrl-C for ever.  So the main thread, where
signals arrive, uses the channel only alone, and closes it after an interruption.
"""

import time
from contextlib import suppress
from math import inf
from threading import get_ident, main_thread
from typing import Any, Final

import grpc
from kvnode.pb import rpc_pb2
from kvnode.status import StatusCode

from kvclient._base.real_time import may_be_faked, monotonic
from kvclient._transport.channel import Connection
from kvclient._transport.connection import LARGE_REQUEST_BYTES, Connections
from kvclient._transport.grpc_errors import blames_endpoint, error_from_rpc
from kvclient._transport.grpc_plugin_lock import avoid_plugin_lock
from kvclient._transport.identity import cluster_id_of, may_be_same
from kvclient._transport.namespace import absolute, relative
from kvclient.errors import ClientClosedError, KvClientError
from kvclient.methods import MEMBER_LIST, Method, Req, Resp
from kvclient.tokens import token_metadata

__all__ = ["BlockingCalls"]

_ENABLED_FOR_S: Final = 1.0
# A blocking read can't be hedged (also sent to a second member).  So it falls back to `Connections` after
# this time, or after a tenth of the timeout if that is shorter.
_QUICK_S: Final = 0.25
# Clients that make fewer calls in a row are not worth a second connection.
_MIN_CALLS: Final = 5
# An idle channel is replaced after this time, because a firewall may have dropped its connection.  This is
# also the pause after a failure to connect.
_MAX_IDLE_S: Final = 30.0

_READY: Final = grpc.ChannelConnectivity.READY.value[0]
_FAILED: Final = grpc.ChannelConnectivity.TRANSIENT_FAILURE.value[0]


class _Channel:
    """A blocking gRPC channel to the same endpoint as an asyncio `Connection`.  It never reconnects."""

    def __init__(self, connection: Connection) -> None:
        # ``dials`` is the connection's count of connection attempts.  If that changes, another server may be
        # behind the endpoint, and this channel is replaced.  Setting it to -1 forces a replacement.
        self.connection, self.dials = connection, connection.dials
        self.used_s = monotonic()
        self.stubs: dict[str, Any] = {}
        self.grpc: Any = None
        self._was_ready = False
        self._serves: bool | None = None
        assert connection.open_blocking is not None
        avoid_plugin_lock()
        with suppress(OSError, ValueError):  # The TLS files are being replaced.
            self.grpc = connection.open_blocking()

    def is_ready(self) -> bool:
        try:
            # A private API, because grpc's public one for the connectivity state needs a thread.
            state = self.grpc._channel.check_connectivity_state(not self._was_ready)
        except (AttributeError, ValueError):  # It has an interceptor, or is closed.
            state = _FAILED
        if state == _READY:
            self._was_ready = True
            return True
        if self._was_ready:
            # The connection is no longer ready, but calls in flight may still get responses.  So only mark
            # the channel as expired.  `_ready_channel` closes it once no other call is running.
            self.used_s = -inf
        elif state == _FAILED:
            self.close()
        return False

    def reaches(self, cluster_id: int, token: str, timeout_s: float) -> bool:
        """Whether a member of this cluster serves.  Only the first call asks the server."""
        if self._serves is None:
            try:
                ask = self.grpc.unary_unary(MEMBER_LIST.path, MEMBER_LIST.serialize, MEMBER_LIST.deserialize)
                request = rpc_pb2.MemberListRequest(linearizable=True)
                answer = ask(request, timeout_s, (("hasleader", "true"), *token_metadata(token)))
                self._serves = may_be_same(cluster_id, cluster_id_of(answer))
            except grpc.RpcError as error:
                self._serves = error.code() is grpc.StatusCode.UNIMPLEMENTED
            except ValueError:  # It is closed.
                self._serves = False
        return self._serves

    def close(self) -> None:
        if self.grpc is not None:
            self.grpc.close()


class BlockingCalls:
    """The fast path of one client in one process.  Any thread may use it."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._quick_s = min(_QUICK_S, connections.timeout_s / 10)
        self._channel: _Channel | None = None
        #: The thread of each running call.
        self._callers: list[int] = []
        self._enabled_until_s = -inf
        self._quick_calls = 0
        self._is_paused = self._is_closed = False

    def note_answer(self, sent_s: float) -> None:
        """Count a call that went through `Connections`.  Enable the fast path only if the call was quick."""
        now_s = monotonic()
        self._quick_calls = self._quick_calls + 1 if sent_s < self._enabled_until_s else 1
        self._enabled_until_s = now_s + _ENABLED_FOR_S if now_s - sent_s < self._quick_s else -inf

    def call(self, method: Method[Req, Resp], request: Req, now_s: float) -> Resp | None:
        """Return the answer, or None if the request must go through `Connections`."""
        if (
            now_s > self._enabled_until_s
            or may_be_faked()
            or len(method.serialize(request)) >= LARGE_REQUEST_BYTES
        ):
            return None
        caller = get_ident()
        try:
            self._callers.append(caller)
            # A signal handler's call must stay in its thread: the interrupted call may hold a lock of grpc
            # that the event loop needs too.
            is_shared = len(self._callers) > 1 and self._callers.count(caller) == 1
            if is_shared and main_thread().ident in self._callers:
                return None
            outcome = self._try_call(method, request, now_s)
        finally:
            self._callers.remove(caller)
        if isinstance(outcome, KvClientError):
            raise outcome
        return outcome

    def remaining_s(self, begun_s: float) -> float:
        """Return the timeout for the fallback to `Connections`.  Time lost on a slow read isn't deducted."""
        return self._connections.timeout_s - max(monotonic() - begun_s - self._quick_s, 0)

    def pause(self, timeout_s: float) -> None:
        """Let running calls finish, and disconnect until `resume`."""
        self._is_paused, deadline_s = True, monotonic() + timeout_s
        while set(self._callers) - {get_ident()} and monotonic() < deadline_s:
            time.sleep(0.001)
        self._disconnect()

    def resume(self) -> None:
        self._is_paused = self._is_closed

    def close(self) -> None:
        """Disconnect for good.  Running calls raise `ClientClosedError`."""
        self._is_paused = self._is_closed = True
        self._disconnect()

    def _disconnect(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None:
            channel.close()

    def _try_call(self, method: Method[Req, Resp], request: Req, now_s: float) -> Resp | KvClientError | None:
        """Return the call's own error, because a signal handler may raise one of the same type."""
        try:
            token = self._connections.tokens.known
            if self._is_paused or token is None or (channel := self._ready_channel(now_s, token)) is None:
                return None
            return self._send(channel, method, request, token)
        except BaseException:
            if get_ident() == main_thread().ident:
                self._disconnect()
            raise

    def _ready_channel(self, now_s: float, token: str) -> _Channel | None:
        connection, channel = self._connections.current, self._channel
        if not connection.is_ready:
            return None
        if channel is not None:
            is_same_server = channel.connection is connection and channel.dials == connection.dials
            if is_same_server and now_s < channel.used_s + _MAX_IDLE_S:
                cluster_id = self._connections.cluster_id
                if not (channel.is_ready() and channel.reaches(cluster_id, token, self._quick_s)):
                    return None
                channel.used_s = now_s
                return channel
            channel.dials = -1  # This matches no connection, so no new call uses the channel.
        if len(self._callers) == 1 and self._channel is channel:
            self._disconnect()
            if self._quick_calls >= _MIN_CALLS:
                channel = self._channel = _Channel(connection)
                channel.is_ready()  # It begins to connect.
                if self._is_closed:
                    self._disconnect()
        return None

    def _send(
        self, channel: _Channel, method: Method[Req, Resp], request: Req, token: str
    ) -> Resp | KvClientError | None:
        connections, is_read = self._connections, method.is_read
        timeout_s = self._quick_s if is_read else connections.timeout_s
        endpoint = channel.connection.endpoint.text
        try:
            if (stub := channel.stubs.get(method.path)) is None:
                stub = channel.grpc.unary_unary(method.path, method.serialize, method.deserialize)
                channel.stubs[method.path] = stub
            response: Resp = stub(
                absolute(request, connections.prefix),
                None if timeout_s == inf else timeout_s,
                token_metadata(token) or None,
            )
            return relative(response, connections.prefix)
        except ValueError:
            if self._channel is channel:
                raise
            if not self._is_closed:  # A signal handler has forked before the request was sent.
                return None
        except grpc.RpcError as failure:
            error = error_from_rpc(failure, endpoint, is_write=not is_read)
        if self._is_closed:
            raise ClientClosedError
        is_slow_read = is_read and error.code in (StatusCode.DEADLINE_EXCEEDED, StatusCode.CANCELLED)
        if blames_endpoint(error):
            self._enabled_until_s = -inf
            # The first connection may work while this one is dead or leads to a sick member, so retire it.
            if error.code in (StatusCode.DEADLINE_EXCEEDED, StatusCode.UNAVAILABLE):
                channel.dials = -1
            if not is_slow_read:
                connections.avoid(endpoint)
        if is_slow_read or connections.would_repeat(error, token, is_read=is_read):
            return None
        return error
